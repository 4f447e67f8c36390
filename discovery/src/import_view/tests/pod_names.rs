//! The names of remote pods, while their addresses change.

use tombolo_clusterset::model::policy::SHORT_NAMES_ANNOTATION;

use super::*;
use crate::short_names::Claims;
use crate::vip::QUARANTINE;

/// A headless export. `pods` is like "a@1 b@2 @3": each has a host name and the last byte of its address.
fn members(cluster: &str, pods: &str) -> Export {
    let mut export = export(cluster, ServiceType::Headless, &[("sql", 5432)], &["10.0.0.0"]);
    let pattern = export.slices[0].endpoints.remove(0);

    for (name, last) in pods.split(' ').filter_map(|pod| pod.split_once('@')) {
        export.slices[0].endpoints.push(Endpoint {
            address: format!("10.0.0.{last}").parse().unwrap(),
            hostname: Label::parse(name).ok(),
            ..pattern.clone()
        });
    }
    export
}

fn with_platform() -> Fixture {
    Fixture {
        addresses: Addresses::from_platform(),
        ..Fixture::new()
    }
}

/// Lets `far` export `pods`, and a platform assign what is required. Returns the stand-in of each name.
fn resolve(fixture: &mut Fixture, pods: &str) -> BTreeMap<String, IpAddr> {
    fixture.admit(1, members("far", pods));
    fixture.refresh();

    let required = fixture.state().required.clone();
    let mut assigned = fixture.addresses.of_platform(&key()).cloned().unwrap_or_default();
    for remote in required.stand_ins.into_keys() {
        let next = format!("10.96.0.{}", assigned.stand_ins.len());
        assigned.stand_ins.entry(remote).or_insert(next.parse().unwrap());
    }
    for (remote, pod) in required.stand_in_pods {
        assigned.stand_in_pods.entry(remote).or_insert(pod);
    }
    assigned.gateway_ports = required.gateway_ports.into_iter().zip(10_000..).collect();
    fixture.addresses.update(BTreeMap::from([(key(), assigned)]));

    let import = fixture.refresh().unwrap();
    let far = &import.clusters[&id("far")];
    far.slices[0]
        .endpoints
        .iter()
        .map(|pod| (pod.host_label(), far.stand_ins[&pod.address]))
        .collect()
}

#[test]
fn a_name_keeps_its_address_and_no_other_pod_gets_it() {
    for mut fixture in [Fixture::new(), with_platform()] {
        let first = resolve(&mut fixture, "a@1 b@2");
        assert_eq!(resolve(&mut fixture, "a@2 b@1"), first);

        let successors = resolve(&mut fixture, "c@1 @2");
        let all: BTreeSet<_> = first.values().chain(successors.values()).collect();
        assert_eq!(all.len(), 4, "{first:?} {successors:?}");

        assert_eq!(resolve(&mut fixture, "a@7 b@8"), first);
    }
}

#[test]
fn a_stand_in_that_was_assigned_by_address_stays_with_its_pod() {
    for mut fixture in [Fixture::new(), with_platform()] {
        let earlier = resolve(&mut fixture, "@1")["10-0-0-1"];

        assert_eq!(resolve(&mut fixture, "a@1")["a"], earlier);
        assert_eq!(resolve(&mut fixture, "a@2 b@1")["a"], earlier);
    }
}

#[test]
fn pods_that_share_a_host_name_each_have_a_stand_in() {
    for mut fixture in [Fixture::new(), with_platform()] {
        resolve(&mut fixture, "a@1");
        resolve(&mut fixture, "a@1 a@2");

        let stand_ins = &fixture.state().import.clusters[&id("far")].stand_ins;
        assert_eq!(stand_ins.values().collect::<BTreeSet<_>>().len(), 2);
    }
}

#[test]
fn a_stand_in_waits_for_its_named_pod_for_a_limited_time() {
    let mut fixture = with_platform();
    resolve(&mut fixture, "a@1 @2");
    resolve(&mut fixture, "");
    assert_eq!(fixture.state().required.stand_ins.len(), 1);
    assert_eq!(fixture.state().required.gateway_ports.len(), 1);

    fixture.now_unix_ms += QUARANTINE.as_secs() * 1_000;
    assert_eq!(fixture.view.ended_stages(fixture.now_unix_ms), [key()].into());
    resolve(&mut fixture, "");
    assert_eq!(fixture.state().required, Default::default());
}

#[test]
fn an_outage_never_moves_a_short_name() {
    check_short_names(Fixture::new(), |_| {});
}

#[test]
fn neither_does_a_restart_of_the_agent() {
    check_short_names(with_platform(), |fixture| {
        let claims = Claims::from_text(&fixture.state().required.claims.to_text());
        let stored = AssignedAddresses {
            claims,
            ..AssignedAddresses::default()
        };

        *fixture = with_platform();
        fixture.addresses.update(BTreeMap::from([(key(), stored)]));
    });
}

fn check_short_names(mut fixture: Fixture, after_each_step: fn(&mut Fixture)) {
    for (value, far, near, expected) in [
        ("false", "a@1", "b@1", ""),
        ("true", "a@1 both@2 here@3", "b@1 both@2", "a.far b.near"),
        ("true", "", "b@1 both@2", "a.far b.near"),
        ("true", "", "b@1 a@2", "b.near"),
    ] {
        for mut export in [members("far", far), members("near", near)] {
            export.spec.annotations = [(SHORT_NAMES_ANNOTATION.to_owned(), value.to_owned())].into();
            fixture.admit(1, export);
        }

        let import = fixture.refresh().unwrap();
        let names = import
            .history
            .short_names
            .iter()
            .map(|(name, cluster)| format!("{name}.{cluster}"));
        assert_eq!(names.collect::<Vec<_>>().join(" "), expected);
        after_each_step(&mut fixture);
    }
}
