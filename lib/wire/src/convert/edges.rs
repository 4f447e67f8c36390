//! Conversions of counted traffic.

use tombolo_clusterset::mesh::edges::{Durations, Edge, Security, Traffic};
use tombolo_clusterset::{ClusterId, Namespace};

use super::{InvalidField, check_count, service_key, text};
use crate::v1;

/// Most edges of one report. With the longest names they fit into [`POD_REQUEST_MAX`](crate::local::POD_REQUEST_MAX).
pub const EDGES_PER_REPORT: usize = 25;

/// The edges of a report by a pod in `namespace`. Those that neither begin nor end there are left out, like invalid ones.
///
/// # Errors
/// The report has too many edges.
pub fn reported_edges(
    report: &v1::CallReport,
    namespace: &Namespace,
) -> Result<Vec<(Edge, Traffic)>, InvalidField> {
    check_count("edges", report.edges.len(), EDGES_PER_REPORT)?;
    let is_own = |(edge, _): &(Edge, Traffic)| match edge.caller.split_once('/') {
        Some((calling, _)) => calling == namespace.as_str(),
        None => edge.caller.is_empty() && edge.service.namespace == *namespace,
    };
    Ok(report.edges.iter().filter_map(read).filter(is_own).collect())
}

fn read(sent: &v1::Edge) -> Option<(Edge, Traffic)> {
    let text = |value: &str| text("edges", value).ok();
    let edge = Edge {
        service: service_key("edges.service", sent.service.as_ref()).ok()?,
        from: ClusterId::parse(&sent.from).ok()?,
        caller: text(&sent.caller)?,
        to: ClusterId::parse(&sent.to).ok(),
        version: text(&sent.version)?,
        route: text(&sent.route)?,
        subset: text(&sent.subset)?,
        security: match (sent.has_mtls, sent.has_tunnel) {
            (true, _) => Security::Mtls,
            (false, true) => Security::Tunnel,
            (false, false) => Security::Plain,
        },
    };
    let traffic = Traffic {
        requests: sent.requests,
        connections: sent.connections,
        errors: sent.errors,
        bytes: sent.bytes,
        bytes_between_zones: sent.bytes_between_zones,
        durations: Durations(std::array::from_fn(|at| {
            sent.durations.get(at).copied().unwrap_or(0)
        })),
    };
    Some((edge, traffic))
}

/// The message for the `traffic` of one edge.
#[must_use]
pub fn edge_message(edge: &Edge, traffic: &Traffic) -> v1::Edge {
    let buckets = &traffic.durations.0;
    let used = buckets
        .iter()
        .rposition(|calls| *calls > 0)
        .map_or(0, |last| last + 1);
    v1::Edge {
        service: Some((&edge.service).into()),
        from: edge.from.to_string(),
        caller: edge.caller.clone(),
        to: edge.to.as_ref().map(ToString::to_string).unwrap_or_default(),
        version: edge.version.clone(),
        route: edge.route.clone(),
        subset: edge.subset.clone(),
        has_tunnel: edge.security == Security::Tunnel,
        has_mtls: edge.security == Security::Mtls,
        requests: traffic.requests,
        connections: traffic.connections,
        errors: traffic.errors,
        bytes: traffic.bytes,
        bytes_between_zones: traffic.bytes_between_zones,
        durations: buckets[..used].to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_reports_only_traffic_of_its_namespace() {
        let row = |caller: &str, service: &str| {
            let edge = Edge {
                service: service.parse().unwrap(),
                from: "east".parse().unwrap(),
                caller: caller.to_owned(),
                to: Some("west".parse().unwrap()),
                version: "v1".to_owned(),
                route: "HTTPRoute/shop/a/rules[0]".to_owned(),
                subset: "old".to_owned(),
                security: Security::Tunnel,
            };
            let mut traffic = Traffic {
                requests: 1,
                connections: 2,
                errors: 3,
                bytes: 5,
                bytes_between_zones: 4,
                ..Traffic::default()
            };
            traffic.durations.count(std::time::Duration::from_millis(7));
            (edge, traffic)
        };
        let rows = [
            row("shop/web", "pay/api"),
            row("", "shop/web"),
            row("bank/vault", "shop/web"),
            row("", "pay/api"),
        ];
        let report = v1::CallReport {
            edges: rows
                .iter()
                .map(|(edge, traffic)| edge_message(edge, traffic))
                .collect(),
            ..Default::default()
        };
        assert_eq!(
            reported_edges(&report, &"shop".parse().unwrap()).unwrap(),
            rows[..2]
        );
    }
}
