//! The heads of requests and responses, in one form for HTTP/1 and HTTP/2.
//!
//! Names keep the case in which they arrived, because some applications need it. Headers that belong to a
//! connection are not part of a head (RFC 9110 §7.6.1). What they said is in fields of its own.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use tombolo_traffic::Request;
use tombolo_traffic::model::HeaderChanges;
use tombolo_traffic::request::parameter;

/// The header that says why this process has answered a request itself.
pub(crate) const REASON_HEADER: &str = "x-tombolo-reason";

/// Header fields in their order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Headers {
    /// The head in which the fields arrived.
    block: Bytes,
    fields: Vec<(Text, Text)>,
}

/// A name or a value. Most stay in the block, because counting references to it for each of them takes time.
#[derive(Debug, Clone)]
enum Text {
    InBlock(Range<usize>),
    Own(Bytes),
}

impl Text {
    fn copy(text: impl AsRef<[u8]>) -> Self {
        Self::Own(Bytes::copy_from_slice(text.as_ref()))
    }

    fn read<'t>(&'t self, block: &'t [u8]) -> &'t [u8] {
        match self {
            Self::InBlock(range) => &block[range.clone()],
            Self::Own(text) => text,
        }
    }

    fn is(&self, name: &str, block: &[u8]) -> bool {
        self.read(block).eq_ignore_ascii_case(name.as_bytes())
    }

    fn share(&self, block: &Bytes) -> Bytes {
        match self {
            Self::InBlock(range) => block.slice(range.clone()),
            Self::Own(text) => text.clone(),
        }
    }
}

/// The places of fields in a block.
#[derive(Debug, Default)]
pub(crate) struct Parts(Vec<(Text, Text)>);

impl Parts {
    pub(crate) fn with_capacity(fields: usize) -> Self {
        // Filters add a few.
        Self(Vec::with_capacity(fields + 4))
    }

    pub(crate) fn push(&mut self, name: Range<usize>, value: Range<usize>) {
        self.0.push((Text::InBlock(name), Text::InBlock(value)));
    }

    /// The fields at these places of `block`.
    pub(crate) fn of(self, block: Bytes) -> Headers {
        Headers {
            block,
            fields: self.0,
        }
    }
}

impl Headers {
    pub(crate) fn with_capacity(fields: usize) -> Self {
        Parts::with_capacity(fields).of(Bytes::new())
    }

    /// Copies of `fields`. All names and values share one allocation.
    pub(crate) fn copied<'f, I: Iterator<Item = (&'f [u8], &'f [u8])>>(fields: impl Fn() -> I) -> Self {
        let sizes = fields().map(|(name, value)| name.len() + value.len());
        let (count, size) = sizes.fold((0, 0), |(count, all), size| (count + 1, all + size));
        let mut block = Vec::with_capacity(size);
        let mut parts = Parts::with_capacity(count);

        for (name, value) in fields() {
            let [name, value] = [name, value].map(|text| {
                block.extend_from_slice(text);
                block.len() - text.len()..block.len()
            });
            parts.push(name, value);
        }

        parts.of(block.into())
    }

    pub(crate) fn push(&mut self, name: Bytes, value: Bytes) {
        self.fields.push((Text::Own(name), Text::Own(value)));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let fields = self.fields.iter();
        fields.map(|(name, value)| (name.read(&self.block), value.read(&self.block)))
    }

    /// Like [`Self::iter`], with values that can outlive the fields.
    pub(crate) fn iter_owned(&self) -> impl Iterator<Item = (&[u8], Bytes)> {
        let fields = self.fields.iter();
        fields.map(|(name, value)| (name.read(&self.block), value.share(&self.block)))
    }

    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(crate) fn values<'h>(&'h self, name: &str) -> impl Iterator<Item = &'h [u8]> {
        let named = self
            .fields
            .iter()
            .filter(move |(own, _)| own.is(name, &self.block));
        named.map(|(_, value)| value.read(&self.block))
    }

    /// The first value of a header.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.values(name).next()
    }

    /// All values of a header, separated by commas.
    pub(crate) fn merged(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let mut values = self.values(name);
        let mut merged = Cow::Borrowed(values.next()?);
        for value in values {
            let all = merged.to_mut();
            all.push(b',');
            all.extend_from_slice(value);
        }

        Some(merged)
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.fields.retain(|(own, _)| !own.is(name, &self.block));
    }

    /// Keeps the fields whose name `is_kept`.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&[u8]) -> bool) {
        self.fields.retain(|(name, _)| is_kept(name.read(&self.block)));
    }

    /// Removes a header, and returns its last value.
    pub(crate) fn take(&mut self, name: &str) -> Option<Bytes> {
        let taken = self.fields.extract_if(.., |(own, _)| own.is(name, &self.block));
        taken.last().map(|(_, value)| value.share(&self.block))
    }

    /// The status of a gRPC call, in the head of a response or in its trailers.
    pub(crate) fn grpc_status(&self) -> Option<u8> {
        std::str::from_utf8(self.get("grpc-status")?).ok()?.parse().ok()
    }

    /// Replaces all values of a header.
    pub(crate) fn set(&mut self, name: &str, value: impl AsRef<[u8]>) {
        if let Some(value) = self.replace(name, Text::copy(value)) {
            self.fields.push((Text::copy(name), value));
        }
    }

    /// Like [`Self::set`], without copies.
    pub(crate) fn set_owned(&mut self, name: &'static str, value: Bytes) {
        if let Some(value) = self.replace(name, Text::Own(value)) {
            self.fields.push((Text::Own(name.into()), value));
        }
    }

    /// Gives the first field `name` the value, and removes the others. Returns the value if there is none.
    fn replace(&mut self, name: &str, value: Text) -> Option<Text> {
        let mut value = Some(value);
        self.fields.retain_mut(|(own, old)| {
            !own.is(name, &self.block) || value.take().map(|new| *old = new).is_some()
        });
        value
    }

    pub(crate) fn apply(&mut self, changes: &HeaderChanges) {
        if changes.is_empty() {
            return;
        }
        for name in &changes.remove {
            self.remove(name);
        }

        for (name, value) in &changes.set {
            self.set(name, &**value);
        }

        for (name, value) in &changes.add {
            self.fields.push((Text::copy(&**name), Text::copy(&**value)));
        }
    }
}

/// How long a body is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Length {
    /// There is no body.
    #[default]
    Empty,
    /// So many bytes.
    Known(u64),
    /// The body itself tells where it ends.
    Unknown,
}

impl Length {
    /// The length of a body with so many bytes.
    pub(crate) fn of(bytes: u64) -> Self {
        match bytes {
            0 => Self::Empty,
            bytes => Self::Known(bytes),
        }
    }
}

/// The head of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestHead {
    pub(crate) method: Bytes,
    /// Scheme and authority of an absolute target, such as `http://host`. Empty otherwise.
    pub(crate) prefix: Bytes,
    /// Whether an HTTP/2 client has named the scheme `https`, as proxies do that have ended TLS.
    pub(crate) is_https: bool,
    /// Whether the client of the edge has used TLS. Rules see the scheme `https` then.
    pub(crate) is_secure: bool,
    /// Path and query as the client sent them. If they are not UTF-8, their bytes above 127 are
    /// percent-encoded.
    pub(crate) path: Bytes,
    /// Path and query before that encoding. None if they are UTF-8.
    pub(crate) raw_path: Option<Bytes>,
    /// Host and port. Empty if the client named none.
    pub(crate) authority: Bytes,
    pub(crate) headers: Headers,
    pub(crate) length: Length,
    /// The protocol that the client wants to change to.
    pub(crate) upgrade: Option<Bytes>,
    /// Whether the client accepts trailers.
    pub(crate) accepts_trailers: bool,
    /// Whether the client waits for `100 Continue` before it sends the body.
    pub(crate) expects_continue: bool,
}

impl RequestHead {
    /// `OPTIONS *` without headers.
    pub(crate) fn placeholder() -> Self {
        Self {
            method: "OPTIONS".into(),
            path: "*".into(),
            ..Self::default()
        }
    }

    pub(crate) fn is(&self, method: &str) -> bool {
        self.method == method.as_bytes()
    }

    /// Whether the request only reads, so that it may be repeated without a policy.
    pub(crate) fn is_read(&self) -> bool {
        matches!(&*self.method, b"GET" | b"HEAD" | b"OPTIONS") && self.upgrade.is_none()
    }

    /// Whether the request logs in with a scheme that authenticates the connection instead of the request
    /// (RFC 4559 §6).
    pub(crate) fn authenticates_connection(&self) -> bool {
        let credentials = ["authorization", "proxy-authorization"].map(|name| self.headers.values(name));
        let mut schemes = (credentials.into_iter().flatten())
            .filter_map(|value| value.split(u8::is_ascii_whitespace).next());
        schemes.any(|scheme| {
            let known: [&[u8]; 4] = [b"NTLM", b"Negotiate", b"Nego2", b"Kerberos"];
            known.iter().any(|known| scheme.eq_ignore_ascii_case(known))
        })
    }

    /// Whether the request names no host. Only HTTP/1.0 allows that.
    pub(crate) fn lacks_host(&self) -> bool {
        self.authority.is_empty() && self.headers.get("host").is_none()
    }

    /// Whether the authority is a host with an optional port (RFC 3986 §3.2.2). Servers read other texts in
    /// different ways.
    pub(crate) fn has_valid_host(&self) -> bool {
        let authority = &self.authority[..];
        let (host, port) = match authority.iter().rposition(|byte| matches!(byte, b':' | b']')) {
            Some(at) if authority[at] == b':' => (&authority[..at], &authority[at + 1..]),
            _ => (authority, &[][..]),
        };
        let is_host = match host {
            [b'[', address @ .., b']'] => address
                .iter()
                .all(|byte| byte.is_ascii_hexdigit() || b":.".contains(byte)),
            name => name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(byte)),
        };

        is_host && port.iter().all(u8::is_ascii_digit)
    }

    pub(crate) fn is_grpc(&self) -> bool {
        let kind = self.headers.get("content-type");
        kind.is_some_and(|kind| kind.starts_with(b"application/grpc"))
    }

    /// Removes a query parameter.
    pub(crate) fn remove_parameter(&mut self, name: &str) {
        let Some(query) = self.query() else {
            return;
        };

        let others = query.split('&').filter(|pair| parameter(pair, name).is_none());
        let others: Vec<&str> = others.collect();
        let path = if others.is_empty() {
            self.path().to_owned()
        } else {
            format!("{}?{}", self.path(), others.join("&"))
        };
        self.path = path.into();
    }

    fn path_and_query(&self) -> &str {
        text(&self.path)
    }
}

/// Method and path are UTF-8; both parsers make sure of that.
fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}

impl Request for RequestHead {
    fn method(&self) -> &str {
        text(&self.method)
    }

    fn scheme(&self) -> &str {
        if self.is_secure { "https" } else { "http" }
    }

    fn authority(&self) -> &str {
        text(&self.authority)
    }

    fn path(&self) -> &str {
        let path = self.path_and_query();
        path.split_once('?').map_or(path, |(path, _)| path)
    }

    fn query(&self) -> Option<&str> {
        self.path_and_query().split_once('?').map(|(_, query)| query)
    }

    fn header(&self, name: &str) -> Option<&[u8]> {
        match name {
            // HTTP/2 has no such header.
            "host" if !self.authority.is_empty() => Some(&self.authority),
            name => self.headers.get(name),
        }
    }

    fn has_line(&self, name: &str, holds: &dyn Fn(&[u8]) -> bool) -> bool {
        match name {
            "host" => self.header(name).is_some_and(holds),
            name => self.headers.values(name).any(holds),
        }
    }

    fn merged_header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        match name {
            "host" => self.header(name).map(Cow::Borrowed),
            name => self.headers.merged(name),
        }
    }
}

/// The head of a response.
#[derive(Debug, Clone)]
pub(crate) struct ResponseHead {
    pub(crate) status: u16,
    /// The words after the status. Empty in HTTP/2.
    pub(crate) reason: Bytes,
    pub(crate) headers: Headers,
    pub(crate) length: Length,
    /// The protocol that the connection changes to.
    pub(crate) upgrade: Option<Bytes>,
}

impl ResponseHead {
    /// An answer of this process.
    pub(crate) fn new(status: u16, length: usize) -> Self {
        let mut headers = Headers::with_capacity(4);
        headers.set("content-length", length.to_string());

        Self {
            status,
            reason: Bytes::new(),
            headers,
            length: Length::of(length as u64),
            upgrade: None,
        }
    }

    pub(crate) fn is_informational(&self) -> bool {
        (100..200).contains(&self.status) && self.status != 101
    }
}

/// A part of a body.
#[derive(Debug, Clone)]
pub(crate) enum Frame {
    Data(Bytes),
    /// Headers after the body. They are the last part.
    Trailers(Headers),
}

/// A header name in lower case and with `-` for `_`. Some servers do not tell such names apart.
pub(crate) fn folded(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter().map(|byte| match byte {
        b'_' => b'-',
        _ => byte.to_ascii_lowercase(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&str, &str)]) -> Headers {
        Headers::copied(|| {
            fields
                .iter()
                .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
        })
    }

    #[test]
    fn changes_keep_the_order_and_case_of_other_headers() {
        let mut found = headers(&[("X-A", "1"), ("B", "2"), ("x-a", "3"), ("C", "4")]);
        found.apply(&HeaderChanges {
            set: vec![("x-A".into(), "new".into()), ("D".into(), "5".into())],
            add: vec![("B".into(), "6".into())],
            remove: vec!["c".into()],
            templates: Vec::new(),
        });
        let expected = headers(&[("X-A", "new"), ("B", "2"), ("D", "5"), ("B", "6")]);
        assert!(found.iter().eq(expected.iter()), "{found:?}");
        assert_eq!(found.get("b"), Some(&b"2"[..]));
        assert_eq!(found.merged("b").as_deref(), Some(&b"2,6"[..]));
    }
}
