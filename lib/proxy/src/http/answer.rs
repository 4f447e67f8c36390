//! Answers of this process: redirects, errors, preflight requests.

use std::sync::Arc;

use bytes::Bytes;
use tombolo_observability::call::Cause;
use tombolo_traffic::Request;
use tombolo_traffic::model::{Abort, Cors, DirectResponse, Redirect};

use crate::codec::message::{Headers, Length, REASON_HEADER, RequestHead, ResponseHead};

/// An answer with its body.
#[derive(Debug)]
pub(crate) struct LocalResponse {
    pub(crate) head: ResponseHead,
    pub(crate) body: Bytes,
    /// Why it is an error.
    pub(crate) cause: Option<Cause>,
}

impl LocalResponse {
    /// Replaces the reason for an error, which can name services and addresses, by the name of its status.
    /// The reason for 431 stays, because it names only a limit.
    pub(crate) fn conceal(&mut self) {
        let headers = &mut self.head.headers;
        if self.head.status == 431 || headers.take(REASON_HEADER).is_none() {
            return;
        }
        headers.remove("grpc-message");

        if !self.body.is_empty() {
            let name = http::StatusCode::from_u16(self.head.status).ok();
            let name = name
                .and_then(|status| status.canonical_reason())
                .unwrap_or("Error");
            self.body = format!("{name}\n").into();
            headers.set("content-length", self.body.len().to_string());
            self.head.length = Length::Known(self.body.len() as u64);
        }
    }

    pub(crate) fn because(self, cause: Cause) -> Self {
        Self {
            cause: Some(cause),
            ..self
        }
    }
}

/// gRPC's status codes for answers of a proxy (gRPC's mapping of HTTP status codes, reversed).
mod grpc {
    pub(super) const UNKNOWN: u16 = 2;
    pub(super) const UNIMPLEMENTED: u16 = 12;
    pub(super) const UNAVAILABLE: u16 = 14;
    pub(super) const DEADLINE_EXCEEDED: u16 = 4;
    pub(super) const RESOURCE_EXHAUSTED: u16 = 8;
    pub(super) const PERMISSION_DENIED: u16 = 7;
    pub(super) const UNAUTHENTICATED: u16 = 16;
    pub(super) const INTERNAL: u16 = 13;
}

/// An error. gRPC clients get a gRPC status, because they do not understand others.
pub(crate) fn error(request: &RequestHead, status: u16, reason: &str) -> LocalResponse {
    let cause = match status {
        404 | 500 => Some(Cause::NoRoute),
        429 => Some(Cause::RateLimited),
        503 => Some(Cause::NoEndpoint),
        _ => None,
    };
    LocalResponse {
        cause,
        ..error_of(request, status, reason)
    }
}

/// An error whose reason is only in its head.
pub(crate) fn error_without_body(request: &RequestHead, status: u16, reason: &str) -> LocalResponse {
    if request.is_grpc() {
        return error(request, status, reason);
    }

    let mut answer = plain(status, Bytes::new());
    answer.head.headers.set(REASON_HEADER, reason);
    answer
}

fn error_of(request: &RequestHead, status: u16, reason: &str) -> LocalResponse {
    if request.is_grpc() {
        let code = match status {
            400 => grpc::INTERNAL,
            401 => grpc::UNAUTHENTICATED,
            403 => grpc::PERMISSION_DENIED,
            404 => grpc::UNIMPLEMENTED,
            429 | 431 => grpc::RESOURCE_EXHAUSTED,
            504 => grpc::DEADLINE_EXCEEDED,
            _ => grpc::UNAVAILABLE,
        };
        return grpc_status(request, code, reason);
    }

    let body = format!("{reason}\n");
    let mut answer = plain(status, body.into());
    answer.head.headers.set(REASON_HEADER, reason);
    answer
}

/// A call that has failed with a gRPC status: a response without a body, whose headers are also its trailers.
fn grpc_status(request: &RequestHead, code: u16, reason: &str) -> LocalResponse {
    // A client of gRPC-Web accepts only its own type.
    let of_web = request
        .headers
        .get("content-type")
        .filter(|kind| kind.starts_with(b"application/grpc-web"));

    let mut headers = Headers::default();
    headers.set("content-type", of_web.unwrap_or(b"application/grpc"));
    headers.set("grpc-status", code.to_string());
    headers.set("grpc-message", percent_encoded(reason));
    headers.set(REASON_HEADER, reason);

    let head = ResponseHead {
        status: 200,
        reason: Bytes::new(),
        headers,
        length: Length::Empty,
        upgrade: None,
    };

    LocalResponse {
        head,
        body: Bytes::new(),
        cause: None,
    }
}

/// gRPC's messages contain `%` only before two digits.
fn percent_encoded(text: &str) -> String {
    text.replace('%', "%25")
}

pub(crate) fn plain(status: u16, body: Bytes) -> LocalResponse {
    let mut head = ResponseHead::new(status, body.len());
    if !body.is_empty() {
        head.headers.set("content-type", "text/plain; charset=utf-8");
    }

    LocalResponse {
        head,
        body,
        cause: None,
    }
}

pub(crate) fn redirect(redirect: &Redirect, request: &RequestHead, port: u16) -> LocalResponse {
    let mut answer = plain(redirect.status, Bytes::new());
    let location = redirect.location(request, port);
    // A location with characters that end the line cannot come from a valid request.
    let location: String = location.chars().filter(|c| !c.is_control()).collect();
    answer.head.headers.set("location", location);
    answer
}

pub(crate) fn fixed(response: &DirectResponse) -> LocalResponse {
    plain(response.status, Bytes::copy_from_slice(response.body.as_bytes()))
}

/// The error that a rule injects.
pub(crate) fn aborted(abort: Abort, request: &RequestHead) -> LocalResponse {
    const REASON: &str = "a rule injects this error";

    let answer = match abort {
        // A gRPC client derives these statuses from an HTTP status by itself.
        Abort::Http(429 | 502..=504) if request.is_grpc() => grpc_status(request, grpc::UNAVAILABLE, REASON),
        Abort::Http(status) if request.is_grpc() && !matches!(status, 400 | 401 | 403 | 404) => {
            grpc_status(request, grpc::UNKNOWN, REASON)
        }
        Abort::Http(status) => error_of(request, status, REASON),
        Abort::Grpc(code) if request.is_grpc() => grpc_status(request, code, REASON),
        // As in Istio, other clients get no gRPC status.
        Abort::Grpc(_) => error_of(request, 200, REASON),
    };

    answer.because(Cause::Injected)
}

/// The answer to a preflight request that `cors` covers. Others are for the application.
pub(crate) fn preflight(cors: &Cors, request: &RequestHead) -> Option<LocalResponse> {
    if !cors.answers(request) {
        return None;
    }

    let mut answer = plain(cors.preflight_status, Bytes::new());
    let headers = &mut answer.head.headers;
    if cors.preflight_status == 204 {
        headers.remove("content-length");
    }
    let Some(origin) = cors.allowed_origin(request) else {
        return Some(answer);
    };
    expose(cors, origin, headers);

    // `*` does not cover requests with credentials, so what the browser asked for is allowed.
    let allowed = |list: &[Arc<str>], asked: Option<&[u8]>| match list {
        [any] if &**any == "*" => asked.map(<[u8]>::to_vec),
        [] => None,
        list => Some(list.join(", ").into_bytes()),
    };
    if let Some(methods) = allowed(&cors.methods, request.header("access-control-request-method")) {
        headers.set("access-control-allow-methods", methods);
    }
    if let Some(names) = allowed(&cors.headers, request.header("access-control-request-headers")) {
        headers.set("access-control-allow-headers", names);
    }
    if let Some(seconds) = cors.max_age_seconds {
        headers.set("access-control-max-age", seconds.to_string());
    }

    Some(answer)
}

/// Adds what browsers need to give a response to a script.
pub(crate) fn expose(cors: &Cors, origin: &[u8], headers: &mut Headers) {
    headers.set("access-control-allow-origin", origin);
    headers.push(Bytes::from_static(b"vary"), Bytes::from_static(b"Origin"));
    if cors.credentials {
        headers.set("access-control-allow-credentials", "true");
    }

    if !cors.exposed.is_empty() {
        headers.set("access-control-expose-headers", cors.exposed.join(", "));
    }
}
