//! The control stream of a tunnel: messages from the peer, mixed with pings and go-aways of this side.
//!
//! The peer gets only the role of its certificate. Each measured round trip is correct and reported once. The settings that
//! the peer requests are limited.

use std::collections::BTreeMap;
use std::time::Duration;

use arbitrary::{Arbitrary, Unstructured};
use prost::Message;
use tokio::time::Instant;
use tombolo_tunnel::Kind;
use tombolo_tunnel::control::{
    Action, Control, ControlError, GRACE_MAX, Hello, PINGS_OUTSTANDING_MAX, REASON_MAX,
};
use tombolo_wire::v1;

use super::{instant, steps};
use crate::{Target, world};

/// The reasons in the peer's messages, and the stored pings.
pub const TARGET: Target = Target {
    name: "tunnel_control",
    run,
    input_max: 4 * 1024,
    memory_max: 1 << 20,
};

#[derive(Debug, Arbitrary)]
enum Step {
    /// Waits.
    Wait {
        ms: u16,
    },
    /// The peer sends its hello.
    Hello {
        min: u8,
        max: u8,
        cluster: u8,
        gateway: bool,
        reversible: bool,
    },
    /// The peer answers the ping with this number.
    Pong {
        sequence: u8,
    },
    Ping {
        sequence: u64,
    },
    GoAway {
        reason: String,
        deadline_ms: u64,
    },
    /// Any bytes that can be decoded as a message.
    Raw(Vec<u8>),
    /// This side sends a ping.
    SendPing,
    /// This side asks the peer to close the tunnel, or (0) confirms that all its flows have ended.
    SendGoAway {
        grace_ms: u16,
    },
}

fn run(input: &[u8]) {
    let mut input = Unstructured::new(input);
    let certified = match bool::arbitrary(&mut input) {
        Ok(true) => Kind::Gateway,
        Ok(false) => Kind::Sidecar,
        Err(_) => return,
    };
    let ours = Hello {
        cluster: world::cluster(0),
        kind: Kind::Gateway,
        reversible: true,
        replica: 1,
        reset_after: Duration::from_secs(5),
        promises: true,
        reads_callers: true,
    };
    let peer = world::cluster(1);
    let (mut control, _) = Control::new(&ours, peer.clone(), certified);
    let mut now = Instant::from_std(instant());
    let mut greeted = false;
    let mut asked_to_leave = false;
    let mut pings = BTreeMap::new();
    for step in steps::<Step>(&mut input) {
        let message = match step {
            Step::Wait { ms } => {
                now += Duration::from_millis(ms.into());
                continue;
            }
            Step::SendPing => {
                let Some(v1::control::Message::Ping(ping)) = control.ping(now).message else {
                    panic!("the message is a ping");
                };
                assert_eq!(
                    pings.insert(ping.sequence, now),
                    None,
                    "each ping has a new number"
                );
                if pings.len() > PINGS_OUTSTANDING_MAX {
                    pings.pop_first();
                }
                continue;
            }
            Step::SendGoAway { grace_ms } => {
                let _message = control.go_away("leaving", Duration::from_millis(grace_ms.into()));
                asked_to_leave |= grace_ms > 0;
                continue;
            }
            Step::Hello {
                min,
                max,
                cluster,
                gateway,
                reversible,
            } => {
                let kind = if gateway { Kind::Gateway } else { Kind::Sidecar };
                Some(v1::control::Message::Hello(v1::Hello {
                    version_min: min.into(),
                    version_max: max.into(),
                    cluster: world::cluster(cluster).to_string(),
                    role: kind.as_str().to_owned(),
                    reversible,
                    replica: min.into(),
                    reset_after_ms: max.into(),
                    promises: reversible,
                    reads_callers: reversible,
                }))
            }
            Step::Pong { sequence } => {
                let sequence = sequence.into();
                Some(v1::control::Message::Pong(v1::Pong { sequence }))
            }
            Step::Ping { sequence } => Some(v1::control::Message::Ping(v1::Ping { sequence })),
            Step::GoAway { reason, deadline_ms } => {
                Some(v1::control::Message::GoAway(v1::GoAway { reason, deadline_ms }))
            }
            Step::Raw(bytes) => match v1::Control::decode(bytes.as_slice()) {
                Ok(message) => message.message,
                Err(_) => continue,
            },
        };
        let is_hello = matches!(message, Some(v1::control::Message::Hello(_)));
        let is_empty = message.is_none();
        let action = match control.handle(now, v1::Control { message }) {
            Ok(action) => action,
            // The tunnel closes.
            Err(error) => {
                let early = error == ControlError::HelloMissing;
                assert_eq!(early, !greeted && !is_hello && !is_empty, "{error}");
                return;
            }
        };
        match action {
            Some(Action::Established { peer: claimed, .. }) => {
                assert!(!greeted, "a tunnel opens once");
                greeted = true;
                assert_eq!(claimed.cluster, peer);
                let as_gateway = claimed.kind == Kind::Gateway || claimed.reversible;
                assert!(!as_gateway || certified == Kind::Gateway, "{claimed:?}");
            }
            Some(Action::Pong { rtt }) => {
                let mut sent = pings.iter().filter(|(_, sent)| now.duration_since(**sent) == rtt);
                let Some(sequence) = sent.next().map(|(sequence, _)| *sequence) else {
                    panic!("no ping was sent {rtt:?} ago");
                };
                // Only unanswered pings count towards the limit.
                pings.remove(&sequence);
            }
            Some(Action::GoAway { reason, grace }) => {
                assert!(reason.len() <= REASON_MAX && grace <= GRACE_MAX);
            }
            Some(Action::PeerIdle) => assert!(asked_to_leave),
            Some(Action::Send(_) | Action::Flows(_) | Action::Demand { .. }) | None => {}
        }
        assert!(greeted, "there are no events before the hello");
    }
}
