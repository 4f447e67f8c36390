//! How a flow ends.

use std::fmt::Display;

use tombolo_daemon::connection_limit::LimitError;
use tombolo_trust::TrustError;
use tombolo_tunnel::Refusal;

use crate::receivers::Full;

/// How a connected flow ended.
#[derive(Debug)]
pub enum End {
    /// Both directions ended.
    Completed,
    /// The client's or the endpoint's connection failed.
    ResetByLocal(String),
    /// The tunnel's side failed.
    ResetByTunnel(String),
    /// The time of the drain was over.
    ResetAtDrain,
    /// The caller's cluster was evicted.
    Revoked(TrustError),
}

/// Why a flow was not connected. No byte of it has reached a backend.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{detail}", match kind { ErrorKind::Refused(refusal) => format!("{refusal}: "), _ => String::new() })]
pub struct FlowError {
    /// The step that failed.
    pub kind: ErrorKind,
    /// One sentence for the operator.
    pub detail: String,
    /// Whether there is no endpoint, or all that were tried accept no connections.
    pub(crate) is_refusal: bool,
}

/// The step at which a flow failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// A limit of this process is reached.
    OverLimit,
    /// The caller closed the connection during the handshake. It has only checked that the port is open.
    PortCheck,
    /// The caller did not prove an identity that may call.
    Unauthenticated,
    /// The caller's cluster may not open this flow.
    Refused(Refusal),
    /// The access rules of the application deny the call.
    Denied,
    /// Nothing serves the destination.
    NoRoute,
    /// No attempt succeeded.
    NotConnected,
    /// Every cluster that was asked forbids the call.
    Forbidden,
    /// The client went away before a backend was connected.
    Abandoned,
}

impl FlowError {
    /// An error with the text of `detail`.
    pub fn new(kind: ErrorKind, detail: impl Display) -> Self {
        let detail = detail.to_string();
        Self {
            kind,
            detail,
            is_refusal: kind == ErrorKind::NoRoute,
        }
    }

    pub(crate) fn abandoned() -> Self {
        Self::new(ErrorKind::Abandoned, "the client went away")
    }

    /// Whether a NetworkPolicy denies the caller. The client then sees a failed connection, as it does without a gateway.
    pub(crate) fn is_of_network_policy(&self) -> bool {
        matches!(self.kind, ErrorKind::Refused(refusal) if refusal.is_of_network_policy())
    }

    /// This error for a sidecar. If its pod `is_denied_at_home`, the sidecar learns that instead.
    pub(crate) fn or_denied_at_home(self, is_denied_at_home: bool) -> Self {
        if is_denied_at_home {
            return Self::new(ErrorKind::Refused(Refusal::DeniedAtHome), self.detail);
        }
        self
    }

    /// The reason that a peer gets.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        use ErrorKind::*;
        match self.kind {
            OverLimit => Refusal::Overloaded,
            PortCheck | Unauthenticated | Denied | Forbidden => Refusal::NotGranted,
            Refused(refusal) => refusal,
            NoRoute | Abandoned => Refusal::NoEndpoint,
            NotConnected => Refusal::BackendRefused,
        }
    }
}

impl From<Full> for FlowError {
    fn from(full: Full) -> Self {
        Self::new(ErrorKind::Refused(Refusal::Full), full)
    }
}

impl From<LimitError> for FlowError {
    fn from(full: LimitError) -> Self {
        Self::new(ErrorKind::OverLimit, full)
    }
}
