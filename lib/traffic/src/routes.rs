//! The routes of a service port, in the order in which requests try them.

use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::snapshot::Scope;

use crate::callers::Callers;
use crate::model::Rule;
use crate::name::{Conflict, Kind};
use crate::request::RequestMatch;

/// The routes of a service port.
#[derive(Debug, Clone, Default)]
pub struct RouteTable {
    /// The first entry that matches a request counts.
    pub entries: Vec<Entry>,
    /// Whether an object routes the port. Requests that match no entry are then answered with 404.
    pub is_routed: bool,
    /// Objects without an effect on this port.
    pub conflicts: Vec<Conflict>,
}

impl RouteTable {
    /// Whether the routes come from VirtualServices.
    #[must_use]
    pub fn is_of_istio(&self) -> bool {
        let first = self.entries.first();
        first.is_some_and(|entry| entry.rule.object.kind == Kind::VirtualService)
    }
}

/// A rule and one of its conditions.
#[derive(Debug, Clone)]
pub struct Entry {
    pub when: RequestMatch,
    pub rule: Arc<Rule>,
    /// The entry does not exist for other callers.
    pub callers: Callers,
    /// The entry does not exist for other ports. None: all.
    pub port: Option<u16>,
    /// In Gateway API, the entry with the greatest precedence counts.
    pub precedence: Precedence,
}

/// How specific a condition is. The most important part comes first.
pub type Precedence = [usize; 5];

impl Entry {
    /// An entry of Gateway API, which is for all callers and ports of its route.
    pub fn ranked(when: RequestMatch, precedence: Precedence, rule: &Arc<Rule>) -> Self {
        Self {
            when,
            rule: Arc::clone(rule),
            callers: Callers::default(),
            port: None,
            precedence,
        }
    }
}

/// A service port as a client calls it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frontend<'a> {
    /// The service.
    pub service: &'a ServiceKey,
    /// Whether the client calls the Service of its cluster or the import.
    pub scope: Scope,
    /// The number of the port.
    pub port: u16,
    /// Its name, if it is known.
    pub port_name: Option<&'a str>,
}

impl<'a> Frontend<'a> {
    /// A port without a name, of a Service of this cluster or of a host outside the clusterset.
    #[must_use]
    pub fn of_service(service: &'a ServiceKey, port: u16) -> Self {
        Self {
            service,
            scope: Scope::Cluster,
            port,
            port_name: None,
        }
    }
}
