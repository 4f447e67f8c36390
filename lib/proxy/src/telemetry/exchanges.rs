//! Finds the calls in a flow that is not parsed: the client sends, and then the server answers. Pure.
//!
//! Metrics and the judge count them. They move no calls.

use std::time::{Duration, Instant};

use tombolo_clusterset::model::call_result::{CallEnd, CallResult};
use tombolo_daemon::relay::{Event, Party};

/// A client that only half-closes does so at once. A later end means that it has given up.
const HALF_CLOSE_MAX: Duration = Duration::from_millis(100);

/// How HTTP/2 and TLS begin. Their clients also send bytes that need no answer.
const FRAMED_OPENINGS: [&[u8]; 2] = [b"PRI * HTTP/2", b"\x16\x03"];

/// Another protocol follows this response.
const UPGRADE: &[u8] = b"HTTP/1.1 101";

/// A longer body may take its time, also from a healthy server.
const SHORT_BODY_MAX: usize = 1 << 20;

/// The length of a response with more headers is not known.
const HEADERS_MAX: usize = 64;

/// The exchanges of one flow. The wait of each begins with the client's last bytes.
#[derive(Debug, Default)]
pub(super) struct Exchanges {
    /// When the client last sent bytes. None if they have their outcome.
    sent: Option<Instant>,
    /// The bytes that a begun answer still lacks.
    missing: usize,
    is_head_request: bool,
    status: Option<u16>,
    has_begun: bool,
    is_half_closed: bool,
    /// Whether no further exchange can begin.
    is_last: bool,
}

impl Exchanges {
    /// Returns the exchange that `event` ends. A download does not read the clock.
    pub(super) fn on_event(
        &mut self,
        party: Party,
        event: Event<'_>,
        now: impl Fn() -> Instant,
    ) -> Option<CallResult> {
        let end = match (party, event) {
            (Party::Client, Event::Data(data)) => {
                self.on_request(data, now);
                return None;
            }
            (Party::Client, Event::End) if is_half_close(self.sent?, now()) => {
                self.is_half_closed = true;
                return None;
            }
            (Party::Client, Event::End | Event::Reset) => CallEnd::Abandoned,
            (Party::Server, Event::Data(data)) => {
                self.is_last |= self.sent.is_some() && data.starts_with(UPGRADE);
                if self.missing == 0 {
                    self.status = status_of(data);
                }
                self.missing = match self.missing {
                    0 if self.sent.is_some() && !self.is_head_request => missing_after(data).unwrap_or(0),
                    missing => missing.saturating_sub(data.len()),
                };
                if self.missing > 0 {
                    return None;
                }
                self.status.map_or(CallEnd::SUCCESS, CallEnd::answered)
            }
            // So ends a one-way message.
            (Party::Server, Event::End) if self.is_half_closed => return None,
            (Party::Server, Event::End | Event::Reset) => {
                self.is_last = true;
                CallEnd::Broken
            }
        };

        let sent = self.sent.take()?;
        let wait = now().saturating_duration_since(sent);
        Some(CallResult { end, wait })
    }

    /// Whether the next bytes of the server begin a response.
    pub(super) fn awaits_head(&self) -> bool {
        self.sent.is_some() && self.missing == 0
    }

    /// Whether `event` shows that the flow will have no exchanges.
    pub(super) fn opens_frames(&self, party: Party, event: Event<'_>) -> bool {
        let (Party::Client, Event::Data(data)) = (party, event) else {
            return false;
        };

        !self.has_begun && FRAMED_OPENINGS.iter().any(|opening| data.starts_with(opening))
    }

    fn on_request(&mut self, data: &[u8], now: impl Fn() -> Instant) {
        self.is_last |= self.opens_frames(Party::Client, Event::Data(data));
        self.has_begun = true;

        if !self.is_last {
            if self.sent.is_none() {
                self.is_head_request = data.starts_with(b"HEAD ");
            }
            self.sent = Some(now());
        }
    }
}

/// Whether a client that has `ended` its direction still wants the answer to what it has `sent`.
pub(crate) fn is_half_close(sent: Instant, ended: Instant) -> bool {
    ended < sent + HALF_CLOSE_MAX
}

/// The status of a response that begins with `data`.
pub(super) fn status_of(data: &[u8]) -> Option<u16> {
    let digits = data.strip_prefix(b"HTTP/1.")?.get(2..5)?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// `data` without the responses with a status of 1xx at its start. Status 101 is final.
pub(super) fn after_interim_responses(mut data: &[u8]) -> &[u8] {
    while let Some(100 | 102..200) = status_of(data) {
        let end = memchr::memmem::find(data, b"\r\n\r\n");
        data = end.map_or(&[], |end| &data[end + 4..]);
    }
    data
}

/// The rest of a short response that begins with `data`. None unless that has its whole head, with a length.
fn missing_after(data: &[u8]) -> Option<usize> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head) = response.parse(data).ok()? else {
        return None;
    };

    let length = response
        .headers
        .iter()
        .find(|header| header.name.eq_ignore_ascii_case("content-length"))?;
    let length: usize = str::from_utf8(length.value).ok()?.parse().ok()?;
    let has_body = !matches!(response.code?, ..200 | 204 | 304);

    (has_body && length <= SHORT_BODY_MAX).then(|| length.saturating_sub(data.len() - head))
}

#[cfg(test)]
mod tests {
    use super::CallEnd::{Abandoned, Broken};
    use super::Event::{Data, End, Reset};
    use super::Party::{Client, Server};
    use super::*;

    const SERVED: CallEnd = CallEnd::SUCCESS;
    const GET: Event<'_> = Data(b"GET / HTTP/1.1");
    const OK: Event<'_> = Data(b"HTTP/1.1 200 OK");

    /// Times are in milliseconds.
    #[track_caller]
    fn check(events: &[(u64, Party, Event<'_>)], expected: &[(CallEnd, u128)]) {
        let begin = Instant::now();
        let mut exchanges = Exchanges::default();

        let found: Vec<_> = events
            .iter()
            .filter_map(|(at, party, event)| {
                exchanges.on_event(*party, *event, || begin + Duration::from_millis(*at))
            })
            .map(|result| (result.end, result.wait.as_millis()))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn an_answer_needs_its_declared_length() {
        let head = Data(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n");

        check(
            &[(0, Client, GET), (5, Server, head), (7, Server, Data(b"ok"))],
            &[(SERVED, 7)],
        );
        check(
            &[(0, Client, GET), (5, Server, head), (900, Client, End)],
            &[(Abandoned, 900)],
        );
        check(
            &[(0, Client, Data(b"HEAD / HTTP/1.1")), (5, Server, head)],
            &[(SERVED, 5)],
        );
    }

    #[test]
    fn each_request_has_one_outcome() {
        check(
            &[(0, Client, GET), (5, Server, OK), (900, Client, End)],
            &[(SERVED, 5)],
        );
        check(
            &[(0, Client, GET), (900, Client, End), (950, Server, OK)],
            &[(Abandoned, 900)],
        );
        check(&[(0, Client, GET), (5, Server, End)], &[(Broken, 5)]);
        check(
            &[
                (0, Client, GET),
                (5, Server, OK),
                (6, Server, OK),
                (10, Client, GET),
                (30, Client, Reset),
            ],
            &[(SERVED, 5), (Abandoned, 20)],
        );
    }

    #[test]
    fn interim_responses_are_no_answer() {
        let interim = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: <a>\r\n\r\n";

        for rest in ["", "HTTP/1.1 500 Error\r\n\r\n", "HTTP/1.1 101 Switching\r\n\r\n"] {
            let data = format!("{interim}{rest}");
            assert_eq!(after_interim_responses(data.as_bytes()), rest.as_bytes());
        }
    }

    #[test]
    fn a_half_close_is_no_abandonment() {
        check(
            &[(0, Client, GET), (1, Client, End), (900, Server, OK)],
            &[(SERVED, 900)],
        );
        check(&[(0, Client, GET), (1, Client, End), (900, Server, End)], &[]);
    }

    #[test]
    fn frames_need_no_answer() {
        for opening in FRAMED_OPENINGS {
            check(&[(0, Client, Data(opening)), (900, Client, End)], &[]);
        }
        check(
            &[
                (0, Client, GET),
                (5, Server, Data(UPGRADE)),
                (6, Client, Data(b"pong")),
                (900, Client, End),
            ],
            &[(CallEnd::answered(101), 5)],
        );
    }
}
