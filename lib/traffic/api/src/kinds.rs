//! Translates each supported kind into the model.

pub mod access;
pub(crate) mod access_fields;
pub(crate) mod access_policy;
pub(crate) mod authorization_policy;
pub mod destination_rule;
pub(crate) mod edge_target;
pub(crate) mod egress;
pub mod export_to;
pub mod gateway_api;
pub(crate) mod grpc_route;
pub(crate) mod http_route;
pub mod lenient;
pub(crate) mod peer_authentication;
mod recognition;
pub(crate) mod selection;
pub mod service_entry;
pub(crate) mod substitute;
pub(crate) mod telemetry;
pub(crate) mod telemetry_policy;
pub mod tokens;
pub(crate) mod traffic_policy;
pub(crate) mod virtual_service;

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_traffic::callers::Callers;
use tombolo_traffic::external::Externals;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::mtls::{ModeRule, MtlsMode};
use tombolo_traffic::request::TextMatch;
use tombolo_traffic::routes::{Entry, Frontend};
use tombolo_traffic::{Kind, connection};

pub use self::recognition::{recognize, restricting_like};
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::Field;

/// The rules of one object for one service.
#[derive(Debug, Clone)]
pub struct Routes {
    /// The services whose requests the rules concern.
    pub parents: Vec<Parent>,
    /// The object does not exist for other callers.
    pub callers: Callers,
    /// In the order of the object.
    pub entries: Vec<Entry>,
    /// Those for connections without HTTP.
    pub connections: Vec<connection::Entry>,
    /// Set for a substitute: where its object would send requests. `entries` refuse them.
    pub(crate) intended: Option<Vec<Entry>>,
}

/// Requests that a route concerns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parent {
    pub host: Host,
    /// Whether the parent is a ServiceImport. Otherwise it means the Service and its import.
    pub(crate) is_import: bool,
    /// None: all ports.
    pub port: Option<u16>,
    /// None: ports of any name.
    pub port_name: Option<Arc<str>>,
    /// The position in the object's list, from 0.
    pub position: usize,
}

impl Parent {
    /// What the parent names. Port 0 stands for all ports that no object names.
    pub(crate) fn frontend(&self) -> Option<Frontend<'_>> {
        Some(Frontend {
            service: self.host.service()?,
            scope: if self.is_import {
                Scope::Clusterset
            } else {
                Scope::Cluster
            },
            port: self.port.unwrap_or(0),
            port_name: self.port_name.as_deref(),
        })
    }

    /// Whether the parent means `called`, and how exactly: a lower number is more exact.
    pub fn covers(&self, called: Frontend<'_>) -> Option<u8> {
        let is_meant = (!self.is_import || called.scope == Scope::Clusterset)
            && self.port.is_none_or(|port| port == called.port)
            && self
                .port_name
                .as_deref()
                .is_none_or(|name| Some(name) == called.port_name);
        self.host.covers(called.service).filter(|_| is_meant)
    }
}

/// The fields of `spec`.
#[must_use]
pub fn fields(kind: Kind) -> &'static [Field] {
    match kind {
        Kind::HttpRoute => http_route::FIELDS,
        Kind::GrpcRoute => grpc_route::FIELDS,
        Kind::TrafficPolicy => traffic_policy::FIELDS,
        Kind::AccessPolicy => access_policy::FIELDS,
        Kind::TelemetryPolicy => telemetry_policy::FIELDS,
        Kind::VirtualService => virtual_service::FIELDS,
        Kind::DestinationRule => destination_rule::FIELDS,
        Kind::ServiceEntry => service_entry::FIELDS,
        Kind::Sidecar => egress::SIDECAR_FIELDS,
        Kind::PeerAuthentication => peer_authentication::FIELDS,
        Kind::AuthorizationPolicy => authorization_policy::FIELDS,
        Kind::RequestAuthentication => tokens::FIELDS,
        Kind::Telemetry => telemetry::FIELDS,
    }
}

/// Whether a route has no effect on sidecars, because it names only gateways.
#[must_use]
pub fn is_only_for_gateways(kind: Kind, spec: &Value) -> bool {
    only_for_others(kind, spec).is_some()
}

/// If a route is only for gateways or other controllers: the field that says so, and the rest of a sentence about it. Tombolo does not
/// judge such an object.
pub(crate) fn only_for_others(kind: Kind, spec: &Value) -> Option<(&'static str, &'static str)> {
    let all = |field: &str, is_other: fn(&Value) -> bool| {
        spec[field]
            .as_array()
            .is_some_and(|list| !list.is_empty() && list.iter().all(is_other))
    };
    match kind {
        Kind::HttpRoute | Kind::GrpcRoute if all("parentRefs", gateway_api::is_parent_of_others) => Some((
            "spec.parentRefs",
            "names no Service or ServiceImport, so the route has no effect on sidecars",
        )),
        Kind::VirtualService
            if all("gateways", |name| {
                name.as_str().is_some_and(|name| name != virtual_service::MESH)
            }) =>
        {
            Some((
                "spec.gateways",
                "names only gateways, so the rules have no effect on sidecars",
            ))
        }
        _ => None,
    }
}

/// The routes of an object. None if it is not a route, or if it has problems.
pub fn routes(object: &Object, externals: &Externals, findings: &mut Findings) -> Option<Routes> {
    if only_for_others(object.name.kind, &object.spec).is_some() {
        return None;
    }
    match object.name.kind {
        Kind::HttpRoute => http_route::routes(object, findings),
        Kind::GrpcRoute => grpc_route::routes(object, findings),
        Kind::VirtualService => virtual_service::routes(object, externals, findings),
        Kind::TrafficPolicy
        | Kind::DestinationRule
        | Kind::ServiceEntry
        | Kind::Sidecar
        | Kind::AccessPolicy
        | Kind::TelemetryPolicy
        | Kind::Telemetry
        | Kind::AuthorizationPolicy
        | Kind::RequestAuthentication
        | Kind::PeerAuthentication => None,
    }
}

/// The mTLS modes that an object sets.
pub(crate) fn modes(object: &Object, findings: &mut Findings) -> Vec<ModeRule> {
    let mut modes = match object.name.kind {
        Kind::AccessPolicy => access_policy::modes(object, findings),
        Kind::PeerAuthentication => peer_authentication::modes(object, findings),
        _ => Vec::new(),
    };
    // An object with a problem may mean other workloads, and must not weaken their protection.
    if object.problems.is_some() {
        modes.retain(|rule| rule.mode.is_some_and(MtlsMode::requires_mtls));
    }
    modes
}

/// Finds what the schema cannot express: values that are wrong together, patterns, references.
pub(crate) fn check(object: &Object, findings: &mut Findings) {
    match object.name.kind {
        Kind::HttpRoute | Kind::GrpcRoute | Kind::VirtualService => {
            drop(routes(object, &Externals::default(), findings));
        }
        Kind::TrafficPolicy => drop(traffic_policy::settings(object, findings)),
        Kind::TelemetryPolicy => drop(telemetry_policy::parts(object, findings)),
        Kind::Telemetry => drop(telemetry::parts(object, findings)),
        Kind::DestinationRule => drop(destination_rule::settings(object, findings)),
        Kind::ServiceEntry => drop(service_entry::entry(object, findings)),
        Kind::Sidecar => drop(egress::rule(object, findings)),
        Kind::AccessPolicy => {
            drop(egress::rule(object, findings));
            drop(access_policy::access(object, findings));
            drop(access_policy::authorizer(object, findings));
            drop(tokens::read(object, findings));
            drop(modes(object, findings));
        }
        Kind::AuthorizationPolicy => drop(authorization_policy::access(object, findings)),
        Kind::RequestAuthentication => drop(tokens::read(object, findings)),
        Kind::PeerAuthentication => drop(modes(object, findings)),
    }
}

/// The typed content of `spec`. The schema was checked before, so an error is rare.
pub(crate) fn spec<T: DeserializeOwned>(object: &Object, findings: &mut Findings) -> Option<T> {
    match T::deserialize(&object.spec) {
        Ok(spec) => Some(spec),
        Err(error) => {
            findings.problem("spec", format!("cannot be read: {error}"));
            None
        }
    }
}

/// A status code that an answer may have.
pub(crate) fn is_status(code: u16) -> bool {
    (200..=599).contains(&code)
}

/// A condition of Gateway API on a text.
pub(crate) fn text_match(kind: Option<&str>, value: &str) -> Result<TextMatch, String> {
    match kind {
        Some("RegularExpression") => TextMatch::pattern(value),
        _ => Ok(TextMatch::Exact(value.into())),
    }
}
