//! Bounds the memory for the request bodies of one HTTP/2 client.

use std::sync::atomic::Ordering;
use std::task::Context;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::{Builder, Connection};
use tokio::io::{AsyncRead, AsyncWrite};
use tombolo_daemon::connection_limit::source_of;

use super::downstream::Session;
use super::role::Role;
use crate::codec::h2::body::Receiver;
use crate::codec::h2::budgeted::{BudgetedUploads, Eviction};
use crate::codec::h2::settings::{self, GATEWAY_WINDOW_OF_STREAM, WINDOW_OF_STREAM};
use crate::codec::h2::small_frames::Bodies;
use crate::codec::h2::windows::{Sizes, Windows};

/// The running requests with a body, and the rule for their windows.
#[derive(Debug)]
pub(super) enum Uploads {
    /// The connection of a sidecar has room for all its streams.
    Sidecar,
    /// All clients of a gateway share its budget.
    Gateway(BudgetedUploads),
    /// Each client of the edge has a budget. The sizes are the announced ones.
    Edge(Bodies, Windows, Sizes),
}

impl Uploads {
    /// The uploads of a new connection, and the settings with which it begins.
    pub(super) fn of(session: &Session) -> (Self, Builder) {
        let streams_max = session.downstream.streams_max.load(Ordering::Relaxed);
        let of_gateway = |window| {
            let uploads = BudgetedUploads::new(&session.upstream.process.budget);
            (Self::Gateway(uploads), settings::server(window, streams_max))
        };

        match &session.downstream.role {
            Role::Outbound | Role::Inbound(_) => {
                (Self::Sidecar, settings::server(WINDOW_OF_STREAM, streams_max))
            }
            Role::Gateway(_) => of_gateway(GATEWAY_WINDOW_OF_STREAM),
            // The callers of other clusters are far, so an upload needs a large window.
            Role::Receiver(..) => of_gateway(WINDOW_OF_STREAM),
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

    /// The connection has no further request now. `take_received` returns the bytes that it has read since the last call.
    pub(super) fn on_pending(&mut self, cx: &Context<'_>, take_received: impl FnOnce() -> usize) {
        match self {
            Self::Sidecar => {}
            Self::Gateway(uploads) => uploads.count(take_received()),
            Self::Edge(bodies, ..) => bodies.finish_batch(cx),
        }
    }

    /// Makes room for the `body` of a new request, which counts until the result is dropped.
    pub(super) fn begin(
        &mut self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        body: RecvStream,
    ) -> (Receiver, Option<Eviction>) {
        let (bodies, windows, announced) = match self {
            _ if body.is_end_stream() => return (Receiver::new(body), None),
            Self::Sidecar => return (Receiver::new(body), None),
            Self::Gateway(uploads) => {
                let (receiver, eviction) = uploads.add(body);
                return (receiver, Some(eviction));
            }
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

        (receiver, None)
    }
}
