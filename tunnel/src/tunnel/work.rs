//! The tasks of an open tunnel: hellos, the control stream, and received flows and datagrams.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use tombolo_clusterset::ClusterId;
use tombolo_wire::{frame, v1};

use super::{Command, Tunnel, TunnelEvent, allowed_flows};
use crate::control::{Action, Control, ControlError, Hello, Kind};
use crate::endpoint::Accept;
use crate::flow::{Flow, FlowGuard, IncomingFlow, refuse};
use crate::header::{FlowHeader, HEADER_MAX, HeaderError};
use crate::limits::{AGE_GRACE, CONTROL_QUEUE};
use crate::metrics::{Direction, Transport};
use crate::reply::Refusal;
use crate::shell::carrier::Carrier;
use crate::shell::direct::DirectStream;
use crate::shell::flow_stream::FlowStream;
use crate::shell::halves::{FrameReadError, RecvHalf, SendHalf};
use crate::shell::pings::{PingEvent, Pings};

/// Longest control frame, bytes: a reason and a few numbers.
const CONTROL_MAX: usize = 1024;

/// Authority of the control stream's CONNECT.
const CONTROL_AUTHORITY: &str = "control.tombolo.internal:0";

/// The control stream after both hellos.
pub(crate) struct HelloResult {
    pub(super) control: Control,
    pub(super) send: SendHalf,
    pub(super) recv: RecvHalf,
    pub(super) peer: Hello,
    /// This side's [`Hello::direct`].
    pub(super) direct: u64,
}

/// The control stream of a tunnel that has not started yet.
pub(crate) struct ControlStream {
    pub(super) control: Control,
    pub(super) send: SendHalf,
    pub(super) recv: RecvHalf,
    pub(super) commands: mpsc::Receiver<Command>,
}

/// Why the hellos failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("the connection ended before its control stream")]
    NoControlStream,
    #[error("control stream: {0}")]
    Io(#[from] io::Error),
    #[error("control stream: {0}")]
    Frame(#[from] FrameReadError),
    #[error("control stream: {0}")]
    Control(#[from] ControlError),
}

/// Opens or accepts the control stream and exchanges hellos. `certified` is the kind that the peer's certificate
/// allows. The caller sets a timeout.
pub(crate) async fn greet(
    carrier: &Carrier,
    direction: Direction,
    own: &Hello,
    cluster: &ClusterId,
    certified: Kind,
) -> Result<HelloResult, HelloError> {
    let (mut send, mut recv) = match direction {
        Direction::Outbound => carrier.open(CONTROL_AUTHORITY).await?,
        Direction::Inbound => carrier.accept().await.ok_or(HelloError::NoControlStream)?,
    };
    send.prefer();
    let (mut control, hello) = Control::new(own, cluster.clone(), certified);
    send.write(encode(&hello)?).await?;
    let received: v1::Control = recv.frame(CONTROL_MAX).await?;
    match control.handle(Instant::now(), received)? {
        Some(Action::Established { version, peer }) => {
            tracing::debug!(%cluster, version, role = peer.kind.as_str(), "hello");
            Ok(HelloResult {
                control,
                send,
                recv,
                peer,
                direct: own.direct,
            })
        }
        _ => Err(ControlError::HelloMissing.into()),
    }
}

fn encode(message: &v1::Control) -> io::Result<bytes::Bytes> {
    frame::encode(message).map_err(io::Error::other)
}

impl Tunnel {
    /// Runs the tunnel until it closes.
    pub(super) async fn run(&self, control: ControlStream, handler: Arc<dyn Accept>) {
        let reason = tokio::select! {
            reason = self.0.carrier.closed() => reason,
            reason = self.run_control(control) => reason,
            () = self.accept_flows(handler) => self.0.carrier.closed().await,
            () = self.receive_datagrams() => self.0.carrier.closed().await,
            reason = self.closed() => reason.to_string(),
        };
        self.close(&reason);
        self.0.metrics.tunnel_closed();
        let reason = self.close_reason().unwrap_or_else(|| Arc::from(reason));
        tracing::info!(cluster = %self.cluster(), peer = %self.peer(), remote = %self.remote_addr(), %reason, "tunnel closed");
        self.0.send_event(TunnelEvent::Closed { reason });
    }

    /// Runs the control stream. Returns why the tunnel must close.
    async fn run_control(&self, control: ControlStream) -> String {
        let ControlStream {
            mut control,
            send,
            mut recv,
            mut commands,
        } = control;
        let mut pings = Pings::new(&self.0.carrier, &self.0.datagrams);
        let (queue, messages) = mpsc::channel(CONTROL_QUEUE);
        let writer = write_control(send, messages);
        tokio::pin!(writer);
        let mut ticks = tokio::time::interval(self.0.context.ping_every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut last_received = Instant::now();
        loop {
            let message = tokio::select! {
                error = &mut writer => return format!("control stream: {error}"),
                received = recv.frame::<v1::Control>(CONTROL_MAX) => {
                    let now = Instant::now();
                    last_received = now;
                    match received.map_err(|error| error.to_string()).and_then(|message| {
                        control.handle(now, message).map_err(|error| error.to_string())
                    }) {
                        Ok(action) => action.and_then(|action| self.apply(action)),
                        Err(error) => return format!("control stream: {error}"),
                    }
                }
                event = pings.next() => {
                    last_received = Instant::now();
                    match event {
                        PingEvent::Answer { rtt } => self.answered(rtt),
                        PingEvent::Message(message) => match control.handle(last_received, message) {
                            Ok(Some(Action::Send(pong))) => pings.send(&pong),
                            Ok(Some(Action::Pong { rtt })) => self.answered(rtt),
                            Ok(_) => {}
                            Err(error) => return format!("control stream: {error}"),
                        },
                    }
                    None
                }
                now = ticks.tick() => {
                    if now.saturating_duration_since(last_received) > self.0.context.limits.idle_timeout {
                        return format!("nothing received for {} s", self.0.context.limits.idle_timeout.as_secs());
                    }
                    if self.age() > self.0.context.limits.tunnel_age {
                        self.go_away("the tunnel is too old", AGE_GRACE);
                    }
                    // A QUIC peer may change its address, which cuts need to know.
                    self.0.named.lock().update(self.remote_addr());
                    pings.ping(&mut control, now);
                    None
                }
                Some(Command::GoAway { reason, grace }) = commands.recv() => Some(control.go_away(&reason, grace)),
            };
            if let Some(message) = message
                && queue.try_send(message).is_err()
            {
                // The peer does not read the control stream.
                tracing::trace!(cluster = %self.cluster(), "control stream is full");
            }
        }
    }

    /// Applies an action of the control stream. Returns the message to send.
    fn apply(&self, action: Action) -> Option<v1::Control> {
        match action {
            Action::Send(message) => return Some(message),
            Action::Established { .. } => {}
            Action::Pong { rtt } => self.answered(rtt),
            Action::PeerIdle => {
                self.0.peer_idle.send_replace(true);
            }
            Action::GoAway { reason, grace } => self.on_go_away(reason, grace),
        }
        None
    }

    fn answered(&self, rtt: Duration) {
        let micros = u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).max(1);
        self.0.rtt_micros.store(micros, Ordering::Relaxed);
        *self.0.answered_at.lock() = self.0.context.seams.clock.now();
        self.0.send_event(TunnelEvent::Pong { rtt });
    }

    /// The peer accepts no new flows. It gets a message when this side's flows have ended.
    fn on_go_away(&self, reason: String, grace: Duration) {
        if self.0.peer_is_going_away.swap(true, Ordering::AcqRel) {
            return;
        }
        tracing::debug!(cluster = %self.cluster(), reason, ?grace, "the peer is going away");
        self.0.send_event(TunnelEvent::GoingAway {
            reason: Arc::from(reason),
        });
        let tunnel = self.clone();
        self.0.context.tasks.spawn(async move {
            tokio::select! {
                () = tunnel.no_flows() => {
                    let command = Command::GoAway { reason: "idle".to_owned(), grace: Duration::ZERO };
                    if tunnel.0.control.send(command).await.is_err() {
                        tracing::trace!("the tunnel closed before the idle message was sent");
                    }
                }
                _ = tunnel.closed() => {}
            }
        });
    }

    async fn accept_flows(&self, handler: Arc<dyn Accept>) {
        while let Some((send, recv)) = self.0.carrier.accept().await {
            let flow = Flow {
                stream: FlowStream::Shared(send, recv),
                running: FlowGuard::new(Arc::clone(&self.0), Direction::Inbound),
                client: Ipv4Addr::UNSPECIFIED.into(),
            };
            let (tunnel, handler) = (self.clone(), Arc::clone(&handler));
            self.0
                .context
                .tasks
                .spawn(async move { tunnel.serve(flow, handler).await });
        }
    }

    /// Waits for the flow of a direct connection and serves it. Returns at once when the tunnel ends or too many connections wait.
    pub(crate) async fn serve_direct(&self, stream: DirectStream, handler: Arc<dyn Accept>) {
        let Ok(waiting) = self.0.waiting.admit(()) else {
            return tracing::debug!(cluster = %self.cluster(), "direct connection closed: too many wait for a flow");
        };
        let mut stream = FlowStream::Direct(Box::new(stream));
        let header = tokio::select! {
            header = stream.frame::<v1::FlowHeader>(HEADER_MAX) => header,
            _ = self.closed() => return,
        };
        drop(waiting);
        if let Err(FrameReadError::Io(error)) = header {
            return tracing::trace!(peer = %self.peer(), %error, "direct connection closed before it had a flow");
        }
        let flow = Flow {
            stream,
            running: FlowGuard::new(Arc::clone(&self.0), Direction::Inbound),
            client: Ipv4Addr::UNSPECIFIED.into(),
        };
        self.answer(flow, header, handler).await;
    }

    /// Reads a flow's header, with a timeout, and serves the flow.
    async fn serve(&self, mut flow: Flow, handler: Arc<dyn Accept>) {
        let timeout = self.0.context.limits.header_timeout;
        let read = tokio::time::timeout(timeout, flow.stream.frame::<v1::FlowHeader>(HEADER_MAX));
        match read.await {
            Ok(header) => self.answer(flow, header, handler).await,
            Err(_) => {
                tracing::debug!(peer = %self.peer(), "flow reset: its header did not arrive in time");
                flow.reset();
            }
        }
    }

    /// Checks the header of a flow and passes the flow to `handler`.
    async fn answer(
        &self,
        mut flow: Flow,
        header: Result<v1::FlowHeader, FrameReadError>,
        handler: Arc<dyn Accept>,
    ) {
        let allowed = allowed_flows(&self.0.context.limits, self.peer_kind());
        let header = match header {
            Ok(wire) => FlowHeader::from_wire(&wire).and_then(|header| {
                header.check_source(self.peer())?;
                Ok(header)
            }),
            // The opener cancelled the flow before it sent a header.
            Err(FrameReadError::Io(error)) => {
                return tracing::trace!(peer = %self.peer(), %error, "flow cancelled before its header");
            }
            Err(error) => Err(HeaderError::Field {
                field: "frame",
                reason: error.to_string(),
            }),
        };
        let (refusal, detail) = match header {
            Err(error) => (Refusal::Forged, error.to_string()),
            Ok(_) if self.direction() == Direction::Outbound && !self.0.context.reversible => {
                (Refusal::NotExported, "this tunnel accepts no flows".to_owned())
            }
            Ok(_) if self.0.is_going_away.load(Ordering::Acquire) => (Refusal::Draining, String::new()),
            Ok(_) if self.0.flows_taken.load(Ordering::Acquire) > allowed => {
                (Refusal::Overloaded, format!("this tunnel has {allowed} flows"))
            }
            Ok(header) => return handler.flow(IncomingFlow::new(self.clone(), header, flow)).await,
        };
        self.0.metrics.refused(refusal);
        tracing::debug!(peer = %self.peer(), %refusal, detail, "flow refused");
        refuse(&mut flow, refusal, &detail).await;
    }

    async fn receive_datagrams(&self) {
        if self.transport() == Transport::H2 {
            std::future::pending::<()>().await;
        }
        while let Some(datagram) = self.0.carrier.datagram().await {
            self.0.datagrams.receive(datagram);
        }
    }
}

/// Writes control messages in order. Returns the error that stopped it.
async fn write_control(mut send: SendHalf, mut messages: mpsc::Receiver<v1::Control>) -> io::Error {
    while let Some(message) = messages.recv().await {
        let written = match encode(&message) {
            Ok(frame) => send.write(frame).await,
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            return error;
        }
    }
    io::Error::from(io::ErrorKind::BrokenPipe)
}
