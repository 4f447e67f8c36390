//! The retries of a VirtualService, in Envoy's words.

use std::time::Duration;

use tombolo_traffic::model::{Retry, RetryOn};

use crate::duration::protobuf as duration;
use crate::finding::Findings;
use crate::kinds::gateway_api::{BACKOFF, BACKOFF_GROWTH};
use crate::schema::{Shape, declare_fields, ignored, instead};

/// Istio's default for `retryOn`.
const DEFAULT: &str = "connect-failure,refused-stream,unavailable,cancelled";

/// Tries after the first one where other fields are set without `attempts`. Istio refuses that, and this is its usual number.
const ATTEMPTS: u32 = 2;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct Spec {
        attempts: Option<u32>,
        per_try_timeout: Option<String> = Shape::Seconds,
        retry_on: Option<String>,
        backoff: Option<String> = Shape::Seconds,
        + ignored("retryRemoteLocalities", "the last retry goes to another cluster if locality allows"),
        + ignored("retryIgnorePreviousHosts", "retries prefer other endpoints in any case"),
    }
}

/// Names of gRPC's status codes that `retryOn` accepts.
const GRPC: [(&str, u16); 5] = [
    ("cancelled", 1),
    ("deadline-exceeded", 4),
    ("resource-exhausted", 8),
    ("internal", 13),
    ("unavailable", 14),
];

/// All words that `retryOn` accepts besides status codes.
const WORDS: [&str; 16] = [
    "5xx",
    "gateway-error",
    "reset",
    "reset-before-request",
    "connect-failure",
    "refused-stream",
    "retriable-4xx",
    "retriable-status-codes",
    "retriable-headers",
    "envoy-ratelimited",
    "http3-post-connect-failure",
    "cancelled",
    "deadline-exceeded",
    "resource-exhausted",
    "internal",
    "unavailable",
];

impl Spec {
    pub(super) fn each_try(&self) -> Option<Duration> {
        self.per_try_timeout
            .as_deref()
            .and_then(|text| duration(text).ok())
    }

    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> Retry {
        let has_others = self.per_try_timeout.is_some() || self.retry_on.is_some() || self.backoff.is_some();
        if has_others && self.attempts.is_none() {
            findings.warning(
                &format!("{path}.retries.attempts"),
                format!("is not set, so it counts as {ATTEMPTS}"),
            );
        }
        let path = format!("{path}.retries.retryOn");
        let mut on = RetryOn::default();
        let words = self.retry_on.as_deref().filter(|words| !words.is_empty());
        if words.is_some_and(|words| words.contains(' ')) {
            findings.warning(&path, "contains spaces, which are ignored");
        }
        for word in words.unwrap_or(DEFAULT).split(',').map(str::trim) {
            match word {
                // These also cover requests without a response.
                "5xx" => add_statuses(&mut on, 500..=599),
                "gateway-error" => add_statuses(&mut on, 502..=504),
                "reset" => (on.reset, on.timeout) = (true, true),
                "retriable-4xx" => on.codes.push(409..=409),
                // Such requests were not processed, so they are always sent again.
                "connect-failure" | "refused-stream" | "reset-before-request" | "" => {}
                // It refers to the numbers in the list.
                "retriable-status-codes" => {}
                "retriable-headers" | "envoy-ratelimited" | "http3-post-connect-failure" => {
                    findings.warning(&path, format!("contains '{word}', which has no effect"));
                }
                word => match (GRPC.iter().find(|(name, _)| *name == word), word.parse::<u16>()) {
                    (Some((_, code)), _) => drop(on.grpc.insert(*code)),
                    (None, Ok(code)) if (400..=599).contains(&code) => on.codes.push(code..=code),
                    _ => findings.problem(&path, format!("contains '{word}'; {}", instead(word, &WORDS))),
                },
            }
        }
        let backoff = self.backoff.as_deref().and_then(|text| duration(text).ok());
        let backoff = backoff.unwrap_or(BACKOFF);
        Retry {
            attempts: self.attempts.unwrap_or(if has_others { ATTEMPTS } else { 0 }),
            on,
            backoff,
            backoff_min: Duration::ZERO,
            backoff_max: backoff * BACKOFF_GROWTH,
        }
    }
}

/// The number of a gRPC status: its name in capitals, or the number itself.
pub(super) fn grpc_code(status: &str) -> Option<u16> {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    let at = NAMES.iter().position(|name| *name == status);
    let at = at.or_else(|| status.parse().ok().filter(|code| *code < NAMES.len()));
    at.and_then(|at| u16::try_from(at).ok())
}

fn add_statuses(on: &mut RetryOn, codes: std::ops::RangeInclusive<u16>) {
    on.codes.push(codes);
    on.reset = true;
    on.timeout = true;
}
