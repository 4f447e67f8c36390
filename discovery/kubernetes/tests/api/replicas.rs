//! Two replicas on one API server: what one leaves unfinished the other ends, and nobody does it twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tombolo_bed::Options;
use tombolo_kubernetes::api::ServiceImport;
use tombolo_kubernetes::api::well_known::{
    GATEWAY_POD, GATEWAY_PORTS, IMPORT, MANAGED_BY, MCS_SERVICE_NAME, MCS_SOURCE_CLUSTER, TOMBOLO,
};

use super::Stage;
use super::member::{Member, SHOP};
use super::objects::serving;

/// A local endpoint waits for no leader: patience of a standby, and one write (`reconciler::STANDBY_GRACE`).
const LOCAL: Duration = Duration::from_secs(1);

/// What stands in the namespace: imports with their addresses, derived Services, and of each (import, cluster, gateway pod) the
/// addresses without ports.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Standing {
    pub(crate) imports: BTreeMap<String, Vec<String>>,
    pub(crate) derived: BTreeMap<String, Vec<String>>,
    pub(crate) slices: BTreeMap<(String, String, String), Vec<String>>,
}

impl Standing {
    pub(crate) fn of(member: &Member) -> Self {
        let mut standing = Self::default();
        for import in member.list::<ServiceImport>(SHOP, "") {
            let spec = import.spec.unwrap_or_default();
            standing.imports.insert(import.metadata.name.unwrap(), spec.ips);
        }
        for service in member.list::<Service>(SHOP, &format!("{MANAGED_BY}={TOMBOLO}")) {
            let import = service.metadata.labels.unwrap()[IMPORT].clone();
            let ips = service.spec.unwrap().cluster_ips.unwrap();
            assert_eq!(
                standing.derived.insert(import.clone(), ips),
                None,
                "two Services of {import}"
            );
        }
        for slice in member.list::<EndpointSlice>(SHOP, MCS_SERVICE_NAME) {
            let labels = slice.metadata.labels.as_ref().unwrap();
            let text = |label: &str| labels.get(label).cloned().unwrap_or_default();
            let place = (
                text(MCS_SERVICE_NAME),
                text(MCS_SOURCE_CLUSTER),
                text(GATEWAY_POD),
            );
            let endpoints = serving(&slice).map(|endpoint| endpoint.addresses[0].clone());
            standing.slices.entry(place).or_default().extend(endpoints);
        }
        standing.slices.retain(|_, addresses| !addresses.is_empty());
        standing
    }
}

/// Every gateway port that a Service holds is its own.
pub(crate) fn assert_ports_are_unique(member: &Member) {
    let mut holders: BTreeMap<u64, String> = BTreeMap::new();
    for service in member.list::<Service>(SHOP, &format!("{MANAGED_BY}={TOMBOLO}")) {
        let name = service.metadata.name.unwrap();
        let annotations = service.metadata.annotations.unwrap_or_default();
        let Some(text) = annotations.get(GATEWAY_PORTS) else {
            continue;
        };
        let ports: BTreeMap<String, u64> = serde_json::from_str(text).unwrap();
        for port in ports.into_values() {
            assert_eq!(
                holders.insert(port, name.clone()),
                None,
                "port {port} of {name} is of another too"
            );
        }
    }
}

/// What is to stand for own exports, with their endpoints, and for imports of `far` through the gateways of `pods`.
fn expected(
    own: &BTreeMap<String, String>,
    far: &BTreeSet<String>,
    pods: &[(&str, String)],
) -> BTreeMap<(String, String, String), Vec<String>> {
    let of_own = own.iter().map(|(name, address)| {
        (
            (name.clone(), "east".to_owned(), String::new()),
            vec![address.clone()],
        )
    });
    let of_far = far.iter().flat_map(|name| {
        let place = |(pod, ip): &(&str, String)| {
            (
                (name.clone(), "far".to_owned(), (*pod).to_owned()),
                vec![ip.clone()],
            )
        };
        pods.iter().map(place).collect::<Vec<_>>()
    });
    of_own.chain(of_far).collect()
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_leader_that_reaches_no_broker_does_not_keep_its_cluster_back() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        far,
        replica: first,
        clusterset,
        ..
    } = &mut stage;
    let mut second = east.replica("tombolo-2");
    first.kill_agent();
    first.deaf_to = Some(clusterset.broker);
    // Back before its Lease is free for others.
    first.start_agent();
    east.until("the deaf one leads", &"tombolo-1".to_owned(), |east| {
        east.leader()
    });
    far.export("shop/web", 80, &["10.2.0.1"]);
    east.until("another leads", &"tombolo-2".to_owned(), |east| east.leader());
    east.until("the import", &true, |east| east.import("shop/web").is_some());
    first.stop_agent();
    second.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn the_loss_of_a_leader_loses_and_doubles_nothing() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        far,
        replica: first,
        ..
    } = &mut stage;
    let mut second = east.replica("tombolo-2");
    assert_eq!(east.leader(), "tombolo-1");
    let mut own: BTreeMap<String, String> = (0..30)
        .map(|n| (format!("own-{n}"), format!("10.1.0.{n}")))
        .collect();
    let mut of_far: BTreeSet<String> = (0..15).map(|n| format!("far-{n}")).collect();
    for (name, address) in &own {
        east.export(&format!("shop/{name}"), &[address]);
    }
    for name in &of_far {
        far.export(&format!("shop/{name}"), 80, &["10.2.0.1"]);
    }
    let pods = [
        ("tombolo-1", first.pod_ip.to_string()),
        ("tombolo-2", second.pod_ip.to_string()),
    ];
    east.until("everything", &expected(&own, &of_far, &pods), |east| {
        Standing::of(east).slices
    });
    let before = Standing::of(east);

    // A change of everything, in the middle of which the leader dies with its gateway.
    for n in 0..10 {
        let change = |own: &mut BTreeMap<String, String>, name: String, address: String| {
            east.export(&format!("shop/{name}"), &[&address]);
            own.insert(name, address);
        };
        change(&mut own, format!("own-{n}"), format!("10.1.1.{n}"));
        change(&mut own, format!("new-{n}"), format!("10.1.2.{n}"));
        let gone = format!("own-{}", n + 10);
        east.unexport(&format!("shop/{gone}"));
        own.remove(&gone);
        far.export(&format!("shop/later-{n}"), 80, &["10.2.0.2"]);
        of_far.insert(format!("later-{n}"));
        if n % 2 == 0 {
            far.unexport(&format!("shop/far-{n}"));
            of_far.remove(&format!("far-{n}"));
        }
        if n == 4 {
            first.kill_agent();
            first.kill_gateway();
        }
    }
    let killed = Instant::now();

    // A pod that comes while nobody leads.
    let mut took = Vec::new();
    for n in 0..3 {
        let name = format!("own-{}", 20 + n);
        let address = format!("10.1.3.{n}");
        east.endpoints(&format!("shop/{name}"), &[&address]);
        own.insert(name.clone(), address.clone());
        took.push(
            east.until("a local endpoint", &vec![format!("{address}:8080")], |east| {
                east.addresses(&format!("shop/{name}"), "east")
            }),
        );
    }
    let leaderless = east.leader() == "tombolo-1";
    let best = took.iter().min().unwrap();
    println!(
        "local endpoints without a leader ({leaderless}): {took:?}, {:?} after the leader's death",
        killed.elapsed()
    );
    assert!(*best < LOCAL, "{took:?}");

    let lost = killed.elapsed();
    east.pod(first, false);
    east.until("another leader", &"tombolo-2".to_owned(), Member::leader);
    println!(
        "another replica leads {:?} after the first one died (its pod not ready after {lost:?})",
        killed.elapsed()
    );
    let pods = [("tombolo-2", second.pod_ip.to_string())];
    east.until("all of the change", &expected(&own, &of_far, &pods), |east| {
        Standing::of(east).slices
    });
    println!("everything as it should be after {:?}", killed.elapsed());

    let names: BTreeSet<String> = own.keys().chain(&of_far).cloned().collect();
    east.until("nothing else", &names, |east| {
        Standing::of(east).imports.into_keys().collect()
    });
    let after = Standing::of(east);
    assert_eq!(
        after.imports, after.derived,
        "the clusterset IPs are those of the derived Services"
    );
    for (name, ips) in &before.imports {
        assert!(
            after.imports.get(name).is_none_or(|now| now == ips),
            "{name} has another address"
        );
    }
    assert_ports_are_unique(east);
    for (name, address) in &own {
        let seen = |_: &Member| far.sees(&format!("shop/{name}"), "east");
        east.until("what the far cluster sees", &vec![address.clone()], seen);
    }

    // It comes back as a standby, with the files it left.
    first.start_agent();
    first.start_gateway();
    east.pod(first, true);
    let pods = [
        ("tombolo-1", first.pod_ip.to_string()),
        ("tombolo-2", second.pod_ip.to_string()),
    ];
    east.until("both gateways", &expected(&own, &of_far, &pods), |east| {
        Standing::of(east).slices
    });
    assert_eq!(east.leader(), "tombolo-2");
    second.stop_agent();
    first.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_replica_that_ends_lets_go_first() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        far,
        replica: first,
        ..
    } = &mut stage;
    let mut second = east.replica("tombolo-2");
    for n in 0..10 {
        far.export(&format!("shop/far-{n}"), 80, &["10.2.0.1"]);
    }
    let pods_named = |east: &Member| {
        let mut count: BTreeMap<String, usize> = BTreeMap::new();
        for (_, _, pod) in Standing::of(east).slices.into_keys() {
            *count.entry(pod).or_default() += 1;
        }
        count
    };
    let both = BTreeMap::from([("tombolo-1".to_owned(), 10), ("tombolo-2".to_owned(), 10)]);
    let second_alone = BTreeMap::from([("tombolo-2".to_owned(), 10)]);
    east.until("both gateways", &both, pods_named);

    east.terminate(first);
    let took = east.until("another leader", &"tombolo-2".to_owned(), Member::leader);
    println!("the other replica led {took:?} after the first one began to terminate");
    east.until("one gateway for new connections", &second_alone, pods_named);
    let listed = |east: &Member| {
        east.list::<EndpointSlice>(SHOP, &format!("{GATEWAY_POD}=tombolo-1"))
            .len()
    };
    assert_eq!(listed(east), 10, "its open connections go on");

    first.stop_agent();
    east.remove(first);
    east.until("no slice of the ended pod", &0, listed);
    far.export("shop/more", 80, &["10.2.0.1"]);
    east.until("an import of the new leader", &1, |east| {
        east.addresses("shop/more", "far").len()
    });
    far.unexport("shop/more");
    east.until("its end", &true, |east| east.is_gone("shop/more"));

    first.start_agent();
    east.pod(first, true);
    east.until("both gateways again", &both, pods_named);
    // The gateway of a pod dies, and its kubelet says so.
    first.kill_gateway();
    east.pod(first, false);
    let took = east.until("one gateway", &second_alone, pods_named);
    println!("the last slice of a gateway went {took:?} after its pod was not ready");
    first.start_gateway();
    east.pod(first, true);
    east.until("both gateways for the third time", &both, pods_named);

    // The last gateways get connections as long as they listen.
    for replica in [&*first, &second] {
        east.terminate(replica);
    }
    first.kill_gateway();
    second.kill_gateway();
    east.until("no gateway", &BTreeMap::new(), pods_named);
    second.stop_agent();
    first.stop_agent();
}
