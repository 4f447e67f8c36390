//! Calls to servers outside the clusterset, as the sidecars of the callers count them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The host of the calls that had no place in a table.
pub const OTHER_HOSTS: &str = "*";

/// What a call carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum EgressProtocol {
    /// A request in plain text.
    Http,
    /// A connection with TLS of the application.
    Tls,
    /// Any other connection.
    Tcp,
}

impl EgressProtocol {
    /// Every protocol.
    pub const ALL: [Self; 3] = [Self::Http, Self::Tls, Self::Tcp];

    /// Its name in a ServiceEntry.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Tls => "TLS",
            Self::Tcp => "TCP",
        }
    }
}

/// What the sidecar did with a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EgressDecision {
    /// A ServiceEntry allows it.
    Listed,
    /// None does, but the mode `Audit` let it pass.
    Unlisted,
    /// None does, and the mode is `Registered`.
    Refused,
}

impl EgressDecision {
    /// Every outcome.
    pub const ALL: [Self; 3] = [Self::Listed, Self::Unlisted, Self::Refused];

    /// Its name in metrics and reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Listed => "listed",
            Self::Unlisted => "unlisted",
            Self::Refused => "refused",
        }
    }
}

/// Calls that are counted together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EgressCall {
    /// The identity of the caller, such as `ns/shop/sa/cart`. Empty for [`OTHER_HOSTS`].
    pub caller: String,
    /// The name in `Host` or SNI, if it leads to the called address. Otherwise that address.
    pub host: String,
    /// The port that was called. 0 for [`OTHER_HOSTS`].
    pub port: u16,
    /// What the calls carry.
    pub protocol: EgressProtocol,
    /// What became of them.
    pub outcome: EgressDecision,
}

impl EgressCall {
    /// The namespace of the caller.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.caller.split('/').nth(1)
    }
}

/// One row of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EgressCount {
    /// The call.
    #[serde(flatten)]
    pub call: EgressCall,
    /// Requests, or connections that do not carry HTTP.
    pub calls: u64,
    /// The last one, seconds since the Unix epoch.
    pub last_unix: u64,
    /// Whether an AccessPolicy for the whole cluster has set the mode of the last one. Only entries beside that policy count then.
    #[serde(default)]
    pub has_cluster_policy: bool,
    /// The ServiceEntry that gives the calls TLS, a gateway or other servers, although it does not count for the mode. Usually empty.
    #[serde(default)]
    pub misplaced_entry: String,
}

/// Counted calls, with a limit.
#[derive(Debug, Clone)]
pub struct EgressCalls {
    rows: BTreeMap<EgressCall, Sum>,
    max: usize,
}

#[derive(Debug, Clone, Default)]
struct Sum {
    calls: u64,
    last_unix: u64,
    has_cluster_policy: bool,
    misplaced_entry: String,
}

impl EgressCalls {
    /// A table with `max` rows. Further calls keep only their protocol and outcome.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self {
            rows: BTreeMap::new(),
            max,
        }
    }

    /// Adds calls.
    pub fn add(&mut self, row: EgressCount) {
        let mut call = row.call;
        if self.is_full() && !self.rows.contains_key(&call) {
            call.caller = String::new();
            call.host = OTHER_HOSTS.to_owned();
            call.port = 0;
        }

        let sum = self.rows.entry(call).or_default();
        sum.calls = sum.calls.saturating_add(row.calls);
        if row.last_unix >= sum.last_unix {
            sum.last_unix = row.last_unix;
            sum.has_cluster_policy = row.has_cluster_policy;
            sum.misplaced_entry = row.misplaced_entry;
        }
    }

    /// Whether further hosts get no row.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.rows.len() >= self.max
    }

    /// Removes the calls that last happened before `unix`.
    pub fn forget_before(&mut self, unix: u64) {
        self.rows.retain(|_, sum| sum.last_unix >= unix);
    }

    /// The rows, in a fixed order.
    #[must_use]
    pub fn rows(&self) -> Vec<EgressCount> {
        let row = |(call, sum): (&EgressCall, &Sum)| EgressCount {
            call: call.clone(),
            calls: sum.calls,
            last_unix: sum.last_unix,
            has_cluster_policy: sum.has_cluster_policy,
            misplaced_entry: sum.misplaced_entry.clone(),
        };
        self.rows.iter().map(row).collect()
    }

    /// Removes and returns all rows.
    pub fn take(&mut self) -> Vec<EgressCount> {
        std::mem::replace(self, Self::new(self.max)).rows()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_above_the_limit_share_a_row() {
        let mut table = EgressCalls::new(2);
        for (last_unix, host) in (0..).zip(["a", "b", "c", "d", "a"]) {
            let call = EgressCall {
                caller: "ns/shop/sa/web".to_owned(),
                host: host.to_owned(),
                port: 443,
                protocol: EgressProtocol::Tls,
                outcome: EgressDecision::Refused,
            };
            table.add(EgressCount {
                call,
                calls: 1,
                last_unix,
                has_cluster_policy: false,
                misplaced_entry: String::new(),
            });
        }
        let shown = |rows: Vec<EgressCount>| -> Vec<String> {
            rows.iter()
                .map(|row| format!("{} {}", row.call.host, row.calls))
                .collect()
        };
        assert_eq!(shown(table.rows()), ["* 2", "a 2", "b 1"]);
        table.forget_before(4);
        assert_eq!(shown(table.take()), ["a 2"]);
        assert_eq!(table.rows(), []);
    }
}
