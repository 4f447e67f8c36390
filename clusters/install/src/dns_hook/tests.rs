use super::*;
use crate::platform::tests::{EKS_AUTO_MODE, EKS_BUILT_IN};

const DNS: Servers = Servers {
    ready: address(53),
    fallback: Some(address(153)),
    internal: None,
};

const fn address(last: u8) -> IpAddr {
    IpAddr::V4(std::net::Ipv4Addr::new(10, 96, 0, last))
}

/// An installation without the second Service.
fn single(last: u8) -> Servers {
    Servers {
        ready: address(last),
        fallback: None,
        internal: None,
    }
}

/// The default of kubeadm and Kind.
const KIND: &str = "\
.:53 {
    errors
    health {
       lameduck 5s
    }
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }
    prometheus :9153
    forward . /etc/resolv.conf {
       max_concurrent 1000
    }
    cache 30 {
       disable success cluster.local
       disable denial cluster.local
    }
    loop
    reload
    loadbalance
}
";

/// The imports of k3s (`manifests/coredns.yaml`). It restores this file at each start (k3s#13210).
const K3S: &str = "\
.:53 {
    errors
    import /etc/coredns/custom/*.override
    forward . /etc/resolv.conf
}
import /etc/coredns/custom/*.server
";

/// The default of EKS, without a trailing newline.
const EKS: &str = "\
.:53 {
    errors
    health {
        lameduck 5s
      }
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
      pods insecure
      fallthrough in-addr.arpa ip6.arpa
    }
    prometheus :9153
    forward . /etc/resolv.conf
    cache 30
    loop
    reload
    loadbalance
}";

/// The default of the node-local DNS cache.
const NODE_LOCAL: &str = "\
cluster.local:53 {
    errors
    cache {
            success 9984 30
            denial 9984 5
    }
    reload
    loop
    bind 169.254.20.10 10.96.0.10
    forward . __PILLAR__CLUSTER__DNS__ {
            force_tcp
    }
    prometheus :9253
    health 169.254.20.10:8080
    }
.:53 {
    errors
    cache 30
    bind 169.254.20.10 10.96.0.10
    forward . __PILLAR__UPSTREAM__SERVERS__
    }
";

/// A Corefile with additional servers.
const CUSTOM: &str = "\
import custom/*.override
corp.example:53 {
    forward . 192.0.2.53 # the office
    template IN A {
        answer \"{{ .Name }} 60 IN A 192.0.2.1\"
    }
}
(snippet) {
    cache 5
}
dns://.:53 {
    forward . {$UPSTREAM}
}
";

fn coredns(corefile: &str) -> DnsState {
    DnsState {
        corefile: Some(corefile.to_owned()),
        has_coredns: true,
        ..DnsState::default()
    }
}

/// Applies the edits of `plan` to `state`.
fn after(state: &DnsState, plan: &Plan) -> DnsState {
    let mut next = state.clone();
    for edit in &plan.edits {
        let slot = match (edit.config_map, edit.key) {
            ("coredns", "Corefile") => &mut next.corefile,
            ("coredns-custom", CUSTOM_KEY) => &mut next.coredns_custom,
            ("kube-dns", "stubDomains") => &mut next.stub_domains,
            ("node-local-dns", "Corefile") => &mut next.node_local,
            other => panic!("{other:?}"),
        };
        *slot = edit.value.clone();
    }
    next
}

#[test]
fn dns_server_is_detected() {
    let gke = DnsState {
        platform: Platform::Gke,
        ..DnsState::default()
    };
    let eks = |has_coredns: bool, manager: &str| DnsState {
        platform: EKS_BUILT_IN,
        corefile: has_coredns.then(|| EKS.to_owned()),
        corefile_managers: vec![manager.to_owned()],
        has_coredns,
        ..DnsState::default()
    };
    let table = [
        (coredns(KIND), ClusterDns::CoreDns),
        (
            DnsState {
                platform: Platform::Aks,
                ..coredns(KIND)
            },
            ClusterDns::CoreDnsCustom,
        ),
        (
            DnsState {
                has_kube_dns: true,
                ..gke.clone()
            },
            ClusterDns::KubeDns,
        ),
        (gke, ClusterDns::CloudDns),
        // GKE, "Using Cloud DNS": Autopilot always uses it.
        (
            DnsState {
                platform: Platform::GkeAutopilot,
                has_kube_dns: true,
                ..DnsState::default()
            },
            ClusterDns::CloudDns,
        ),
        (coredns(K3S), ClusterDns::CoreDnsCustom),
        (eks(true, "eks"), ClusterDns::EksAddon),
        (eks(true, "kubectl"), ClusterDns::CoreDns),
        (eks(false, ""), ClusterDns::EksAuto),
        (DnsState::default(), ClusterDns::Unknown),
    ];
    for (state, expected) in table {
        assert_eq!(detect(&state), expected, "{state:?}");
    }
}

#[test]
fn changes_are_idempotent_and_reversible() {
    let kube_dns = |stub_domains: Option<&str>| DnsState {
        platform: Platform::Gke,
        has_kube_dns: true,
        stub_domains: stub_domains.map(str::to_owned),
        ..DnsState::default()
    };
    let table = [
        coredns(KIND),
        coredns(CUSTOM),
        coredns(K3S),
        DnsState {
            node_local: Some(NODE_LOCAL.to_owned()),
            ..coredns(KIND)
        },
        DnsState {
            platform: Platform::Aks,
            ..coredns(KIND)
        },
        kube_dns(None),
        kube_dns(Some(r#"{"corp.example":["192.0.2.53"]}"#)),
    ];
    for state in table {
        let first = plan(&state, DNS).unwrap();
        assert!(!first.edits.is_empty() && first.advice.is_none(), "{state:?}");
        let hooked = after(&state, &first);
        assert_eq!(plan(&hooked, DNS).unwrap(), Plan::default(), "{hooked:?}");
        // Another address replaces the first.
        let moved = after(&hooked, &plan(&hooked, single(54)).unwrap());
        assert!(!format!("{moved:?}").contains("10.96.0.53"), "{moved:?}");
        assert_eq!(after(&moved, &revert(&moved).unwrap()), state);
        assert_eq!(revert(&state).unwrap(), Plan::default());
    }
}

#[test]
fn block_is_appended_to_the_corefile() {
    let hooked = after(&coredns(EKS), &plan(&coredns(EKS), DNS).unwrap());
    let expected = format!(
        "{EKS}\n{BLOCK_BEGIN}\nclusterset.local:53 {{\n    errors\n    forward . 10.96.0.53 10.96.0.153 {{\n        policy sequential\n    }}\n}}\n{BLOCK_END}\n"
    );
    assert_eq!(hooked.corefile.as_deref(), Some(expected.as_str()));
    // Only the added newline at the end remains.
    let back = after(&hooked, &revert(&hooked).unwrap());
    assert_eq!(back.corefile, Some(format!("{EKS}\n")));
}

#[test]
fn block_in_the_node_local_cache_has_the_bind_line() {
    let state = DnsState {
        node_local: Some(NODE_LOCAL.to_owned()),
        ..coredns(KIND)
    };
    let edits = plan(&state, DNS).unwrap().edits;
    let text = edits[1].value.as_deref().unwrap();
    assert!(
        text.contains("    bind 169.254.20.10 10.96.0.10\n    forward . 10.96.0.53 10.96.0.153 {\n"),
        "{text}"
    );
}

#[test]
fn changes_around_the_block_are_kept() {
    let hooked = after(&coredns(KIND), &plan(&coredns(KIND), DNS).unwrap());
    let edited = format!("# on top\n{}# below\n", hooked.corefile.as_deref().unwrap());
    let again = after(&coredns(&edited), &plan(&coredns(&edited), single(99)).unwrap());
    let text = again.corefile.clone().unwrap();
    assert!(
        text.starts_with("# on top\n.:53 {") && text.ends_with("# below\n"),
        "{text}"
    );
    let back = after(&again, &revert(&again).unwrap()).corefile.unwrap();
    assert_eq!(back, format!("# on top\n{KIND}# below\n"));
}

#[test]
fn other_configuration_for_the_domain_is_rejected() {
    let table = [
        "clusterset.local:53 {\n    forward . 10.96.12.1\n}\n",
        "corp.example dns://clusterset.local. {\n    forward . 10.96.12.1\n}\n",
        "clusterset.local,corp.example {\n}\n",
        ".:53 {\n    kubernetes cluster.local {\n        pods insecure\n    }\n    multicluster clusterset.local\n}\n",
    ];
    for text in table {
        let refused = plan(&coredns(text), DNS).expect_err(text);
        assert!(matches!(refused, HookError::DomainInUse { .. }), "{refused}");
    }
    for text in [
        KIND,
        CUSTOM,
        "# clusterset.local:53 {\n",
        "sub.clusterset.local.example:53 {\n}\n",
    ] {
        plan(&coredns(text), DNS).expect(text);
    }
}

#[test]
fn incomplete_block_is_rejected() {
    let cut = format!("{KIND}{BLOCK_BEGIN}\nclusterset.local:53 {{\n}}\n");
    for result in [plan(&coredns(&cut), DNS), revert(&coredns(&cut))] {
        assert!(matches!(result, Err(HookError::Unreadable { .. })), "{result:?}");
    }
    let stubs = DnsState {
        has_kube_dns: true,
        stub_domains: Some("corp.example".to_owned()),
        ..DnsState::default()
    };
    assert!(matches!(plan(&stubs, DNS), Err(HookError::Unreadable { .. })));
}

#[test]
fn managed_add_on_is_not_edited() {
    let state = DnsState {
        platform: EKS_BUILT_IN,
        corefile_managers: vec!["eks".to_owned()],
        ..coredns(EKS)
    };
    let plan = plan(&state, DNS).unwrap();
    assert_eq!(plan.edits, []);
    let advice = plan.advice.unwrap();
    let (_, rest) = advice.split_once("--argjson ours '").unwrap();
    let (json, _) = rest.split_once("' '(").unwrap();
    let values: serde_json::Value = serde_json::from_str(&json.replace(r"'\''", "'")).unwrap();
    let corefile = values["corefile"].as_str().unwrap();
    assert!(
        corefile.starts_with(EKS) && corefile.contains("forward . 10.96.0.53"),
        "{corefile}"
    );
    // When the user has applied the change, there is nothing left to do.
    let done = DnsState {
        corefile: Some(corefile.to_owned()),
        ..state
    };
    assert_eq!(super::plan(&done, DNS).unwrap(), Plan::default());
    assert!(revert(&done).unwrap().advice.is_some());
}

#[test]
fn other_dns_servers_get_instructions() {
    let of = |platform| {
        let state = DnsState {
            platform,
            ..DnsState::default()
        };
        let plan = plan(&state, DNS).unwrap();
        assert_eq!(plan.edits, []);
        plan.advice.unwrap()
    };
    assert!(of(Platform::Gke).contains("dns: { internal:") && !of(Platform::Gke).contains("managed-zones"));
    assert!(of(Platform::GkeAutopilot).contains("gcloud dns managed-zones create"));
    assert!(
        !of(Platform::GkeAutopilot).contains("--networks"),
        "each cluster needs its own zone"
    );
    assert!(of(EKS_AUTO_MODE).contains("clusterset.local:53 {") && of(EKS_AUTO_MODE).contains("NodeClass"));
    assert!(of(EKS_AUTO_MODE).contains("nameservers: [\"10.96.0.53\"]"));
    assert!(of(Platform::Other).contains("forward clusterset.local to 10.96.0.53"));
}

#[test]
fn block_moves_out_of_a_corefile_that_imports_custom_servers() {
    let block = corefile::block(DNS, None);
    let state = coredns(&format!("{K3S}{block}"));

    let moved = after(&state, &plan(&state, DNS).unwrap());

    assert_eq!(moved.corefile.as_deref(), Some(K3S));
    assert_eq!(moved.coredns_custom, Some(block));
}

/// EKS user guide, "CoreDNS considerations": the Deployment does not serve the nodes of Auto Mode.
#[test]
fn auto_mode_needs_instructions_beside_a_coredns_for_other_nodes() {
    let state = DnsState {
        platform: EKS_AUTO_MODE,
        has_coredns: true,
        ..coredns(EKS)
    };

    let plan = plan(&state, DNS).unwrap();

    assert_eq!(plan.edits.len(), 1);
    assert!(plan.advice.unwrap().contains("dnsPolicy: None"));
}

#[test]
fn cloud_dns_is_recognised_by_the_server_of_a_pod() {
    let table = [
        ("GKE, Using Cloud DNS", Platform::Gke, "169.254.169.254:53", true),
        (
            "GKE, nodelocal-dns-cache",
            Platform::Gke,
            "169.254.20.10:53",
            true,
        ),
        (
            "restate-operator#88",
            Platform::GkeAutopilot,
            "169.254.20.10:53",
            true,
        ),
        (
            "Kubernetes, NodeLocal DNSCache",
            Platform::Other,
            "169.254.20.10:53",
            false,
        ),
        ("kube-dns", Platform::Gke, "10.96.0.10:53", false),
    ];
    for (source, platform, server, expected) in table {
        assert_eq!(may_be_cloud_dns(platform, server), expected, "{source}");
    }
}
