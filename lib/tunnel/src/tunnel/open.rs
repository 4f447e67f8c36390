//! Opens the flows of a tunnel.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_wire::{frame, v1};

use super::{BUDGET_USED_UP, Tunnel, needs_window};
use crate::flow::{Flow, FlowCount, FlowPath};
use crate::flow_table::PathChange;
use crate::header::{self, FlowHeader, HEADER_MAX, HeaderError};
use crate::limits::STREAM_WAIT;
use crate::metrics::{Direction, Transport};
use crate::reply::{DETAIL_MAX, Handling, Refusal, Reply};
use crate::shell::halves::FrameReadError;
use crate::tunnel_state::udp_share;
use crate::udp::UdpFlow;
use crate::window::ReceiveWindow;

/// Longest reply, bytes: a refusal with its detail.
const REPLY_MAX: usize = DETAIL_MAX + 64;

/// What a reply may take beyond the round trip.
const REPLY_LATE_AFTER: Duration = Duration::from_millis(20);

/// Why a tunnel could not open a flow. No payload has reached a backend, so the flow may be tried elsewhere.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The other side refused the flow.
    #[error("refused by {cluster}: {refusal}{}", if detail.is_empty() { String::new() } else { format!(" ({detail})") })]
    Refused {
        /// The cluster that refused.
        cluster: ClusterId,
        /// The reason.
        refusal: Refusal,
        /// One line of detail; may be empty.
        detail: String,
    },
    /// One side is going away, and the tunnel may be closed already. Dial another tunnel.
    #[error("the tunnel to {cluster} is going away; open the flow in a new one")]
    GoingAway {
        /// The peer's cluster.
        cluster: ClusterId,
    },
    /// The tunnel has closed.
    #[error("the tunnel to {cluster} is closed: {reason}")]
    Closed {
        /// The peer's cluster.
        cluster: ClusterId,
        /// The reason.
        reason: String,
    },
    /// The peer accepts no flows in a tunnel that it dialled.
    #[error("{cluster} accepts no flows in this tunnel, which it dialled itself")]
    NotReversible {
        /// The peer's cluster.
        cluster: ClusterId,
    },
    /// The header cannot be sent.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// The peer violated the protocol.
    #[error("{cluster} violated the protocol: {reason}")]
    Protocol {
        /// The peer's cluster.
        cluster: ClusterId,
        /// The violation.
        reason: String,
    },
}

impl OpenError {
    /// Whether the error only concerns this tunnel or its gateway. Another tunnel to the same cluster may
    /// work.
    #[must_use]
    pub fn is_of_tunnel(&self) -> bool {
        match self {
            Self::Refused { refusal, .. } => matches!(refusal, Refusal::Draining | Refusal::Overloaded),
            Self::GoingAway { .. }
            | Self::Closed { .. }
            | Self::NotReversible { .. }
            | Self::Protocol { .. } => true,
            Self::Header(_) => false,
        }
    }

    /// Whether the tunnel is closed or going away. A new one may be available soon.
    #[must_use]
    pub fn has_gone(&self) -> bool {
        match self {
            Self::GoingAway { .. } | Self::Closed { .. } => true,
            Self::Refused { refusal, .. } => *refusal == Refusal::Draining,
            _ => false,
        }
    }
}

/// The fields of [`Reply::Connected`].
struct Acceptance {
    datagram_flow: u64,
    handling: Handling,
}

impl Tunnel {
    /// Opens a TCP flow. Resolves when the other side has connected the backend or refused the flow. The
    /// caller sets a timeout. Dropping the future resets the stream, and the other side cancels the flow.
    ///
    /// # Errors
    /// [`OpenError`]. No payload has reached a backend.
    pub async fn open(&self, header: &FlowHeader) -> Result<Flow, OpenError> {
        Ok(self.open_with(header, None, || ()).await?.0)
    }

    /// Like [`Tunnel::open`], and returns what the other side does with the payload.
    /// A relay names the `previous` flow, which it passes on. `on_delay` runs if the flow waits in the peer for a further tunnel.
    ///
    /// # Errors
    /// Those of [`Tunnel::open`].
    pub async fn open_with(
        &self,
        header: &FlowHeader,
        previous: Option<&FlowPath>,
        on_delay: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Flow, Handling), OpenError> {
        let (flow, accepted) = self.begin(header, Protocol::Tcp, previous, on_delay).await?;
        Ok((flow, accepted.handling))
    }

    /// Opens a UDP flow, like [`Tunnel::open`]. UDP flows may use half of the peer's limit, because they end
    /// only after an idle timeout and would otherwise block TCP flows.
    ///
    /// # Errors
    /// Those of [`Tunnel::open`].
    pub async fn open_udp(&self, header: &FlowHeader) -> Result<UdpFlow, OpenError> {
        self.check_usable()?;
        let share = udp_share(&self.0.context);
        let place = self
            .0
            .udp_places
            .admit(())
            .map_err(|_| self.overloaded(format!("this side has {share} UDP flows in the tunnel")))?;

        let (flow, accepted) = self.begin(header, Protocol::Udp, None, || ()).await?;
        let id = accepted.datagram_flow;
        let queue = self
            .0
            .datagrams
            .join(id)
            .ok_or_else(|| self.protocol_error(format!("UDP flow id {id} is not free")))?;

        Ok(UdpFlow::new(flow, queue, Some(place)))
    }

    async fn begin(
        &self,
        header: &FlowHeader,
        protocol: Protocol,
        previous: Option<&FlowPath>,
        on_delay: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Flow, Acceptance), OpenError> {
        if header.protocol != protocol {
            let reason = format!("{} cannot be opened as {protocol}", header.protocol);
            return Err(HeaderError::Field {
                field: "protocol",
                reason,
            }
            .into());
        }
        self.check_usable()?;

        let window = if needs_window(protocol) {
            Some((self.0.context.budget.open()).ok_or_else(|| self.overloaded(BUDGET_USED_UP.to_owned()))?)
        } else {
            None
        };
        let promise = match protocol {
            Protocol::Udp => None,
            _ => self.0.table.first_promise(previous.map(FlowPath::state)),
        };
        let mut wire = v1::FlowHeader {
            window: window.as_ref().map_or(0, ReceiveWindow::outstanding),
            promise_until_ms: promise.map(|(_, until_ms)| until_ms),
            ..header.to_wire()
        };
        // A peer that ignores the caller would still refuse a long header.
        wire.caller.take_if(|_| !self.0.peer_hello.reads_callers);

        let len = prost::Message::encoded_len(&wire);
        if len > HEADER_MAX {
            return Err(HeaderError::TooLong { len }.into());
        }

        let frame = frame::encode(&wire).map_err(|_| HeaderError::TooLong { len })?;

        let _unanswered = self.0.signals.begin_open();
        let mut flow = self.new_flow(header).await?;
        flow.guard.state().set_on_path_change(move |change| {
            if matches!(change, PathChange::Delay) {
                on_delay();
            }
        });
        if let Some(window) = window {
            flow.guard.state().set_window(window);
        }
        if let Some((promiser, _)) = promise {
            flow.guard.state().set_promiser(promiser);
        }

        let is_last_hop = header.cluster.is_none();
        let accepted = tokio::select! {
            biased;
            accepted = self.send_header(&mut flow, frame) => accepted?,
            never = self.reveal_loss(), if is_last_hop && self.transport() == Transport::H2 => match never {},
        };
        Ok((flow, accepted))
    }

    /// Sends a ping when a reply is late. TCP repeats a lone lost packet only after 200 ms, and the flow would
    /// go to another cluster meanwhile. A later packet reveals the loss at once.
    async fn reveal_loss(&self) -> Infallible {
        sleep(self.0.rtt_min() + REPLY_LATE_AFTER).await;
        self.0.signals.ping.notify_one();
        pending().await
    }

    /// Opens a stream. Below the limit of flows, it waits only for the path, and so without a time limit of
    /// its own.
    async fn new_flow(&self, header: &FlowHeader) -> Result<Flow, OpenError> {
        let mut count = FlowCount::new(Arc::clone(&self.0), Direction::Outbound);
        let free = timeout(STREAM_WAIT, Arc::clone(&self.0.streams).acquire_owned()).await;
        let Ok(Ok(permit)) = free else {
            return Err(self.overloaded("all streams of the tunnel are in use".to_owned()));
        };
        count.stream = Some(permit);

        let stream = self.0.carrier.open(&header::authority(header)).await;
        Ok(Flow::new(
            stream.map_err(|error| self.stream_failed(&error))?,
            count,
        ))
    }

    /// Sends the header and waits for the answer.
    async fn send_header(&self, flow: &mut Flow, frame: bytes::Bytes) -> Result<Acceptance, OpenError> {
        let failed = |error: &dyn std::fmt::Display| self.stream_failed(error);
        flow.send.write(frame).await.map_err(|error| failed(&error))?;
        let reply: v1::FlowReply = match flow.recv.frame(REPLY_MAX).await {
            Ok(reply) => reply,
            Err(FrameReadError::Io(error)) => return Err(failed(&error)),
            Err(error) => return Err(self.protocol_error(error.to_string())),
        };

        self.0.signals.clear_question();

        match Reply::from_wire(reply) {
            Some(Reply::Connected {
                datagram_flow,
                handling,
                window,
            }) => {
                flow.guard.state().add_credit(window);
                Ok(Acceptance {
                    datagram_flow,
                    handling,
                })
            }
            Some(Reply::Refused { refusal, detail }) => {
                // The other side has ended its direction. End this one too, so that no reset is sent.
                if let Err(error) = flow.send.finish() {
                    tracing::trace!(%error, "a refused flow was already closed");
                }
                Err(OpenError::Refused {
                    cluster: self.cluster().clone(),
                    refusal,
                    detail,
                })
            }
            None => Err(self.protocol_error("the reply is empty".to_owned())),
        }
    }

    fn check_usable(&self) -> Result<(), OpenError> {
        let cluster = || self.cluster().clone();
        // A tunnel without flows closes at once when it goes away, so check this first.
        if self.0.is_leaving() {
            return Err(OpenError::GoingAway { cluster: cluster() });
        }

        if let Some(reason) = self.close_reason() {
            return Err(OpenError::Closed {
                cluster: cluster(),
                reason: reason.to_string(),
            });
        }
        if !self.takes_flows() {
            return Err(OpenError::NotReversible { cluster: cluster() });
        }

        Ok(())
    }

    fn overloaded(&self, detail: String) -> OpenError {
        OpenError::Refused {
            cluster: self.cluster().clone(),
            refusal: Refusal::Overloaded,
            detail,
        }
    }

    fn stream_failed(&self, error: &dyn std::fmt::Display) -> OpenError {
        if self.0.is_leaving() {
            tracing::debug!(cluster = %self.cluster(), %error, "a flow failed because its tunnel is going away");
            return OpenError::GoingAway {
                cluster: self.cluster().clone(),
            };
        }

        let reason = self
            .close_reason()
            .map_or_else(|| error.to_string(), |reason| reason.to_string());
        OpenError::Closed {
            cluster: self.cluster().clone(),
            reason,
        }
    }

    fn protocol_error(&self, reason: String) -> OpenError {
        OpenError::Protocol {
            cluster: self.cluster().clone(),
            reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_a_gateway_do_not_count_for_its_cluster() {
        let cluster = ClusterId::parse("east").unwrap();
        for refusal in Refusal::ALL {
            let error = OpenError::Refused {
                cluster: cluster.clone(),
                refusal,
                detail: String::new(),
            };
            let of_gateway = [Refusal::Draining, Refusal::Overloaded].contains(&refusal);
            assert_eq!(error.is_of_tunnel(), of_gateway, "{refusal}");
            assert_eq!(error.has_gone(), refusal == Refusal::Draining, "{refusal}");
        }
        let leaving = OpenError::GoingAway {
            cluster: cluster.clone(),
        };
        assert!(leaving.is_of_tunnel() && leaving.has_gone());
        let closed = OpenError::Closed {
            cluster,
            reason: String::new(),
        };
        assert!(closed.is_of_tunnel() && closed.has_gone());
        let header = OpenError::Header(HeaderError::TooLong { len: HEADER_MAX + 1 });
        assert!(!header.is_of_tunnel() && !header.has_gone());
    }
}
