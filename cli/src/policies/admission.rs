//! What the access rules of its backends do to a request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::pods::{Labels, Pod, PodAccount};
use tombolo_clusterset::model::snapshot::endpoints_use_mtls;
use tombolo_clusterset::network::{Caller as NetworkCaller, Origin};
use tombolo_clusterset::{ClusterId, ServiceKey, Snapshot};
use tombolo_traffic::access::{self, Call, Decider, Denial, Identity, Peer, Preview, Source, Unknown};
use tombolo_traffic::mtls::{MtlsMode, Workload};
use tombolo_traffic_api::Policies;

use super::files::{Files, UNKNOWN_PORT};
use super::in_snapshot;
use super::network::{self, Member, Sample};
use super::request::{Caller, FirstHop, RequestDescription};
use super::verdict::{ExplainedBackend, ExplainedRequest, NETWORK_POLICY};

/// The address of a caller that does not run.
const NOWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A request and what is known around it.
#[derive(Debug)]
pub(crate) struct AccessQuery<'a> {
    pub(crate) request: &'a RequestDescription,
    pub(crate) from: &'a ClusterId,
    pub(crate) caller: &'a Caller,
    /// Policies that count instead of those of the clusters.
    pub(crate) files: Option<&'a Files>,
    /// The clusters on this machine.
    pub(crate) snapshots: Vec<&'a Snapshot>,
    /// The Kubernetes clusters among them.
    pub(crate) members: &'a [Member],
    pub(crate) now_unix: u64,
}

/// A backend that does not simply take the request.
enum Obstacle {
    /// With the status, the object, and the reason.
    Denied(u16, String, String),
    /// A sentence about NetworkPolicies that may deny the request.
    Doubt(String),
    /// The rule that asks an authorizer.
    Asked(String),
    /// This object denies the request at some of the pods that the files allow for.
    Possible(String),
    /// This object denies some such requests. It compares these facts, which are not known.
    Undecided(String, Vec<&'static str>),
}

/// Adds what access rules do. The verdict becomes `denied` if every backend denies the request, and `depends` if too
/// little is known about the call or about the pods of a backend.
pub(crate) fn add_access(explained: &mut ExplainedRequest, asked: &AccessQuery<'_>) {
    let serving: Vec<&ExplainedBackend> = explained
        .backends
        .iter()
        .filter(|backend| backend.share > 0.0)
        .collect();
    let mut denials = Vec::new();
    let mut depends = false;
    for backend in &serving {
        let place = backend
            .cluster
            .as_ref()
            .map(|cluster| format!(" in {cluster}"))
            .unwrap_or_default();
        let obstacle = match asked.in_network(backend) {
            Some(doubt @ Obstacle::Doubt(_)) => asked.at(backend).or(Some(doubt)),
            denial => denial.or_else(|| asked.at(backend)),
        };
        let sentence = match obstacle {
            None => continue,
            Some(Obstacle::Doubt(sentence)) => sentence,
            Some(Obstacle::Asked(rule)) => {
                format!("{}{place} asks an external authorizer ({rule})", backend.service)
            }
            Some(Obstacle::Possible(object)) => {
                depends = true;
                format!(
                    "{object} denies the request at some pods, and those of {} may be among them; add the Service and its Deployment to the files",
                    backend.service
                )
            }
            Some(Obstacle::Undecided(object, missing)) => {
                depends = true;
                let advice = match missing.contains(&"port") {
                    true => "; add the Service and its Deployment to the files",
                    false => "",
                };
                format!(
                    "{object} decides by what is not known here: {}{advice}",
                    missing.join(", ")
                )
            }
            Some(Obstacle::Denied(status, object, reason)) => {
                denials.push((status, object));
                format!("{}{place} answers {status}: {reason}", backend.service)
            }
        };
        if !explained.access.contains(&sentence) {
            explained.access.push(sentence);
        }
    }
    if let Some((status, object)) = denials.first().filter(|_| denials.len() == serving.len()) {
        explained.verdict = "denied";
        explained.status = Some(*status);
        explained.rule = None;
        explained.decided_by.insert(0, object.clone());
    } else if depends {
        explained.verdict = "depends";
    }
}

impl AccessQuery<'_> {
    /// What NetworkPolicies do to the call. Without labels, the caller is any pod of its account.
    fn in_network(&self, backend: &ExplainedBackend) -> Option<Obstacle> {
        let service = ServiceKey::parse(&backend.service).ok()?;
        let cluster: ClusterId = backend.cluster.as_ref()?.parse().ok()?;
        let importer = network::find(self.members, self.from);
        let Some(exporter) = network::find(self.members, &cluster) else {
            let doubt =
                format!("NetworkPolicies were not applied to the calls to {cluster}; add its --context");
            return (!importer?.network.policies.is_empty()).then_some(Obstacle::Doubt(doubt));
        };
        let export = exporter.snapshot.exports.get(&service)?;
        let port = export.spec.port(Protocol::Tcp, backend.port)?;

        let importer = importer.unwrap_or(exporter);
        let described = PodAccount::new(self.caller.namespace.as_str(), &self.caller.account)
            .ok()
            .filter(|_| !exporter.snapshot.is_machine_for_kubernetes(self.from))
            .map(|account| Pod {
                labels: Labels::new(&self.caller.labels),
                ..Pod::new(account)
            });
        let samples = described
            .as_ref()
            .map(|pod| self.samples(importer, pod, &importer.endpoints(&service, port)))
            .unwrap_or_default();

        if !self.passes_gateway(Some(&exporter.snapshot)) {
            let denial = samples.into_iter().find_map(|sample| {
                if importer.id() == exporter.id() {
                    return exporter
                        .direct_denial_of(sample, &service, port)
                        .filter(|_| cluster == *self.from);
                }
                exporter.flat_denial(importer, sample, &service, port)
            })?;
            let doubt = format!("a network plugin may drop the call to {cluster}: {denial}");
            return Some(Obstacle::Doubt(doubt));
        }

        if let Some(denial) = exporter.denial_of_gateway(&service, port) {
            let doubt = format!(
                "the network plugin of {cluster} may drop the call: NetworkPolicy {} does not admit the gateway",
                denial.policy
            );
            return Some(Obstacle::Doubt(doubt));
        }

        let has_sidecar = self.caller.first_hop == FirstHop::Sidecar;
        let describe = |sample| importer.caller(sample, has_sidecar, &service, port);
        let mut callers: Vec<NetworkCaller> = samples.into_iter().map(describe).collect();
        if callers.is_empty() {
            callers.push(NetworkCaller::unknown(NOWHERE, Origin::Outside));
        }

        let denials: Vec<_> = callers
            .iter()
            .filter_map(|caller| exporter.denial(self.from, caller, &service, port))
            .collect();
        let denial = denials.first()?;
        if denials.len() < callers.len() {
            let doubt = format!(
                "{service} in {cluster} denies some pods of this account: {denial}; choose one with --label"
            );
            return Some(Obstacle::Doubt(doubt));
        }
        Some(Obstacle::Denied(
            503,
            format!("{NETWORK_POLICY}{}", denial.policy),
            denial.to_string(),
        ))
    }

    /// The running pods of the `described` account. If the user has given labels or none runs, the result is the described pod.
    fn samples<'p>(
        &self,
        importer: &'p Member,
        described: &'p Pod,
        servers: &[SocketAddr],
    ) -> Vec<Sample<'p>> {
        let running = importer.samples_of(&described.account);
        if self.caller.labels.is_empty() && !running.is_empty() {
            return running;
        }

        // At the address of a server, the pod would call itself, which no policy denies.
        let mut addresses = running.iter().map(|running| running.address);
        let address = addresses.find(|address| servers.iter().all(|server| server.ip() != *address));
        vec![Sample {
            address: address.unwrap_or(NOWHERE),
            pod: described,
        }]
    }

    fn at(&self, backend: &ExplainedBackend) -> Option<Obstacle> {
        let service = ServiceKey::parse(&backend.service).ok()?;
        let snapshot = self
            .snapshots
            .iter()
            .find(|one| Some(one.cluster.as_str()) == backend.cluster.as_deref());
        let objects = self
            .files
            .map(|files| files.objects.clone())
            .or_else(|| snapshot.map(|one| in_snapshot(one)))?;
        let policies = Policies::new(&objects, service.namespace.clone());
        let subset = backend.subset.as_ref().and_then(|name| {
            policies
                .settings(&service, backend.port)
                .subsets
                .remove(name.as_str())
        });
        let Some(snapshot) = snapshot else {
            let labels = subset.map(|one| one.subset.labels).unwrap_or_default();
            return self.at_any(&policies, &self.files?.workloads(&service, backend.port, &labels));
        };
        let export = snapshot.exports.get(&service)?;
        let port = export
            .spec
            .ports
            .iter()
            .find(|port| (port.protocol, port.port) == (Protocol::Tcp, backend.port))?;
        let endpoints = export
            .slices
            .iter()
            .filter_map(|slice| Some((slice, slice.port(&port.name, port.protocol)?)));
        let mut endpoints =
            endpoints.flat_map(|(slice, port)| slice.endpoints.iter().map(move |endpoint| (endpoint, port)));
        endpoints.find_map(|(endpoint, port)| {
            let has_sidecar =
                endpoint.needs_mtls(port) || endpoints_use_mtls(snapshot, &service) == Some(true);
            let is_checked = has_sidecar || self.passes_gateway(Some(snapshot));
            let is_chosen = subset
                .as_ref()
                .is_none_or(|one| one.subset.contains(&snapshot.cluster, endpoint));
            let workload = Workload::at(
                snapshot,
                &service.namespace,
                SocketAddr::new(endpoint.address, port),
            );
            self.judge(&policies, &workload, has_sidecar, Some(snapshot))
                .filter(|_| is_checked && is_chosen)
        })
    }

    /// What happens at one of `workloads`, which count as having a sidecar.
    fn at_any(&self, policies: &Policies, workloads: &[Workload]) -> Option<Obstacle> {
        let judged = workloads
            .iter()
            .filter_map(|workload| self.judge(policies, workload, true, None));
        let (denials, others): (Vec<_>, Vec<_>) =
            judged.partition(|obstacle| matches!(obstacle, Obstacle::Denied(..)));
        let is_certain = denials.len() == workloads.len();
        match denials.into_iter().next() {
            Some(Obstacle::Denied(_, object, _)) if !is_certain => Some(Obstacle::Possible(object)),
            denial => denial.or_else(|| {
                others
                    .into_iter()
                    .min_by_key(|other| matches!(other, Obstacle::Asked(_)))
            }),
        }
    }

    /// Whether a gateway carries the call to the cluster of `snapshot`. Without one, the cluster counts as one of another network.
    fn passes_gateway(&self, snapshot: Option<&Snapshot>) -> bool {
        snapshot.is_none_or(|snapshot| {
            let network = |id| snapshot.clusters.get(id).map(|view| &view.network);
            match self.caller.first_hop {
                FirstHop::Sidecar => snapshot.cluster != *self.from,
                FirstHop::Gateway => true,
                FirstHop::KubeProxy => network(&snapshot.cluster) != network(self.from),
            }
        })
    }

    /// The caller as the rules in the cluster of `snapshot` see it.
    fn peer(&self, snapshot: Option<&Snapshot>) -> Peer {
        let Caller {
            namespace,
            account,
            first_hop,
            ..
        } = self.caller;
        match first_hop {
            _ if account.is_empty() => Peer::Nobody,
            FirstHop::Sidecar => {
                let domain = snapshot.map_or("", |snapshot| &snapshot.trust_domain);
                Peer::Workload(Arc::new(Identity::new(
                    domain,
                    self.from.clone(),
                    namespace.clone(),
                    account,
                )))
            }
            _ => match PodAccount::new(namespace.as_str(), account) {
                Ok(pod) if self.passes_gateway(snapshot) => Peer::Address(self.from.clone(), Arc::new(pod)),
                _ => Peer::Nobody,
            },
        }
    }

    /// The refusal of a caller without a sidecar by the mTLS mode of `workload`.
    fn lacks_mtls(
        &self,
        policies: &Policies,
        workload: &Workload,
        snapshot: Option<&Snapshot>,
    ) -> Option<Obstacle> {
        let (reason, object) = match policies.mtls(workload) {
            _ if self.caller.first_hop == FirstHop::Sidecar => return None,
            (MtlsMode::EndToEnd, Some(object)) => ("mTLS from pod to pod", object),
            (MtlsMode::Strict, Some(object))
                if !policies.access(workload).invite_by_address(&self.peer(snapshot)) =>
            {
                ("mTLS", object)
            }
            _ => return None,
        };
        Some(Obstacle::Denied(
            403,
            object.to_string(),
            format!("the workload accepts only {reason} ({object})"),
        ))
    }

    /// Without a sidecar, the gateway decides, and reads no request.
    fn judge(
        &self,
        policies: &Policies,
        workload: &Workload,
        has_sidecar: bool,
        snapshot: Option<&Snapshot>,
    ) -> Option<Obstacle> {
        if let Some(refusal) = self
            .lacks_mtls(policies, workload, snapshot)
            .filter(|_| has_sidecar)
        {
            return Some(refusal);
        }
        let tokens = policies.tokens(workload);
        let token = match tokens.check(self.request, self.now_unix) {
            Err((invalid, object)) if has_sidecar => {
                return Some(Obstacle::Denied(
                    401,
                    object.to_string(),
                    format!("the JWT is not valid: {invalid} ({object})"),
                ));
            }
            checked => checked.ok().and_then(|checked| checked.claims),
        };
        let caller = access::Caller {
            peer: self.peer(snapshot),
            token,
        };
        let call = Call {
            from: Source {
                is_machine: snapshot.is_some_and(|snapshot| snapshot.is_machine_for_kubernetes(self.from)),
                needs_mtls: has_sidecar && policies.mtls(workload).0 == MtlsMode::Strict,
                ..Source::default()
            },
            to: (Ipv4Addr::UNSPECIFIED, workload.port).into(),
            request: has_sidecar.then_some(self.request),
        };
        let rules = policies.access(workload);
        let unknown = match workload.port {
            UNKNOWN_PORT => Unknown::AddressesAndPort,
            _ => Unknown::Addresses,
        };
        let verdict = access::preview_after_authorizers(&rules, &caller, call, unknown);
        let asked = rules
            .authorizers(&caller, call)
            .first()
            .map(|(decider, _)| *decider);
        let effect = match has_sidecar || self.caller.first_hop == FirstHop::Sidecar {
            true => "",
            false => "; neither pod has a sidecar, so the client sees a closed connection instead",
        };
        let denied = |denial: Denial, decider: Decider<'_>| {
            Obstacle::Denied(
                403,
                decider.object.to_string(),
                format!("{} ({decider}){effect}", denial.as_str()),
            )
        };
        match (verdict, asked) {
            (_, Some(decider)) if !has_sidecar => Some(denied(Denial::NoAuthorizer, decider)),
            (Preview::Denied(denial, decider), _) => Some(denied(denial, decider)),
            (Preview::Depends(decider, missing), _) => {
                Some(Obstacle::Undecided(decider.object.to_string(), missing))
            }
            (Preview::Allowed, asked) => asked.map(|decider| Obstacle::Asked(decider.to_string())),
        }
    }
}
