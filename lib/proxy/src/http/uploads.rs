//! Bounds the memory for the request bodies of one HTTP/2 client.

use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::{Builder, Connection, SendResponse};
use tokio::io::{AsyncRead, AsyncWrite};
use tombolo_daemon::connection_limit::source_of;

use super::downstream::Session;
use super::role::Role;
use crate::codec::h2::body::Receiver;
use crate::codec::h2::budgeted::{BudgetedWindow, ROOM_MIN};
use crate::codec::h2::settings::{self, GATEWAY_WINDOW_OF_STREAM, WINDOW_OF_STREAM};
use crate::codec::h2::small_frames::Bodies;
use crate::codec::h2::windows::{Sizes, Windows};

type Accepted = Result<(http::Request<RecvStream>, SendResponse<Bytes>), h2::Error>;

/// The running requests with a body, and the rule for their windows.
#[derive(Debug)]
pub(super) enum Uploads {
    /// The connection of a sidecar has room for all its streams.
    Sidecar,
    /// All clients of a gateway share its budget.
    Gateway(Bodies, BudgetedWindow),
    /// Each client of the edge has a budget. The sizes are the announced ones.
    Edge(Bodies, Windows, Sizes),
}

impl Uploads {
    /// The uploads of a new connection, and the settings with which it begins.
    pub(super) fn of(session: &Session) -> (Self, Builder) {
        let streams_max = session.downstream.streams_max.load(Ordering::Relaxed);
        let of_gateway = |window_of_stream, rtt| {
            let mut settings = settings::server(window_of_stream, streams_max);
            settings.initial_connection_window_size(ROOM_MIN);

            let window = BudgetedWindow::new(&session.upstream.process.budget, rtt);
            (Self::Gateway(Bodies::default(), window), settings)
        };

        match &session.downstream.role {
            Role::Outbound | Role::Inbound(_) => {
                (Self::Sidecar, settings::server(WINDOW_OF_STREAM, streams_max))
            }
            Role::Gateway(_) => of_gateway(GATEWAY_WINDOW_OF_STREAM, Duration::ZERO),
            // The callers of other clusters are far, so an upload needs a large window.
            Role::Receiver(_, flow) => of_gateway(WINDOW_OF_STREAM, flow.rtt()),
            Role::Edge(public) => {
                let windows = Windows::new(public.windows.clone(), source_of(session.client.ip()));
                (
                    Self::Edge(Bodies::default(), windows, Sizes::FIRST),
                    settings::public_server(),
                )
            }
        }
    }

    /// The bodies whose small frames are read in batches. Only strangers are read so.
    pub(super) fn batched_bodies(&self) -> Option<&Bodies> {
        match self {
            Self::Edge(bodies, ..) => Some(bodies),
            Self::Sidecar | Self::Gateway(..) => None,
        }
    }

    /// Drives `connection` until its next request. `take_received` returns the bytes that it has read since the last call.
    pub(super) fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        take_received: impl FnOnce() -> usize,
    ) -> Poll<Option<Accepted>> {
        // The window shrinks first. Otherwise `h2` would announce the room that ended uploads have freed.
        if let Self::Gateway(bodies, window) = self
            && let Some(size) = window.update(0, || bodies.unread())
        {
            connection.set_target_window_size(size);
        }

        let accepted = connection.poll_accept(cx);
        match self {
            Self::Gateway(bodies, window) if accepted.is_pending() => {
                if let Some(size) = window.update(take_received(), || bodies.unread()) {
                    connection.set_target_window_size(size);
                }
            }
            Self::Edge(bodies, ..) if accepted.is_pending() => bodies.finish_batch(cx),
            _ => {}
        }
        accepted
    }

    /// Makes room for the `body` of a new request, which counts until the result is dropped.
    pub(super) fn begin(
        &mut self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        body: RecvStream,
    ) -> Receiver {
        let (bodies, windows, announced) = match self {
            _ if body.is_end_stream() => return Receiver::new(body),
            Self::Sidecar => return Receiver::new(body),
            Self::Gateway(bodies, _) => return bodies.add(body),
            Self::Edge(bodies, windows, announced) => (bodies, windows, announced),
        };
        let receiver = bodies.add(body);

        let sizes = windows.for_uploads(bodies.count());
        if sizes.of_connection != announced.of_connection {
            connection.set_target_window_size(sizes.of_connection);
            announced.of_connection = sizes.of_connection;
        }

        // This fails until the client has confirmed the last settings. The next upload tries again.
        if sizes.of_stream != announced.of_stream
            && connection.set_initial_window_size(sizes.of_stream).is_ok()
        {
            announced.of_stream = sizes.of_stream;
        }

        receiver
    }
}
