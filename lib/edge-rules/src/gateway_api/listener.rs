//! A listener of a Gateway or of a ListenerSet.

use std::num::NonZeroU16;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use tombolo_traffic::keys::{ClientCheck, KeyPair};

use super::allowed::AttachmentRule;
use crate::document::Document;
use crate::gateway::{Gateway, Listener, Protocol};
use crate::hostname::Hostname;
use crate::references::{Reference, References};
use crate::review::{Fault, ListenerReview};
use crate::secret::resolve_key_pair;

/// Where a listener comes from, and which routes it takes.
pub(super) struct Section {
    /// Its position in the Gateway. None if it cannot be read.
    pub(super) at: Option<usize>,
    pub(super) allowed: AttachmentRule,
    pub(super) review: ListenerReview,
}

/// Unknown fields are refused, because a misspelt `hostname` would open the listener to all hosts.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Spec {
    name: String,
    hostname: Option<String>,
    port: NonZeroU16,
    protocol: String,
    tls: Option<Tls>,
    #[serde(default)]
    allowed_routes: AttachmentRule,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Tls {
    mode: Option<Mode>,
    certificate_refs: Vec<Reference>,
    #[serde(rename = "options")]
    _options: IgnoredAny,
}

#[derive(Debug, PartialEq, Deserialize)]
enum Mode {
    Terminate,
    Passthrough,
}

impl Section {
    /// Reads the listener `written` of `owner`, and adds it to `gateway`. `clients` gives the check of clients at a port.
    pub(super) fn add(
        gateway: &mut Gateway,
        owner: &Document,
        written: &Value,
        clients: impl Fn(u16) -> Result<Option<ClientCheck>, Fault>,
        references: &References<'_>,
    ) -> Self {
        let mut review = ListenerReview {
            owner: owner.clone(),
            name: written["name"].as_str().unwrap_or_default().to_owned(),
            kinds: Vec::new(),
            routes: 0,
            port: None,
            refusal: None,
            unresolved: None,
            works: false,
        };
        let spec = Spec::deserialize(written);
        let spec = spec.map_err(|error| Fault::new("UnsupportedValue", format!("cannot be read: {error}")));
        let (mut listener, spec) = match spec.and_then(|spec| Ok((spec.listener()?, spec))) {
            Ok(read) => read,
            Err(fault) => {
                let text = format!("the listener {} {}", review.name, fault.text);
                gateway.note(format!("{owner}: {text}"));
                gateway.reserve(written["port"].as_u64(), written["hostname"].as_str());
                review.refusal = Some(Fault::new(fault.reason, text));
                return Self {
                    at: None,
                    allowed: AttachmentRule::default(),
                    review,
                };
            }
        };
        if listener.protocol.ends_tls() {
            match spec.keys(owner, references) {
                Ok(keys) => listener.tls.keys = keys,
                Err(fault) => review.unresolved = Some(fault),
            }
            match clients(listener.port) {
                Ok(clients) => listener.tls.clients = clients,
                Err(fault) => {
                    review.refusal = Some(fault.as_reason("NoValidCACertificate"));
                    review.unresolved = Some(fault);
                }
            }
        } else if spec.tls.is_some() && listener.protocol != Protocol::TlsPassthrough {
            let text = "it has `tls`, which needs the protocol HTTPS or TLS";
            review.refusal = Some(Fault::new("UnsupportedValue", text));
        }
        let fault = review.refusal.as_ref().or(review.unresolved.as_ref());
        listener.problem = fault.map(|fault| fault.text.clone());
        let (kinds, impossible) = spec.allowed_routes.kinds(route_kinds(listener.protocol));
        if let Some(kind) = impossible {
            let text = format!("the listener {} cannot take the kind {kind}", spec.name);
            gateway.note(format!("{owner}: {text}"));
            review
                .unresolved
                .get_or_insert(Fault::new("InvalidRouteKinds", text));
        }
        review.kinds = kinds;
        review.port = Some((listener.protocol.transport(), listener.port));
        let at = Some(gateway.listeners.len());
        review.refusal = gateway.add(listener).or(review.refusal);
        Self {
            at,
            allowed: spec.allowed_routes,
            review,
        }
    }

    /// The review, once the routes are attached.
    pub(super) fn review(self, gateway: &Gateway) -> ListenerReview {
        let listener = self.at.and_then(|at| gateway.listeners.get(at));
        ListenerReview {
            routes: listener.map_or(0, |listener| listener.routes),
            works: listener.is_some_and(|listener| listener.problem.is_none()),
            ..self.review
        }
    }
}

/// The kinds of routes that a listener can take.
fn route_kinds(protocol: Protocol) -> &'static [&'static str] {
    match protocol {
        Protocol::Http | Protocol::Https => &["HTTPRoute", "GRPCRoute"],
        Protocol::TlsPassthrough => &["TLSRoute"],
        Protocol::TlsTerminate => &["TLSRoute", "TCPRoute"],
        Protocol::Tcp => &["TCPRoute"],
        Protocol::Udp => &["UDPRoute"],
    }
}

impl Spec {
    /// The listener, without keys and routes. The text of a fault follows its name.
    fn listener(&self) -> Result<Listener, Fault> {
        let unsupported = |text| Err(Fault::new("UnsupportedProtocol", text));
        let passes = (self.tls.as_ref()).is_some_and(|tls| tls.mode == Some(Mode::Passthrough));
        let protocol = match (self.protocol.as_str(), passes) {
            ("HTTP", false) => Protocol::Http,
            ("HTTPS", false) => Protocol::Https,
            ("TLS", true) => Protocol::TlsPassthrough,
            ("TLS", false) => Protocol::TlsTerminate,
            ("TCP", false) => Protocol::Tcp,
            ("UDP", false) => Protocol::Udp,
            (_, true) => return unsupported("needs the protocol TLS for Passthrough"),
            _ => return unsupported("needs the protocol HTTP, HTTPS, TLS, TCP or UDP"),
        };
        let hostname =
            (self.hostname.as_deref()).filter(|_| !matches!(protocol, Protocol::Tcp | Protocol::Udp));
        let hostname = hostname.map_or(Ok(Hostname::any()), Hostname::parse);
        let hostname =
            hostname.map_err(|text| Fault::new("UnsupportedValue", format!("cannot be used: {text}")))?;
        Ok(Listener::new(
            self.name.clone(),
            protocol,
            self.port.get(),
            hostname,
        ))
    }

    fn keys(&self, owner: &Document, references: &References<'_>) -> Result<Vec<KeyPair>, Fault> {
        const INVALID: &str = "InvalidCertificateRef";
        let named = self.tls.iter().flat_map(|tls| &tls.certificate_refs);
        // All are resolved, so that the controller fetches all at once.
        let keys: Vec<_> = named
            .map(|one| resolve_key_pair(owner, one, references, INVALID))
            .collect();
        match keys.is_empty() {
            true => Err(Fault::new(
                INVALID,
                "it has no certificate; name a Secret in tls.certificateRefs",
            )),
            false => keys.into_iter().collect(),
        }
    }
}
