//! What sidecars get in place of an invalid object. It lifts no restriction.

use serde_json::json;
use tombolo_clusterset::Namespace;
use tombolo_traffic::{Kind, ObjectName};

use crate::finding::{Finding, Severity};
use crate::object::{Object, remove_empty};
use crate::{annotations, kinds};

impl Object {
    /// What sidecars get of an object with problems: an access policy with a note of them, or a [substitute](Self::is_substitute). They allow
    /// nothing because of the parts that have problems. A TrafficPolicy keeps its valid rate limits. None if the object restricts nothing.
    #[must_use]
    pub fn with_problems(&self, findings: &[Finding]) -> Option<Self> {
        let mut object = match counts_with_problems(self.name.kind) {
            true => self.clone(),
            false => self.substitute(findings)?,
        };

        let problems = findings
            .iter()
            .filter(|finding| finding.severity == Severity::Problem);
        let fields: Vec<&str> = problems.map(|finding| finding.path.as_str()).collect();
        // The name of a field can contain a line break. Both encodings must give the same list.
        object.problems = Some(annotations::split_problems(&fields.join("\n")));
        Some(object)
    }

    fn substitute(&self, findings: &[Finding]) -> Option<Self> {
        let mut spec = kinds::substitute::spec(self, findings)?;
        remove_empty(&mut spec);

        Some(Self {
            created_ms: self.created_ms,
            egress_gateway: self.egress_gateway.clone(),
            has_waypoint: self.has_waypoint,
            ..Self::new(self.name.clone(), spec)
        })
    }

    /// What the result of [`Self::with_problems`] does, as a part of a sentence.
    #[must_use]
    pub fn consequence_of_problems(&self) -> &'static str {
        match self.name.kind {
            Kind::DestinationRule => "the requests to its host are refused",
            Kind::VirtualService => {
                "it does not apply, and requests are refused if it may give them TLS or a gateway on their way to an outside host"
            }
            Kind::ServiceEntry if self.egress_gateway.is_some() => "the calls to its hosts are refused",
            Kind::ServiceEntry => {
                "it does not apply, and requests to its hosts are refused if a DestinationRule asks for TLS or a VirtualService sends them elsewhere"
            }
            Kind::TrafficPolicy => "only its valid rate limits apply",
            Kind::PeerAuthentication => "the pods that it may mean refuse calls without mTLS",
            _ => "the calls that it concerns are denied",
        }
    }

    /// The access policy `name` (`KIND/NAMESPACE/NAME`) whose document this version cannot read. It denies all calls. None for other
    /// kinds.
    #[must_use]
    pub fn unreadable(name: &str) -> Option<Self> {
        let mut parts = name.splitn(3, '/');
        let kind = parts.next()?;
        let namespace = parts.next()?;
        let name = parts.next()?;
        let kind = Kind::ALL.into_iter().find(|known| known.as_str() == kind)?;

        let name = ObjectName {
            kind,
            namespace: Namespace::parse(namespace).ok()?,
            name: name.into(),
        };
        let object = Self {
            problems: Some(vec!["spec".to_owned()]),
            ..Self::new(name, json!({}))
        };
        counts_with_problems(kind).then_some(object)
    }
}

/// Whether the objects count even if they have a problem: see [`Object::with_problems`].
fn counts_with_problems(kind: Kind) -> bool {
    kind.restricts_access() || kind == Kind::Sidecar
}
