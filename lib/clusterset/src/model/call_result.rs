//! The one result of a call. Balancing, ejection, the judge, metrics and logs each ask it their question.
//!
//! A call is served, fails, or is *abandoned*: its client left before the answer began, or before a declared length was
//! complete. A stream without a length is served once its answer has begun.

use std::time::Duration;

/// gRPC's code for a server that cannot take a call.
const GRPC_UNAVAILABLE: u8 = 14;

/// How a call has ended, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallResult {
    /// How it has ended.
    pub end: CallEnd,
    /// How long its client has waited for that.
    pub wait: Duration,
}

/// How a call has ended for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallEnd {
    /// The server has answered.
    Answered {
        /// The final HTTP status. An answer in another protocol has 200.
        status: u16,
        /// The status of a gRPC call, if it is known yet.
        grpc: Option<u8>,
    },
    /// The call found no connection, or the server or the way to it has ended the call.
    Broken,
    /// The timeout of a policy has ended the call.
    TimedOut,
    /// The client has left.
    Abandoned,
}

impl CallEnd {
    /// An answer without an error.
    pub const SUCCESS: Self = Self::answered(200);

    /// An answer with this HTTP status.
    #[must_use]
    pub const fn answered(status: u16) -> Self {
        Self::Answered { status, grpc: None }
    }

    /// The class in which drains and drills count the call.
    #[must_use]
    pub fn class(self) -> CallClass {
        match self {
            Self::Answered { status, grpc } => CallClass::of_response(status, grpc),
            Self::Broken | Self::TimedOut => CallClass::Failure,
            Self::Abandoned => CallClass::Silence,
        }
    }

    /// Whether the call got an answer with a status below 400.
    #[must_use]
    pub fn is_success(self) -> bool {
        self.class() == CallClass::Success
    }

    /// Whether the server is to blame: 5xx, the same in gRPC, a reset or a timeout.
    #[must_use]
    pub fn is_failure(self) -> bool {
        self.class() == CallClass::Failure
    }

    /// Whether the call got a status of 4xx, or the same in gRPC.
    #[must_use]
    pub fn is_rejection(self) -> bool {
        !matches!(
            self.class(),
            CallClass::Success | CallClass::Failure | CallClass::Silence
        )
    }

    /// Whether this is a failure that no request causes by itself: 502 to 504, `UNAVAILABLE`, a reset or a timeout.
    #[must_use]
    pub fn is_gateway_error(self) -> bool {
        match self {
            Self::Answered { status, grpc } => matches!(status, 502..=504) || grpc == Some(GRPC_UNAVAILABLE),
            Self::Broken | Self::TimedOut => true,
            Self::Abandoned => false,
        }
    }
}

/// The class in which drains and drills count a call, after retries and failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallClass {
    /// A status below 400, or a connection that works.
    Success,
    /// A status from 500, or a connection that was refused, or reset before its first answer.
    Failure,
    /// 401 or 403.
    Denial,
    /// 404.
    NotFound,
    /// 429.
    RateLimit,
    /// Another status from 400.
    Rejection,
    /// The client has given up, or the answer is overdue.
    Silence,
}

impl CallClass {
    /// All but [`CallClass::Success`].
    pub const UNSUCCESSFUL: [Self; 6] = [
        Self::Failure,
        Self::Denial,
        Self::NotFound,
        Self::RateLimit,
        Self::Rejection,
        Self::Silence,
    ];

    /// The class of a response. The codes of gRPC count like their usual HTTP status.
    #[must_use]
    pub fn of_response(status: u16, grpc_status: Option<u8>) -> Self {
        match (status, grpc_status) {
            (500.., _) | (_, Some(2 | 4 | 12..=15)) => Self::Failure,
            (401 | 403, _) | (_, Some(7 | 16)) => Self::Denial,
            (404, _) | (_, Some(5)) => Self::NotFound,
            (429, _) | (_, Some(8)) => Self::RateLimit,
            (400.., _) | (_, Some(1..)) => Self::Rejection,
            _ => Self::Success,
        }
    }

    /// The key in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Success => "succeeded",
            Self::Failure => "failed",
            Self::Denial => "denied",
            Self::NotFound => "not_found",
            Self::RateLimit => "rate_limited",
            Self::Rejection => "rejected",
            Self::Silence => "unanswered",
        }
    }

    /// The end of a sentence about several calls.
    #[must_use]
    pub fn predicate(self) -> &'static str {
        match self {
            Self::Success => "succeeded",
            Self::Failure => "failed",
            Self::Denial => "were denied (401, 403)",
            Self::NotFound => "got 404",
            Self::RateLimit => "got 429",
            Self::Rejection => "got another status from 400",
            Self::Silence => "got no answer in time",
        }
    }
}
