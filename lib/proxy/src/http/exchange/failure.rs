//! Why a try has passed no response on.

use std::io;

use tombolo_clusterset::ClusterId;
use tombolo_observability::call::Cause;
use tombolo_traffic::retry::{RetryReason, TryEnd};

use crate::codec::h1::body::MalformedBody;
use crate::receivers::Full;
use crate::upstream::connection::SendError;

/// With this header, a proxy tells the caller's proxy that the application has not got the request.
pub(super) const UNPROCESSED_HEADER: &str = "x-tombolo-unprocessed";

/// Its value if the request was refused at the limit for the calls of other clusters.
pub(super) const FULL: &str = "full";

/// With this header, a gateway tells the caller's proxy that the pod's HTTP/2 connection has ended before the response. That proxy
/// then acts as if its own connection had ended.
pub(super) const LOST_HEADER: &str = "x-tombolo-lost";

/// With this header, a sidecar tells the caller's proxy that the error is its own, although the application may have got the request.
pub(super) const UNANSWERED_HEADER: &str = "x-tombolo-unanswered";

/// The side that has failed.
#[derive(Debug)]
pub(super) enum TryError {
    /// The client's connection has failed.
    Client(io::Error),
    /// There is no response, or none that may be passed on.
    Backend(Failure),
}

/// What the client learns unless another try follows.
#[derive(Debug)]
pub(super) struct Failure {
    /// Whether to try again.
    pub(super) again: Option<RetryReason>,
    pub(super) status: u16,
    pub(super) reason: String,
    /// The reason for metrics.
    pub(super) cause: Option<Cause>,
    pub(super) event: Option<Event>,
}

/// What a client would have seen without this proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    /// The application behind this sidecar accepts no connection.
    Refusal,
    /// The connection ended before the response.
    Close,
    /// The same for a connection that was used before. The server has probably closed it before the request
    /// arrived.
    IdleClose,
    /// The server has sent a response that this process cannot pass on.
    Invalid,
    /// The server has refused the HTTP/2 stream unprocessed.
    Unprocessed,
    /// The server's cluster is at its limit. Without proxies, the server would be overloaded.
    Full,
    /// The server reset the HTTP/2 stream.
    Reset(h2::Reason),
}

impl TryError {
    /// The body of the request cannot be read.
    pub(super) fn of_request_body(error: io::Error) -> Self {
        match error
            .get_ref()
            .and_then(|source| source.downcast_ref::<MalformedBody>())
        {
            Some(malformed) => Failure::new(malformed.status(), None, malformed.to_string()).into(),
            None => Self::Client(error),
        }
    }
}

impl From<Failure> for TryError {
    fn from(failure: Failure) -> Self {
        Self::Backend(failure)
    }
}

impl Failure {
    pub(super) fn new(status: u16, cause: Option<Cause>, reason: impl Into<String>) -> Self {
        Self {
            again: None,
            status,
            reason: reason.into(),
            cause,
            event: None,
        }
    }

    pub(super) fn unreachable(reason: String) -> Self {
        Self::new(503, Some(Cause::NotConnected), reason)
    }

    /// `cluster` has refused the request at its limit, and no other one can take it.
    pub(super) fn full(cluster: &ClusterId) -> Self {
        let cluster = cluster.clone();

        Self {
            event: Some(Event::Full),
            ..Self::new(503, Some(Cause::Overloaded), Full { cluster }.to_string())
        }
    }

    pub(super) fn timed_out() -> Self {
        Self::new(504, Some(Cause::TimedOut), "the backend did not answer in time")
    }

    pub(super) fn answered(status: u16) -> Self {
        Self::new(status, None, format!("the backend answered {status}"))
    }

    pub(super) fn unanswered(error: &SendError, is_reused: bool) -> Self {
        let event = match error {
            SendError::Lost(_) if is_reused => Some(Event::IdleClose),
            SendError::Lost(_) => Some(Event::Close),
            SendError::Reset(code) => Some(Event::Reset(*code)),
            SendError::NotProcessed(_) => Some(Event::Unprocessed),
            SendError::Invalid(_) => Some(Event::Invalid),
            SendError::CutOff(_) | SendError::Unsendable => None,
        };
        Self {
            event,
            ..Self::new(502, Some(Cause::Lost), error.to_string())
        }
    }

    pub(super) fn of_drill(outcome: TryEnd) -> Self {
        let status = match outcome {
            TryEnd::Answered { status, .. } => status,
            _ => 502,
        };
        Self::new(status, Some(Cause::Injected), "a drill injects this error")
    }

    /// Whether no server can have processed the try.
    pub(super) fn is_unprocessed(&self) -> bool {
        self.again == Some(RetryReason::Unprocessed)
            || self.event == Some(Event::Unprocessed)
            || matches!(
                self.cause,
                Some(Cause::NotConnected | Cause::NoEndpoint | Cause::Overloaded)
            )
    }

    pub(super) fn retried(self, again: Option<RetryReason>) -> TryError {
        Self { again, ..self }.into()
    }
}
