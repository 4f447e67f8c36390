//! A listener of a Gateway or of a ListenerSet.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::references::References;
use crate::edge::document::Document;
use crate::edge::{Hostname, KeyPair, Listener, Protocol};

/// Unknown fields are refused, because a misspelt `hostname` would open the listener to all hosts.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ListenerSpec {
    pub(super) name: String,
    hostname: Option<String>,
    port: NonZeroU16,
    protocol: String,
    tls: Option<Tls>,
    #[serde(default)]
    pub(super) allowed_routes: AttachmentRule,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Tls {
    mode: Option<Mode>,
    certificate_refs: Vec<SecretRef>,
    #[serde(rename = "options")]
    _options: IgnoredAny,
}

#[derive(Debug, PartialEq, Deserialize)]
enum Mode {
    Terminate,
    Passthrough,
}

#[derive(Debug, Deserialize)]
struct SecretRef {
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
}

/// The objects that may attach.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct AttachmentRule {
    namespaces: Namespaces,
    kinds: Vec<RouteKind>,
}

#[derive(Debug, Deserialize)]
struct RouteKind {
    kind: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Namespaces {
    from: Option<String>,
    selector: Option<Selector>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Selector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<Expression>,
}

#[derive(Debug, Deserialize)]
struct Expression {
    key: String,
    operator: Operator,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Debug, Deserialize)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl ListenerSpec {
    /// The listener, without routes. An error says why there is none.
    pub(super) fn listener(&self, owner: &Document, references: &References<'_>) -> Result<Listener, String> {
        let passes = self
            .tls
            .as_ref()
            .is_some_and(|tls| tls.mode == Some(Mode::Passthrough));
        let protocol = match (self.protocol.as_str(), passes) {
            ("HTTP", false) => Protocol::Http,
            ("HTTPS", false) => Protocol::Https,
            ("TLS", true) => Protocol::TlsPassthrough,
            ("TLS", false) => Protocol::TlsTerminate,
            ("TCP", false) => Protocol::Tcp,
            ("UDP", false) => Protocol::Udp,
            (_, true) => {
                return Err(format!(
                    "the listener {} needs the protocol TLS for Passthrough",
                    self.name
                ));
            }
            _ => {
                return Err(format!(
                    "the listener {} needs the protocol HTTP, HTTPS, TLS, TCP or UDP",
                    self.name
                ));
            }
        };
        let hostname = self
            .hostname
            .as_deref()
            .filter(|_| !matches!(protocol, Protocol::Tcp | Protocol::Udp));
        let hostname = hostname.map_or(Ok(Hostname::any()), Hostname::parse)?;
        let mut listener = Listener::new(self.name.clone(), protocol, self.port.get(), hostname);
        if protocol.ends_tls() {
            match self.keys(owner, references) {
                Ok(keys) => listener.keys = keys,
                Err(problem) => listener.problem = Some(problem),
            }
        } else if self.tls.is_some() && !passes {
            listener.problem = Some("it has `tls`, which needs the protocol HTTPS or TLS".to_owned());
        }
        Ok(listener)
    }

    fn keys(&self, owner: &Document, references: &References<'_>) -> Result<Vec<KeyPair>, String> {
        let named = self.tls.iter().flat_map(|tls| &tls.certificate_refs);
        let keys = named.map(|secret| {
            let namespace = secret.namespace.as_deref().unwrap_or(owner.namespace.as_str());
            if secret.kind.as_ref().is_some_and(|kind| kind != "Secret") {
                return Err("tls.certificateRefs may name only Secrets".to_owned());
            }
            references.check(owner, "Secret", namespace, &secret.name)?;
            KeyPair::find(references.documents, namespace, &secret.name)
        });
        let keys: Vec<KeyPair> = keys.collect::<Result<_, _>>()?;
        match keys.is_empty() {
            true => Err("it has no certificate; name a Secret in tls.certificateRefs".to_owned()),
            false => Ok(keys),
        }
    }
}

impl AttachmentRule {
    /// Whether `child` may attach to `owner`. `default` is the value of `from` if it is not set.
    pub(super) fn admits(
        &self,
        child: &Document,
        owner: &Document,
        default: &str,
        references: &References<'_>,
    ) -> bool {
        let is_in_namespace = match (
            self.namespaces.from.as_deref().unwrap_or(default),
            &self.namespaces.selector,
        ) {
            ("All", _) => true,
            ("Same", _) => child.namespace == owner.namespace,
            ("Selector", Some(selector)) => selector.selects(&references.labels(&child.namespace)),
            _ => false,
        };
        is_in_namespace && (self.kinds.is_empty() || self.kinds.iter().any(|one| one.kind == child.kind))
    }
}

impl Selector {
    fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        let holds = |expression: &Expression| {
            let value = labels.get(&expression.key);
            let is_listed = value.is_some_and(|value| expression.values.contains(value));
            match expression.operator {
                Operator::In => is_listed,
                Operator::NotIn => !is_listed,
                Operator::Exists => value.is_some(),
                Operator::DoesNotExist => value.is_none(),
            }
        };
        self.match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(holds)
    }
}
