//! The limits of HTTP/2 connections.

use super::windows;
use crate::codec::h1::head::HEAD_MAX;

/// Maximum number of requests at once on one connection of a client.
pub(crate) const STREAMS_MAX: u32 = 1024;

/// A client may always open so many (RFC 9113 §6.5.2). Some servers begin with fewer and raise their limit, but `h2` cannot follow.
const STREAMS_MIN: u32 = 100;

/// Flow control window of one request: enough for 100 MB/s at 10 ms.
pub(crate) const WINDOW_OF_STREAM: u32 = 1 << 20;

/// The same at a gateway, whose memory all clients of a cluster share. A client is near, so it suffices for
/// uploads. The window of a download can grow.
pub(crate) const GATEWAY_WINDOW_OF_STREAM: u32 = 64 * 1024;

/// The window of a connection has room for the windows of all its streams, so that unread streams never stop
/// another one.
const WINDOW_OF_CONNECTION: u32 = STREAMS_MAX * WINDOW_OF_STREAM;

/// Memory for small frames that no task has taken yet: as much as large ones may take. `h2` never returns the
/// share of frames that arrive after a refusal, so a smaller budget would run out.
const SMALL_FRAMES_MAX: usize = WINDOW_OF_CONNECTION as usize;

/// Each request to a backend may queue this part of a window: one frame at a gateway.
const SEND_BUFFER_DIVISOR: usize = 4;

/// `h2` refuses a larger head without a reason. So this is above the limit that the proxy checks and names.
const HEADER_LIST_MAX: u32 = 2 * HEAD_MAX as u32;

/// For connections of clients, with so many `streams` at once. Each has this `window`.
pub(crate) fn server(window: u32, streams: u32) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(window)
        .initial_connection_window_size(WINDOW_OF_CONNECTION)
        .data_frame_budget(SMALL_FRAMES_MAX)
        .max_concurrent_streams(streams.max(STREAMS_MIN))
        .max_header_list_size(HEADER_LIST_MAX)
        // A client may cancel all its calls at once.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_concurrent_reset_streams(STREAMS_MAX as usize)
        // WebSocket (RFC 8441). A server without it resets such a request.
        .enable_connect_protocol();

    builder
}

/// For clients of the edge. One connection takes little memory, and browsers open WebSockets in HTTP/1.
pub(crate) fn public_server() -> h2::server::Builder {
    const STREAMS_MAX: u32 = 128;
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(windows::WINDOW_OF_STREAM)
        .initial_connection_window_size(windows::WINDOW_OF_CONNECTION)
        // `small_frames` bounds their memory. Any budget would run out, because `h2` never returns the share
        // of frames that arrive after a request was refused.
        .data_frame_budget(usize::MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_LIST_MAX)
        // A late frame of a refused call is an error once its stream is forgotten.
        .max_concurrent_reset_streams(self::STREAMS_MAX as usize)
        .max_pending_accept_reset_streams(STREAMS_MAX as usize);

    builder
}

/// For connections to backends. Each response has this `window` at first. The window of the connection limits the
/// memory of one client, also when the others [grow](super::growth).
pub(crate) fn client(window: u32) -> h2::client::Builder {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(window)
        .initial_connection_window_size(STREAMS_MAX * window)
        // An upload that waits for the connection stays in its own window, where a gateway counts it.
        .max_send_buffer_size(window as usize / SEND_BUFFER_DIVISOR)
        // Each response joins its waiting frames. Any budget would run out through cancelled calls.
        .data_frame_budget(usize::MAX)
        // Requests wait until the server has said how many it takes. Otherwise it would refuse those of a
        // burst.
        .initial_max_send_streams(0)
        .max_concurrent_reset_streams(STREAMS_MAX as usize)
        // Late frames of cancelled calls count as errors, and a connection can live for weeks.
        .max_local_error_reset_streams(None)
        .enable_push(false);

    builder
}
