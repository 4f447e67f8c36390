use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::network::{Call, Caller, Entry, Origin};

use super::*;

const FRONTEND: &str = "10.1.0.10";
const STRANGER: &str = "10.1.0.11";
const LEDGER: &str = "10.1.0.12";
const REPORT: &str = "10.1.0.13";
const NODE: &str = "192.168.0.1";

const ENTRY: Entry = Entry {
    protocol: Protocol::Tcp,
    port: 10_000,
};

fn list<O: DeserializeOwned>(objects: impl IntoIterator<Item = Value>) -> Vec<Event<O>> {
    let objects = objects
        .into_iter()
        .map(|object| Event::InitApply(serde_json::from_value(object).unwrap()));
    [Event::Init]
        .into_iter()
        .chain(objects)
        .chain([Event::InitDone])
        .collect()
}

fn pod_at(namespace: &str, app: &str, address: &str) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": app, "labels": {"app": app}},
        "spec": {"containers": [{"name": "app", "ports": [{"name": "http", "containerPort": 8080}]}]},
        "status": {"podIPs": [{"ip": address}, {"ip": ipv6_of(address)}]},
    })
}

/// The second address of the pod at `address`.
fn ipv6_of(address: &str) -> String {
    address.replace("10.1.0.", "fd00::")
}

fn index_of(nodes: Vec<Value>, cilium_nodes: Vec<Value>) -> NetworkIndex {
    let mut index = NetworkIndex::new(Gateway {
        namespace: "tombolo-system".parse().unwrap(),
        name: "tombolo".to_owned(),
        addresses: vec!["10.1.0.2".parse().unwrap()],
        client_ranges: Vec::new(),
    });
    let pods = [
        pod_at("tombolo-system", "tombolo", "10.1.0.2"),
        pod_at("shop", "frontend", FRONTEND),
        pod_at("shop", "stranger", STRANGER),
        pod_at("shop", "ledger", LEDGER),
        pod_at("jobs", "report", REPORT),
    ];
    let jobs = json!({"metadata": {"name": "jobs", "labels": {"team": "finance"}}});

    list(pods)
        .iter()
        .for_each(|event| index.pod_event(event).unwrap());
    list([jobs]).iter().for_each(|event| index.namespace_event(event));
    list(nodes).iter().for_each(|event| index.node_event(event));
    list(cilium_nodes)
        .iter()
        .for_each(|event| index.cilium_node_event(event));
    list([]).iter().for_each(|event| index.service_event(event));
    index
}

/// A cluster whose namespace `shop` has `policies`, each with its name and the YAML of its spec.
fn network(policies: &[(&str, &str)]) -> Network {
    let node = json!({
        "metadata": {"name": "a"},
        "spec": {"podCIDR": "10.1.0.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": NODE}]},
    });
    let mut index = index_of(vec![node], Vec::new());
    let policies = policies.iter().map(|(name, spec)| {
        let callers = if name.ends_with("-any") { "any" } else { "" };
        let metadata =
            json!({"namespace": "shop", "name": name, "annotations": {"tombolo.io/callers": callers}});
        json!({"metadata": metadata, "spec": serde_saphyr::from_str::<Value>(spec).unwrap()})
    });

    list(policies).iter().for_each(|event| index.policy_event(event));
    index.network().unwrap()
}

/// The policy that denies a call from `client` to the ledger. Both clusters are equal.
fn denial(network: &Network, client: &str, is_local: bool) -> Option<String> {
    let address: IpAddr = client.parse().unwrap();
    let namespace = "shop".parse().unwrap();
    let caller = match network.pods.get(&address) {
        Some(pod) => network.caller(address, pod, ENTRY, &namespace),
        None => network.unknown_caller(address, None),
    };

    denial_of(network, &caller, is_local)
}

fn denial_of(network: &Network, caller: &Caller, is_local: bool) -> Option<String> {
    let verdict = network.judge(Call {
        caller,
        shares_network: is_local,
        namespace: &"shop".parse().unwrap(),
        protocol: Protocol::Tcp,
        to: SocketAddr::new(LEDGER.parse().unwrap(), 8080),
    });
    verdict.err().map(|denial| denial.policy.name.into())
}

/// Which of the frontend, the stranger, the report and a node of another cluster are served.
fn served(policies: &[(&str, &str)]) -> [bool; 4] {
    let network = network(policies);
    [FRONTEND, STRANGER, REPORT, NODE].map(|client| denial(&network, client, false).is_none())
}

const FROM_TOMBOLO: &str =
    "ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: tombolo-system}}}]}]";
const TO_TOMBOLO: &str = "{policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}, podSelector: {matchLabels: {app: tombolo}}}]}]}";
const FROM_FRONTEND: &str = "{podSelector: {matchLabels: {app: ledger}}, ingress: [{from: [{podSelector: {matchLabels: {app: frontend}}}]}]}";

#[test]
fn ingress_rules_apply_to_the_original_caller() {
    for (rule, expected) in [
        (
            "{from: [{podSelector: {matchLabels: {app: frontend}}}]}",
            [true, false, false, false],
        ),
        ("{from: [{podSelector: {}}]}", [true, true, false, false]),
        ("{from: [{namespaceSelector: {}}]}", [true, true, true, false]),
        ("{}", [true; 4]),
        (
            "{from: [{namespaceSelector: {matchLabels: {team: finance}}}]}",
            [false, false, true, false],
        ),
        (
            "{from: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [stranger]}]}}]}",
            [true, false, true, false],
        ),
        (
            "{from: [{podSelector: {matchExpressions: [{key: app, operator: DoesNotExist}]}}]}",
            [false; 4],
        ),
        ("{ports: [{port: http}]}", [true; 4]),
        ("{ports: [{port: 8000, endPort: 8080}]}", [true; 4]),
        (
            "{ports: [{port: 80}, {port: 8080, protocol: UDP}, {port: grpc}]}",
            [false; 4],
        ),
        (
            "{from: [{ipBlock: {cidr: 10.1.0.0/29}}, {ipBlock: {cidr: 10.1.0.8/29}}]}",
            [true, true, true, false],
        ),
        (
            "{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}, {ipBlock: {cidr: 10.1.0.2/32}}]}",
            [false; 4],
        ),
        // The frontend of another cluster has this address only by chance.
        ("{from: [{ipBlock: {cidr: 10.1.0.10/32}}]}", [false; 4]),
        (
            "{from: [{ipBlock: {cidr: 10.1.0.0/16}}]}",
            [true, true, true, false],
        ),
        (
            "{from: [{ipBlock: {cidr: 192.168.0.0/24}}]}",
            [false, false, false, true],
        ),
        (
            "{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.1.0.11/32]}}]}",
            [true, false, true, true],
        ),
        (
            "{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [169.254.169.254/32]}}]}",
            [true; 4],
        ),
        (
            "{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}]}",
            [false, false, false, true],
        ),
    ] {
        let policy = format!("ingress: [{rule}]");
        assert_eq!(
            served(&[("a", &policy), ("clusterset", FROM_TOMBOLO)]),
            expected,
            "{rule}"
        );
    }
}

#[test]
fn a_namespace_that_the_called_cluster_lacks_has_the_labels_of_the_callers_cluster() {
    for (requirement, with_labels, without_labels) in [
        ("{key: team, operator: In, values: [finance]}", true, false),
        ("{key: team, operator: NotIn, values: [finance]}", false, false),
        ("{key: team, operator: NotIn, values: [sales]}", true, false),
    ] {
        let policy =
            format!("ingress: [{{from: [{{namespaceSelector: {{matchExpressions: [{requirement}]}}}}]}}]");
        let mut network = network(&[("clusterset", FROM_TOMBOLO), ("ledger", &policy)]);
        let address = REPORT.parse().unwrap();
        let known = network.caller(address, &network.pods[&address], ENTRY, &"shop".parse().unwrap());
        let unknown = Caller {
            namespace_labels: None,
            ..known.clone()
        };

        network.namespaces.clear();
        let served = [known, unknown].map(|caller| denial_of(&network, &caller, false).is_none());
        assert_eq!(served, [with_labels, without_labels], "{requirement}");
    }
}

#[test]
fn an_exception_holds_for_a_caller_whose_address_no_pod_of_the_called_cluster_has() {
    let policy = "ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.1.0.99/32]}}]}]";
    let network = network(&[("clusterset", FROM_TOMBOLO), ("ledger", policy)]);

    let served = ["10.1.0.98", "10.1.0.99"].map(|client| denial(&network, client, false).is_none());
    assert_eq!(served, [true, false]);
}

#[test]
fn a_block_matches_the_client_of_another_clusters_load_balancer_by_its_address() {
    for (block, expected) in [
        ("{cidr: 203.0.113.7/32}", true),
        ("{cidr: 203.0.113.8/32}", false),
        ("{cidr: 10.0.0.0/8}", false),
        ("{cidr: 0.0.0.0/0, except: [10.0.0.0/8]}", true),
        ("{cidr: 0.0.0.0/0, except: [203.0.113.7/32]}", false),
    ] {
        let policy = format!("ingress: [{{from: [{{ipBlock: {block}}}]}}]");
        let network = network(&[("clusterset", FROM_TOMBOLO), ("ledger", &policy)]);
        assert_eq!(
            denial(&network, "203.0.113.7", false).is_none(),
            expected,
            "{block}"
        );
    }
}

#[test]
fn a_block_for_the_nodes_matches_the_nodes_of_another_cluster_and_no_outside_host() {
    let policy = "ingress: [{from: [{ipBlock: {cidr: 192.168.0.0/24}}]}]";
    let network = network(&[("clusterset", FROM_TOMBOLO), ("ledger", policy)]);

    let served = [Origin::Node, Origin::Pod, Origin::Outside].map(|origin| {
        let caller = Caller::unknown([172, 16, 0, 1].into(), origin);
        denial_of(&network, &caller, false).is_none()
    });
    assert_eq!(served, [true, false, false]);

    let bridge = "10.1.0.1";
    for is_local in [true, false] {
        assert_eq!(denial(&network, bridge, is_local), None);
    }
}

#[test]
fn blocks_match_in_the_ip_family_of_the_caller_at_both_addresses_of_a_pod() {
    let ingress = |blocks: &str| format!("ingress: [{{from: [{blocks}]}}]");
    let egress = |blocks: &str| format!("{{policyTypes: [Egress], egress: [{{to: [{blocks}]}}]}}");
    let except = |address: &str| {
        format!("{{ipBlock: {{cidr: 0.0.0.0/0, except: [{address}/32]}}}}, {{ipBlock: {{cidr: '::/0'}}}}")
    };
    let only_ipv4 = "{ipBlock: {cidr: 10.0.0.0/8}}";

    for (tombolo, policy, over_ipv4, over_ipv6) in [
        (FROM_TOMBOLO, ingress(only_ipv4), true, false),
        (FROM_TOMBOLO, ingress(&except(FRONTEND)), false, true),
        (TO_TOMBOLO, egress(only_ipv4), true, false),
        (TO_TOMBOLO, egress(&except(LEDGER)), false, true),
    ] {
        let network = network(&[("a", &policy), ("clusterset", tombolo)]);
        let namespace = "shop".parse().unwrap();

        for (from, expected) in [(FRONTEND.to_owned(), over_ipv4), (ipv6_of(FRONTEND), over_ipv6)] {
            let address = from.parse().unwrap();
            let caller = network.caller(address, &network.pods[&address], ENTRY, &namespace);
            let served = [LEDGER.to_owned(), ipv6_of(LEDGER)].map(|to| {
                let verdict = network.judge(Call {
                    caller: &caller,
                    shares_network: false,
                    namespace: &namespace,
                    protocol: Protocol::Tcp,
                    to: SocketAddr::new(to.parse().unwrap(), 8080),
                });
                verdict.is_ok()
            });
            assert_eq!(served, [expected; 2], "{policy} from {from}");
        }
    }
}

#[test]
fn egress_rules_apply_to_the_pod_that_is_dialled() {
    for (rule, expected) in [
        ("{to: [{podSelector: {matchLabels: {app: ledger}}}]}", true),
        ("{to: [{podSelector: {matchLabels: {app: web}}}]}", false),
        ("{to: [{podSelector: {}}], ports: [{port: http}]}", true),
        ("{to: [{podSelector: {}}], ports: [{port: 80}]}", false),
        (
            "{to: [{namespaceSelector: {matchLabels: {team: finance}}}]}",
            false,
        ),
        (
            "{to: [{namespaceSelector: {}}], ports: [{port: 53, protocol: UDP}]}",
            false,
        ),
        ("{ports: [{port: 8080}]}", true),
        ("{}", true),
        ("{to: [{ipBlock: {cidr: 10.0.0.0/8}}]}", true),
        ("{to: [{ipBlock: {cidr: 10.1.0.12/32}}]}", false),
        (
            "{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.13/32]}}]}",
            true,
        ),
        (
            "{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.12/32]}}]}",
            false,
        ),
    ] {
        let policy = format!("{{policyTypes: [Egress], egress: [{rule}]}}");
        let served = served(&[("a", &policy), ("clusterset", TO_TOMBOLO)]);
        assert_eq!(served, [expected, expected, true, true], "{rule}");
    }
}

#[test]
fn a_direction_counts_only_where_a_policy_admits_the_gateway_without_the_annotation() {
    let only_dns = "{policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}], ports: [{port: 53}]}]}";
    let only_metrics = "ingress: [{from: [{namespaceSelector: {}}], ports: [{port: 9090}]}]";

    for policies in [
        &[][..],
        &[("ledger", FROM_FRONTEND)],
        &[("deny", "policyTypes: [Ingress, Egress]")],
        &[("dns", only_dns), ("metrics", only_metrics)],
        &[
            ("ledger", FROM_FRONTEND),
            ("in-any", FROM_TOMBOLO),
            ("out-any", TO_TOMBOLO),
        ],
    ] {
        assert_eq!(served(policies), [true; 4], "{policies:?}");
    }

    let misplaced = [("ledger-any", FROM_FRONTEND), ("clusterset", FROM_TOMBOLO)];
    assert_eq!(served(&misplaced), [true, false, false, false]);
}

#[test]
fn a_denial_names_the_policy_that_lists_the_callers() {
    let network = network(&[
        ("clusterset", FROM_TOMBOLO),
        ("deny", "{}"),
        ("ledger", FROM_FRONTEND),
    ]);
    assert_eq!(denial(&network, STRANGER, false).as_deref(), Some("ledger"));
}

#[test]
fn a_denial_names_the_policy_of_the_pod_although_that_admits_the_gateway_too() {
    let by_block =
        "{podSelector: {matchLabels: {app: ledger}}, ingress: [{from: [{ipBlock: {cidr: 10.1.0.0/29}}]}]}";
    let network = network(&[("clusterset", FROM_TOMBOLO), ("ledger", by_block)]);

    assert_eq!(denial(&network, STRANGER, false).as_deref(), Some("ledger"));
}

#[test]
fn addresses_match_the_callers_of_the_same_network() {
    let by_address =
        "ingress: [{from: [{ipBlock: {cidr: 10.1.0.10/32}}, {ipBlock: {cidr: 192.168.0.0/24}}]}]";
    let network = network(&[("a", by_address), ("clusterset", FROM_TOMBOLO)]);

    let served = [FRONTEND, STRANGER, NODE, LEDGER].map(|client| denial(&network, client, true).is_none());
    assert_eq!(served, [true, false, true, true]);
}

#[test]
fn the_network_is_unknown_until_its_policies_are_listed_and_stays_during_a_new_list() {
    let mut index = index_of(Vec::new(), Vec::new());
    assert_eq!(index.network(), None);

    let policy = json!({"metadata": {"namespace": "shop", "name": "deny"}, "spec": {}});
    list([policy]).iter().for_each(|event| index.policy_event(event));
    let listed = index.network().unwrap();

    list([]).iter().for_each(|event| index.cilium_node_event(event));
    index.policy_event(&Event::Init);
    index.pod_event(&Event::Init).unwrap();
    assert!(index.network().unwrap().is_same(&listed));
}

#[test]
fn nodes_are_known_by_the_addresses_of_their_plugins() {
    let node = |annotations: Value, ranges: Value| json!({"metadata": {"name": "a", "annotations": annotations}, "spec": {"podCIDRs": ranges}});
    let calico = json!({"projectcalico.org/IPv4Address": "192.168.0.1/16", "projectcalico.org/IPv4VXLANTunnelAddr": "10.9.0.64"});
    let ovn = json!({
        "k8s.ovn.org/node-subnets": r#"{"default":["10.128.2.0/23"]}"#,
        "k8s.ovn.org/node-gateway-router-lrp-ifaddrs": r#"{"default":{"ipv4":"100.64.0.3/16"}}"#,
    });
    let cilium = json!({
        "apiVersion": "cilium.io/v2", "kind": "CiliumNode", "metadata": {"name": "a"},
        "spec": {"addresses": [{"type": "CiliumInternalIP", "ip": "10.0.3.77"}], "ipam": {"podCIDRs": ["10.0.3.0/24"]}},
    });
    let range = || json!(["10.244.1.0/24"]);

    for (node, cilium, of_node, of_pod, outside) in [
        (
            node(json!({}), range()),
            None,
            "10.244.1.0",
            "10.244.1.2",
            "10.244.2.1",
        ),
        (
            node(json!({}), range()),
            None,
            "10.244.1.1",
            "10.244.1.255",
            "192.168.0.2",
        ),
        (
            node(calico, range()),
            None,
            "10.9.0.64",
            "10.244.1.1",
            "192.168.0.2",
        ),
        (
            node(ovn, json!([])),
            None,
            "100.64.0.3",
            "10.128.3.9",
            "100.64.0.4",
        ),
        (
            node(json!({}), range()),
            Some(cilium),
            "10.0.3.77",
            "10.0.3.1",
            "10.0.4.1",
        ),
    ] {
        let mut index = index_of(vec![node], Vec::from_iter(cilium));
        list([]).iter().for_each(|event| index.policy_event(event));
        let network = index.network().unwrap();

        let service = ServiceKey::parse("shop/ledger").unwrap();
        let kind = |text: &str| {
            (
                network.admits_client(text.parse().unwrap(), &service),
                network.is_node(text.parse().unwrap()),
            )
        };
        assert_eq!(
            [of_node, of_pod, outside].map(kind),
            [(true, true), (true, false), (false, false)],
            "{of_node}"
        );
    }
}

#[test]
fn only_a_service_that_is_open_to_the_outside_keeps_outside_callers() {
    let mut index = index_of(Vec::new(), Vec::new());
    list([]).iter().for_each(|event| index.policy_event(event));

    for (spec, expected) in [
        (json!({"type": "LoadBalancer"}), true),
        (json!({"type": "ClusterIP"}), false),
        (json!({"type": "NodePort"}), true),
        (json!({"externalIPs": ["192.0.2.1"]}), true),
        (json!({}), false),
    ] {
        let service = json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": spec});
        index.service_event(&Event::Apply(serde_json::from_value(service).unwrap()));

        let key = ServiceKey::parse("shop/web").unwrap();
        assert_eq!(
            index
                .network()
                .unwrap()
                .admits_client([198, 51, 100, 1].into(), &key),
            expected,
            "{spec}"
        );
    }
}
