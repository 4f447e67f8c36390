//! Thousands of services (`make scale`): how long they take, and that no gateway port serves two of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use serde_json::Value;
use tombolo_bed::Options;
use tombolo_kubernetes::api::well_known::{
    GATEWAY_POD, GATEWAY_PORTS, IMPORT, MANAGED_BY, MCS_SERVICE_NAME, MCS_SOURCE_CLUSTER, TOMBOLO,
};
use tombolo_test_support::within;

use super::clusterset::Clusterset;
use super::member::{Member, SOON};
use super::objects::exported;
use super::objects::serving;
use super::replica::Replica;
use super::sightings::Sightings;
use super::{Stage, show_logs};

/// How long thousands of services may take at 300 writes a second, four for each, on a machine that does other things too.
const LONG: Duration = Duration::from_secs(300);

/// A restarted agent is in sync within this.
const RESYNC: Duration = Duration::from_secs(5);

/// Writes of a test at once.
const AT_ONCE: usize = 16;

fn apply_all(member: &Member, objects: Vec<Value>) {
    let writes = stream::iter(objects)
        .map(|object| member.applying(object))
        .buffer_unordered(AT_ONCE)
        .for_each(|applied| async { applied.unwrap() });
    member.runtime.block_on(writes);
}

#[test]
#[ignore = "takes minutes; `make scale` runs it"]
fn two_thousand_services_converge_and_a_restarted_agent_is_soon_in_sync() {
    const SERVICES: usize = 2_000;
    const ENDPOINTS: usize = 20;
    show_logs();
    let clusterset = Clusterset::start();
    let [c1, c2] = ["c1", "c2"].map(|name| Member::start(&clusterset, name, "lan", Options::default()));
    let [mut first, mut second]: [Replica; 2] = [&c1, &c2].map(|member| member.replica("tombolo-1"));
    let mirrored = Sightings::<EndpointSlice>::start(&c2, &format!("{MCS_SOURCE_CLUSTER}=c1"));
    let mut objects = Vec::new();
    for n in 0..SERVICES {
        let address = |endpoint: usize| format!("10.{}.{}.{}", 1 + n / 200, n % 200, 1 + endpoint);
        let endpoints: Vec<String> = (0..ENDPOINTS).map(address).collect();
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        objects.extend(exported(&format!("shop/s-{n}"), &endpoints));
    }
    let begin = Instant::now();
    apply_all(&c1, objects);
    let written = begin.elapsed();
    within(LONG, "all of them in the other cluster", || {
        let whole = |slice: &EndpointSlice| slice.endpoints.len() == ENDPOINTS;
        let count = mirrored.count(whole);
        if count == SERVICES { Ok(()) } else { Err(count) }
    });
    println!(
        "{SERVICES} services with {ENDPOINTS} endpoints each: exported in {written:?}, all imported after {:?}",
        begin.elapsed()
    );

    for (n, way) in ["SIGTERM", "SIGKILL"].into_iter().enumerate() {
        match way {
            "SIGTERM" => second.stop_agent(),
            _ => second.kill_agent(),
        }
        let changed = format!("shop/s-{n}");
        let gone = format!("shop/s-{}", 10 + n);
        c1.endpoints(&changed, &["10.99.0.1"]);
        c1.unexport(&gone);
        c1.until("the exporter's own slices", &true, |c1| c1.is_gone(&gone));
        let begin = Instant::now();
        second.start_agent();
        let local = begin.elapsed();
        c2.until(
            "the changes of meanwhile",
            &(vec!["10.99.0.1:8080".to_owned()], true),
            |c2| (c2.addresses(&changed, "c1"), c2.is_gone(&gone)),
        );
        let took = begin.elapsed();
        println!(
            "an agent restarted after {way} served its socket after {local:?} and was in sync after {took:?}"
        );
        assert!(took < RESYNC, "{way}: {took:?}");
    }
    first.stop_agent();
    second.stop_agent();
}

/// Every number that a Service held or a slice of a gateway named, with all the imports that it was for.
fn holders(
    services: &Sightings<Service>,
    slices: &Sightings<EndpointSlice>,
) -> BTreeMap<i64, BTreeSet<String>> {
    let mut holders: BTreeMap<i64, BTreeSet<String>> = BTreeMap::new();
    for sighting in services.all().iter() {
        let Some(text) = sighting.object.annotations().get(GATEWAY_PORTS) else {
            continue;
        };
        let ports: BTreeMap<String, i64> = serde_json::from_str(text).unwrap();
        for port in ports.into_values() {
            let import = sighting.object.labels()[IMPORT].clone();
            holders.entry(port).or_default().insert(import);
        }
    }
    for sighting in slices.all().iter() {
        let import = sighting.object.labels()[MCS_SERVICE_NAME].clone();
        for port in sighting.object.ports.iter().flatten() {
            let number = i64::from(port.port.unwrap());
            holders.entry(number).or_default().insert(import.clone());
        }
    }
    holders
}

#[test]
#[ignore = "takes minutes; `make scale` runs it"]
fn no_gateway_port_serves_two_services_and_a_lost_gateway_is_soon_named_nowhere() {
    const CHURN: usize = 500;
    const IMPORTS: usize = 1_000;
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        far,
        replica: first,
        ..
    } = &mut stage;
    let mut second = east.replica("tombolo-2");
    let services = Sightings::<Service>::start(east, &format!("{MANAGED_BY}={TOMBOLO}"));
    let slices = Sightings::<EndpointSlice>::start(east, GATEWAY_POD);
    let named = |pod: &str| {
        slices.count(|slice| slice.labels()[GATEWAY_POD] == pod && serving(slice).next().is_some())
    };
    let wait = |what: &str, counts: (usize, usize)| {
        within(LONG, what, || {
            let found = (named("tombolo-1"), named("tombolo-2"));
            if found == counts { Ok(()) } else { Err(found) }
        })
        .1
    };

    // They come and go; the leader changes on the way.
    let export = |range: std::ops::Range<usize>| {
        range.for_each(|n| far.export(&format!("shop/s-{n}"), 80, &["10.2.0.1"]))
    };
    let unexport = |range: std::ops::Range<usize>| range.for_each(|n| far.unexport(&format!("shop/s-{n}")));
    export(0..CHURN / 2);
    wait("the first services", (CHURN / 2, CHURN / 2));
    unexport(0..CHURN / 4);
    first.kill_agent();
    export(CHURN / 2..CHURN * 3 / 4);
    first.start_agent();
    wait("others in place of some", (CHURN / 2, CHURN / 2));
    unexport(CHURN / 4..CHURN / 2);
    export(CHURN * 3 / 4..CHURN);
    export(0..CHURN / 4);
    wait("some of them again", (CHURN * 3 / 4, CHURN * 3 / 4));
    let all = holders(&services, &slices);
    println!("{CHURN} services came and went over {} gateway ports", all.len());
    assert!(all.len() > CHURN / 2, "{}", all.len());
    for (port, imports) in all {
        assert_eq!(
            imports.len(),
            1,
            "port {port} was of {imports:?} within its quarantine"
        );
    }

    export(CHURN..IMPORTS + CHURN / 4);
    let took = wait("1,000 imports", (IMPORTS, IMPORTS));
    println!(
        "{IMPORTS} imports stand behind two gateways; the last {} took {took:?}",
        IMPORTS - CHURN * 3 / 4
    );
    first.kill_agent();
    first.kill_gateway();
    let begin = Instant::now();
    east.pod(first, false);
    wait("the lost gateway in no slice", (0, IMPORTS));
    println!(
        "the last of {IMPORTS} slices of a lost gateway went {:?} after its pod was not ready",
        begin.elapsed()
    );
    assert!(begin.elapsed() < SOON);
    second.stop_agent();
}
