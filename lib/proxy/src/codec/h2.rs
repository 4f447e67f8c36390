//! HTTP/2 (RFC 9113): conversions between its heads and ours.

pub(crate) mod body;
pub(crate) mod budgeted;
mod frames;
pub(crate) mod growth;
pub(crate) mod keepalive;
pub(crate) mod settings;
pub(crate) mod small_frames;
pub(crate) mod windows;

use std::io;

use bytes::Bytes;
use h2::ext::Protocol;
use http::header::HeaderName;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use percent_encoding::{AsciiSet, percent_encode};

use self::body::Receiver;
use super::h1::head::{FIELDS_MAX, HEAD_MAX, LARGE_REQUEST, MANY_REQUEST_FIELDS, Malformed};
use super::message::{Headers, Length, RequestHead, ResponseHead};

/// Names that most gRPC calls have. `http` does not know them, and would allocate each.
static GRPC_NAMES: [HeaderName; 5] = [
    HeaderName::from_static("grpc-status"),
    HeaderName::from_static("grpc-message"),
    HeaderName::from_static("grpc-timeout"),
    HeaderName::from_static("grpc-encoding"),
    HeaderName::from_static("grpc-accept-encoding"),
];

/// HTTP/1 passes these bytes in a target, but `http` refuses them in a path or in a query.
const UNSENDABLE: &AsciiSet = &AsciiSet::EMPTY.add(b'"').add(b'<').add(b'>').add(b'`');

pub(crate) fn of_h2(error: h2::Error) -> io::Error {
    if error.is_io() {
        error
            .into_io()
            .unwrap_or_else(|| io::ErrorKind::ConnectionReset.into())
    } else {
        io::Error::other(error)
    }
}

/// The code with which the peer has reset a stream, if that is the cause of `error`.
pub(crate) fn reset_code(error: &io::Error) -> Option<h2::Reason> {
    let error: &h2::Error = error.get_ref()?.downcast_ref()?;
    error.reason().filter(|_| error.is_reset() && error.is_remote())
}

/// The limit of HTTP/1 that a request exceeds. HTTP/2 sends each cookie as a field of its own (RFC 9113 §8.2.3).
pub(crate) fn exceeded_limit(head: &RequestHead) -> Option<Malformed> {
    let fields = head.headers.iter().filter(|(name, _)| *name != b"cookie");
    if head.headers.len() > FIELDS_MAX && fields.count() > FIELDS_MAX {
        return Some(MANY_REQUEST_FIELDS);
    }

    let sizes = head.headers.iter().map(|(name, value)| name.len() + value.len());
    (head.path.len() + sizes.sum::<usize>() > HEAD_MAX).then_some(LARGE_REQUEST)
}

pub(crate) fn from_map(map: &HeaderMap) -> Headers {
    Headers::copied(|| map.iter().map(|(name, value)| (name.as_ref(), value.as_bytes())))
}

/// The fields as a map. Fields that HTTP/2 does not allow are left out.
pub(crate) fn to_map(headers: &Headers) -> HeaderMap {
    // A request may get the header `te` too.
    let mut map = HeaderMap::with_capacity(headers.len() + 1);
    for (name, value) in headers.iter_owned() {
        let known = GRPC_NAMES.iter().find(|known| known.as_str().as_bytes() == name);
        let name = known.cloned().map_or_else(|| HeaderName::from_bytes(name), Ok);
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_maybe_shared(value)) {
            map.append(name, value);
        }
    }

    map
}

pub(crate) fn request_head(request: &Request<Receiver>) -> RequestHead {
    let uri = request.uri();
    let map = request.headers();
    let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let mut headers = from_map(map);
    let accepts_trailers = headers
        .get("te")
        .is_some_and(|te| te.eq_ignore_ascii_case(b"trailers"));
    headers.remove("te");

    let host = map
        .get("host")
        .map(|host| Bytes::copy_from_slice(host.as_bytes()));

    RequestHead {
        method: match *request.method() {
            Method::GET => Bytes::from_static(b"GET"),
            Method::POST => Bytes::from_static(b"POST"),
            ref other => copy(other.as_str()),
        },
        prefix: Bytes::new(),
        is_https: uri.scheme() == Some(&Scheme::HTTPS),
        is_secure: false,
        raw_path: None,
        path: copy(uri.path_and_query().map_or("/", PathAndQuery::as_str)),
        authority: match uri.authority() {
            Some(authority) => copy(authority.as_str()),
            None => host.unwrap_or_default(),
        },
        headers,
        length: body_length(map, request.body().is_over()),
        upgrade: (request.extensions().get::<Protocol>()).map(|protocol| copy(protocol.as_str())),
        accepts_trailers,
        expects_continue: map
            .get("expect")
            .is_some_and(|expect| expect.as_bytes().eq_ignore_ascii_case(b"100-continue")),
    }
}

/// The request for an HTTP/2 server. None if the head has no form in HTTP/2.
pub(crate) fn request(head: &RequestHead) -> Option<Request<()>> {
    let mut parts = http::uri::Parts::default();
    parts.scheme = Some(if head.is_https {
        Scheme::HTTPS
    } else {
        Scheme::HTTP
    });
    parts.path_and_query = PathAndQuery::from_maybe_shared(head.path.clone())
        .or_else(|_| percent_encode(&head.path, UNSENDABLE).to_string().try_into())
        .ok();

    let authority = if head.authority.is_empty() {
        Bytes::from_static(b"localhost")
    } else {
        head.authority.clone()
    };
    parts.authority = Some(Authority::from_maybe_shared(authority).ok()?);

    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_2;
    *request.method_mut() = Method::from_bytes(&head.method).ok()?;
    *request.uri_mut() = Uri::from_parts(parts).ok()?;
    if let Some(protocol) = &head.upgrade {
        let protocol = Protocol::from(std::str::from_utf8(protocol).ok()?);
        request.extensions_mut().insert(protocol);
    }

    let map = request.headers_mut();
    *map = to_map(&head.headers);
    map.remove(http::header::HOST);
    if head.accepts_trailers {
        map.insert(http::header::TE, HeaderValue::from_static("trailers"));
    }

    Some(request)
}

pub(crate) fn response_head<B>(response: &Response<B>, is_over: bool) -> ResponseHead {
    let map = response.headers();

    ResponseHead {
        status: response.status().as_u16(),
        reason: Bytes::new(),
        headers: from_map(map),
        length: body_length(map, is_over),
        upgrade: None,
    }
}

pub(crate) fn response(head: &ResponseHead) -> Response<()> {
    let mut response = Response::new(());
    *response.version_mut() = Version::HTTP_2;
    *response.status_mut() = StatusCode::from_u16(head.status).unwrap_or(StatusCode::BAD_GATEWAY);
    *response.headers_mut() = to_map(&head.headers);
    response
}

/// The length of the body behind a head. `is_over` says whether the stream has ended with that head.
fn body_length(map: &HeaderMap, is_over: bool) -> Length {
    if is_over {
        return Length::Empty;
    }

    let length = map.get("content-length");
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    length.map_or(Length::Unknown, Length::Known)
}
