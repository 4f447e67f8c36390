//! The reply to a flow's header: connected, or refused with a reason. Payload follows only after *connected*.

use std::fmt;

use tombolo_wire::v1;

/// Longest detail of a refusal, bytes: one log line.
pub const DETAIL_MAX: usize = 512;

/// Why a flow was refused. No payload has reached a backend, so the flow may be tried elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// The service or port is not exported here.
    NotExported,
    /// The service is exported, but not granted to the caller's cluster.
    NotGranted,
    /// The service has no usable endpoint.
    NoEndpoint,
    /// The endpoint refused or did not answer.
    BackendRefused,
    /// The gateway is shutting down.
    Draining,
    /// A limit was reached.
    Overloaded,
    /// The header is invalid, or the peer may not use its source.
    Forged,
    /// The service has as many connections of other clusters as its export allows.
    Full,
    /// A NetworkPolicy denies the caller.
    NetworkPolicy,
    /// The flow of a sidecar has failed, and NetworkPolicies deny its pod in its own cluster too.
    DeniedAtHome,
}

impl Refusal {
    /// All reasons.
    pub const ALL: [Self; 10] = [
        Self::NotExported,
        Self::NotGranted,
        Self::NoEndpoint,
        Self::BackendRefused,
        Self::Draining,
        Self::Overloaded,
        Self::Forged,
        Self::Full,
        Self::NetworkPolicy,
        Self::DeniedAtHome,
    ];

    /// The name in metrics and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotExported => "not_exported",
            Self::NotGranted => "not_granted",
            Self::NoEndpoint => "no_endpoint",
            Self::BackendRefused => "backend_refused",
            Self::Draining => "draining",
            Self::Overloaded => "overloaded",
            Self::Forged => "forged",
            Self::Full => "full",
            Self::NetworkPolicy => "network_policy",
            Self::DeniedAtHome => "denied_at_home",
        }
    }

    /// Whether the flow may be tried in another cluster. Each cluster decides about its own export; only an
    /// invalid header is refused everywhere.
    #[must_use]
    pub fn may_move(self) -> bool {
        match self {
            Self::NoEndpoint | Self::BackendRefused | Self::Draining | Self::Overloaded | Self::Full => true,
            // An old snapshot on either side can cause these too.
            Self::NotExported | Self::NotGranted | Self::NetworkPolicy | Self::DeniedAtHome => true,
            Self::Forged => false,
        }
    }

    /// Whether a NetworkPolicy denies the caller.
    #[must_use]
    pub fn is_of_network_policy(self) -> bool {
        matches!(self, Self::NetworkPolicy | Self::DeniedAtHome)
    }

    fn to_wire(self) -> v1::Refusal {
        match self {
            Self::NotExported => v1::Refusal::NotExported,
            Self::NotGranted => v1::Refusal::NotGranted,
            Self::NoEndpoint => v1::Refusal::NoEndpoint,
            Self::BackendRefused => v1::Refusal::BackendRefused,
            Self::Draining => v1::Refusal::Draining,
            Self::Overloaded => v1::Refusal::Overloaded,
            Self::Forged => v1::Refusal::Forged,
            Self::Full => v1::Refusal::Full,
            Self::NetworkPolicy => v1::Refusal::NetworkPolicy,
            Self::DeniedAtHome => v1::Refusal::DeniedAtHome,
        }
    }

    /// None for unspecified and unknown reasons.
    fn from_wire(wire: v1::Refusal) -> Option<Self> {
        Self::ALL.into_iter().find(|refusal| refusal.to_wire() == wire)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// What the other side does with the payload of a TCP flow. By default, it passes the bytes to the application.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Handling {
    /// Whether the sidecar of the endpoint has got the header's ClientHello.
    pub is_nested: bool,
    /// Whether the gateway or a sidecar reads the requests. The application cannot forge a refusal then.
    pub reads_requests: bool,
}

/// The reply to a flow's header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The backend is connected, and payload may follow.
    Connected {
        /// UDP: the flow id in datagrams of both directions. 0 for TCP.
        datagram_flow: u64,
        /// What happens to the payload.
        handling: Handling,
        /// The opener's first credit, in a tunnel with credit.
        window: u32,
    },
    /// The flow was refused.
    Refused {
        /// The reason.
        refusal: Refusal,
        /// One line of detail; may be empty.
        detail: String,
    },
}

impl Reply {
    /// A refusal. The detail is truncated to [`DETAIL_MAX`] bytes.
    #[must_use]
    pub fn refused(refusal: Refusal, detail: &str) -> Self {
        let end = (0..=detail.len().min(DETAIL_MAX))
            .rev()
            .find(|end| detail.is_char_boundary(*end));
        Self::Refused {
            refusal,
            detail: detail[..end.unwrap_or(0)].to_owned(),
        }
    }

    /// Converts the reply for sending.
    #[must_use]
    pub fn to_wire(&self) -> v1::FlowReply {
        let reply = match self {
            Self::Connected {
                datagram_flow,
                handling,
                window,
            } => v1::flow_reply::Reply::Connected(v1::FlowConnected {
                datagram_flow: *datagram_flow,
                nested: handling.is_nested,
                reads_requests: handling.reads_requests,
                window: *window,
            }),
            Self::Refused { refusal, detail } => v1::flow_reply::Reply::Refused(v1::FlowRefused {
                refusal: refusal.to_wire() as i32,
                detail: detail.clone(),
            }),
        };

        v1::FlowReply { reply: Some(reply) }
    }

    /// Converts a received reply. An unknown refusal becomes [`Refusal::NoEndpoint`], so that the caller
    /// tries elsewhere. None if the reply is empty.
    #[must_use]
    pub fn from_wire(wire: v1::FlowReply) -> Option<Self> {
        match wire.reply? {
            v1::flow_reply::Reply::Connected(connected) => Some(Self::Connected {
                datagram_flow: connected.datagram_flow,
                handling: Handling {
                    is_nested: connected.nested,
                    reads_requests: connected.reads_requests,
                },
                window: connected.window,
            }),
            v1::flow_reply::Reply::Refused(refused) => {
                let refusal = Refusal::from_wire(refused.refusal()).unwrap_or(Refusal::NoEndpoint);
                Some(Self::refused(refusal, &refused.detail))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_forged_header_is_refused_everywhere() {
        for refusal in Refusal::ALL {
            assert_eq!(refusal.may_move(), refusal != Refusal::Forged, "{refusal}");
        }
    }

    #[test]
    fn replies_round_trip() {
        let refusals = Refusal::ALL.map(|refusal| Reply::refused(refusal, "because"));
        for reply in refusals.into_iter().chain([Reply::Connected {
            window: 16_384,
            datagram_flow: 9,
            handling: Handling {
                is_nested: true,
                reads_requests: true,
            },
        }]) {
            assert_eq!(Reply::from_wire(reply.to_wire()), Some(reply));
        }
    }

    #[test]
    fn unknown_or_empty_replies_are_never_connected() {
        assert_eq!(Reply::from_wire(v1::FlowReply { reply: None }), None);
        let later = v1::FlowRefused {
            refusal: 99,
            detail: String::new(),
        };
        let later = v1::FlowReply {
            reply: Some(v1::flow_reply::Reply::Refused(later)),
        };
        assert_eq!(
            Reply::from_wire(later),
            Some(Reply::refused(Refusal::NoEndpoint, ""))
        );
    }

    #[test]
    fn details_are_truncated_at_a_character_boundary() {
        let Reply::Refused { detail, .. } = Reply::refused(Refusal::Forged, &"ä".repeat(400)) else {
            panic!("expected a refusal");
        };
        assert_eq!(detail, "ä".repeat(DETAIL_MAX / 2));
    }
}
