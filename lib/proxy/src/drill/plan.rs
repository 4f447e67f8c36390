//! The requests of a drill: their schedule, target port, HTTP check and the size of the report.

use std::time::Duration;

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{Drill, Import, ServicePort};

/// Largest encoded report that brokers accept, bytes.
pub const REPORT_MAX_BYTES: usize = 2 * 1024 * 1024;

/// The part of a report that is reserved for everything except samples: 64 KiB of the largest one.
const REPORT_HEAD_PART: usize = 32;

/// Maximum number of requests of one drill. This leaves 100 bytes for each sample in the report; a cluster id
/// has at most 63. Smaller reports have fewer samples in the same proportion.
pub const SAMPLES_MAX: u32 = 20_000;

/// Encoded size of a sample without its text, bytes: tags, lengths and two times.
const SAMPLE_HEAD_BYTES: usize = 22;

/// A request without an answer fails after this time. It is longer than failure detection takes in either
/// profile, so a flow has time to move to another cluster.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The send times of a drill's requests, evenly spaced over the drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schedule {
    requests: u32,
    total: Duration,
    report_max: usize,
}

impl Schedule {
    /// Sends `rate_per_second` over the whole drill. If that is more than [`SAMPLES_MAX`] requests, the rate
    /// is lowered.
    #[must_use]
    pub fn of(drill: &Drill) -> Self {
        Self::within(drill, REPORT_MAX_BYTES)
    }

    /// Like [`Self::of`], for a report of at most `report_max` bytes.
    #[must_use]
    pub fn within(drill: &Drill, report_max: usize) -> Self {
        let total = drill.total();
        let report_max = report_max.min(REPORT_MAX_BYTES);
        let requests = u128::from(drill.rate_per_second) * total.as_millis() / 1_000;
        let most = report_max as u64 * u64::from(SAMPLES_MAX) / REPORT_MAX_BYTES as u64;
        let most = u32::try_from(most).unwrap_or(SAMPLES_MAX);
        Self {
            requests: u32::try_from(requests).unwrap_or(most).min(most),
            total,
            report_max,
        }
    }

    /// Total number of requests.
    #[must_use]
    pub fn requests(&self) -> u32 {
        self.requests
    }

    /// Requests per second, rounded.
    #[must_use]
    pub fn rate_per_second(&self) -> u32 {
        let per_second = f64::from(self.requests) / self.total.as_secs_f64().max(f64::EPSILON);
        per_second.round() as u32
    }

    /// Shortens the reason of a failed request, so that the report stays below its size limit even if every
    /// request fails.
    #[must_use]
    pub fn shorten(&self, mut reason: String) -> String {
        const ELLIPSIS: char = '…';
        let samples = usize::try_from(self.requests.max(1)).unwrap_or(usize::MAX);
        let max = (self.report_max - self.report_max / REPORT_HEAD_PART) / samples - SAMPLE_HEAD_BYTES;
        if reason.len() > max {
            reason.truncate(reason.floor_char_boundary(max - ELLIPSIS.len_utf8()));
            reason.push(ELLIPSIS);
        }

        reason
    }

    /// When request `number` (from 0) is sent, counted from the drill's start. None: there is no such
    /// request.
    #[must_use]
    pub fn due(&self, number: u32) -> Option<Duration> {
        let nanos = self.total.as_nanos() * u128::from(number) / u128::from(self.requests.max(1));
        (number < self.requests).then(|| Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }
}

/// The port that the requests go to: `drill.port`, or the service's first TCP port.
///
/// # Errors
/// A message for the operator.
pub fn port(drill: &Drill, import: &Import) -> Result<ServicePort, String> {
    let mut tcp = import
        .spec
        .ports
        .iter()
        .filter(|port| port.protocol == Protocol::Tcp);
    let found = match drill.port {
        Some(number) => tcp.find(|port| port.port == number),
        None => tcp.next(),
    };

    found.cloned().ok_or_else(|| match drill.port {
        Some(number) => format!("{} has no TCP port {number}; see `tombolo get`", drill.service),
        None => format!("{} has no TCP port, and a drill sends TCP only", drill.service),
    })
}

/// State of a partly received HTTP response (RFC 9112).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// More bytes are needed.
    Incomplete,
    /// The response is complete, and the status is 2xx or 3xx.
    Success,
    /// The response failed, with the reason.
    Failure(String),
}

/// Longest response header section, bytes. Common servers have the same limit for requests.
const HEADER_MAX: usize = 16 * 1024;

/// The request of a drill with `--http-get`.
#[must_use]
pub fn http_request(path: &str, host: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: tombolo-drill\r\nConnection: close\r\n\r\n")
}

/// Checks the bytes received so far. `ended`: the server closed the connection, which also ends a body
/// without a length.
#[must_use]
pub fn check_response(received: &[u8], ended: bool) -> Response {
    let Some(head_end) = received.windows(4).position(|four| four == b"\r\n\r\n") else {
        return match (ended, received.len() > HEADER_MAX) {
            (true, _) if received.is_empty() => {
                Response::Failure("the server closed without a response".to_owned())
            }
            (true, _) => Response::Failure("the server closed before the end of the headers".to_owned()),
            (false, true) => Response::Failure(format!("the headers are longer than {HEADER_MAX} bytes")),
            (false, false) => Response::Incomplete,
        };
    };

    let head = String::from_utf8_lossy(&received[..head_end]);
    let mut lines = head.split("\r\n");
    let status_line = lines.next().unwrap_or_default();
    let status = status_line
        .strip_prefix("HTTP/1.")
        .and_then(|rest| rest.get(2..5))
        .and_then(|code| code.parse().ok());

    let length = lines
        .filter_map(|line| line.split_once(':'))
        .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        .and_then(|(_, value)| value.trim().parse::<usize>().ok());
    let body = received.len() - head_end - 4;

    match (status, length) {
        (Some(200..=399u16), Some(length)) if body >= length => Response::Success,
        (Some(200..=399), Some(length)) if ended => {
            Response::Failure(format!("the server closed after {body} of {length} bytes"))
        }
        (Some(200..=399), None) if ended => Response::Success,
        (Some(200..=399), _) => Response::Incomplete,
        (Some(status), _) => Response::Failure(format!("HTTP status {status}")),
        (None, _) => Response::Failure("the response is not HTTP/1".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tombolo_clusterset::{DrillId, DrillKind};
    use tombolo_test_support::fixtures;
    use tombolo_wire::frame::{self, FrameError};
    use tombolo_wire::local::POD_REQUEST_MAX;
    use tombolo_wire::v1;

    fn drill(rate_per_second: u32, seconds: [u64; 3], port: Option<u16>) -> Drill {
        let [baseline, duration, recovery] = seconds.map(Duration::from_secs);
        Drill {
            id: DrillId(1),
            kind: DrillKind::ClusterDown,
            target: fixtures::cluster("kind"),
            from: fixtures::cluster("aks"),
            service: fixtures::key("shop/checkout"),
            port,
            http_get: None,
            rate_per_second,
            baseline,
            duration,
            recovery,
            real: false,
        }
    }

    #[test]
    fn requests_are_evenly_spaced_and_limited() {
        let schedule = Schedule::of(&drill(100, [1, 2, 1], None));
        assert_eq!(schedule.requests(), 400);
        assert_eq!(schedule.due(0), Some(Duration::ZERO));
        assert_eq!(schedule.due(150), Some(Duration::from_millis(1_500)));
        assert_eq!(schedule.due(400), None);
        let long = Schedule::of(&drill(1_000, [300, 300, 300], None));
        assert_eq!(long.requests(), SAMPLES_MAX);
        assert!(
            long.due(SAMPLES_MAX - 1)
                .is_some_and(|due| due < Duration::from_secs(900))
        );
    }

    #[test]
    fn a_report_stays_below_its_size_limit_when_all_requests_fail() {
        let sample = |served_by: String, failure: String| v1::DrillSample {
            started_us: 900_000_000,
            ended_us: 905_000_000,
            served_by,
            failure,
        };
        let of_pod = POD_REQUEST_MAX;
        for (rate, seconds, most) in [
            (1, 2, REPORT_MAX_BYTES),
            (100, 18, REPORT_MAX_BYTES),
            (100, 100, REPORT_MAX_BYTES),
            (1_000, 900, REPORT_MAX_BYTES),
            (1, 2, of_pod),
            (100, 18, of_pod),
            (1_000, 900, of_pod),
        ] {
            let schedule = Schedule::within(&drill(rate, [seconds, 0, 0], None), most);
            let reason = schedule.shorten("no tunnel to kind: é ".repeat(200_000));
            for sample in [
                sample(String::new(), reason),
                sample("a".repeat(63), String::new()),
            ] {
                let report = v1::DrillReport {
                    drill: u64::MAX,
                    received_unix_us: u64::MAX,
                    samples: vec![sample; schedule.requests() as usize],
                    ..Default::default()
                };
                // The frame limit is below the report limit, so the error has the length.
                let len = match frame::encode(&report) {
                    Err(FrameError::TooLong { len }) => len,
                    encoded => encoded.unwrap().len(),
                };
                assert!(len <= most, "{len} bytes for {schedule:?}");
            }
        }
        let short = "no endpoint: nothing that serves shop/web is ready and reachable; see `tombolo explain`";
        let usual = Schedule::of(&drill(100, [3, 10, 5], None));
        assert_eq!(
            usual.shorten(short.repeat(4)),
            short.repeat(4),
            "reasons of a usual drill are not cut"
        );
    }

    #[test]
    fn the_port_is_the_requested_one_or_the_first_tcp_port() {
        let snapshot = fixtures::snapshot();
        let mut import = (*snapshot.imports[&fixtures::key("shop/checkout")]).clone();
        import
            .spec
            .ports
            .insert(0, fixtures::service_port(53, Protocol::Udp));
        let number = |requested| port(&drill(1, [1, 1, 1], requested), &import).map(|port| port.port);
        assert_eq!(number(None), Ok(80));
        assert_eq!(number(Some(80)), Ok(80));
        assert!(number(Some(53)).is_err(), "53 is UDP");
    }

    #[test]
    fn partial_responses_are_checked() {
        use Response::{Incomplete, Success};
        let table: &[(&str, bool, Option<Response>)] = &[
            ("", false, Some(Incomplete)),
            ("", true, None),
            ("HTTP/1.1 200 OK\r\nContent-", false, Some(Incomplete)),
            ("HTTP/1.1 200 OK\r\nContent-", true, None),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nh",
                false,
                Some(Incomplete),
            ),
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nh", true, None),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi",
                false,
                Some(Success),
            ),
            ("HTTP/1.0 302 Found\r\n\r\nbody", false, Some(Incomplete)),
            ("HTTP/1.0 302 Found\r\n\r\nbody", true, Some(Success)),
            ("HTTP/1.1 503 Busy\r\n\r\n", false, None),
            ("SSH-2.0\r\n\r\n", false, None),
        ];
        for (received, ended, expected) in table {
            let got = check_response(received.as_bytes(), *ended);
            match expected {
                Some(expected) => assert_eq!(got, *expected, "{received:?} {ended}"),
                None => assert!(
                    matches!(got, Response::Failure(_)),
                    "{received:?} {ended}: {got:?}"
                ),
            }
        }
    }
}
