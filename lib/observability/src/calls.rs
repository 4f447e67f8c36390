//! Counts who calls the workloads behind a process, for `tombolo get access`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::calls::{Call, CallCount, Calls, Count};
use tombolo_clusterset::model::pods::PodAccount;

/// Most rows, 300 bytes each.
const CALLS_MAX: usize = 2_000;

/// A call to an application: a request, or a connection that carries something else.
#[derive(Debug, Clone, Copy)]
pub struct InboundCall<'a> {
    /// The SPIFFE id that the caller has proven.
    pub caller: Option<&'a str>,
    /// The client, if that id is of a gateway which has named it by its address.
    pub by_address: Option<&'a PodAccount>,
    /// Whether that id is of another trust domain. Its path may look like that of a member, so it keeps the domain.
    pub is_foreign: bool,
    /// Whether the caller used mTLS.
    pub is_authenticated: bool,
    /// Where the call came from.
    pub client: IpAddr,
    /// The Service of the port, if one leads to it.
    pub service: Option<&'a ServiceKey>,
    /// The port of the pod.
    pub port: u16,
    /// Method and status of a request.
    pub request: Option<(&'static str, u16)>,
    /// The access rule that decided. Empty if there is none.
    pub rule: &'a str,
    /// Whether this process refused the call.
    pub is_refused: bool,
    /// How long a request took.
    pub took: Duration,
    /// When the call was reported, seconds since the Unix epoch.
    pub at_unix: u64,
}

/// The counted calls of one process. Clones share the table.
#[derive(Debug, Clone)]
pub struct CallLog(Arc<Mutex<Calls>>);

impl Default for CallLog {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Calls::new(CALLS_MAX))))
    }
}

impl CallLog {
    /// Counts a call.
    pub fn count(&self, call: &InboundCall<'_>) {
        let (method, status) = call.request.unwrap_or_default();
        let counted = Call {
            caller: match call.caller {
                Some(id) if call.is_foreign => id.to_owned(),
                Some(id) => without_trust_domain(id).to_owned(),
                None => call.client.to_string(),
            },
            by_address: call.by_address.map(ToString::to_string).unwrap_or_default(),
            mtls: call.is_authenticated,
            callee: String::new(),
            service: call.service.cloned(),
            port: call.port,
            method: method.to_owned(),
            status,
            rule: call.rule.to_owned(),
            refused: call.is_refused,
        };
        let count = Count {
            calls: 1,
            took_us: u64::try_from(call.took.as_micros()).unwrap_or(u64::MAX),
            last_unix: call.at_unix,
        };
        self.0.lock().add(counted, count);
    }

    /// The table of the workload `callee`.
    pub(crate) fn rows(&self, callee: &str) -> Vec<CallCount> {
        let calls = self.0.lock();
        let named = calls.rows().map(|mut row| {
            callee.clone_into(&mut row.call.callee);
            row
        });
        named.collect()
    }

    pub(crate) fn uncounted(&self) -> u64 {
        self.0.lock().uncounted
    }

    /// Removes and returns all rows, to report them.
    #[must_use]
    pub fn take(&self) -> Vec<CallCount> {
        self.0.lock().take()
    }

    /// Puts back rows that could not be reported.
    pub fn put_back(&self, rows: Vec<CallCount>) {
        let mut calls = self.0.lock();
        rows.into_iter().for_each(|row| calls.add(row.call, row.count));
    }
}

/// `cluster/east/ns/shop/sa/cart` of `spiffe://example.org/cluster/east/ns/shop/sa/cart`.
fn without_trust_domain(id: &str) -> &str {
    let path = id.strip_prefix("spiffe://").and_then(|id| id.split_once('/'));
    path.map_or(id, |(_, path)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_named_by_identity_or_address() {
        let log = CallLog::default();
        let call = InboundCall {
            caller: Some("spiffe://example.org/cluster/east/ns/shop/sa/cart"),
            by_address: None,
            is_foreign: false,
            is_authenticated: true,
            client: [10, 0, 0, 7].into(),
            service: None,
            port: 8080,
            request: Some(("GET", 200)),
            rule: "",
            is_refused: false,
            took: Duration::from_micros(5),
            at_unix: 9,
        };
        let plain = InboundCall {
            caller: None,
            is_authenticated: false,
            request: None,
            ..call
        };
        for call in [&call, &call, &plain] {
            log.count(call);
        }
        let of = |rows: &[CallCount]| -> Vec<_> {
            let row = |row: &CallCount| (row.call.caller.clone(), row.call.callee.clone(), row.count.calls);
            rows.iter().map(row).collect()
        };
        let expected = [("10.0.0.7", 1), ("cluster/east/ns/shop/sa/cart", 2)];
        let named =
            |callee: &str| expected.map(|(caller, calls)| (caller.to_owned(), callee.to_owned(), calls));
        assert_eq!(of(&log.rows("ns/shop/sa/web")), named("ns/shop/sa/web"));
        let taken = log.take();
        assert!(log.take().is_empty());
        log.put_back(taken);
        assert_eq!(of(&log.take()), named(""));
    }
}
