//! The one result of a call. Balancing, ejection, the judge, metrics and logs each ask it their question.
//!
//! A call is served, fails, or is *abandoned*: its client left before the answer began, or before a declared length was
//! complete. A stream without a length is served once its answer has begun.

use std::time::Duration;

use crate::evidence::CallClass;

/// gRPC's codes for a call whose time is over, and for a server that cannot take a call.
const GRPC_DEADLINE_EXCEEDED: u8 = 4;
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

    /// Whether the client, a proxy or the server has stopped waiting. A cancellation looks the same as a deadline.
    #[must_use]
    pub fn is_timeout(self) -> bool {
        match self {
            Self::Answered { status, grpc } => status == 504 || grpc == Some(GRPC_DEADLINE_EXCEEDED),
            Self::TimedOut | Self::Abandoned => true,
            Self::Broken => false,
        }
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
