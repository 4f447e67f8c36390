//! What access rules would do to a call that was counted.

use std::sync::Arc;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::mesh::calls::Call;
use tombolo_clusterset::model::pods::PodAccount;
use tombolo_traffic::access::{self, Caller, Identity, Peer, Preview, Source};
use tombolo_traffic::mtls::{MtlsMode, Workload};
use tombolo_traffic_api::Policies;

/// What would happen to calls that are not all allowed. A worse outcome is greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Denial {
    /// False: it depends on something that was not counted.
    pub(crate) is_certain: bool,
    pub(crate) reason: String,
    /// The object that decides.
    pub(crate) rule: String,
    /// Whether it depends on the address of the caller.
    pub(crate) needs_address: bool,
}

/// The worst outcome of `call` at any of the `workloads` that it can reach. None if all allow it.
pub(crate) fn outcome(
    policies: &Policies,
    call: &Call,
    from: Source,
    workloads: &[Workload],
    trust_domain: &str,
) -> Option<Denial> {
    let caller = Caller {
        peer: peer(call, trust_domain),
        token: None,
    };
    let method = Some(call.method.as_str()).filter(|method| !method.is_empty());
    let has_sidecar = !call.callee.is_empty();
    let at = |workload: &Workload| {
        let outcome = |is_certain, reason: String, rule: &dyn ToString| {
            Some(Denial {
                is_certain,
                reason,
                rule: rule.to_string(),
                needs_address: false,
            })
        };
        let rules = policies.access(workload);
        let (mode, object) = policies.mtls(workload);
        let from = Source {
            needs_mtls: has_sidecar && matches!(mode, MtlsMode::EndToEnd | MtlsMode::Strict),
            ..from
        };
        if let Some(object) = object
            && from.needs_mtls
            && matches!(caller.peer, Peer::Nobody | Peer::Address(..))
            && !rules.invite_by_address(&caller.peer)
        {
            return outcome(true, "the workload accepts only mTLS".to_owned(), object);
        }
        match access::preview(&rules, &caller, from, call.port, method) {
            Preview::Allowed => None,
            Preview::Denied(denial, decider) => outcome(true, denial.as_str().to_owned(), &decider),
            Preview::Depends(decider, missing) => Some(Denial {
                is_certain: false,
                reason: format!("it depends on what is not recorded: {}", missing.join(", ")),
                rule: decider.to_string(),
                needs_address: missing.contains(&"address"),
            }),
        }
    };
    workloads.iter().filter_map(at).max()
}

/// The caller for a table. A client that the gateway `caller` has named looks like a workload of that cluster, with a remark.
pub(crate) fn caller_text(caller: &str, by_address: Option<&str>) -> String {
    match (
        caller.strip_suffix("/role/gateway"),
        by_address.and_then(|account| account.split_once('/')),
    ) {
        (Some(cluster), Some((namespace, account))) => {
            format!("{cluster}/ns/{namespace}/sa/{account} (by address)")
        }
        _ => caller.to_owned(),
    }
}

/// The cluster of the caller, if it has an identity of the clusterset.
pub(crate) fn cluster_of(call: &Call) -> Option<ClusterId> {
    call.caller
        .strip_prefix("cluster/")?
        .split('/')
        .next()?
        .parse()
        .ok()
}

/// The account of the caller, as its certificate or its gateway names it.
pub(crate) fn account_of(call: &Call) -> Option<PodAccount> {
    match call.caller.split('/').collect::<Vec<_>>()[..] {
        ["cluster", _, "ns", namespace, "sa", account] => PodAccount::new(namespace, account).ok(),
        _ => call.by_address.parse().ok(),
    }
}

fn peer(call: &Call, trust_domain: &str) -> Peer {
    match call.caller.split('/').collect::<Vec<_>>()[..] {
        _ if !call.mtls => Peer::Nobody,
        ["cluster", cluster, "ns", namespace, "sa", account] => match (cluster.parse(), namespace.parse()) {
            (Ok(cluster), Ok(namespace)) => {
                Peer::Workload(Arc::new(Identity::new(trust_domain, cluster, namespace, account)))
            }
            _ => Peer::Hidden,
        },
        // A gateway names itself for clients without a sidecar.
        ["cluster", cluster, "role", "gateway"] => match (cluster.parse(), call.by_address.parse()) {
            (Ok(cluster), Ok(account)) => Peer::Address(cluster, Arc::new(account)),
            _ => Peer::Nobody,
        },
        _ => call.caller.parse().map_or(Peer::Hidden, Peer::Foreign),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_traffic::Kind;
    use tombolo_traffic_api::Object;

    use super::*;

    #[test]
    fn a_call_is_allowed_rejected_or_depends_on_more() {
        let rules = json!([
            { "from": [{ "namespace": "shop", "serviceAccount": "web" }], "methods": ["GET"] },
            { "from": [{ "namespace": "jobs", "proof": "Address" }] },
            { "from": [{ "namespace": "pay" }], "paths": ["/cart/*"], "claims": [{ "name": "group", "values": ["a"] }] },
        ]);
        let document = json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": { "mtls": "Strict", "rules": rules } });
        let policies = Policies::new(
            [&Object::read(Kind::AccessPolicy, document).unwrap().0],
            "shop".parse().unwrap(),
        );
        let workload = Workload {
            namespace: "shop".parse().unwrap(),
            is_listed: false,
            labels: None,
            port: 80,
            services: Vec::new(),
        };
        for (caller, method, expected) in [
            ("cluster/west/ns/shop/sa/web", "GET", None),
            (
                "cluster/west/ns/shop/sa/web",
                "PUT",
                Some((true, "no rule allows the call")),
            ),
            (
                "cluster/west/role/gateway",
                "GET",
                Some((true, "the workload accepts only mTLS")),
            ),
            (
                "cluster/east/ns/pay/sa/api",
                "PUT",
                Some((false, "it depends on what is not recorded: path, token")),
            ),
            (
                "cluster/east/ns/pay/sa/api",
                "",
                Some((true, "no rule allows the call")),
            ),
            ("cluster/west/role/gateway jobs/report", "GET", None),
            (
                "cluster/west/role/gateway shop/web",
                "GET",
                Some((true, "the workload accepts only mTLS")),
            ),
            ("10.0.0.7", "GET", Some((true, "the workload accepts only mTLS"))),
        ] {
            let (caller, by_address) = caller.split_once(' ').unwrap_or((caller, ""));
            let call = Call {
                caller: caller.to_owned(),
                by_address: by_address.to_owned(),
                mtls: caller.starts_with("cluster"),
                callee: "ns/shop/sa/cart".to_owned(),
                service: None,
                port: 80,
                method: method.to_owned(),
                status: 200,
                rule: String::new(),
                refused: false,
            };
            let found = outcome(
                &policies,
                &call,
                Source::default(),
                std::slice::from_ref(&workload),
                "demo",
            );
            assert_eq!(
                found
                    .as_ref()
                    .map(|found| (found.is_certain, found.reason.as_str())),
                expected,
                "{caller} {method}"
            );
        }
    }
}
