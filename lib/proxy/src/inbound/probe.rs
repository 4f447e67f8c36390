//! The kubelet's probes and hooks. They have neither mTLS nor a token, so anyone can send such a request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tombolo_traffic::Request;

use crate::codec::Version;
use crate::codec::message::{Length, REASON_HEADER, RequestHead, ResponseHead};
use crate::http::answer::{self, LocalResponse};

/// The kubelet sends at most so many requests for a probe that redirects.
pub(super) const REQUESTS_MAX: usize = 10;

/// How long a port with a gRPC probe waits for a client's first bytes: the kubelet's default timeout. A gRPC server speaks first, so a
/// late probe would otherwise count as a plain TCP call.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

const GRPC_HEALTH: &str = "/grpc.health.v1.Health/Check";

/// With these headers, common frameworks see another caller, method or path, or redirect to another path.
const OVERRIDES: [&str; 10] = [
    "referer",
    "x-forwarded-client-cert",
    "x-forwarded-host",
    "x-forwarded-prefix",
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
    "x-original-url",
    "x-rewrite-url",
    "x-script-name",
];

/// An HTTP or gRPC request that the kubelet sends to a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    port: u16,
    scheme: Scheme,
    /// Path and query, as the kubelet sends them.
    target: Arc<str>,
}

/// Whether the kubelet uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
}

/// What a request that matches a probe is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeKind {
    Http,
    Grpc,
}

impl Probe {
    /// Reads a line of [`tombolo_clusterset::mesh::PROBES_VARIABLE`]. None if it has no path.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let (port, written) = line.trim().split_once(' ')?;
        let (port, scheme) = match port.strip_suffix("/https") {
            Some(port) => (port, Scheme::Https),
            None => (port, Scheme::Http),
        };

        Some(Self {
            port: port.parse().ok()?,
            scheme,
            target: request_target(after_host(written.trim())).into(),
        })
    }

    /// The port of the application.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn is_grpc(&self) -> bool {
        &*self.target == GRPC_HEALTH
    }

    pub(super) fn is_https(&self) -> bool {
        self.scheme == Scheme::Https
    }
}

/// Whether the request is like one of `probes`: a GET without a body, or a gRPC health check.
pub(super) fn kind(
    head: &RequestHead,
    version: Version,
    scheme: Scheme,
    probes: &[Probe],
) -> Option<ProbeKind> {
    let has_target = probes
        .iter()
        .any(|probe| probe.scheme == scheme && probe.target.as_bytes() == head.path);
    if !has_target || !head.prefix.is_empty() || head.upgrade.is_some() {
        return None;
    }

    if head.path == GRPC_HEALTH {
        (head.is("POST") && head.is_grpc() && version == Version::Http2).then_some(ProbeKind::Grpc)
    } else {
        (head.is("GET") && head.length == Length::Empty).then_some(ProbeKind::Http)
    }
}

/// Whether the request says that it is from the kubelet. A probe can have another `User-Agent`.
pub(super) fn names_kubelet(head: &RequestHead) -> bool {
    head.header("user-agent")
        .is_some_and(|name| name.starts_with(b"kube-probe/") || name.starts_with(b"kube-lifecycle/"))
}

/// Removes the headers that could turn a probe into another request. CGI reads `_` as `-`.
pub(super) fn remove_overrides(head: &mut RequestHead) {
    head.headers.retain(|name| {
        let name = String::from_utf8_lossy(name).replace('_', "-");
        !OVERRIDES.iter().any(|known| name.eq_ignore_ascii_case(known))
    });
}

/// The path and query to which `response` redirects, if they are on the same host and port.
pub(super) fn redirect(scheme: Scheme, request: &RequestHead, response: &ResponseHead) -> Option<Bytes> {
    if !matches!(response.status, 301..=303 | 307 | 308) {
        return None;
    }

    let location = str::from_utf8(response.headers.get("location")?).ok()?;
    let host = str::from_utf8(&request.authority).ok()?;
    resolve(scheme, host, request.path(), location).map(Bytes::from)
}

/// The answer for a request that passes only as a probe.
pub(super) fn status_only(status: u16) -> LocalResponse {
    let mut answer = answer::plain(status, Bytes::new());
    let reason = "this request passes only as a probe, so it gets only the status";
    answer.head.headers.set(REASON_HEADER, reason);

    answer
}

/// Resolves `location` against `{scheme}://{host}{path}` (RFC 3986 §5.2). None if it leads elsewhere.
fn resolve(scheme: Scheme, host: &str, path: &str, location: &str) -> Option<String> {
    let (prefix, default_port) = match scheme {
        Scheme::Http => ("http://", ":80"),
        Scheme::Https => ("https://", ":443"),
    };
    let host = host.trim_end_matches(default_port);
    let is_same_host = |other: &str| other.trim_end_matches(default_port).eq_ignore_ascii_case(host);

    let (new_path, query) = split_before(location, &['?', '#']);
    let with_host = new_path
        .strip_prefix(prefix)
        .or_else(|| new_path.strip_prefix("//"));

    let merged = match with_host.map(|rest| split_before(rest, &['/'])) {
        Some((new_host, rest)) => is_same_host(new_host).then(|| rest.to_owned())?,
        None if split_before(new_path, &['/']).0.contains(':') => return None,
        None if new_path.is_empty() => path.to_owned(),
        None if new_path.starts_with('/') => new_path.to_owned(),
        None => format!("{}/{new_path}", path.rsplit_once('/')?.0),
    };

    let mut segments = Vec::new();
    for segment in merged.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    if matches!(merged.rsplit('/').next(), Some("." | "..")) {
        segments.push("");
    }

    Some(request_target(&(segments.join("/") + query)))
}

/// What follows the first slash of a probe's path. The kubelet reads `//name` as a host, and replaces it.
fn after_host(written: &str) -> &str {
    let path = match written.strip_prefix("//") {
        Some(rest) if !rest.starts_with('/') => split_before(rest, &['/', '?', '#']).1,
        _ => written,
    };
    path.strip_prefix('/').unwrap_or(path)
}

/// What Go's HTTP client sends for a URL that has `written` after the slash behind its host.
fn request_target(written: &str) -> String {
    let (written, _fragment) = split_before(written, &['#']);
    let (path, query) = split_before(written, &['?']);

    // A path that needs any escape gets more of them.
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !br#""<>\^`{|}"#.contains(&byte);
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let further: &[u8] = match (path.split('%').skip(1).all(is_escape), path.bytes().all(is_plain)) {
        (true, true) => b"",
        (true, false) => b"!'()*[]",
        (false, _) => b"!'()*[]%",
    };

    let mut target = String::from("/");
    for byte in path.bytes() {
        if is_plain(byte) && !further.contains(&byte) {
            target.push(byte.into());
        } else {
            target.extend([format!("%{byte:02X}")]);
        }
    }

    target + &query.replace(' ', "%20")
}

fn split_before<'t>(text: &'t str, marks: &[char]) -> (&'t str, &'t str) {
    text.split_at(text.find(marks).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_has_the_target_that_the_kubelet_sends() {
        for (line, expected) in [
            ("80 /", Some("/")),
            ("80 ready?full=1#top", Some("/ready?full=1")),
            ("80 /a b/ü?c={d}", Some("/a%20b/%C3%BC?c={d}")),
            ("80 /a%2Fb", Some("/a%2Fb")),
            ("80 /100%", Some("/100%25")),
            ("80 /a b[1]", Some("/a%20b%5B1%5D")),
            ("80 //host/a", Some("/a")),
            ("80 ///a", Some("///a")),
            ("443/https /a", Some("/a")),
            ("80", None),
            ("http /", None),
        ] {
            let target = Probe::parse(line).map(|probe| probe.target);
            assert_eq!(target.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn only_redirects_to_the_same_host_and_port_are_followed() {
        for (location, expected) in [
            ("/login?next=/a/../b#c", Some("/login?next=/a/../b")),
            ("live", Some("/health/live")),
            ("../../live/./", Some("/live/")),
            (".", Some("/health/")),
            ("?full=1", Some("/health/ready?full=1")),
            ("http://pod", Some("/")),
            ("//POD:80/a:b", Some("/a:b")),
            ("http://pod:81/", None),
            ("http://pod@other/", None),
            ("https://pod/", None),
        ] {
            let target = resolve(Scheme::Http, "pod:80", "/health/ready", location);
            assert_eq!(target.as_deref(), expected, "{location}");
        }
    }
}
