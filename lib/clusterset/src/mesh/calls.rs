//! Who calls whom, as the sidecars of the called pods count it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::mesh::egress::EgressCount;
use crate::model::name::{Namespace, ServiceKey};

/// Calls that are counted together. There are no paths and no headers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Call {
    /// The caller's identity, such as `cluster/east/ns/shop/sa/cart`. In plain text, its address.
    pub caller: String,
    /// `NAMESPACE/ACCOUNT` of a client without a sidecar, as the gateway in `caller` has found it by its address. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by_address: String,
    /// Whether the caller proved its identity with mTLS.
    pub mtls: bool,
    /// The identity of the called pod, such as `ns/shop/sa/checkout`. Empty if it has no sidecar, so that a gateway counted.
    pub callee: String,
    /// The Service of the port. None if none leads to it.
    pub service: Option<ServiceKey>,
    /// The port of the pod.
    pub port: u16,
    /// The method of an HTTP request. Empty for other connections.
    pub method: String,
    /// The status of the response. 0 for other connections.
    pub status: u16,
    /// The access rule that decided. Empty if there is none.
    pub rule: String,
    /// Whether the sidecar refused the call.
    pub refused: bool,
}

impl Call {
    /// The namespace of the called pod.
    #[must_use]
    pub fn namespace(&self) -> Option<Namespace> {
        match self.callee.split('/').nth(1) {
            Some(namespace) => Namespace::parse(namespace).ok(),
            None => self.service.as_ref().map(|service| service.namespace.clone()),
        }
    }
}

/// How often a call happened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// Requests, or connections that do not carry HTTP.
    pub calls: u64,
    /// Sum of the times that they took, microseconds.
    pub took_us: u64,
    /// The last one, seconds since the Unix epoch.
    pub last_unix: u64,
}

/// One row of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallCount {
    /// The call.
    #[serde(flatten)]
    pub call: Call,
    /// How often it happened.
    #[serde(flatten)]
    pub count: Count,
}

/// What a process answers at `/calls`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CallsAnswer {
    /// The trust domain of the callers. Empty while it is not known.
    pub trust_domain: String,
    /// Calls that had no place in the table.
    pub uncounted: u64,
    /// The table.
    pub calls: Vec<CallCount>,
    /// The calls to servers outside the clusterset.
    pub egress: Vec<EgressCount>,
    /// Since when these are counted, seconds since the Unix epoch. 0: the process counts none.
    pub egress_since_unix: u64,
}

/// Counted calls, with a limit.
#[derive(Debug, Clone)]
pub struct Calls {
    counts: BTreeMap<Call, Count>,
    max: usize,
    /// Calls that had no place in the table.
    pub uncounted: u64,
}

impl Calls {
    /// A table with at most `max` rows.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self {
            counts: BTreeMap::new(),
            max,
            uncounted: 0,
        }
    }

    /// Adds `count` to the calls like `call`.
    pub fn add(&mut self, call: Call, count: Count) {
        let has_room = self.counts.len() < self.max;
        match self.counts.get_mut(&call) {
            Some(known) => {
                known.calls = known.calls.saturating_add(count.calls);
                known.took_us = known.took_us.saturating_add(count.took_us);
                known.last_unix = known.last_unix.max(count.last_unix);
            }
            None if has_room => drop(self.counts.insert(call, count)),
            None => self.uncounted = self.uncounted.saturating_add(count.calls),
        }
    }

    /// Removes the calls that last happened before `unix`.
    pub fn forget_before(&mut self, unix: u64) {
        self.counts.retain(|_, count| count.last_unix >= unix);
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.counts.len()
    }

    /// Whether there are no calls.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// The rows, in a fixed order.
    pub fn rows(&self) -> impl Iterator<Item = CallCount> + '_ {
        self.counts.iter().map(|(call, count)| CallCount {
            call: call.clone(),
            count: *count,
        })
    }

    /// Removes and returns all rows.
    pub fn take(&mut self) -> Vec<CallCount> {
        let counts = std::mem::take(&mut self.counts).into_iter();
        counts.map(|(call, count)| CallCount { call, count }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(caller: &str) -> Call {
        Call {
            caller: caller.to_owned(),
            by_address: String::new(),
            mtls: true,
            callee: "ns/shop/sa/web".to_owned(),
            service: None,
            port: 8080,
            method: "GET".to_owned(),
            status: 200,
            rule: String::new(),
            refused: false,
        }
    }

    #[test]
    fn equal_calls_are_added_and_the_table_has_a_limit() {
        let one = |last_unix| Count {
            calls: 1,
            took_us: 5,
            last_unix,
        };
        let mut calls = Calls::new(2);
        for (caller, at) in [("a", 10), ("b", 11), ("a", 12), ("c", 13)] {
            calls.add(call(caller), one(at));
        }
        assert_eq!((calls.len(), calls.uncounted), (2, 1));
        let first = calls.rows().next().unwrap();
        let twice = Count {
            calls: 2,
            took_us: 10,
            last_unix: 12,
        };
        assert_eq!((first.call.caller.as_str(), first.count), ("a", twice));
        calls.forget_before(12);
        assert_eq!(calls.take().len(), 1);
        assert!(calls.is_empty());
    }
}
