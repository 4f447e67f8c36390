//! The kinds and names of policy objects.

use std::fmt;
use std::sync::Arc;

use tombolo_clusterset::{Namespace, ServiceKey};

/// The namespace whose policies hold for the whole mesh, unless they name services.
pub const ROOT_NAMESPACE: &str = "tombolo-system";

/// The namespace whose DestinationRules hold for the whole mesh.
pub const ISTIO_ROOT_NAMESPACE: &str = "istio-system";

/// Names an object: kind, namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// Its kind.
    pub kind: Kind,
    /// Its namespace.
    pub namespace: Namespace,
    /// Its name.
    pub name: Arc<str>,
}

/// `HTTPRoute/shop/canary`.
impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.kind.as_str(), self.namespace, self.name)
    }
}

/// A kind of policy object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// `gateway.networking.k8s.io` HTTPRoute.
    HttpRoute,
    /// `gateway.networking.k8s.io` GRPCRoute.
    GrpcRoute,
    /// `mesh.tombolo.io` TrafficPolicy.
    TrafficPolicy,
    /// `mesh.tombolo.io` AccessPolicy.
    AccessPolicy,
    /// `mesh.tombolo.io` TelemetryPolicy.
    TelemetryPolicy,
    /// `networking.istio.io` VirtualService.
    VirtualService,
    /// `networking.istio.io` DestinationRule.
    DestinationRule,
    /// `networking.istio.io` ServiceEntry.
    ServiceEntry,
    /// `networking.istio.io` Sidecar.
    Sidecar,
    /// `security.istio.io` PeerAuthentication.
    PeerAuthentication,
    /// `security.istio.io` AuthorizationPolicy.
    AuthorizationPolicy,
    /// `security.istio.io` RequestAuthentication.
    RequestAuthentication,
    /// `telemetry.istio.io` Telemetry.
    Telemetry,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 13] = [
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TrafficPolicy,
        Self::AccessPolicy,
        Self::TelemetryPolicy,
        Self::VirtualService,
        Self::DestinationRule,
        Self::ServiceEntry,
        Self::Sidecar,
        Self::PeerAuthentication,
        Self::AuthorizationPolicy,
        Self::RequestAuthentication,
        Self::Telemetry,
    ];

    /// The name in `kind`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::HttpRoute => "HTTPRoute",
            Self::GrpcRoute => "GRPCRoute",
            Self::TrafficPolicy => "TrafficPolicy",
            Self::AccessPolicy => "AccessPolicy",
            Self::TelemetryPolicy => "TelemetryPolicy",
            Self::VirtualService => "VirtualService",
            Self::DestinationRule => "DestinationRule",
            Self::ServiceEntry => "ServiceEntry",
            Self::Sidecar => "Sidecar",
            Self::PeerAuthentication => "PeerAuthentication",
            Self::AuthorizationPolicy => "AuthorizationPolicy",
            Self::RequestAuthentication => "RequestAuthentication",
            Self::Telemetry => "Telemetry",
        }
    }

    /// The API group.
    #[must_use]
    pub fn group(self) -> &'static str {
        match self {
            Self::HttpRoute | Self::GrpcRoute => "gateway.networking.k8s.io",
            Self::TrafficPolicy | Self::AccessPolicy | Self::TelemetryPolicy => "mesh.tombolo.io",
            Self::VirtualService | Self::DestinationRule | Self::ServiceEntry | Self::Sidecar => {
                "networking.istio.io"
            }
            Self::PeerAuthentication | Self::AuthorizationPolicy | Self::RequestAuthentication => {
                "security.istio.io"
            }
            Self::Telemetry => "telemetry.istio.io",
        }
    }

    /// The accepted versions, the preferred one first.
    #[must_use]
    pub fn versions(self) -> &'static [&'static str] {
        match self {
            Self::HttpRoute => &["v1", "v1beta1"],
            Self::GrpcRoute => &["v1", "v1beta1", "v1alpha2"],
            Self::TrafficPolicy | Self::AccessPolicy | Self::TelemetryPolicy => &["v1alpha1"],
            Self::PeerAuthentication | Self::AuthorizationPolicy | Self::RequestAuthentication => {
                &["v1", "v1beta1"]
            }
            Self::VirtualService | Self::DestinationRule | Self::ServiceEntry | Self::Sidecar => {
                &["v1", "v1beta1", "v1alpha3"]
            }
            Self::Telemetry => &["v1", "v1alpha1"],
        }
    }

    /// Whether the objects restrict who may call.
    #[must_use]
    pub fn restricts_access(self) -> bool {
        matches!(
            self,
            Self::AccessPolicy | Self::AuthorizationPolicy | Self::RequestAuthentication
        )
    }

    /// Whether an object with a problem can get a substitute.
    #[must_use]
    pub fn has_substitute(self) -> bool {
        matches!(
            self,
            Self::DestinationRule | Self::VirtualService | Self::ServiceEntry | Self::PeerAuthentication
        )
    }
}

/// One object has no effect on a service because of another one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// The object without an effect.
    pub loser: ObjectName,
    /// The object that counts instead.
    pub winner: ObjectName,
    /// The service.
    pub service: ServiceKey,
    /// Whether the loser has rate limits. They apply nevertheless.
    pub keeps_rate_limits: bool,
}

impl Conflict {
    /// The conflict as the rest of a sentence about the loser.
    #[must_use]
    pub fn sentence(&self) -> String {
        let effect = match self.keeps_rate_limits {
            true => "adds only its rate limits to",
            false => "has no effect on",
        };

        format!(
            "{effect} calls to {}, because {} counts instead",
            self.service, self.winner
        )
    }
}
