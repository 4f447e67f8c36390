//! The tasks of an open tunnel: hellos, the control stream, and received flows and datagrams.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tombolo_clusterset::ClusterId;
use tombolo_wire::{frame, v1};

use super::incoming::{Accept, IncomingFlow, refuse};
use super::{BUDGET_USED_UP, Tunnel, TunnelEvent, needs_window};
use crate::control::{self, Action, Control, ControlError, Demand, Hello, Kind};
use crate::flow::{Flow, FlowCount};
use crate::flow_table::{FlowTable, PathChange, UPDATES_MAX};
use crate::header::{FlowHeader, HEADER_MAX, HeaderError};
use crate::limits::CONTROL_QUEUE;
use crate::metrics::{Direction, Transport};
use crate::reply::Refusal;
use crate::shell::carrier::Carrier;
use crate::shell::halves::{FrameReadError, RecvHalf, SendHalf};
use crate::shell::pings::{PingEvent, Pings};
use crate::tunnel_state::{Command, Greeting, allowed_flows};

/// Longest control frame, bytes: the updates of many flows.
const CONTROL_MAX: usize = 8 * 1024;
const _: () = assert!(96 * UPDATES_MAX < CONTROL_MAX);

/// Authority of the control stream's CONNECT.
const CONTROL_AUTHORITY: &str = "control.tombolo.internal:0";

/// The control stream after both hellos.
pub(crate) struct HelloResult {
    pub(super) control: Control,
    pub(super) send: SendHalf,
    pub(super) recv: RecvHalf,
    pub(super) greeting: Greeting,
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

/// Opens or accepts the control stream and exchanges hellos. `certified` is the kind that the peer's
/// certificate allows. The caller sets a timeout.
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
    let sent_at = Instant::now();
    send.write(encode(&hello)?).await?;

    let received: v1::Control = recv.frame(CONTROL_MAX).await?;
    match control.handle(Instant::now(), received)? {
        Some(Action::Established { version, peer }) => {
            tracing::debug!(%cluster, version, role = peer.kind.as_str(), "hello");
            Ok(HelloResult {
                control,
                send,
                recv,
                greeting: Greeting {
                    peer,
                    sent_at,
                    heard_at: Instant::now(),
                },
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
        let writer = write_control(send, messages, &self.0.table);
        tokio::pin!(writer);

        loop {
            let message = tokio::select! {
                error = &mut writer => return format!("control stream: {error}"),
                received = recv.frame::<v1::Control>(CONTROL_MAX) => {
                    match received.map_err(|error| error.to_string()).and_then(|message| {
                        control.handle(Instant::now(), message).map_err(|error| error.to_string())
                    }) {
                        Ok(action) => action.and_then(|action| self.apply(action)),
                        Err(error) => return format!("control stream: {error}"),
                    }
                }
                event = pings.next() => {
                    if let Err(error) = self.on_ping_event(event, &mut control, &pings) {
                        return format!("control stream: {error}");
                    }
                    None
                }
                () = self.0.signals.ping.notified() => {
                    pings.ping(&mut control, Instant::now());
                    None
                }
                Some(command) = commands.recv() => Some(message_for(command, &mut control)),
            };

            if let Some(message) = message
                && queue.try_send(message).is_err()
            {
                // The peer does not read the control stream.
                tracing::trace!(cluster = %self.cluster(), "control stream is full");
            }
        }
    }

    /// Answers a ping of the peer, or records the answer to a ping of this side.
    fn on_ping_event(
        &self,
        event: PingEvent,
        control: &mut Control,
        pings: &Pings,
    ) -> Result<(), ControlError> {
        let action = match event {
            PingEvent::Answer { rtt } => Some(Action::Pong { rtt }),
            PingEvent::Message(message) => control.handle(Instant::now(), message)?,
        };

        match action {
            Some(Action::Send(pong)) => pings.send(&pong),
            Some(Action::Pong { rtt }) => self.record_rtt(rtt),
            _ => {}
        }

        Ok(())
    }

    /// Applies an action of the control stream. Returns the message to send.
    fn apply(&self, action: Action) -> Option<v1::Control> {
        match action {
            Action::Send(message) => return Some(message),
            Action::Established { .. } => {}
            Action::Pong { rtt } => self.record_rtt(rtt),
            Action::PeerIdle => {
                self.0.peer_idle.send_replace(true);
            }
            Action::GoAway { reason, grace } => self.on_go_away(reason, grace),
            Action::Flows(updates) => self.0.table.receive(&updates),
            Action::Demand(demand) => {
                *self.0.peer_demand.lock() = demand;
                self.0.send_event(TunnelEvent::DemandChanged);
            }
        }

        None
    }

    fn record_rtt(&self, rtt: Duration) {
        self.0.signals.on_pong(rtt);
        self.0.send_event(TunnelEvent::Pong { rtt });
    }

    /// The peer accepts no new flows. It gets a message when this side's flows have ended.
    fn on_go_away(&self, reason: String, grace: Duration) {
        if self.0.peer_is_going_away.swap(true, Ordering::AcqRel) {
            return;
        }

        tracing::debug!(cluster = %self.cluster(), reason, ?grace, "the peer is going away");
        self.0.table.report(PathChange::Leaving);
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
        while let Some(stream) = self.0.carrier.accept().await {
            let flow = Flow::new(stream, FlowCount::new(Arc::clone(&self.0), Direction::Inbound));
            let tunnel = self.clone();
            let handler = Arc::clone(&handler);
            self.0
                .context
                .tasks
                .spawn(async move { tunnel.serve(flow, handler).await });
        }
    }

    /// Reads a flow's header, with a timeout, and serves the flow.
    async fn serve(&self, mut flow: Flow, handler: Arc<dyn Accept>) {
        let timeout = self.0.context.limits.header_timeout;
        let read = tokio::time::timeout(timeout, flow.recv.frame::<v1::FlowHeader>(HEADER_MAX));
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
        let credit = header.as_ref().map_or(0, |wire| wire.window);
        let promise = header.as_ref().ok().and_then(|wire| wire.promise_until_ms);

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
            Ok(header) if !needs_window(header.protocol) => {
                return handler
                    .flow(IncomingFlow::new(self.clone(), header, flow, None))
                    .await;
            }
            Ok(header) => match self.0.context.budget.open() {
                None => (Refusal::Overloaded, BUDGET_USED_UP.to_owned()),
                window => {
                    flow.guard.state().expect_credit();
                    flow.guard.state().add_credit(credit);
                    if let Some(until_ms) = promise {
                        self.0.table.expect_promises(flow.guard.state(), until_ms);
                    }
                    return handler
                        .flow(IncomingFlow::new(self.clone(), header, flow, window))
                        .await;
                }
            },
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

fn message_for(command: Command, control: &mut Control) -> v1::Control {
    match command {
        Command::GoAway { reason, grace } => control.go_away(&reason, grace),
        Command::Demand(Demand { tunnels, datagrams }) => {
            let tunnels = u32::try_from(tunnels).unwrap_or(u32::MAX);
            control::message(v1::control::Message::Demand(v1::Demand { tunnels, datagrams }))
        }
    }
}

/// Writes control messages in order, and the updates of `flows` between them. Returns the error that stopped
/// it.
async fn write_control(
    mut send: SendHalf,
    mut messages: mpsc::Receiver<v1::Control>,
    flows: &FlowTable,
) -> io::Error {
    loop {
        let message = tokio::select! {
            biased;
            Some(message) = messages.recv() => message,
            updates = flows.next_updates() => control::message(v1::control::Message::Flows(updates)),
        };

        let written = match encode(&message) {
            Ok(frame) => send.write(frame).await,
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            return error;
        }
    }
}
