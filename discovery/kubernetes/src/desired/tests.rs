use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tombolo_clusterset::model::endpoint::IpFamily::{V4, V6};
use tombolo_clusterset::model::endpoint::Protocol::{Sctp, Tcp, Udp};
use tombolo_clusterset::model::policy::LOCALITY_ANNOTATION;
use tombolo_clusterset::{Import, Readiness, ServicePort, ServiceType, SlicePort, Snapshot, Verdicts};

use super::locality::remote_is_fallback;
use super::port_names::PortNames;
use super::service::{NoServiceReason, derived, families, selected_pods, stand_in};
use super::slices::{MAX_ENDPOINTS, SliceInputs, gateway_slices, mirrored_slices};
use super::*;
use crate::api::well_known::{UNSERVED_TARGET_PORT, derived_service};
use crate::fixtures::{HERE, bound, id, import, ip, port, serve, slice, snapshot, state, verdicts};
use crate::objects::{Consumer, OwnSlice, SelectedPods};

/// A slice in one line: its consumer, "name/protocol>target" of each port, and its endpoints. "~" marks a terminating
/// endpoint.
fn describe(slice: &OwnSlice) -> String {
    let consumer = match &slice.consumer {
        Consumer::Service(name) if *name == derived_service(&slice.import) => "service",
        Consumer::Service(_) => "stand-in",
        Consumer::Headless => "headless",
        Consumer::Informational => "informational",
    };
    let ports: Vec<String> = slice
        .ports
        .iter()
        .map(|own| format!("{}/{}>{}", own.port.name, own.port.protocol, own.port.port))
        .collect();
    let endpoints: Vec<String> = slice
        .endpoints
        .iter()
        .map(|own| {
            let suffix = if own.readiness == Readiness::Terminating {
                "~"
            } else {
                ""
            };
            format!("{}{suffix}", own.address)
        })
        .collect();
    format!("{consumer} {} {}", ports.join(","), endpoints.join(","))
}

struct SliceFixture {
    import: Import,
    snapshot: Snapshot,
    verdicts: Verdicts,
    local_first: bool,
    service_selects_pods: bool,
}

impl SliceFixture {
    fn new(import: Import, others: &[(&str, &str)]) -> Self {
        let snapshot = snapshot(others);
        Self {
            verdicts: verdicts(&snapshot, &[]),
            import,
            snapshot,
            local_first: true,
            service_selects_pods: false,
        }
    }

    fn with<T>(&self, run: impl FnOnce(SliceInputs<'_>) -> T) -> T {
        run(SliceInputs {
            port_names: &new_names(&self.import),
            import: &self.import,
            snapshot: &self.snapshot,
            verdicts: &self.verdicts,
            families: &[V4],
            service_selects_pods: self.service_selects_pods,
            remote_is_fallback: remote_is_fallback(
                &state(self.import.clone(), &self.snapshot),
                &id(HERE),
                self.local_first,
            ),
            owner: "u-1",
            uses_detour: self.import.has_detour,
        })
    }

    fn mirrored_slices(&self, cluster: &str) -> Vec<String> {
        self.with(|inputs| {
            mirrored_slices(inputs, &id(cluster))
                .iter()
                .map(describe)
                .collect()
        })
    }

    /// Slices of the gateway at 10.9.9.9, which serves every TCP port n at 20000 + n.
    fn gateway(&self) -> Vec<String> {
        let places: Vec<_> = self
            .import
            .spec
            .ports
            .iter()
            .map(|port| (20_000 + port.port, "shop/web", port.port, None))
            .collect();
        self.gateway_with(&ServedPorts::from_bound(&bound(&places)), &BTreeMap::new())
    }

    fn gateway_with(
        &self,
        served_ports: &ServedPorts,
        stand_ins: &BTreeMap<(ClusterId, IpAddr), &crate::objects::OwnService>,
    ) -> Vec<String> {
        let pod = OwnPod {
            name: "tombolo-1".into(),
            ips: vec![ip("10.9.9.9")],
            node: "n".into(),
            zone: String::new(),
        };
        self.with(|inputs| {
            let mut slices = gateway_slices(inputs, stand_ins, &pod, served_ports);
            if self.import.spec.service_type != ServiceType::Headless {
                slices = gateway_union::unite(slices, &pod.name, &id(HERE));
            }
            slices.iter().map(describe).collect()
        })
    }
}

/// The port names on a new derived Service.
fn new_names(import: &Import) -> PortNames {
    PortNames::new(&import.spec.ports, &BTreeSet::new())
}

#[test]
fn remote_endpoints_have_zone_hints_if_the_service_has_a_traffic_distribution() {
    let mut import = import(&http_port());
    let endpoints = ["10.1.0.1@a", "10.1.0.2", "10.1.0.3!@b"];
    for cluster in [HERE, "near"] {
        serve(&mut import, cluster, vec![slice("a", &http_port(), &endpoints)]);
    }
    let hinted = |fixture: &SliceFixture, cluster: &str| -> Vec<bool> {
        let slices = fixture.with(|inputs| mirrored_slices(inputs, &id(cluster)));
        let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
        endpoints.map(|endpoint| endpoint.has_zone_hint).collect()
    };
    let mut fixture = SliceFixture::new(import, &[("near", "lan")]);
    assert_eq!(hinted(&fixture, "near"), [false; 3]);
    fixture.import.spec.traffic_distribution = "PreferClose".into();
    assert_eq!(hinted(&fixture, "near"), [true, false, false]);
    assert_eq!(hinted(&fixture, HERE), [false; 3]);
}

fn http_port() -> Vec<ServicePort> {
    vec![port("http", Tcp, 80)]
}

#[test]
fn clusters_on_the_same_network_are_mirrored_and_others_use_the_gateway() {
    let mut import = import(&http_port());
    serve(
        &mut import,
        HERE,
        vec![slice("a", &http_port(), &["10.0.0.1", "10.0.0.2!", "10.0.0.3-"])],
    );
    serve(&mut import, "near", vec![slice("a", &http_port(), &["10.1.0.1"])]);
    serve(&mut import, "far", vec![slice("a", &http_port(), &["10.0.0.1"])]);
    let fixture = SliceFixture {
        local_first: false,
        ..SliceFixture::new(import, &[("near", "lan"), ("far", "wan")])
    };
    assert_eq!(
        fixture.mirrored_slices(HERE),
        ["service http/TCP>8080 10.0.0.1,10.0.0.2~"]
    );
    assert_eq!(
        fixture.mirrored_slices("near"),
        ["service http/TCP>8080 10.1.0.1"]
    );
    assert_eq!(fixture.mirrored_slices("far"), [] as [&str; 0]);
    assert_eq!(fixture.gateway(), ["service http/TCP>20080 10.9.9.9"]);
}

#[test]
fn slices_list_only_ports_that_the_cluster_serves() {
    let ports = [port("", Tcp, 42), port("alt", Tcp, 4242), port("stcp", Sctp, 142)];
    let mut import = import(&ports);
    serve(&mut import, HERE, vec![slice("a", &ports[..1], &["10.0.0.1"])]);
    serve(&mut import, "near", vec![slice("a", &ports[1..], &["10.1.0.1"])]);
    serve(&mut import, "far", vec![slice("a", &ports[1..2], &["10.2.0.1"])]);
    let fixture = SliceFixture::new(import, &[("near", "lan"), ("far", "wan")]);
    assert_eq!(
        fixture.mirrored_slices(HERE),
        ["service port-42-tcp/TCP>8042 10.0.0.1"]
    );
    assert_eq!(
        fixture.mirrored_slices("near"),
        ["service alt/TCP>12242 10.1.0.1~"],
        "SCTP is not carried"
    );
    assert_eq!(fixture.gateway(), ["service alt/TCP>24242 10.9.9.9~"]);
}

#[test]
fn gateway_slice_lists_only_served_ports_with_ready_endpoints() {
    let ports = [port("http", Tcp, 80), port("admin", Tcp, 81)];
    let mut import = import(&ports);
    serve(&mut import, "far", vec![slice("a", &ports, &["10.2.0.1"])]);
    let fixture = SliceFixture::new(import.clone(), &[("far", "wan")]);
    let one = ServedPorts::from_bound(&bound(&[
        (20_080, "shop/web", 80, None),
        (20_081, "shop/other", 81, None),
    ]));
    assert_eq!(
        fixture.gateway_with(&one, &BTreeMap::new()),
        ["service http/TCP>20080 10.9.9.9"],
        "the port of another service is not listed"
    );
    serve(&mut import, "far", vec![slice("a", &ports, &["10.2.0.1!"])]);
    let ending = SliceFixture::new(import.clone(), &[("far", "wan")]);
    assert_eq!(
        ending.gateway().len(),
        1,
        "a terminating endpoint is better than none"
    );
    serve(&mut import, "far", vec![slice("a", &ports, &["10.2.0.1-"])]);
    assert_eq!(
        SliceFixture::new(import, &[("far", "wan")]).gateway(),
        [] as [&str; 0]
    );
}

#[test]
fn one_gateway_slice_has_the_ports_of_all_clusters() {
    let ports = [port("http", Tcp, 80), port("admin", Tcp, 81)];
    let mut import = import(&ports);
    serve(&mut import, "north", vec![slice("a", &ports[..1], &["10.2.0.1"])]);
    serve(&mut import, "west", vec![slice("a", &ports, &["10.3.0.1"])]);
    let fixture = SliceFixture::new(import, &[("north", "wan"), ("west", "wan")]);

    assert_eq!(
        fixture.gateway(),
        [
            "service http/TCP>20080,admin/TCP>20081 10.9.9.9",
            "informational http/TCP>20080,admin/TCP>20081 10.9.9.9"
        ]
    );
}

#[test]
fn withdrawn_cluster_has_no_slices_and_last_resort_is_used_only_without_alternative() {
    let ports = [port("http", Tcp, 80), port("admin", Tcp, 81)];
    let mut import = import(&ports);
    serve(&mut import, "near", vec![slice("a", &ports, &["10.1.0.1"])]);
    serve(&mut import, "far", vec![slice("a", &ports[..1], &["10.2.0.1"])]);
    let members = [("near", "lan"), ("far", "wan")];
    let mut fixture = SliceFixture::new(import, &members);
    fixture.verdicts = verdicts(&fixture.snapshot, &["near"]);
    assert_eq!(
        fixture.mirrored_slices("near"),
        ["service admin/TCP>8081 10.1.0.1"],
        "another cluster serves http"
    );
    fixture.verdicts = verdicts(&fixture.snapshot, &["near", "far"]);
    assert_eq!(fixture.mirrored_slices("near").len(), 1);
    assert_eq!(fixture.gateway().len(), 1, "both last resorts are used");
    fixture.snapshot.clusters.remove("far");
    fixture.verdicts = verdicts(&fixture.snapshot, &[]);
    assert_eq!(fixture.gateway(), [] as [&str; 0], "the cluster is not a member");
}

#[test]
fn remote_endpoints_are_terminating_while_local_ones_are_ready() {
    let ports = [port("http", Tcp, 80), port("admin", Tcp, 81)];
    let mut import = import(&ports);
    serve(
        &mut import,
        HERE,
        vec![slice("a", &ports[..1], &["10.0.0.1", "10.0.0.2-"])],
    );
    serve(&mut import, "near", vec![slice("a", &ports, &["10.1.0.1"])]);
    serve(&mut import, "far", vec![slice("a", &ports[..1], &["10.2.0.1"])]);
    let mut fixture = SliceFixture::new(import, &[("near", "lan"), ("far", "wan")]);
    assert_eq!(fixture.mirrored_slices(HERE), ["service http/TCP>8080 10.0.0.1"]);
    let near = |suffix: &str| [format!("service http/TCP>8080,admin/TCP>8081 10.1.0.1{suffix}")];
    assert_eq!(
        fixture.mirrored_slices("near"),
        near("~"),
        "all ports stay listed"
    );
    assert_eq!(fixture.gateway(), ["service http/TCP>20080 10.9.9.9~"]);

    let spread = (LOCALITY_ANNOTATION.to_owned(), "spread".to_owned());
    fixture.import.spec.annotations.extend([spread]);
    assert_eq!(
        fixture.mirrored_slices("near"),
        near(""),
        "the annotation of the import takes precedence"
    );
    fixture.import.spec.annotations.clear();

    serve(
        &mut fixture.import,
        HERE,
        vec![slice("a", &ports[..1], &["10.0.0.1-"])],
    );
    assert_eq!(fixture.mirrored_slices("near"), near(""));
    assert_eq!(fixture.gateway(), ["service http/TCP>20080 10.9.9.9"]);
}

#[test]
fn a_drained_cluster_is_left_out_and_a_detour_prefers_the_gateway() {
    let mut import = import(&http_port());
    for (cluster, address) in [("near", "10.1.0.1"), ("next", "10.2.0.1")] {
        serve(&mut import, cluster, vec![slice("a", &http_port(), &[address])]);
    }
    let mut fixture = SliceFixture::new(import, &[("near", "lan"), ("next", "lan")]);
    fixture.import.has_detour = true;
    assert_eq!(fixture.gateway(), ["service http/TCP>20080 10.9.9.9"]);
    assert_eq!(
        fixture.mirrored_slices("near"),
        ["service http/TCP>8080 10.1.0.1~"]
    );

    fixture.import.has_detour = false;
    let near = fixture.import.clusters.get_mut(&id("near")).unwrap();
    near.steering.accepted_percent = 0;
    assert_eq!(fixture.gateway(), [""; 0]);
    assert!(!fixture.mirrored_slices("near").concat().contains("service http"));
    assert_eq!(
        fixture.mirrored_slices("next"),
        ["service http/TCP>8080 10.2.0.1"]
    );

    fixture.import.clusters.remove(&id("next"));
    assert_eq!(
        fixture.mirrored_slices("near"),
        ["service http/TCP>8080 10.1.0.1"]
    );
}

#[test]
fn slices_for_selected_pods_are_informational() {
    let mut import = import(&http_port());
    serve(&mut import, HERE, vec![slice("a", &http_port(), &["10.0.0.1"])]);
    serve(&mut import, "near", vec![slice("a", &http_port(), &["10.1.0.1"])]);
    let mut fixture = SliceFixture::new(import, &[("near", "lan")]);
    fixture.service_selects_pods = true;
    assert_eq!(
        fixture.mirrored_slices(HERE),
        ["informational http/TCP>8080 10.0.0.1"]
    );
    assert_eq!(
        fixture.mirrored_slices("near"),
        ["service http/TCP>8080 10.1.0.1~"]
    );
    fixture.import.spec.service_type = ServiceType::Headless;
    assert_eq!(fixture.mirrored_slices(HERE), ["headless http/TCP>8080 10.0.0.1"]);
}

#[test]
fn derived_service_selects_local_pods_of_exported_ports() {
    let ports = [port("http", Tcp, 80), port("admin", Tcp, 81)];
    let mut import = import(&ports);
    serve(&mut import, "near", vec![slice("a", &ports, &["10.1.0.1"])]);
    let pods = SelectedPods {
        selector: BTreeMap::from([("app".to_owned(), "web".to_owned())]),
        targets: [
            ((Tcp, 80), IntOrString::Int(8080)),
            ((Tcp, 8181), IntOrString::Int(8181)),
        ]
        .into(),
        publish_not_ready: false,
    };
    let of = |import: &Import, pods, before| selected_pods(import, &id(HERE), pods, before);
    assert_eq!(
        of(&import, Some(&pods), false),
        None,
        "the Service is not exported"
    );
    serve(&mut import, HERE, vec![slice("a", &ports[..1], &["10.0.0.1"])]);
    let result = of(&import, Some(&pods), false).unwrap();
    assert_eq!(result.target_port(Tcp, 80), IntOrString::Int(8080));
    for elsewhere in [81, 8181] {
        assert_eq!(
            result.target_port(Tcp, elsewhere),
            IntOrString::String(UNSERVED_TARGET_PORT.to_owned()),
            "{elsewhere}"
        );
    }
    assert_eq!(of(&import, None, false), None, "the Service has no selector");
    assert_eq!(
        of(&import, None, true),
        Some(SelectedPods::none()),
        "without a selector, stale slices would stay"
    );
}

#[test]
fn headless_import_lists_endpoints_or_their_stand_ins() {
    let mut import = import(&http_port());
    import.spec.service_type = ServiceType::Headless;
    serve(
        &mut import,
        HERE,
        vec![slice("a", &http_port(), &["10.0.0.1=web-0", "10.0.0.2-"])],
    );
    serve(
        &mut import,
        "far",
        vec![slice("a", &http_port(), &["10.0.0.1=web-0", "10.0.0.2=web-1"])],
    );
    let stand_ins = &mut import.clusters.get_mut("far").unwrap().stand_ins;
    stand_ins.insert(ip("10.0.0.1"), ip("10.96.0.7"));
    let fixture = SliceFixture::new(import, &[("far", "wan")]);
    assert_eq!(fixture.mirrored_slices(HERE), ["headless http/TCP>8080 10.0.0.1"]);
    assert_eq!(
        fixture.mirrored_slices("far"),
        ["headless http/TCP>8080 10.96.0.7"],
        "only endpoints with a stand-in"
    );
    let hostnames = fixture.with(|inputs| {
        mirrored_slices(inputs, &id("far"))[0].endpoints[0]
            .hostname
            .clone()
    });
    assert_eq!(hostnames.as_deref(), Some("web-0"));

    let remote = (id("far"), ip("10.0.0.1"));
    let serves = BTreeSet::from([SlicePort {
        name: "http".into(),
        protocol: Tcp,
        port: 8080,
    }]);
    let service = stand_in(
        &fixture.import.key,
        &remote.0,
        &remote.1,
        &serves,
        None,
        BTreeMap::new(),
    )
    .unwrap();
    let ports: Vec<_> = service
        .ports
        .iter()
        .map(|port| (port.name.as_str(), port.port))
        .collect();
    assert_eq!(
        ports,
        [("http", 8080)],
        "clients connect to the endpoint's own port"
    );
    let served_ports =
        ServedPorts::from_bound(&bound(&[(20_001, "shop/web", 80, Some(("far", "10.0.0.1")))]));
    assert_eq!(
        fixture.gateway_with(&served_ports, &BTreeMap::from([(remote, &service)])),
        ["stand-in http/TCP>20001 10.9.9.9"]
    );
}

#[test]
fn headless_import_without_ports_has_endpoints() {
    let mut import = import(&[]);
    import.spec.service_type = ServiceType::Headless;
    serve(&mut import, HERE, vec![slice("a", &[], &["10.0.0.1=web-0"])]);
    assert_eq!(
        SliceFixture::new(import, &[]).mirrored_slices(HERE),
        ["headless  10.0.0.1"]
    );
}

#[test]
fn added_endpoint_changes_one_slice() {
    let names: Vec<String> = (0..900u32)
        .map(|n| format!("10.0.{}.{}", n / 250, n % 250))
        .collect();
    let of = |count: usize| {
        let mut import = import(&http_port());
        let endpoints: Vec<&str> = names.iter().take(count).map(String::as_str).collect();
        serve(
            &mut import,
            HERE,
            vec![
                slice("big", &http_port(), &endpoints),
                slice("small", &http_port(), &["10.7.0.1"]),
            ],
        );
        let fixture = SliceFixture::new(import, &[]);
        let slices = fixture.with(|inputs| mirrored_slices(inputs, &id(HERE)));
        slices
            .into_iter()
            .map(|slice| (slice.name.clone(), slice))
            .collect::<BTreeMap<_, _>>()
    };
    let before = of(850);
    let after = of(851);
    assert!(
        before
            .values()
            .all(|slice| (1..=MAX_ENDPOINTS).contains(&slice.endpoints.len()))
    );
    let total: usize = before.values().map(|slice| slice.endpoints.len()).sum();
    assert_eq!(total, 851);
    let changed = after
        .iter()
        .filter(|(name, slice)| before.get(*name) != Some(slice))
        .count();
    assert_eq!((changed, after.len()), (1, before.len()));
}

#[test]
fn families_are_the_common_ones_and_the_first_assigned_stays_first() {
    let both = BTreeSet::from([V4, V6]);
    assert_eq!(families(&[V6, V4], &both, &[]), [V6, V4]);
    assert_eq!(families(&[V6, V4], &BTreeSet::from([V4]), &[]), [V4]);
    assert_eq!(families(&[V6], &BTreeSet::from([V4]), &[]), []);
    assert_eq!(families(&[V6, V4], &both, &[ip("10.96.0.1")]), [V4, V6]);
    assert_eq!(
        families(&[V6], &both, &[ip("10.96.0.1")]),
        [V6],
        "the import has no IPv4"
    );
}

#[test]
fn derived_service_keeps_its_addresses_and_names_every_port() {
    let ports = [port("", Tcp, 53), port("dns", Udp, 53)];
    let import = import(&ports);
    let given = [ip("10.96.0.1"), ip("fd00::1")];
    let service = derived(
        &import,
        vec![V4, V6],
        &given[..1],
        BTreeMap::new(),
        None,
        &new_names(&import),
    )
    .unwrap();
    assert_eq!(
        service.ips,
        [ip("10.96.0.1")],
        "the API server assigns the second"
    );
    let names: BTreeSet<&str> = service.ports.iter().map(|port| port.name.as_str()).collect();
    assert_eq!(names, BTreeSet::from(["dns", "port-53-tcp"]));
    assert_eq!(
        derived(
            &import,
            vec![V6],
            &given[..1],
            BTreeMap::new(),
            None,
            &new_names(&import)
        )
        .unwrap()
        .ips,
        [] as [IpAddr; 0]
    );
    assert_eq!(
        derived(
            &import,
            vec![],
            &given,
            BTreeMap::new(),
            None,
            &new_names(&import)
        ),
        Err(NoServiceReason::NoCommonFamily)
    );
}

#[test]
fn unsupported_values_are_omitted() {
    let mut import = import(&[port("http", Tcp, 80)]);
    for (exported, written) in [
        ("kubernetes.io/h2c", "kubernetes.io/h2c"),
        ("HTTP/2", ""),
        ("no spaces", ""),
        ("", ""),
    ] {
        import.spec.ports[0].app_protocol = exported.to_owned();
        let service = derived(&import, vec![V4], &[], BTreeMap::new(), None, &new_names(&import)).unwrap();
        let result: Vec<&str> = service
            .ports
            .iter()
            .map(|port| port.app_protocol.as_str())
            .collect();
        assert_eq!(result, [written], "{exported}");
    }
    for (exported, written) in [
        ("PreferClose", "PreferClose"),
        ("PreferSameNode", "PreferClose"),
        ("Somewhere", ""),
    ] {
        import.spec.traffic_distribution = exported.to_owned();
        let service = derived(&import, vec![V4], &[], BTreeMap::new(), None, &new_names(&import)).unwrap();
        assert_eq!(service.traffic_distribution, written, "{exported}");
    }
}

#[test]
fn service_import_has_the_exported_spec_without_invalid_labels() {
    let mut import = import(&[port("", Tcp, 80), port("x", Sctp, 142)]);
    import.spec.labels = [("team", "a"), ("bad label", "a"), ("team2", "no spaces!")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let object = super::import::import(&import, &[ip("fd00::1"), ip("10.96.0.1")]);
    assert_eq!(
        object.labels,
        BTreeMap::from([("team".to_owned(), "a".to_owned())])
    );
    assert_eq!(object.spec.ips, ["fd00::1", "10.96.0.1"]);
    assert_eq!(
        object.spec.ip_families,
        ["IPv6", "IPv4"],
        "in the order of the addresses"
    );
    let ports: Vec<_> = object
        .spec
        .ports
        .iter()
        .map(|port| (port.name.as_deref(), port.port))
        .collect();
    assert_eq!(
        ports,
        [(None, 80), (Some("x"), 142)],
        "unnamed and SCTP ports are kept"
    );

    import.spec.service_type = ServiceType::Headless;
    let object = super::import::import(&import, &[]);
    assert_eq!(
        (object.spec.ips.len(), object.spec.ip_families),
        (0, vec!["IPv4".to_owned()])
    );
}

#[test]
fn ignored_labels_are_explained() {
    let map = |entries: &[(&str, &str)]| -> BTreeMap<String, String> {
        let entries = entries
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        entries.collect()
    };
    let labels = map(&[("tier", "gold"), ("team", "two words"), ("bad name", "a")]);
    let annotations = map(&[("example.org/note", "two words"), ("/", "")]);
    let ignored = super::import::ignored_entries(&labels, &annotations);
    let starts: Vec<&str> = ignored.iter().filter_map(|why| why.split(':').next()).collect();
    assert_eq!(
        starts,
        [
            "imports do not get the label 'bad name'",
            "imports do not get the label team",
            "imports do not get the annotation '/'",
        ]
    );
}
