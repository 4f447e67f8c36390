//! Reads and writes the heads of HTTP/1 messages. Pure.
//!
//! Whatever another server could read in two ways is refused, so that nobody can hide a request in another
//! one (request smuggling).

use std::borrow::Cow;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use memchr::memmem;
use percent_encoding::{AsciiSet, percent_encode};

use crate::codec::message::{Headers, Length, Parts, RequestHead, ResponseHead};

/// Largest head, bytes. Applications with large cookies need up to 64 KiB.
pub(crate) const HEAD_MAX: usize = 128 * 1024;

/// Maximum number of header fields. Browsers and proxies send fewer than 50.
pub(crate) const FIELDS_MAX: usize = 200;

/// Longest request target, bytes.
const TARGET_MAX: usize = 64 * 1024;

/// A head that cannot be accepted, with the status of the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Malformed {
    pub(crate) status: u16,
    pub(crate) reason: &'static str,
}

const fn malformed(reason: &'static str) -> Malformed {
    Malformed { status: 400, reason }
}

const fn too_large(reason: &'static str) -> Malformed {
    Malformed { status: 431, reason }
}

pub(crate) const LARGE_REQUEST: Malformed = too_large("the request's head is larger than 128 KiB");
pub(crate) const MANY_REQUEST_FIELDS: Malformed = too_large("the request has more than 200 header fields");
const LARGE_RESPONSE: Malformed = too_large("the response's head is larger than 128 KiB");
const MANY_RESPONSE_FIELDS: Malformed = too_large("the response has more than 200 header fields");

const TOO_LONG: Malformed = Malformed {
    status: 414,
    reason: "the address is longer than 64 KiB",
};

/// What an HTTP/1 head says about its connection. By default, it is HTTP/1.1 and ends after this message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Connection {
    /// Whether further messages may follow.
    pub(crate) keeps_alive: bool,
    /// Whether the peer speaks HTTP/1.0, which has no chunks.
    pub(crate) is_old: bool,
    /// Whether the body of this message has chunks.
    pub(crate) is_chunked: bool,
}

static EMPTY_LINES: LazyLock<[memmem::Finder<'static>; 2]> =
    LazyLock::new(|| ["\n\r\n", "\n\n"].map(memmem::Finder::new));

/// Finds where a head ends. It remembers what it has searched, so that a slow sender costs no more than a
/// fast one.
#[derive(Debug, Default)]
pub(crate) struct Search {
    searched: usize,
}

impl Search {
    /// Whether `input` may contain a whole head.
    pub(crate) fn has_end(&mut self, input: &[u8]) -> bool {
        let from = self.searched.saturating_sub(3);
        let rest = input.get(from..).unwrap_or_default();
        self.searched = input.len();
        EMPTY_LINES.iter().any(|line| line.find(rest).is_some())
    }
}

/// Takes the head of a request from `input`. None: more bytes are needed.
pub(crate) fn take_request(
    input: &mut BytesMut,
    search: &mut Search,
) -> Result<Option<(RequestHead, Connection)>, Malformed> {
    if input.len() > HEAD_MAX && !input[..HEAD_MAX].contains(&b'\n') {
        return Err(TOO_LONG);
    }
    if !search.has_end(input) {
        return need_more(input, LARGE_REQUEST);
    }

    let readable = readable(input);
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut request = httparse::Request::new(&mut []);
    let mut parser = httparse::ParserConfig::default();
    parser.allow_multiple_spaces_in_request_line_delimiters(true);
    let length = match parser.parse_request_with_uninit_headers(&mut request, &readable, &mut fields) {
        Ok(httparse::Status::Complete(length)) if length <= HEAD_MAX => length,
        Ok(_) => return need_more(input, LARGE_REQUEST),
        Err(httparse::Error::TooManyHeaders) => return Err(MANY_REQUEST_FIELDS),
        Err(_) => return Err(malformed("the request is not valid HTTP")),
    };

    let is_old = request.version == Some(0);
    let [method, target] =
        [request.method, request.path].map(|text| place(&readable, text.unwrap_or_default().as_bytes()));
    if target.len() > TARGET_MAX {
        return Err(TOO_LONG);
    }

    let mut summary = HeaderSummary::read(&readable, request.headers, Side::Request)?;
    let block = input.split_to(length).freeze();
    let method = block.slice(method);
    let target = block.slice(target);
    let host = block.slice(summary.host.clone());
    let upgrade = summary.upgrade(&block);
    let mut headers = summary.headers(block);
    *search = Search::default();

    let length = summary.request_length(is_old)?;
    if summary.hosts > 1 || (summary.hosts == 0 && !is_old) {
        return Err(malformed("the request needs exactly one Host"));
    }

    let (prefix, authority, path) = split_target(target, &method, host)?;
    if !prefix.is_empty() {
        // Otherwise the backend could see another host than the policies.
        headers.set("Host", &authority);
    }

    let raw_path = Some(&path).filter(|path| str::from_utf8(path).is_err()).cloned();
    let head = RequestHead {
        method,
        prefix,
        is_https: false,
        is_secure: false,
        path: raw_path.as_deref().map_or(path, percent_encoded),
        raw_path,
        authority,
        headers,
        length,
        upgrade,
        accepts_trailers: summary.accepts_trailers,
        expects_continue: summary.expects_continue && !is_old,
    };

    Ok(Some((head, summary.connection(is_old))))
}

/// `input` as the parser accepts it, with everything in the same place. The parser wants UTF-8 in the first
/// line, but servers also take other encodings.
fn readable(input: &[u8]) -> Cow<'_, [u8]> {
    let start = input.len() - input.trim_ascii_start().len();
    let line = start..memchr::memchr(b'\n', &input[start..]).map_or(start, |length| start + length);
    let target =
        memchr::memchr(b' ', &input[line.clone()]).map_or(line.end, |method| start + method)..line.end;
    let mut readable = Cow::Borrowed(input);
    if str::from_utf8(&input[target.clone()]).is_err() {
        let others = readable.to_mut()[target]
            .iter_mut()
            .filter(|byte| !byte.is_ascii());
        others.for_each(|byte| *byte = b'_');
    }

    readable
}

fn percent_encoded(raw: &[u8]) -> Bytes {
    percent_encode(raw, &AsciiSet::EMPTY).to_string().into()
}

fn need_more<T>(input: &[u8], too_large: Malformed) -> Result<Option<T>, Malformed> {
    (input.len() <= HEAD_MAX).then_some(None).ok_or(too_large)
}

/// Splits a request target into prefix, authority and path. It can be a path, an absolute URI, `*`, or the
/// authority of a CONNECT (RFC 9112 §3.2).
fn split_target(target: Bytes, method: &[u8], host: Bytes) -> Result<(Bytes, Bytes, Bytes), Malformed> {
    if target.starts_with(b"/") || target.as_ref() == b"*" {
        return Ok((Bytes::new(), host, target));
    }
    if method == b"CONNECT" {
        return Ok((Bytes::new(), target.clone(), target));
    }
    let Some(scheme) = memmem::find(&target, b"://") else {
        return Err(malformed("the request has no valid address"));
    };

    let rest = target.get(scheme + 3..).unwrap_or_default();
    let end = rest.iter().position(|byte| matches!(byte, b'/' | b'?'));
    let end = scheme + 3 + end.unwrap_or(rest.len());

    // The authority of an absolute URI counts, not the header Host (RFC 9112 §3.2.2).
    let authority = target.slice(scheme + 3..end);
    if authority.is_empty() {
        return Err(malformed("the request has no valid address"));
    }

    let path = match target.slice(end..) {
        path if path.is_empty() => Bytes::from_static(b"/"),
        path => path,
    };
    Ok((target.slice(..end), authority, path))
}

/// Takes the head of a response to `method` from `input`. None: more bytes are needed.
pub(crate) fn take_response(
    input: &mut BytesMut,
    search: &mut Search,
    method: &[u8],
) -> Result<Option<(ResponseHead, Connection)>, Malformed> {
    if !search.has_end(input) {
        return need_more(input, LARGE_RESPONSE);
    }

    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut response = httparse::Response::new(&mut []);
    let parser = response_parser();
    let length = match parser.parse_response_with_uninit_headers(&mut response, input, &mut fields) {
        Ok(httparse::Status::Complete(length)) if length <= HEAD_MAX => length,
        Ok(_) => return need_more(input, LARGE_RESPONSE),
        Err(httparse::Error::TooManyHeaders) => return Err(MANY_RESPONSE_FIELDS),
        Err(_) => return Err(malformed("the response is not valid HTTP")),
    };

    let is_old = response.version == Some(0);
    let status = response.code.unwrap_or(502);
    let reason = place(input, response.reason.unwrap_or_default().as_bytes());
    let mut summary = HeaderSummary::read(input, response.headers, Side::Response)?;
    let values = response.headers.iter().map(|field| field.value);
    let folded: Vec<_> = values
        .filter(|value| value.contains(&b'\n'))
        .map(|value| place(input, value))
        .collect();
    unfold(input, folded);

    let block = input.split_to(length).freeze();
    let reason = block.slice(reason);
    let upgrade = summary.upgrade(&block);
    let mut headers = summary.headers(block);
    *search = Search::default();

    let is_tunnel = status == 101 || (method == b"CONNECT" && (200..300).contains(&status));
    let has_no_body = is_tunnel || method == b"HEAD" || status < 200 || matches!(status, 204 | 304);
    let length = if has_no_body {
        Length::Empty
    } else {
        summary.response_length()
    };

    // A response without a length and without chunks ends with its connection.
    let ends_with_connection = length == Length::Unknown && !summary.is_chunked;
    // Chunks override a length, and the connection cannot be trusted afterwards (RFC 9112 §6.3).
    let is_ambiguous = summary.is_chunked && summary.length.is_some();
    if is_tunnel || is_ambiguous {
        headers.remove("content-length");
    }

    let head = ResponseHead {
        status,
        reason,
        headers,
        length,
        upgrade,
    };
    let mut connection = summary.connection(is_old);
    connection.keeps_alive &= !ends_with_connection && !is_ambiguous;
    Ok(Some((head, connection)))
}

/// A proxy must repair these forms (RFC 9112 §5.1, §5.2), and clients accept them.
fn response_parser() -> httparse::ParserConfig {
    let mut parser = httparse::ParserConfig::default();
    parser
        .allow_spaces_after_header_name_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_multiple_spaces_in_response_status_delimiters(true);
    parser
}

/// Replaces the line breaks within the `folded` values by spaces.
fn unfold(input: &mut [u8], folded: Vec<Range<usize>>) {
    for at in folded.into_iter().flatten() {
        if matches!(input[at], b'\r' | b'\n') {
            input[at] = b' ';
        }
    }
}

/// The kind of a message. A repeated length has one reading, but only a response is repaired: a request could
/// be an attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Request,
    Response,
}

/// What the headers say about the message and its connection. Ranges are places in the head.
#[derive(Debug, Default)]
struct HeaderSummary {
    length: Option<u64>,
    is_chunked: bool,
    closes: bool,
    keeps_alive: bool,
    wants_upgrade: bool,
    protocol: Option<Range<usize>>,
    host: Range<usize>,
    hosts: u8,
    accepts_trailers: bool,
    expects_continue: bool,
    /// Further headers that `Connection` names.
    of_connection: Vec<Range<usize>>,
    /// The fields that are passed on.
    passed: Parts,
}

impl HeaderSummary {
    fn read(input: &[u8], fields: &[httparse::Header<'_>], side: Side) -> Result<Self, Malformed> {
        let mut summary = Self {
            passed: Parts::with_capacity(fields.len()),
            ..Self::default()
        };

        for httparse::Header { name, value } in fields {
            if summary.note(input, name.as_bytes(), value, side)? {
                summary
                    .passed
                    .push(place(input, name.as_bytes()), place(input, value));
            }
        }
        Ok(summary)
    }

    /// The fields that are passed on. Their memory is that of `block`, the head.
    fn headers(&mut self, block: Bytes) -> Headers {
        let named: Vec<Bytes> = self
            .of_connection
            .drain(..)
            .map(|name| block.slice(name))
            .collect();
        let mut headers = std::mem::take(&mut self.passed).of(block);
        for name in named {
            headers.remove(std::str::from_utf8(&name).unwrap_or_default());
        }

        headers
    }

    /// Notes a field. Returns whether it is passed on.
    fn note(&mut self, input: &[u8], name: &[u8], value: &[u8], side: Side) -> Result<bool, Malformed> {
        let is = |other: &[u8]| name.eq_ignore_ascii_case(other);
        let passes = match name.len() {
            2 if is(b"te") => {
                self.accepts_trailers = tokens(value).any(|token| token.eq_ignore_ascii_case(b"trailers"));
                false
            }
            4 if is(b"host") => {
                self.hosts = self.hosts.saturating_add(1);
                self.host = place(input, value);
                true
            }
            6 if is(b"expect") => {
                self.expects_continue = value.eq_ignore_ascii_case(b"100-continue");
                true
            }
            7 if is(b"upgrade") => {
                self.protocol = Some(place(input, value));
                false
            }
            // It tells a client when the server ends an unused connection.
            10 if is(b"keep-alive") => side == Side::Response,
            10 if is(b"connection") => {
                self.note_connection(input, value);
                false
            }
            14 if is(b"content-length") => self.note_length(value, side)?,
            14 if is(b"http2-settings") => false,
            16 if is(b"proxy-connection") => false,
            17 if is(b"transfer-encoding") => {
                self.note_transfer_encoding(value, side)?;
                false
            }
            _ => true,
        };

        Ok(passes)
    }

    fn note_connection(&mut self, input: &[u8], value: &[u8]) {
        for token in tokens(value) {
            match token {
                token if token.eq_ignore_ascii_case(b"close") => self.closes = true,
                token if token.eq_ignore_ascii_case(b"keep-alive") => self.keeps_alive = true,
                token if token.eq_ignore_ascii_case(b"upgrade") => self.wants_upgrade = true,
                token if token.eq_ignore_ascii_case(b"te") => {}
                // These describe the message, whatever `Connection` says.
                token if is_needed(token) => {}
                token => self.of_connection.push(place(input, token)),
            }
        }
    }

    /// Returns whether the field is passed on.
    fn note_length(&mut self, value: &[u8], side: Side) -> Result<bool, Malformed> {
        let digits = value.len() <= 18 && !value.is_empty() && value.iter().all(u8::is_ascii_digit);
        let digit = |byte: &u8| u64::from(byte - b'0');
        let length = digits.then(|| value.iter().fold(0, |sum, byte| sum * 10 + digit(byte)));
        match (std::mem::replace(&mut self.length, length), length) {
            (None, Some(_)) => Ok(true),
            (Some(before), Some(length)) if before == length && side == Side::Response => Ok(false),
            _ => Err(malformed("the length is not valid")),
        }
    }

    fn note_transfer_encoding(&mut self, value: &[u8], side: Side) -> Result<(), Malformed> {
        if side == Side::Response && value.eq_ignore_ascii_case(b"identity") {
            return Ok(());
        }
        if self.is_chunked && side == Side::Request {
            return Err(malformed("the body is chunked twice"));
        }

        if !value.eq_ignore_ascii_case(b"chunked") {
            return Err(Malformed {
                status: 501,
                reason: "the only supported transfer encoding is chunked",
            });
        }

        self.is_chunked = true;
        Ok(())
    }

    /// `is_old`: the request uses HTTP/1.0.
    fn request_length(&self, is_old: bool) -> Result<Length, Malformed> {
        match (self.is_chunked, self.length) {
            (true, Some(_)) => Err(malformed("the request has a length and chunks")),
            (true, None) if is_old => Err(malformed("HTTP/1.0 has no chunks")),
            (true, None) => Ok(Length::Unknown),
            (false, length) => Ok(length.map_or(Length::Empty, Length::of)),
        }
    }

    /// The length of a response that may have a body.
    fn response_length(&self) -> Length {
        match (self.is_chunked, self.length) {
            (true, _) | (false, None) => Length::Unknown,
            (false, Some(length)) => Length::of(length),
        }
    }

    fn connection(&self, is_old: bool) -> Connection {
        Connection {
            keeps_alive: !self.closes && (!is_old || self.keeps_alive),
            is_old,
            is_chunked: self.is_chunked,
        }
    }

    /// The protocol that the peer wants to change to. An upgrade to HTTP/2 is never needed, and would hide
    /// the requests.
    fn upgrade(&self, block: &Bytes) -> Option<Bytes> {
        let protocol = block.slice(self.protocol.clone().filter(|_| self.wants_upgrade)?);
        (!protocol.eq_ignore_ascii_case(b"h2c")).then_some(protocol)
    }
}

/// Where `part` is in `input`.
fn place(input: &[u8], part: &[u8]) -> Range<usize> {
    let start = part.first().and_then(|first| input.element_offset(first));
    start.map_or(0..0, |start| start..start + part.len())
}

fn is_needed(name: &[u8]) -> bool {
    let needed: [&[u8]; 3] = [b"host", b"content-length", b"transfer-encoding"];
    needed.iter().any(|needed| name.eq_ignore_ascii_case(needed))
}

fn tokens(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let tokens = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    tokens.filter(|token| !token.is_empty())
}

/// Writes the head of a request for the next server.
pub(crate) fn write_request(head: &RequestHead, out: &mut BytesMut) {
    // A rule may have changed the path.
    let raw_path = head
        .raw_path
        .as_ref()
        .filter(|raw| percent_encoded(raw) == head.path);
    let version = if head.lacks_host() {
        b" HTTP/1.0\r\n"
    } else {
        b" HTTP/1.1\r\n"
    };

    for part in [
        &head.method[..],
        b" ",
        &head.prefix,
        raw_path.unwrap_or(&head.path),
        version,
    ] {
        out.extend_from_slice(part);
    }

    if !head.authority.is_empty() && head.headers.get("host").is_none() {
        write_field(out, b"Host", &head.authority);
    }
    write_fields(&head.headers, out);
    if head.length == Length::Unknown {
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
    }

    write_connection(head.upgrade.as_ref(), head.accepts_trailers.then_some("TE"), out);
    if head.accepts_trailers {
        out.extend_from_slice(b"TE: trailers\r\n");
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes the head of a response for the client of `connection`. Returns whether the body has chunks.
pub(crate) fn write_response(head: &ResponseHead, connection: Connection, out: &mut BytesMut) -> bool {
    let is_chunked = head.length == Length::Unknown && !connection.is_old;
    let reason = if head.reason.is_empty() {
        reason_of(head.status).as_bytes()
    } else {
        &head.reason
    };

    let [first, second, third] = [100, 10, 1].map(|unit| b'0' + (head.status / unit % 10) as u8);
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(&[first, second, third, b' ']);
    out.extend_from_slice(reason);
    out.extend_from_slice(b"\r\n");
    write_fields(&head.headers, out);
    if is_chunked {
        out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
    }

    let option = if connection.keeps_alive {
        connection.is_old.then_some("keep-alive")
    } else {
        Some("close")
    };
    write_connection(head.upgrade.as_ref(), option.filter(|_| head.status >= 200), out);

    out.extend_from_slice(b"\r\n");
    is_chunked
}

/// An `upgrade` may be only an offer, so the other `option` of the connection still counts (RFC 9110 §7.8).
fn write_connection(upgrade: Option<&Bytes>, option: Option<&str>, out: &mut BytesMut) {
    if let Some(protocol) = upgrade {
        let options = option.map_or("Upgrade".into(), |option| format!("Upgrade, {option}"));
        write_field(out, b"Connection", options.as_bytes());
        write_field(out, b"Upgrade", protocol);
    } else if let Some(option) = option {
        write_field(out, b"Connection", option.as_bytes());
    }
}

pub(crate) fn write_fields(headers: &Headers, out: &mut BytesMut) {
    for (name, value) in headers.iter() {
        write_field(out, name, value);
    }
}

fn write_field(out: &mut BytesMut, name: &[u8], value: &[u8]) {
    for part in [name, b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

/// The words of the standard status codes. Clients ignore them.
fn reason_of(status: u16) -> &'static str {
    http::StatusCode::from_u16(status)
        .ok()
        .and_then(|status| status.canonical_reason())
        .unwrap_or("Unknown")
}

#[cfg(test)]
mod tests;
