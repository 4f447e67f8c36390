//! Findings about single pods of Tombolo. Pure.

use std::collections::BTreeMap;

use tombolo_clusterset::{LinkState, shortened_list};
use tombolo_gateway::{LACKS_BBR, Transport};
use tombolo_wire::convert::LinkReport;

use crate::finding::Finding;
use crate::operator::local::ObservedCluster;

/// Most pods in one finding.
const NAMED_MAX: usize = 5;

const LINK_ADVICE: &str =
    "check the other cluster's gateway and the network between both clusters (UDP and TCP)";

/// Pods that do not answer, or are not ready.
pub(super) fn failing(observed: &ObservedCluster) -> impl Iterator<Item = Finding> {
    observed.pods.iter().filter_map(|pod| {
        Some(Finding::problem(
            format!("pod {} of {}", pod.name, observed.cluster),
            pod.failure.as_ref()?,
            "see `kubectl describe pod`, its log and its node",
        ))
    })
}

/// Pairs of clusters without a link, of which one has only TCP and the other only UDP.
pub(super) fn without_common_transport(clusters: &[ObservedCluster]) -> Vec<Finding> {
    let with = |transport| clusters.iter().filter(move |one| one.transport == transport);
    let pairs = with(Transport::H2).flat_map(|tcp| with(Transport::Quic).map(move |udp| (tcp, udp)));

    let is_up = |link: &LinkReport| link.state == LinkState::Up;
    let unlinked = pairs.filter(|(tcp, udp)| !tcp.links.get(&udp.cluster).is_some_and(is_up));

    let finding = |(tcp, udp): (&ObservedCluster, &ObservedCluster)| {
        Finding::problem(
            format!("{} and {}", tcp.cluster, udp.cluster),
            "have no transport in common: the first has only TCP, the second only UDP",
            "add TCP to gateway.protocols of the second; outside Kubernetes, set gateway.transport",
        )
    };
    unlinked.map(finding).collect()
}

/// Links that are not up. It is only a warning while another pod has the link.
pub(super) fn links(observed: &ObservedCluster) -> Vec<Finding> {
    let answering = observed
        .pods
        .iter()
        .filter_map(|pod| Some((pod.name.as_str(), pod.links.as_ref()?)));
    let mut gateways: Vec<_> = answering.collect();
    if gateways.is_empty() {
        gateways.push(("", &observed.links));
    }

    let mut broken: BTreeMap<_, (&LinkReport, Vec<&str>)> = BTreeMap::new();
    for (pod, links) in &gateways {
        let of_members = links
            .values()
            .filter(|link| observed.snapshot.clusters.contains_key(&link.cluster));
        for link in of_members.filter(|link| link.state != LinkState::Up) {
            broken
                .entry(&link.cluster)
                .or_insert((link, Vec::new()))
                .1
                .push(pod);
        }
    }

    let finding = |(link, pods): (&LinkReport, Vec<&str>)| {
        let about = format!("{} → {}", observed.cluster, link.cluster);
        let reason = Some(link.reason.as_str()).filter(|reason| !reason.is_empty());
        let state = format!("{}: {}", link.state.as_str(), reason.unwrap_or("no reason given"));

        if pods.len() == gateways.len() {
            return Finding::problem(about, format!("the link is {state}"), LINK_ADVICE);
        }
        let pods = shortened_list(&pods, NAMED_MAX);
        Finding::warning(
            about,
            format!("the link of the pod {pods} is {state}"),
            LINK_ADVICE,
        )
    };
    broken
        .into_values()
        .map(finding)
        .chain(impaired_links(observed))
        .collect()
}

/// Links that are up, but have a fault.
fn impaired_links(observed: &ObservedCluster) -> impl Iterator<Item = Finding> {
    let links = observed.links.values();
    let impaired = links.filter(|link| link.state == LinkState::Up && !link.reason.is_empty());

    impaired.map(|link| {
        let about = format!("{} → {}", observed.cluster, link.cluster);
        if link.reason == LACKS_BBR {
            let advice = format!("run `modprobe tcp_bbr` on the nodes of {}", observed.cluster);
            return Finding::warning(about, format!("the link is slow: {LACKS_BBR}"), advice);
        }

        Finding::warning(
            about,
            format!(
                "the link works only because {} dials: {}",
                link.cluster, link.reason
            ),
            "check its `gateway.advertise`, its load balancer and the firewalls",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::get::fixtures;
    use crate::operator::local::ObservedPod;

    fn lines(states: [Option<LinkState>; 2]) -> Vec<String> {
        let mut west = fixtures::west();
        for (name, state) in ["a", "b"].into_iter().zip(states) {
            let links = state.map(|state| {
                let mut links = west.links.clone();
                links.values_mut().for_each(|link| link.state = state);
                links
            });
            west.pods.push(ObservedPod {
                name: name.to_owned(),
                failure: links.is_none().then(|| "it is away".to_owned()),
                links,
            });
        }

        failing(&west)
            .chain(links(&west))
            .map(|finding| finding.line())
            .collect()
    }

    #[test]
    fn clusters_without_a_link_and_a_common_transport_are_named() {
        let findings = |transport, state| {
            let mut west = fixtures::west();
            west.transport = Transport::H2;
            west.links.values_mut().for_each(|link| link.state = state);

            let east = ObservedCluster {
                cluster: tombolo_clusterset::ClusterId::parse("east").expect("an id"),
                transport,
                ..fixtures::west()
            };
            without_common_transport(&[east, west])
        };

        let named = findings(Transport::Quic, LinkState::Down);
        assert!(
            named[0]
                .line()
                .starts_with("problem: west and east: have no transport in common")
        );
        assert!(findings(Transport::Auto, LinkState::Down).is_empty());
        assert!(findings(Transport::Quic, LinkState::Up).is_empty());
    }

    #[test]
    fn a_lossy_link_names_the_kernel_module() {
        let mut west = fixtures::west();
        for link in west.links.values_mut() {
            link.state = LinkState::Up;
            link.reason = LACKS_BBR.to_owned();
        }

        let line = links(&west)[0].line();

        assert!(
            line.starts_with("warning: west → east: the link is slow"),
            "{line}"
        );
        assert!(
            line.ends_with("`modprobe tcp_bbr` on the nodes of west"),
            "{line}"
        );
    }

    #[test]
    fn a_finding_names_the_pod_unless_all_have_it() {
        let [up, down] = [LinkState::Up, LinkState::Down].map(Some);
        assert_eq!(lines([up, up]), [""; 0]);

        for (states, expected) in [
            ([up, down], "warning: west → east: the link of the pod b is down"),
            ([down, down], "problem: west → east: the link is down"),
            ([None, up], "problem: pod a of west: it is away"),
        ] {
            let lines = lines(states);
            assert!(lines.len() == 1 && lines[0].starts_with(expected), "{lines:?}");
        }
    }
}
