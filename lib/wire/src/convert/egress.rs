//! Conversions of counted calls to servers outside the clusterset.

use std::net::IpAddr;

use tombolo_clusterset::ServiceName;
use tombolo_clusterset::mesh::egress::{
    EgressCall, EgressCount, EgressDecision, EgressProtocol, OTHER_HOSTS,
};

use super::{CALLS_PER_REPORT, InvalidField, check_count};
use crate::v1;

/// Longest name of an entry with its kind and its namespace, bytes.
const ENTRY_MAX: usize = 340;

/// The rows of a report by the pod `caller`. Those with a protocol or an outcome of a later release are left out.
///
/// # Errors
/// [`InvalidField`] names the wrong field.
pub fn reported_egress(
    report: &v1::CallReport,
    caller: &str,
    now_unix: u64,
) -> Result<Vec<EgressCount>, InvalidField> {
    check_count("egress", report.egress.len(), CALLS_PER_REPORT)?;
    let mut rows = Vec::new();
    for row in &report.egress {
        let host = row.host.as_str();
        if host != OTHER_HOSTS && host.parse::<IpAddr>().is_err() && ServiceName::of_host(host).is_none() {
            return Err(InvalidField::new(
                "egress.host",
                "is neither a name nor an address",
            ));
        }
        let entry = &row.misplaced_entry;
        if entry.len() > ENTRY_MAX || !entry.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(InvalidField::new(
                "egress.misplaced_entry",
                "is no name of an object",
            ));
        }

        let port = u16::try_from(row.port).map_err(|_| InvalidField::new("egress.port", "is no port"))?;
        let protocol = EgressProtocol::ALL
            .into_iter()
            .find(|known| known.as_str() == row.protocol);
        let outcome = EgressDecision::ALL
            .into_iter()
            .find(|known| known.as_str() == row.outcome);
        rows.extend(protocol.zip(outcome).map(|(protocol, outcome)| EgressCount {
            call: EgressCall {
                caller: caller.to_owned(),
                host: host.to_owned(),
                port,
                protocol,
                outcome,
            },
            calls: row.calls,
            last_unix: now_unix,
            has_cluster_policy: row.has_cluster_policy,
            misplaced_entry: row.misplaced_entry.clone(),
        }));
    }
    Ok(rows)
}

impl From<&EgressCount> for v1::EgressCall {
    fn from(row: &EgressCount) -> Self {
        let call = &row.call;

        Self {
            host: call.host.clone(),
            port: call.port.into(),
            protocol: call.protocol.as_str().to_owned(),
            outcome: call.outcome.as_str().to_owned(),
            calls: row.calls,
            has_cluster_policy: row.has_cluster_policy,
            misplaced_entry: row.misplaced_entry.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_valid_hosts_and_cannot_name_its_caller() {
        for (host, is_valid) in [
            ("api.example", true),
            ("2001:db8::1", true),
            ("*", true),
            ("a\nb", false),
        ] {
            let row = |caller: &str| EgressCount {
                call: EgressCall {
                    caller: caller.to_owned(),
                    host: host.to_owned(),
                    port: 443,
                    protocol: EgressProtocol::Tls,
                    outcome: EgressDecision::Unlisted,
                },
                calls: 3,
                last_unix: 7,
                has_cluster_policy: true,
                misplaced_entry: "ServiceEntry/egress/bank".to_owned(),
            };
            let report = v1::CallReport {
                egress: vec![(&row("ns/bank/sa/vault")).into()],
                ..Default::default()
            };
            let received = reported_egress(&report, "ns/shop/sa/web", 7).ok();
            assert_eq!(received, is_valid.then(|| vec![row("ns/shop/sa/web")]), "{host}");
        }
    }
}
