//! How long an export takes to be everywhere: three clusters with an API server each, two of them on one network
//! (`make scale`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use serde_json::json;
use tombolo_bed::Options;
use tombolo_kubernetes::api::ServiceImport;
use tombolo_kubernetes::api::well_known::{MCS_SERVICE_NAME, MCS_SOURCE_CLUSTER};
use tombolo_test_support::within;

use super::clusterset::Clusterset;
use super::member::{Member, SOON};
use super::objects::{MCS, service_export};
use super::replica::Replica;
use super::show_logs;
use super::sightings::Sightings;

/// Exports of one measurement.
const EXPORTS: usize = 200;

/// From one export to the next.
const INTERVAL: Duration = Duration::from_millis(100);

/// An export is visible in every other cluster within this at p99.
const BOUND: Duration = Duration::from_secs(1);

#[test]
#[ignore = "asserts real times; `make scale` runs it"]
fn an_export_is_everywhere_within_a_second() {
    show_logs();
    let clusterset = Clusterset::start();
    let networks = [("c1", "lan"), ("c2", "lan"), ("c3", "wan")];
    let members =
        networks.map(|(name, network)| Member::start(&clusterset, name, network, Options::default()));
    let mut replicas: Vec<Replica> = members.iter().map(|member| member.replica("tombolo-1")).collect();
    // Paths between all of them.
    members[0].export("shop/warm", &["10.1.0.1"]);
    for member in &members {
        member.until("the first export", &1, |member| {
            member.addresses("shop/warm", "c1").len()
        });
    }

    // Whoever shares the machine may spoil one measurement.
    let p99 = measure(&members, 0);
    if p99 >= BOUND {
        let again = measure(&members, 1);
        assert!(again < BOUND, "{p99:?}, {again:?}");
    }
    for replica in &mut replicas {
        replica.stop_agent();
    }
}

/// p99 of the time from a ServiceExport's creation to the import and the slices in all clusters.
fn measure(members: &[Member], round: usize) -> Duration {
    let names: Vec<String> = (0..EXPORTS).map(|n| format!("s{round}-{n}")).collect();
    for name in &names {
        members[0].service(
            &format!("shop/{name}"),
            &json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]}),
        );
        members[0].endpoints(&format!("shop/{name}"), &["10.1.0.1", "10.1.0.2"]);
    }
    let watches: Vec<(Sightings<ServiceImport>, Sightings<EndpointSlice>)> = members
        .iter()
        .map(|member| {
            (
                Sightings::start(member, ""),
                Sightings::start(member, &format!("{MCS_SOURCE_CLUSTER}=c1")),
            )
        })
        .collect();
    let begun: BTreeMap<&String, Instant> = members[0].runtime.block_on(async {
        // A steady rate: the next one does not wait for this one to arrive.
        let mut ticks = tokio::time::interval(INTERVAL);
        let mut begun = BTreeMap::new();
        for name in &names {
            ticks.tick().await;
            begun.insert(name, Instant::now());
            let export = service_export(&format!("shop/{name}"), MCS);
            members[0].applying(export).await.unwrap();
        }
        begun
    });
    let times: Vec<(BTreeMap<String, Instant>, BTreeMap<String, Instant>)> = watches
        .iter()
        .zip(members)
        .map(|((imports, slices), member)| {
            let both = within(SOON, &format!("all exports in {}", member.name), || {
                let imports = imports.first(|import| {
                    let has_ip = import.spec.as_ref().is_some_and(|spec| !spec.ips.is_empty());
                    has_ip.then(|| import.name_any())
                });
                let slices = slices.first(|slice| {
                    let name = slice.labels().get(MCS_SERVICE_NAME).cloned();
                    name.filter(|_| !slice.endpoints.is_empty())
                });
                let all = names
                    .iter()
                    .all(|name| imports.contains_key(name) && slices.contains_key(name));
                if all {
                    Ok((imports, slices))
                } else {
                    Err((imports.len(), slices.len()))
                }
            });
            both.0
        })
        .collect();
    for (member, at) in members.iter().zip(0..) {
        report(&format!("{} (round {round})", member.name), &names, |name| {
            let (imports, slices) = &times[at];
            imports[name].max(slices[name]) - begun[name]
        });
    }
    report(&format!("everywhere (round {round})"), &names, |name| {
        let last = times
            .iter()
            .map(|(imports, slices)| imports[name].max(slices[name]))
            .max();
        last.unwrap() - begun[name]
    })
}

/// Prints p50 and p99 of `took` over `names`. Gives p99.
fn report(what: &str, names: &[String], took: impl Fn(&String) -> Duration) -> Duration {
    let mut took: Vec<Duration> = names.iter().map(took).collect();
    took.sort();
    let percentile = |percent: usize| took[(took.len() * percent).div_ceil(100) - 1];
    let p50 = percentile(50);
    let p99 = percentile(99);
    println!(
        "export to objects, {what}: p50 {} ms, p99 {} ms of {}",
        p50.as_millis(),
        p99.as_millis(),
        took.len()
    );
    p99
}
