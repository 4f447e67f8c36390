//! What several clients and one server do. A seed decides everything.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Unread streams of one client. Together they hold more than the usual window of a connection.
const UNREAD_STREAMS: usize = 6;

/// The server restarts after each act.
#[derive(Debug)]
pub(super) struct Script {
    /// For each client, whether it speaks HTTP/2.
    pub(super) clients: Vec<bool>,
    /// For each act and client, its calls. Those of HTTP/2 run at once.
    pub(super) acts: Vec<Vec<Vec<Call>>>,
}

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) id: usize,
    pub(super) is_http2: bool,
    pub(super) plot: Plot,
    /// It begins when all unread streams of its act have filled their windows.
    pub(super) is_late: bool,
    pub(super) method: &'static str,
    pub(super) query: &'static str,
    pub(super) request: Message,
    pub(super) has_early_hints: bool,
    pub(super) status: u16,
    pub(super) response: Message,
}

/// How a call goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plot {
    Complete,
    /// The request logs its connection in, as NTLM does.
    Login,
    /// The server ends its connection after the response, and says so.
    LastResponse,
    /// The whole response comes before the rest of the request.
    EarlyAnswer,
    /// The client ends its side of the connection, and the server answers after that.
    HalfClose,
    /// The client reads many small messages after a pause.
    SlowReader,
    /// The server sends without end, and the client reads nothing until the other calls have ended.
    Unread,
    CancelInRequest(Abort),
    CancelBeforeResponse(Abort),
    CancelInResponse(Abort),
    FailBeforeResponse(Abort),
    FailInResponse(Abort),
    /// The response is still open when the server restarts.
    Crash,
}

/// How a side leaves. HTTP/1 ends or resets the connection; HTTP/2 has a code for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Abort {
    Close,
    Reset,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Message {
    pub(super) fields: Vec<(&'static str, &'static str)>,
    /// The pause before each part of the body, and its size.
    pub(super) parts: Vec<(Duration, usize)>,
    pub(super) has_length: bool,
    pub(super) has_trailers: bool,
}

impl Message {
    pub(super) fn length(&self) -> usize {
        self.parts.iter().map(|(_, size)| size).sum()
    }
}

impl Script {
    pub(super) fn new(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let clients: Vec<bool> = (0..rng.random_range(2..=4)).map(|_| rng.random()).collect();
        let act = |_| clients.iter().map(|is_http2| calls(*is_http2, rng)).collect();
        let mut acts: Vec<Vec<Vec<Call>>> = (0..=seed % 2).map(act).collect();
        for (id, call) in acts.iter_mut().flatten().flatten().enumerate() {
            call.id = id;
        }
        Self { clients, acts }
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = &Call> {
        self.acts.iter().flatten().flatten()
    }
}

/// The calls of one client in one act.
fn calls(is_http2: bool, rng: &mut StdRng) -> Vec<Call> {
    let mut plots: Vec<Plot> = (0..rng.random_range(1..=5))
        .map(|_| plot(is_http2, rng))
        .collect();
    let stalls = is_http2 && rng.random_ratio(1, 30);
    if stalls {
        plots.extend([Plot::Unread; UNREAD_STREAMS]);
        plots.push(Plot::Complete);
    }
    plots.extend(rng.random_ratio(1, 5).then_some(Plot::Crash));
    let call = |plot| Call {
        is_late: plot == Plot::Complete && (stalls || rng.random()),
        ..call(is_http2, plot, rng)
    };
    plots.into_iter().map(call).collect()
}

fn plot(is_http2: bool, rng: &mut StdRng) -> Plot {
    let abort = if rng.random() { Abort::Close } else { Abort::Reset };
    match (rng.random_range(0..80), is_http2) {
        (0, true) => Plot::SlowReader,
        (0..8, false) => Plot::Login,
        (8..12, false) => Plot::LastResponse,
        (12..16, false) => Plot::HalfClose,
        (16..24, _) => Plot::EarlyAnswer,
        (24..28, _) => Plot::CancelInRequest(abort),
        (28..32, _) => Plot::CancelBeforeResponse(abort),
        (32..36, _) => Plot::CancelInResponse(abort),
        (36..40, _) => Plot::FailBeforeResponse(abort),
        (40..44, _) => Plot::FailInResponse(abort),
        _ => Plot::Complete,
    }
}

fn call(is_http2: bool, plot: Plot, rng: &mut StdRng) -> Call {
    let method = match plot {
        // A sidecar may repeat an idempotent request whose connection ends before the response.
        Plot::EarlyAnswer | Plot::CancelInRequest(_) | Plot::FailBeforeResponse(_) => "POST",
        _ => pick(&["GET", "GET", "POST", "POST", "PUT", "DELETE", "PATCH"], rng),
    };
    let is_whole = matches!(plot, Plot::Complete | Plot::Login | Plot::LastResponse);
    let status = if is_whole {
        pick(&[200, 200, 201, 204, 404, 500, 503], rng)
    } else {
        200
    };
    let request_parts = match (method, plot) {
        ("GET" | "DELETE", _) => 0,
        (_, Plot::EarlyAnswer | Plot::CancelInRequest(_)) => rng.random_range(2..4),
        _ => rng.random_range(0..4),
    };
    let response_parts = match status {
        204 => 0,
        _ => rng.random_range(if is_whole { 0 } else { 2 }..4),
    };
    let mut request = message(request_parts, rng);
    let mut response = message(response_parts, rng);
    if is_http2 && rng.random() {
        request.fields.push(("content-type", "application/grpc"));
        response.has_length = false;
    }
    match plot {
        Plot::Login => request.fields.push(("Authorization", "NTLM TlRMTVNTUAAB")),
        Plot::Unread | Plot::SlowReader => response.has_length = false,
        _ => {}
    }
    Call {
        id: 0,
        is_http2,
        plot,
        is_late: false,
        method,
        query: pick(&["", "?a=1&a=2", "/../x//y;z?%41", "?"], rng),
        request,
        has_early_hints: is_whole && rng.random_ratio(1, 8),
        status,
        response,
    }
}

fn message(parts: usize, rng: &mut StdRng) -> Message {
    const FIELDS: [(&str, &str); 7] = [
        ("X-Mixed-Case", "Value"),
        ("x-twice", "1"),
        ("x-twice", "2, 3"),
        ("x_underscore", "a  b"),
        ("X-Empty", ""),
        ("Cookie", "a=1; b=2"),
        ("X-Forwarded-For", "192.0.2.1"),
    ];
    let part = |_| {
        let pause = Duration::from_millis(pick(&[0, 0, 0, 1, 15], rng));
        (pause, pick(&[1, 5, 100, 1_000, 16_384, 20_000, 70_000], rng))
    };
    let parts: Vec<_> = (0..parts).map(part).collect();
    let has_length: bool = rng.random();
    Message {
        fields: (0..rng.random_range(0..5)).map(|_| pick(&FIELDS, rng)).collect(),
        has_trailers: !has_length && !parts.is_empty() && rng.random(),
        parts,
        has_length,
    }
}

fn pick<T: Copy>(all: &[T], rng: &mut StdRng) -> T {
    *all.choose(rng).expect("the list is not empty")
}
