//! The callers that their own cluster serves, and that NetworkPolicies deny in another one. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tombolo_clusterset::model::endpoint::SIDECAR_LABEL;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::network::{Denial, Direction, Peer, PolicyName};
use tombolo_clusterset::{ClusterId, ServiceKey, ServicePort, shortened_list};

use super::Cause;
use crate::finding::Finding;
use crate::policies::network::{Member, Sample, find};

/// Most callers that a finding names.
pub(super) const NAMED_MAX: usize = 5;

const ALLOW_CALLERS: &str = "allow these callers there too, or ignore this if they do not call the service";
const USE_GATEWAYS: &str = "give these callers a sidecar, or give the clusters different networks";

/// A warning for each service and policy.
pub(in crate::commands) fn findings(members: &[Member]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if members.iter().all(|member| member.network.policies.is_empty()) {
        return findings;
    }
    let samples = Vec::from_iter(members.iter().map(Member::samples));

    for (exporter, own_samples) in members.iter().zip(&samples) {
        for (service, export) in &exporter.snapshot.exports {
            let ports = &export.spec.ports;
            findings.extend(
                ports
                    .iter()
                    .find_map(|port| closed_to_gateway(exporter, service, port)),
            );
            findings.extend(
                ports
                    .iter()
                    .find_map(|port| open_to_range(exporter, own_samples, service, port)),
            );

            let importers = members.iter().zip(&samples).filter(|(importer, _)| {
                let import = importer.snapshot.imports.get(service);
                importer.id() != exporter.id()
                    && import.is_some_and(|import| import.clusters.contains_key(exporter.id()))
            });
            for (importer, samples) in importers {
                findings.extend(denied(importer, samples, exporter, service, ports));
            }
        }
    }
    findings
}

/// A warning for each member that exports from a namespace with policies, beside Kubernetes clusters that are not among `members`.
pub(in crate::commands) fn not_compared(members: &[Member]) -> impl Iterator<Item = Finding> {
    members.iter().filter_map(|member| {
        let snapshot = &member.snapshot;
        let restricted = BTreeSet::from_iter(member.network.policies.keys().map(|name| &name.namespace));
        let exported = snapshot
            .exports
            .keys()
            .filter(|service| restricted.contains(&service.namespace));

        let missing: BTreeSet<String> = exported
            .filter_map(|service| snapshot.imports.get(service))
            .flat_map(|import| import.clusters.keys())
            .filter(|id| find(members, id).is_none() && snapshot.platform(id) == Some(Platform::Kubernetes))
            .map(ToString::to_string)
            .collect();

        let names = Vec::from_iter(missing);
        (!names.is_empty()).then(|| {
            Finding::warning(
                format!("NetworkPolicies of {}", member.id()),
                format!(
                    "they are not compared with those of {}",
                    shortened_list(&names, NAMED_MAX)
                ),
                "add the --context of each cluster to see whom a failover would deny",
            )
        })
    })
}

/// The pods that the endpoints of `importer` admit, and that `exporter` does not serve.
fn denied(
    importer: &Member,
    samples: &[Sample<'_>],
    exporter: &Member,
    service: &ServiceKey,
    ports: &[ServicePort],
) -> Vec<Finding> {
    let mut callers: BTreeMap<Cause, BTreeSet<String>> = BTreeMap::new();

    for port in ports {
        let own_pods = importer.endpoints(service, port);
        if own_pods.is_empty() {
            continue;
        }

        // The service's own pods are skipped, because no policy keeps a pod from calling itself.
        let others = samples
            .iter()
            .filter(|sample| !own_pods.iter().any(|own| own.ip() == sample.address));

        for sample in others {
            if let Some(cause) = cause(importer, *sample, exporter, service, port)
                && importer.direct_denial(sample.address, service, port).is_none()
            {
                callers.entry(cause).or_default().insert(sample.name());
            }
        }
    }

    let finding = |((cause, advice), names): (Cause, BTreeSet<String>)| {
        Finding::warning(
            format!("{service} in {}", exporter.id()),
            format!(
                "a failover from {} would deny {}: {cause}",
                importer.id(),
                shortened_list(&Vec::from_iter(names), NAMED_MAX)
            ),
            advice,
        )
    };
    callers.into_iter().map(finding).collect()
}

/// Why the calls of `sample` do not reach `exporter`.
fn cause(
    importer: &Member,
    sample: Sample<'_>,
    exporter: &Member,
    service: &ServiceKey,
    port: &ServicePort,
) -> Option<Cause> {
    let has_sidecar = sample.pod.labels.get(SIDECAR_LABEL).is_some();
    if !has_sidecar && exporter.snapshot.shares_network(importer.id()) {
        let denial = exporter.flat_denial(importer, sample, service, port)?;
        let cause = format!("{denial}, because no gateway names the pods of a flat network");
        return Some((cause, USE_GATEWAYS));
    }

    let entry = importer.entry(has_sidecar, service, port);
    let gateway = SocketAddr::new(importer.gateway()?, entry.port);
    if let Err(Denial { policy, .. }) =
        importer
            .network
            .judge_directly(sample.address, entry.protocol, gateway)
    {
        let cause = format!(
            "NetworkPolicy {policy} in {} keeps them from the gateway",
            importer.id()
        );
        return Some((cause, ALLOW_CALLERS));
    }

    let caller = importer.caller(sample, has_sidecar, service, port);
    let denial = exporter.denial(importer.id(), &caller, service, port)?;
    Some((denial.to_string(), ALLOW_CALLERS))
}

fn closed_to_gateway(exporter: &Member, service: &ServiceKey, port: &ServicePort) -> Option<Finding> {
    let Denial { policy, .. } = exporter.denial_of_gateway(service, port)?;

    Some(Finding::warning(
        format!("{service} in {}", exporter.id()),
        format!(
            "NetworkPolicy {policy} does not admit the gateway at port {}, so the network plugin drops every call through it",
            port.port
        ),
        "admit the namespace of Tombolo; the gateway then applies your policies to each caller",
    ))
}

/// A policy that admits the pods of another cluster by their range, although it denies some pods of its own cluster.
fn open_to_range(
    exporter: &Member,
    samples: &[Sample<'_>],
    service: &ServiceKey,
    port: &ServicePort,
) -> Option<Finding> {
    let (cluster, policy) = exporter.endpoints(service, port).into_iter().find_map(|to| {
        let mut remote = remote_pods(exporter);
        remote.find_map(|(cluster, from)| Some((cluster, admitting_range(exporter, from, port, to)?)))
    })?;

    let is_denied = |sample: &&Sample<'_>| {
        let denial = exporter.direct_denial(sample.address, service, port);
        denial.is_some_and(|denial| denial.direction == Direction::Ingress)
    };
    let denied = samples.iter().find(is_denied)?;

    Some(Finding::warning(
        format!("{service} in {}", exporter.id()),
        format!(
            "NetworkPolicy {policy} admits the pods of {cluster} by their range, also those like {} that it denies in its own cluster",
            denied.name()
        ),
        "no gateway checks calls on a flat network; restrict the service with an AccessPolicy, or give the clusters different networks",
    ))
}

/// An address in the range of pods of each other cluster on this network. Its gateways are pods.
fn remote_pods(member: &Member) -> impl Iterator<Item = (&ClusterId, IpAddr)> {
    let snapshot = &member.snapshot;
    let flat = snapshot
        .clusters
        .values()
        .filter(|view| view.id != snapshot.cluster && snapshot.shares_network(&view.id));

    flat.filter_map(|view| Some((&view.id, view.network_gateways.first()?.ip())))
}

fn admitting_range<'m>(
    member: &'m Member,
    from: IpAddr,
    port: &ServicePort,
    to: SocketAddr,
) -> Option<&'m PolicyName> {
    member.network.judge_directly(from, port.protocol, to).ok()?;

    let is_range = |peer: &Peer| matches!(peer, Peer::Block(block) if block.contains(from) && block.range.prefix_len() < block.range.max_prefix_len());
    let mut policies = member
        .network
        .policies_of(member.network.pods.get(&to.ip())?, Direction::Ingress);
    let found = policies.find(|(.., rules)| rules.iter().flat_map(|rule| &rule.peers).any(is_range));
    found.map(|(name, ..)| name)
}
