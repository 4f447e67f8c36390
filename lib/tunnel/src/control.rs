//! The control stream of a tunnel as a state machine: first hellos, then pings, pongs and go-away messages.
//!
//! ```text
//! dialler                                   listener
//!   ── Hello{versions, cluster, role} ──▶
//!   ◀── Hello{versions, cluster, role} ──            both know the common version: the tunnel is open
//!   ◀── Ping{n} / Pong{n} ──▶                        both ping, outside the stream (`shell::pings`)
//!   ◀── FlowUpdates, Demand ──▶                      credit and promises of flows, and requests for more tunnels
//!   ◀── GoAway{reason, deadline} ──▶                 no new flows; running flows may continue until the deadline
//!   ◀── GoAway{reason, 0} ──▶                        the answer: none of your flows is left, you may close
//! ```
//! The last bytes of a finished flow may still be in flight. So a side closes only after the peer confirmed
//! with deadline 0 that it has no flows left.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use tombolo_clusterset::{ClusterId, NameError};
use tombolo_trust::{Role, SpiffeId, Subject};
use tombolo_wire::v1;
use tombolo_wire::version::{self, NoCommonVersion};

/// Unanswered pings that are kept. At ten per second this covers six seconds, longer than it takes for a link
/// to go down. Pongs for older ones are ignored.
pub const PINGS_OUTSTANDING_MAX: usize = 64;

/// Longest stored reason of a go-away, bytes: one log line.
pub const REASON_MAX: usize = 256;

/// Longest grace period that a go-away names. Flows may continue beyond it, if the sender does not close the
/// tunnel.
pub const GRACE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Kind of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The gateway of a cluster.
    Gateway,
    /// A sidecar.
    Sidecar,
}

impl Kind {
    /// The name in the protocol.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Sidecar => "sidecar",
        }
    }

    /// Parses the name in the protocol.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Gateway, Self::Sidecar]
            .into_iter()
            .find(|kind| kind.as_str() == text)
    }

    /// The kind that a peer with this certificate may claim. Only a gateway's certificate makes a gateway.
    #[must_use]
    pub fn certified(peer: &SpiffeId) -> Self {
        match peer.subject() {
            Subject::Role {
                role: Role::Gateway, ..
            } => Self::Gateway,
            _ => Self::Sidecar,
        }
    }
}

/// A side's description of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The side's cluster.
    pub cluster: ClusterId,
    /// Gateway or sidecar.
    pub kind: Kind,
    /// Whether it accepts flows from the other side. The dialler of a tunnel may refuse them; the listener
    /// always accepts them.
    pub reversible: bool,
    /// Identifies the side's process among those with its identity.
    pub replica: u64,
    /// The silence after which the side resets flows that have another place.
    pub reset_after: Duration,
    /// Whether the side makes and checks [promises](crate::promise).
    pub promises: bool,
    /// Whether the side reads the caller in the header of a flow.
    pub reads_callers: bool,
}

/// What the caller has to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send this on the control stream.
    Send(v1::Control),
    /// The tunnel is open.
    Established {
        /// The common protocol version.
        version: u32,
        /// The peer's description of itself.
        peer: Hello,
    },
    /// A ping was answered.
    Pong {
        /// Round trip time of this ping.
        rtt: Duration,
    },
    /// The peer accepts no new flows.
    GoAway {
        /// The reason.
        reason: String,
        /// How long running flows may continue.
        grace: Duration,
    },
    /// The peer has no flows left after our go-away.
    PeerIdle,
    /// Apply these to the flows.
    Flows(v1::FlowUpdates),
    /// The peer cannot dial, and needs tunnels.
    Demand(Demand),
}

/// The tunnels that a side needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Demand {
    /// So many for its flows.
    pub tunnels: usize,
    /// Whether it also needs a QUIC tunnel for UDP flows.
    pub datagrams: bool,
}

/// A protocol error on the control stream. The tunnel must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// Another message came before the hello.
    #[error("the peer sent another message before its hello; it does not use this protocol")]
    HelloMissing,
    /// A second hello.
    #[error("the peer sent two hellos")]
    HelloTwice,
    /// An empty or unknown message.
    #[error("a control message is empty or unknown in the agreed version")]
    Unknown,
    /// No common version.
    #[error(transparent)]
    Version(#[from] NoCommonVersion),
    /// The hello has an invalid cluster id.
    #[error("hello: {0}")]
    Cluster(#[from] NameError),
    /// The clusters of the hello and the certificate differ.
    #[error("hello names cluster {claimed}, the certificate says {certified}")]
    OtherCluster {
        /// Cluster in the hello.
        claimed: ClusterId,
        /// Cluster of the certificate.
        certified: ClusterId,
    },
    /// The hello has an unknown role.
    #[error("hello: role '{0}' is neither gateway nor sidecar")]
    Role(String),
    /// The hello claims to be a gateway or to accept flows, but the certificate is not a gateway's.
    #[error("hello claims role '{role}'{accepting}, the certificate is not that of a gateway", role = .kind.as_str(), accepting = if *.reversible { " and accepts flows" } else { "" })]
    NotCertified {
        /// Role in the hello.
        kind: Kind,
        /// Whether it claims to accept flows.
        reversible: bool,
    },
}

/// One side of a control stream.
///
/// First send the message that [`Control::new`] returns. Then call [`Control::handle`] for each received
/// message. After [`Action::Established`], [`Control::ping`] and [`Control::go_away`] may be called at any
/// time.
#[derive(Debug)]
pub struct Control {
    /// Cluster in the peer's certificate.
    peer_cluster: ClusterId,
    /// The kind that the peer's certificate allows.
    certified: Kind,
    established: bool,
    is_going_away: bool,
    next_sequence: u64,
    /// Pings without an answer, oldest first.
    outstanding: VecDeque<(u64, Instant)>,
}

impl Control {
    /// A new control stream and its first message. `peer_cluster` and `certified` come from the peer's
    /// certificate.
    #[must_use]
    pub fn new(own: &Hello, peer_cluster: ClusterId, certified: Kind) -> (Self, v1::Control) {
        let hello = v1::Hello {
            version_min: version::PROTOCOL_VERSION_MIN,
            version_max: version::PROTOCOL_VERSION,
            cluster: own.cluster.to_string(),
            role: own.kind.as_str().to_owned(),
            reversible: own.reversible,
            replica: own.replica,
            reset_after_ms: milliseconds(own.reset_after),
            promises: own.promises,
            reads_callers: own.reads_callers,
        };

        let control = Self {
            peer_cluster,
            certified,
            established: false,
            is_going_away: false,
            next_sequence: 1,
            outstanding: VecDeque::new(),
        };
        (control, message(v1::control::Message::Hello(hello)))
    }

    /// Handles a message from the peer.
    ///
    /// # Errors
    /// [`ControlError`]: close the tunnel with this error as the reason.
    pub fn handle(&mut self, now: Instant, received: v1::Control) -> Result<Option<Action>, ControlError> {
        let received = received.message.ok_or(ControlError::Unknown)?;
        match received {
            v1::control::Message::Hello(hello) => self.on_hello(&hello).map(Some),
            _ if !self.established => Err(ControlError::HelloMissing),
            v1::control::Message::Ping(ping) => {
                let pong = v1::Pong {
                    sequence: ping.sequence,
                };
                Ok(Some(Action::Send(message(v1::control::Message::Pong(pong)))))
            }
            v1::control::Message::Pong(pong) => Ok(self.on_pong(now, pong.sequence)),
            v1::control::Message::GoAway(go_away) => Ok(Some(self.on_go_away(go_away))),
            v1::control::Message::Flows(updates) => Ok(Some(Action::Flows(updates))),
            v1::control::Message::Demand(demand) => Ok(Some(Action::Demand(Demand {
                tunnels: demand.tunnels as usize,
                datagrams: demand.datagrams,
            }))),
        }
    }

    /// Creates a ping to send.
    pub fn ping(&mut self, now: Instant) -> v1::Control {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        if self.outstanding.len() == PINGS_OUTSTANDING_MAX {
            self.outstanding.pop_front();
        }
        self.outstanding.push_back((sequence, now));
        message(v1::control::Message::Ping(v1::Ping { sequence }))
    }

    /// Creates a go-away to send. Running flows may continue for `grace`. Zero answers the peer's go-away:
    /// none of its flows is left.
    pub fn go_away(&mut self, reason: &str, grace: Duration) -> v1::Control {
        self.is_going_away |= !grace.is_zero();
        message(v1::control::Message::GoAway(v1::GoAway {
            reason: truncate(reason),
            deadline_ms: milliseconds(grace),
        }))
    }

    fn on_hello(&mut self, hello: &v1::Hello) -> Result<Action, ControlError> {
        if self.established {
            return Err(ControlError::HelloTwice);
        }

        let version = version::negotiate(hello.version_min, hello.version_max)?;
        let cluster = ClusterId::parse(&hello.cluster)?;
        if cluster != self.peer_cluster {
            let certified = self.peer_cluster.clone();
            return Err(ControlError::OtherCluster {
                claimed: cluster,
                certified,
            });
        }

        let kind = Kind::parse(&hello.role).ok_or_else(|| ControlError::Role(truncate(&hello.role)))?;
        if self.certified != Kind::Gateway && (kind == Kind::Gateway || hello.reversible) {
            let reversible = hello.reversible;
            return Err(ControlError::NotCertified { kind, reversible });
        }

        self.established = true;
        Ok(Action::Established {
            version,
            peer: Hello {
                cluster,
                kind,
                reversible: hello.reversible,
                replica: hello.replica,
                reset_after: Duration::from_millis(hello.reset_after_ms),
                promises: hello.promises,
                reads_callers: hello.reads_callers,
            },
        })
    }

    /// Pongs for unknown or expired pings are ignored.
    fn on_pong(&mut self, now: Instant, sequence: u64) -> Option<Action> {
        let at = self.outstanding.iter().position(|(sent, _)| *sent == sequence)?;
        let (_, sent_at) = self.outstanding.remove(at)?;
        Some(Action::Pong {
            rtt: now.saturating_duration_since(sent_at),
        })
    }

    fn on_go_away(&self, go_away: v1::GoAway) -> Action {
        if go_away.deadline_ms == 0 && self.is_going_away {
            return Action::PeerIdle;
        }

        let grace = Duration::from_millis(go_away.deadline_ms).min(GRACE_MAX);
        Action::GoAway {
            reason: truncate(&go_away.reason),
            grace,
        }
    }
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn message(message: v1::control::Message) -> v1::Control {
    v1::Control {
        message: Some(message),
    }
}

/// The first part of a text, at most [`REASON_MAX`] bytes.
fn truncate(text: &str) -> String {
    let end = (0..=text.len().min(REASON_MAX))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(cluster: &str) -> Hello {
        Hello {
            cluster: ClusterId::parse(cluster).unwrap(),
            kind: Kind::Gateway,
            reversible: true,
            replica: 7,
            reset_after: Duration::from_secs(5),
            promises: true,
            reads_callers: true,
        }
    }

    /// Both sides after their hellos.
    fn established() -> (Control, Control) {
        let (mut west, from_west) = Control::new(&own("west"), own("east").cluster, Kind::Gateway);
        let (mut east, from_east) = Control::new(&own("east"), own("west").cluster, Kind::Gateway);
        let now = Instant::now();
        let expected = |peer| {
            Ok(Some(Action::Established {
                version: version::PROTOCOL_VERSION,
                peer,
            }))
        };
        assert_eq!(east.handle(now, from_west), expected(own("west")));
        assert_eq!(west.handle(now, from_east), expected(own("east")));
        (west, east)
    }

    #[test]
    fn a_hello_is_checked() {
        let good = v1::Hello {
            version_min: 1,
            version_max: 1,
            cluster: "east".into(),
            role: "gateway".into(),
            reversible: true,
            replica: 7,
            reset_after_ms: 5_000,
            promises: true,
            reads_callers: true,
        };
        type Break = fn(&mut v1::Hello);
        let table: [(Break, &str); 5] = [
            (|h| h.version_min = 7, "versions"),
            (|h| h.version_max = 0, "versions"),
            (|h| h.cluster = "north".into(), "certificate says east"),
            (|h| h.cluster = "East".into(), "cluster id"),
            (|h| h.role = "broker".into(), "neither gateway nor sidecar"),
        ];
        for (change, expected) in table {
            let mut hello = good.clone();
            change(&mut hello);
            let (mut control, _) = Control::new(&own("west"), own("east").cluster, Kind::Gateway);
            let error = control
                .handle(Instant::now(), message(v1::control::Message::Hello(hello)))
                .unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn only_a_certificate_makes_a_gateway() {
        use Kind::{Gateway, Sidecar};
        let table = [
            (Gateway, Gateway, true, true),
            (Gateway, Sidecar, false, true),
            (Sidecar, Sidecar, false, true),
            (Sidecar, Sidecar, true, false),
            (Sidecar, Gateway, false, false),
            (Sidecar, Gateway, true, false),
        ];
        for (certified, kind, reversible, expected) in table {
            let cluster = own("east").cluster;
            let claimed = Hello {
                kind,
                reversible,
                ..own("east")
            };
            let (_, hello) = Control::new(&claimed, own("west").cluster, Gateway);
            let (mut control, _) = Control::new(&own("west"), cluster, certified);
            match control.handle(Instant::now(), hello) {
                Ok(Some(Action::Established { peer, .. })) if expected => assert_eq!(peer, claimed),
                Err(error @ ControlError::NotCertified { .. }) if !expected => {
                    assert!(error.to_string().contains("not that of a gateway"), "{error}");
                }
                other => panic!("{certified:?} {claimed:?}: {other:?}"),
            }
        }
        for (path, kind) in [
            ("role/gateway", Gateway),
            ("role/sidecar", Sidecar),
            ("role/agent", Sidecar),
            ("ns/shop/sa/gateway", Sidecar),
        ] {
            let id = SpiffeId::parse(&format!("spiffe://demo-1/cluster/east/{path}")).unwrap();
            assert_eq!(Kind::certified(&id), kind, "{id}");
        }
    }

    #[test]
    fn the_first_message_must_be_the_only_hello() {
        let now = Instant::now();
        let (mut west, mut east) = established();
        let (mut fresh, hello) = Control::new(&own("west"), own("east").cluster, Kind::Gateway);
        assert_eq!(fresh.handle(now, east.ping(now)), Err(ControlError::HelloMissing));
        assert_eq!(
            fresh.handle(now, east.go_away("", Duration::ZERO)),
            Err(ControlError::HelloMissing)
        );
        assert_eq!(west.handle(now, hello), Err(ControlError::HelloTwice));
        assert_eq!(
            west.handle(now, v1::Control { message: None }),
            Err(ControlError::Unknown)
        );
    }

    #[test]
    fn a_pong_measures_its_ping_once() {
        let (mut west, mut east) = established();
        let start = Instant::now();
        let pings: Vec<_> = (0..3)
            .map(|n| west.ping(start + Duration::from_millis(n * 100)))
            .collect();
        let later = start + Duration::from_millis(250);
        let mut pongs = Vec::new();
        for ping in pings {
            match east.handle(start, ping) {
                Ok(Some(Action::Send(pong))) => pongs.push(pong),
                other => panic!("{other:?}"),
            }
        }
        for (pong, rtt) in pongs.iter().zip([250, 150, 50]).rev() {
            let expected = Action::Pong {
                rtt: Duration::from_millis(rtt),
            };
            assert_eq!(west.handle(later, pong.clone()), Ok(Some(expected)));
            assert_eq!(
                west.handle(later, pong.clone()),
                Ok(None),
                "a second pong is ignored"
            );
        }
    }

    #[test]
    fn the_number_of_unanswered_pings_is_limited() {
        let (mut west, _) = established();
        for _ in 0..1000 {
            west.ping(Instant::now());
        }
        assert_eq!(west.outstanding.len(), PINGS_OUTSTANDING_MAX);
    }

    #[test]
    fn go_away_is_answered_with_zero() {
        let now = Instant::now();
        let (mut west, mut east) = established();
        let grace = Duration::from_secs(30);
        let first = Action::GoAway {
            reason: "restart".into(),
            grace,
        };
        assert_eq!(east.handle(now, west.go_away("restart", grace)), Ok(Some(first)));
        assert_eq!(
            west.handle(now, east.go_away("idle", Duration::ZERO)),
            Ok(Some(Action::PeerIdle))
        );
        let other = Action::GoAway {
            reason: "now".into(),
            grace: Duration::ZERO,
        };
        let (mut west, mut east) = established();
        assert_eq!(
            west.handle(now, east.go_away("now", Duration::ZERO)),
            Ok(Some(other))
        );
    }
}
