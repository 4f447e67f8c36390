use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use tombolo_clusterset::mesh::calls::Call;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::model::pods::{Labels, Pod};
use tombolo_clusterset::network::{Network, PolicyName, Site};
use tombolo_clusterset::{ServiceKey, Snapshot};
use tombolo_test_support::fixtures;
use tombolo_traffic::Kind;
use tombolo_traffic::mtls::Workload;
use tombolo_traffic_api::{Object, Policies};

use super::upgrade::{self, Traffic};
use super::*;

const GATEWAY: [u8; 4] = [10, 9, 0, 2];
const FRONTEND: [u8; 4] = [10, 9, 0, 3];

fn service() -> ServiceKey {
    fixtures::key("shop/checkout")
}

fn pod(account: &str) -> Arc<Pod> {
    let pod = Pod::new(account.parse().unwrap());
    let labels = Labels::new([("app", pod.account.service_account())]);
    Arc::new(Pod { labels, ..pod })
}

fn from(peer: &Value) -> Value {
    json!({"podSelector": {"matchLabels": {"app": "checkout"}}, "ingress": [{"from": [peer]}]})
}

fn app(name: &str) -> Value {
    json!({"podSelector": {"matchLabels": {"app": name}}})
}

fn tombolo() -> Value {
    json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "tombolo-system"}}})
}

/// `east` or `west`. Both run the previous release, export the service, and have the pods `frontend` and `stranger`.
fn member(id: &str, policies: &[(&str, Value)]) -> Member {
    let mut snapshot = fixtures::snapshot();
    let view = snapshot.clusters.values().next().unwrap().clone();
    let mut import = (*snapshot.imports[&service()]).clone();
    let exporter = import.clusters.values().next().unwrap().clone();

    snapshot.cluster = fixtures::cluster(id);
    snapshot.clusters.clear();
    import.clusters.clear();
    for name in ["east", "west", "machine"] {
        let mut view = view.clone();
        (view.id, view.network, view.platform) = (fixtures::cluster(name), name.parse().unwrap(), None);
        view.network_gateways = Vec::from_iter((name != "machine").then(|| ([10, 8, 0, 2], 7443).into()));
        snapshot.clusters.insert(view.id.clone(), view);
        import.clusters.insert(fixtures::cluster(name), exporter.clone());
    }
    import.clusters.remove(&fixtures::cluster("machine"));
    snapshot.imports.insert(service(), Arc::new(import));
    snapshot.exports = snapshot
        .exports
        .into_iter()
        .filter(|(key, _)| *key == service())
        .collect();

    Member {
        network: network(&snapshot, policies),
        snapshot: Arc::new(snapshot),
    }
}

fn network(snapshot: &Snapshot, policies: &[(&str, Value)]) -> Network {
    let endpoints = snapshot.exports[&service()]
        .slices
        .iter()
        .flat_map(|slice| &slice.endpoints);
    let others = [
        (GATEWAY, "tombolo-system/tombolo"),
        (FRONTEND, "shop/frontend"),
        ([10, 9, 0, 4], "shop/stranger"),
    ];
    let pods = endpoints.map(|endpoint| (endpoint.address, pod("shop/checkout")));

    let policy = |(name, spec): &(&str, Value)| {
        let name = PolicyName {
            namespace: service().namespace,
            name: (*name).into(),
        };
        let object = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        (name, Arc::new(tombolo_kubernetes::network::policy(&object)))
    };
    let site = Site {
        gateway: Pod::clone(&pod("tombolo-system/tombolo")),
        gateway_addresses: vec![GATEWAY.into()],
        nodes: BTreeSet::from([IpAddr::from([192, 168, 0, 1])]),
        internal_ips: BTreeSet::from([IpAddr::from([192, 168, 0, 1])]),
        bridges: BTreeMap::new(),
        pod_ranges: Vec::new(),
        client_ranges: Vec::new(),
        public_services: BTreeSet::new(),
    };

    Network {
        pods: pods
            .chain(others.map(|(address, account)| (address.into(), pod(account))))
            .collect(),
        policies: policies.iter().map(policy).collect(),
        site: Some(Arc::new(site)),
        ..Network::default()
    }
}

fn only(caller: &str) -> [(&'static str, Value); 2] {
    [("callers", from(&app(caller))), ("clusterset", from(&tombolo()))]
}

fn change(member: &mut Member, change: impl FnOnce(&mut Snapshot)) {
    change(Arc::make_mut(&mut member.snapshot));
}

fn messages(findings: Vec<Finding>) -> Vec<String> {
    findings.into_iter().map(|finding| finding.message).collect()
}

/// `callers` are `IDENTITY` or `IDENTITY ACCOUNT`. With `rules`, the pods have sidecars and an AccessPolicy.
fn traffic(exporter: &Member, callers: &[&str], rules: Option<Value>) -> Traffic {
    let export = &exporter.snapshot.exports[&service()];
    let port = exporter.endpoints(&service(), &export.spec.ports[0])[0].port();
    let workload = Workload {
        namespace: service().namespace,
        is_listed: false,
        labels: None,
        port,
        services: Vec::new(),
    };

    let call = |text: &&str| {
        let (caller, by_address) = text.split_once(' ').unwrap_or((text, ""));
        let call = Call {
            caller: caller.to_owned(),
            by_address: by_address.to_owned(),
            mtls: caller.starts_with("cluster"),
            callee: rules.iter().map(|_| "ns/shop/sa/checkout").collect(),
            service: Some(service()),
            port,
            method: String::new(),
            status: 0,
            rule: String::new(),
            refused: false,
        };
        (call, vec![workload.clone()])
    };
    let served = callers.iter().map(call).collect();
    let object = rules.map(|spec| {
        let document = json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": spec});
        Object::read(Kind::AccessPolicy, document).unwrap().0
    });

    Traffic {
        served,
        policies: Some(Policies::for_any_caller(&Vec::from_iter(object))),
        ..Traffic::default()
    }
}

#[test]
fn equal_policies_deny_nobody_in_a_failover() {
    let members = ["east", "west"].map(|id| member(id, &only("frontend")));
    assert_eq!(messages(in_failover(&members)), [""; 0]);
}

#[test]
fn a_caller_is_named_if_only_its_own_cluster_admits_it() {
    let members = [member("east", &[]), member("west", &only("frontend"))];

    assert_eq!(
        messages(in_failover(&members)),
        [
            "a failover from east would deny shop/stranger: NetworkPolicy shop/callers does not admit the caller"
        ]
    );
}

#[test]
fn a_missing_context_is_named_if_there_are_policies() {
    let upgraded = |id, policies: &[(&str, Value)]| {
        let mut member = member(id, policies);
        change(&mut member, |snapshot| {
            for view in snapshot.clusters.values_mut() {
                view.platform = Some(Platform::Kubernetes);
            }
        });
        member
    };
    let found = |members: &[Member]| messages(not_compared(members).collect());
    let members = [upgraded("east", &only("frontend")), upgraded("west", &[])];

    assert_eq!(found(&members[..1]), ["they are not compared with those of west"]);
    assert_eq!(found(&members[1..]), [""; 0]);
    assert_eq!(found(&members), [""; 0]);
}

#[test]
fn a_policy_that_keeps_a_gateway_out_is_named() {
    let egress = json!({"podSelector": {"matchLabels": {"app": "frontend"}}, "policyTypes": ["Egress"], "egress": [{"to": [app("checkout")]}]});
    let members = [
        member("east", &[("out", egress)]),
        member("west", &only("frontend")[..1]),
    ];
    let found = messages(in_failover(&members));

    assert_eq!(found.len(), 2, "{found:?}");
    assert!(
        found[0].starts_with("NetworkPolicy shop/callers does not admit the gateway"),
        "{found:?}"
    );
    assert!(
        found[1].ends_with("shop/frontend: NetworkPolicy shop/out in east keeps them from the gateway"),
        "{found:?}"
    );
}

#[test]
fn a_flat_network_denies_a_caller_without_a_sidecar_although_the_policies_are_equal() {
    let mut members = ["east", "west"].map(|id| member(id, &only("frontend")));
    for member in &mut members {
        change(member, |snapshot| {
            for view in snapshot.clusters.values_mut() {
                view.network = "flat".parse().unwrap();
            }
        });
    }
    // The clusters of one network have different addresses.
    members[1].network.pods.remove(&IpAddr::from(FRONTEND));

    assert_eq!(
        messages(in_failover(&members)),
        [
            "a failover from east would deny shop/frontend: NetworkPolicy shop/callers does not admit the caller, because no gateway names the pods of a flat network"
        ]
    );
}

#[test]
fn a_remote_range_is_named_only_for_a_restricted_pod_on_a_flat_network() {
    let range = ("range", from(&json!({"ipBlock": {"cidr": "10.8.0.0/16"}})));
    let everybody = [
        ("callers", from(&json!({"namespaceSelector": {}}))),
        ("clusterset", from(&tombolo())),
    ];

    for (policies, is_flat, expected) in [
        (only("frontend"), true, 1),
        (only("frontend"), false, 0),
        (everybody, true, 0),
    ] {
        let mut east = member("east", &[&policies[..], std::slice::from_ref(&range)].concat());
        if is_flat {
            change(&mut east, |snapshot| {
                snapshot
                    .clusters
                    .get_mut(&fixtures::cluster("west"))
                    .unwrap()
                    .network = "east".parse().unwrap();
            });
        }

        let found = messages(in_failover(&[east]));
        assert_eq!(found.len(), expected, "{found:?}");
        assert!(
            found
                .iter()
                .all(|one| one.starts_with("NetworkPolicy shop/range admits the pods of west"))
        );
    }
}

#[test]
fn an_upgrade_names_the_present_callers_that_network_policies_refuse() {
    let members = ["east", "west"].map(|id| member(id, &only("frontend")));
    let callers = [
        "cluster/west/role/gateway shop/frontend",
        "cluster/west/ns/shop/sa/frontend",
        "cluster/west/role/gateway shop/stranger",
    ];
    let traffic = traffic(&members[0], &callers, None);

    assert_eq!(
        messages(upgrade::findings(&members, &members[0], &traffic)),
        [
            "after the upgrade, cluster/west/ns/shop/sa/stranger (by address) is refused: NetworkPolicy shop/callers does not admit the caller"
        ]
    );

    let alone = messages(upgrade::findings(&members[..1], &members[0], &traffic));
    assert!(
        alone.len() == 1 && alone[0].contains("stranger (by address) may be refused"),
        "{alone:?}"
    );
}

#[test]
fn an_upgrade_names_the_present_callers_that_other_rules_refuse() {
    let by_name = json!({"rules": [{"from": [{"namespace": "shop", "serviceAccount": "frontend"}]}]});
    let by_address = json!({"rules": [{"addresses": ["10.9.0.0/24"]}]});

    for (caller, rules, expected) in [
        ("192.168.0.9", None, Some("no pod or node")),
        ("192.168.0.1", None, None),
        (
            "cluster/west/role/gateway shop/frontend",
            Some(json!({"mtls": "Strict"})),
            Some("only mTLS"),
        ),
        (
            "cluster/west/ns/shop/sa/frontend",
            Some(json!({"mtls": "Strict"})),
            None,
        ),
        (
            "cluster/west/ns/shop/sa/frontend",
            Some(by_address.clone()),
            Some("own address"),
        ),
        ("cluster/east/ns/shop/sa/frontend", Some(by_address), None),
        (
            "cluster/machine/ns/shop/sa/frontend",
            Some(by_name.clone()),
            Some("no rule allows"),
        ),
        ("cluster/west/ns/shop/sa/frontend", Some(by_name), None),
    ] {
        let members = [member("east", &[])];
        let found = messages(upgrade::findings(
            &members,
            &members[0],
            &traffic(&members[0], &[caller], rules),
        ));

        assert_eq!(
            found.len(),
            usize::from(expected.is_some()),
            "{caller}: {found:?}"
        );
        assert!(
            found.iter().zip(expected).all(|(one, part)| one.contains(part)),
            "{caller}: {found:?}"
        );
    }
}

#[test]
fn an_upgrade_names_the_pods_that_reach_a_remote_service_only_by_the_rule_for_tombolo() {
    let egress = |name: &str, to: Value| json!({"podSelector": {"matchLabels": {"app": name}}, "policyTypes": ["Egress"], "egress": [{"to": to}]});
    let policies = [
        ("narrow", egress("stranger", json!([tombolo()]))),
        (
            "wide",
            egress("frontend", json!([tombolo(), {"podSelector": {}}])),
        ),
    ];
    let mut members = [member("east", &policies)];
    change(&mut members[0], |snapshot| {
        let import = Arc::make_mut(snapshot.imports.get_mut(&service()).unwrap());
        import.clusters.remove(&fixtures::cluster("east"));
    });
    let traffic = Traffic {
        imported: BTreeSet::from([service()]),
        ..Traffic::default()
    };

    let found = messages(upgrade::findings(&members, &members[0], &traffic));
    assert!(
        found.len() == 1 && found[0].starts_with("after the upgrade, shop/stranger may be refused"),
        "{found:?}"
    );

    change(&mut members[0], |snapshot| {
        snapshot
            .clusters
            .values_mut()
            .for_each(|view| view.platform = Some(Platform::Kubernetes));
    });
    assert_eq!(
        messages(upgrade::findings(&members, &members[0], &traffic)),
        [""; 0]
    );
}
