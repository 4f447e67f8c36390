//! The callers that the previous release serves, and that this one refuses. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use tombolo_clusterset::mesh::calls::Call;
use tombolo_clusterset::model::endpoint::SIDECAR_LABEL;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::network::{Caller, Origin, Peer, Rule};
use tombolo_clusterset::{ClusterId, ServiceKey, ServicePort, shortened_list};
use tombolo_traffic::access::Source;
use tombolo_traffic::mtls::Workload;
use tombolo_traffic_api::Policies;

use super::Cause;
use super::failover::NAMED_MAX;
use crate::finding::Finding;
use crate::policies::network::{Member, Sample, find};
use crate::policies::preview::{account_of, caller_text, cluster_of, outcome};

const ALLOW_OR_ANNOTATE: &str = "allow the call in a NetworkPolicy, or annotate the policy that admits Tombolo with tombolo.io/callers=any";

/// What the processes of one cluster have counted since their start.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// The calls that its services have got, each with the pods that can take it.
    pub(super) served: Vec<(Call, Vec<Workload>)>,
    /// The services that its clients have called.
    pub(super) imported: BTreeSet<ServiceKey>,
    /// Its access rules.
    pub(super) policies: Option<Policies>,
    pub(super) trust_domain: String,
}

/// A warning for each caller and cause. `members` are all clusters whose pods are known.
pub(super) fn findings(members: &[Member], member: &Member, traffic: &Traffic) -> Vec<Finding> {
    let mut refusals = BTreeSet::new();

    for (call, workloads) in &traffic.served {
        let Some(served) = ServedCall::new(members, member, call) else {
            continue;
        };
        let causes = [
            served.as_outside_host(),
            served.by_network_policy(),
            served.by_rule(traffic, workloads),
        ];

        let caller = caller_text(&call.caller, Some(&call.by_address));
        for (cause, advice) in causes.into_iter().flatten() {
            refusals.insert((
                served.service,
                format!("after the upgrade, {caller} {cause}"),
                advice,
            ));
        }
    }

    for service in &traffic.imported {
        let message = without_egress_rule(members, member, service);
        refusals.extend(message.map(|message| (service, message, ALLOW_OR_ANNOTATE)));
    }

    let finding = |(service, message, advice)| {
        Finding::warning(format!("{service} in {}", member.id()), message, advice)
    };
    refusals.into_iter().map(finding).collect()
}

/// A counted call whose meaning an upgrade of one side can change.
struct ServedCall<'a> {
    members: &'a [Member],
    exporter: &'a Member,
    call: &'a Call,
    service: &'a ServiceKey,
    from: ClusterId,
}

impl<'a> ServedCall<'a> {
    fn new(members: &'a [Member], exporter: &'a Member, call: &'a Call) -> Option<Self> {
        let own = exporter.id();
        let from = cluster_of(call).unwrap_or_else(|| own.clone());

        let passes_gateway = from != *own || call.callee.is_empty() || call.caller.ends_with("/role/gateway");
        let is_upgraded = [own, &from]
            .iter()
            .all(|id| exporter.snapshot.platform(id).is_some());
        (passes_gateway && !is_upgraded).then_some(Self {
            members,
            exporter,
            call,
            service: call.service.as_ref()?,
            from,
        })
    }

    /// A gateway counts a client of its own cluster by its address, if that belongs to no pod.
    fn address(&self) -> Option<IpAddr> {
        self.call.caller.parse().ok()
    }

    /// A machine of the previous release does not say what it is. But unlike a Kubernetes cluster, it has no pods as gateways.
    fn is_machine(&self) -> bool {
        let view = self.exporter.snapshot.clusters.get(&self.from);
        let is_machine = view.is_some_and(|view| match view.platform {
            Some(platform) => platform == Platform::Machine,
            None => view.network_gateways.is_empty(),
        });

        is_machine && find(self.members, &self.from).is_none()
    }

    fn as_outside_host(&self) -> Option<Cause> {
        let is_admitted = self.exporter.network.admits_client(self.address()?, self.service);
        let cause = "is refused, because it is no pod or node of the cluster";

        (!is_admitted).then(|| {
            (
                cause.to_owned(),
                "add its address to gateway.clientRanges if it may call imports",
            )
        })
    }

    fn by_network_policy(&self) -> Option<Cause> {
        let exporter = self.exporter;
        let service = self.service;
        let ports = &exporter.snapshot.exports.get(service)?.spec.ports;
        let port = ports.iter().find(|port| {
            exporter
                .endpoints(service, port)
                .iter()
                .any(|to| to.port() == self.call.port)
        })?;

        let (callers, doubt) = self.callers(port);
        let denials = Vec::from_iter(
            callers
                .iter()
                .filter_map(|caller| exporter.denial(&self.from, caller, service, port)),
        );
        let denial = denials.first()?;

        let cause = match doubt {
            None if denials.len() == callers.len() => format!("is refused: {denial}"),
            None => format!("is refused from some of its pods: {denial}"),
            Some(doubt) => format!("may be refused: {denial}, and {doubt}"),
        };
        Some((cause, ALLOW_OR_ANNOTATE))
    }

    /// The callers that may have made the call, and why that is only a guess. The count has an account, but no labels.
    fn callers(&self, port: &ServicePort) -> (Vec<Caller>, Option<String>) {
        let address = self.address().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let Some(account) = account_of(self.call).filter(|_| !self.is_machine()) else {
            let doubt = "it has no known pod: it is a node, a machine, a sender of UDP or a drill";
            return (
                vec![Caller::unknown(address, Origin::Outside)],
                Some(doubt.to_owned()),
            );
        };

        // Most workloads have the same labels in every cluster.
        let importer = find(self.members, &self.from);
        let source = importer.unwrap_or(self.exporter);
        let describe = |sample| {
            let mut caller = source.caller(sample, self.call.by_address.is_empty(), self.service, port);
            caller.egress.take_if(|_| importer.is_none());
            caller
        };

        let mut callers: Vec<Caller> = source.samples_of(&account).into_iter().map(describe).collect();
        let doubt = match importer {
            None => Some(format!(
                "its labels are known only to `check` with the context of {} too",
                self.from
            )),
            Some(_) => callers.is_empty().then(|| "none of its pods runs now".to_owned()),
        };
        if callers.is_empty() {
            callers.push(source.network.unknown_caller(address, Some(account.namespace())));
        }
        (callers, doubt)
    }

    fn by_rule(&self, traffic: &Traffic, workloads: &[Workload]) -> Option<Cause> {
        let from = Source {
            is_machine: self.is_machine(),
            ..Source::default()
        };
        let denial = outcome(
            traffic.policies.as_ref()?,
            self.call,
            from,
            workloads,
            &traffic.trust_domain,
        )?;
        let rule = &denial.rule;

        if !denial.is_certain {
            let cause =
                format!("may be refused: {rule} sees the caller's own address instead of the gateway's");
            return denial
                .needs_address
                .then_some((cause, "name callers of other clusters with `from`"));
        }

        let advice = if from.is_machine && account_of(self.call).is_some() {
            "name the machine as `cluster` in the rule"
        } else {
            "give the caller a sidecar, or allow it in a rule with `proof: Address`"
        };
        Some((format!("is refused: {} ({rule})", denial.reason), advice))
    }
}

/// The pods that reach `service` only by the rule for Tombolo. The importer does not count which of them call it.
fn without_egress_rule(members: &[Member], importer: &Member, service: &ServiceKey) -> Option<String> {
    let import = importer.snapshot.imports.get(service)?;
    // Local pods show who may call, and a given exporter has counted its callers.
    let is_known = import.clusters.contains_key(importer.id())
        || import.clusters.keys().all(|id| find(members, id).is_some());
    if is_known || importer.snapshot.platform(importer.id()).is_some() {
        return None;
    }

    let policy_of = |sample: Sample<'_>, port| {
        let has_sidecar = sample.pod.labels.get(SIDECAR_LABEL).is_some();
        let egress = importer.caller(sample, has_sidecar, service, port).egress?;
        (!egress.rules.iter().any(allows_every_pod)).then_some(egress.policy)
    };
    let samples = importer.samples().into_iter();
    let restricted = samples.filter_map(|sample| {
        Some((
            sample.name(),
            import
                .spec
                .ports
                .iter()
                .find_map(|port| policy_of(sample, port))?,
        ))
    });
    let (names, policies): (BTreeSet<_>, BTreeSet<_>) = restricted.unzip();

    let policy = policies.first()?;
    Some(format!(
        "after the upgrade, {} may be refused, because egress policies such as {policy} apply to the pods of other clusters too",
        shortened_list(&Vec::from_iter(names), NAMED_MAX)
    ))
}

fn allows_every_pod(rule: &Rule) -> bool {
    let is_every_pod = |peer: &Peer| match peer {
        Peer::Pods { pods, .. } => pods.is_empty(),
        Peer::Block(block) => block.covers_pods,
    };
    rule.ports.is_empty() && (rule.peers.is_empty() || rule.peers.iter().any(is_every_pod))
}
