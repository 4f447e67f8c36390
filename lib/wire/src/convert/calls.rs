//! Conversions of counted calls.

use tombolo_clusterset::mesh::calls::{Call, CallCount, Count};

use super::{InvalidField, check_count, port, service_key, text};
use crate::v1;

/// Most rows of one report. With the longest names they fit into [`POD_REQUEST_MAX`](crate::local::POD_REQUEST_MAX).
pub const CALLS_PER_REPORT: usize = 100;

/// The rows of a report by the pod `callee`.
///
/// # Errors
/// [`InvalidField`] names the wrong field.
pub fn reported_calls(
    report: &v1::CallReport,
    callee: &str,
    now_unix: u64,
) -> Result<Vec<CallCount>, InvalidField> {
    check_count("calls", report.calls.len(), CALLS_PER_REPORT)?;
    let row = |call: &v1::Call| {
        let status = u16::try_from(call.status);
        Ok(CallCount {
            call: Call {
                caller: text("calls.caller", &call.caller)?,
                by_address: text("calls.by_address", &call.by_address)?,
                mtls: call.mtls,
                callee: callee.to_owned(),
                service: call
                    .service
                    .as_ref()
                    .map(|key| service_key("calls.service", Some(key)))
                    .transpose()?,
                port: port("calls.port", call.port)?,
                method: text("calls.method", &call.method)?,
                status: status.map_err(|_| InvalidField::new("calls.status", "is no status code"))?,
                rule: text("calls.rule", &call.rule)?,
                refused: call.refused,
            },
            count: Count {
                calls: call.calls,
                took_us: call.took_us,
                last_unix: now_unix,
            },
        })
    };
    report.calls.iter().map(row).collect()
}

impl From<&CallCount> for v1::Call {
    fn from(CallCount { call, count }: &CallCount) -> Self {
        Self {
            caller: call.caller.clone(),
            by_address: call.by_address.clone(),
            mtls: call.mtls,
            service: call.service.as_ref().map(Into::into),
            port: call.port.into(),
            method: call.method.clone(),
            status: call.status.into(),
            rule: call.rule.clone(),
            refused: call.refused,
            calls: count.calls,
            took_us: count.took_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_keeps_everything_but_the_callee() {
        let sent = CallCount {
            call: Call {
                caller: "cluster/east/ns/shop/sa/cart".to_owned(),
                by_address: "jobs/report".to_owned(),
                mtls: true,
                callee: "ns/bank/sa/vault".to_owned(),
                service: Some("shop/web".parse().unwrap()),
                port: 8080,
                method: "GET".to_owned(),
                status: 403,
                rule: "AccessPolicy shop/web".to_owned(),
                refused: true,
            },
            count: Count {
                calls: 3,
                took_us: 900,
                last_unix: 0,
            },
        };
        let report = v1::CallReport {
            calls: vec![(&sent).into()],
            ..Default::default()
        };
        let received = reported_calls(&report, "ns/shop/sa/web", 7).unwrap();
        let mut expected = sent;
        expected.call.callee = "ns/shop/sa/web".to_owned();
        expected.count.last_unix = 7;
        assert_eq!(received, [expected]);
        let many = v1::CallReport {
            calls: vec![v1::Call::default(); CALLS_PER_REPORT + 1],
            ..Default::default()
        };
        assert!(reported_calls(&many, "ns/shop/sa/web", 7).is_err());
    }
}
