//! One call as the access log and `tombolo tap` show it. It has no query, no header and no body, because they can contain secrets.

mod json;

use std::borrow::Cow;
use std::fmt;
use std::net::SocketAddr;

use jiff::fmt::temporal::DateTimePrinter;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::{ClusterId, ServiceKey};

use crate::call::{Details, Direction, Labels, Measurements};
use crate::reporter::Reporter;
use crate::trace::Span;

/// Longest method, authority or path in an entry, bytes.
const TEXT_MAX: usize = 1_024;

const MILLISECONDS: DateTimePrinter = DateTimePrinter::new().precision(Some(3));

/// A call that has ended. Parts that are not known are left out.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry<'a> {
    /// When it began (RFC 3339).
    pub time: String,
    /// `outbound` in the sidecar of the caller, `inbound` in that of the service.
    pub direction: Cow<'a, str>,
    /// `http`, `grpc`, `tcp` or `udp`.
    pub protocol: Cow<'a, str>,
    /// The cluster of the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<ClusterId>,
    /// The caller, as `NAMESPACE/ACCOUNT`.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub caller: String,
    /// The same for a caller without a sidecar, as its gateway has found it by its address.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub by_address: String,
    /// The address of the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<SocketAddr>,
    /// The called service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceKey>,
    /// The called port.
    pub port: u16,
    /// The method of a request.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub method: Cow<'a, str>,
    /// Its host and port.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub authority: Cow<'a, str>,
    /// Its path.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub path: Cow<'a, str>,
    /// The status that the client got. 499: it went away before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The status of a gRPC call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<u8>,
    /// How long it took.
    pub duration_ms: f64,
    /// Bytes from the client.
    pub request_bytes: u64,
    /// Bytes to the client.
    pub response_bytes: u64,
    /// What protected it.
    pub security: Security,
    /// The cluster that served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<ClusterId>,
    /// The endpoint that answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<SocketAddr>,
    /// Its version.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub version: Cow<'a, str>,
    /// The route or the access rule that decided.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub decided_by: Cow<'a, str>,
    /// Tries after the first one.
    pub retries: u32,
    /// The tries that failed.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub failed_tries: Cow<'a, [String]>,
    /// Why the sidecar answered or ended the call itself.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub reason: Cow<'a, str>,
    /// The trace, if the call is part of one.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub trace_id: String,
}

impl<'a> Entry<'a> {
    pub(crate) fn new(
        reporter: &Reporter,
        labels: &'a Labels,
        measured: &Measurements,
        details: &'a Details,
        span: Option<Span>,
    ) -> Self {
        let here = Some(reporter.cluster.clone());
        let own = reporter
            .own
            .as_ref()
            .map(|(namespace, own)| (namespace.as_str(), own.account.as_str()));
        let (direction, from, caller, to) = match labels.direction {
            Direction::Outbound => ("outbound", here, own, labels.cluster.clone()),
            Direction::Inbound => ("inbound", labels.cluster.clone(), labels.calling_account(), here),
        };
        let text = |bytes: &'a [u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_MAX)]);
        let [method, authority, target] = &details.head;
        let path = target
            .split(|byte| matches!(byte, b'?' | b'#'))
            .next()
            .unwrap_or_default();
        // A password can precede the host.
        let authority = authority.rsplit(|byte| *byte == b'@').next().unwrap_or_default();
        let time = jiff::Timestamp::try_from(details.began).unwrap_or_default();
        Self {
            time: MILLISECONDS.timestamp_to_string(&time),
            direction: direction.into(),
            protocol: labels.protocol.as_str().into(),
            from,
            caller: caller
                .map(|(namespace, account)| [namespace, "/", account].concat())
                .unwrap_or_default(),
            by_address: details
                .by_address
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            client: Some(details.client),
            service: labels.service.clone(),
            port: details.port,
            method: text(method),
            authority: text(authority),
            path: text(path),
            status: labels.protocol.is_request().then_some(labels.status),
            grpc_status: labels.grpc_status,
            duration_ms: measured.took.as_micros() as f64 / 1e3,
            request_bytes: measured.request_bytes,
            response_bytes: measured.response_bytes,
            security: labels.security,
            to,
            endpoint: details.endpoint,
            version: labels.version.as_deref().unwrap_or_default().into(),
            decided_by: match labels.rule {
                Some(_) => labels.route().into(),
                None => Cow::Borrowed(&details.access_rule),
            },
            retries: details.tries.saturating_sub(1),
            failed_tries: Cow::Borrowed(&details.failed_tries),
            reason: Cow::Borrowed(&details.reason),
            trace_id: span
                .map(|span| format!("{:032x}", span.trace))
                .unwrap_or_default(),
        }
    }

    pub(crate) fn into_owned(self) -> Entry<'static> {
        let own = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        Entry {
            direction: own(self.direction),
            protocol: own(self.protocol),
            method: own(self.method),
            authority: own(self.authority),
            path: own(self.path),
            version: own(self.version),
            decided_by: own(self.decided_by),
            failed_tries: Cow::Owned(self.failed_tries.into_owned()),
            reason: own(self.reason),
            ..self
        }
    }
}

impl Entry<'static> {
    /// Reads a line of either format. What a log viewer has put before it is skipped. Of a text line, only the parts that describe the
    /// request and its status are read.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let json = line
            .find('{')
            .and_then(|start| serde_json::from_str::<Self>(&line[start..]).ok());
        json.or_else(|| Self::parse_text(line))
            .filter(|entry| !entry.direction.is_empty())
    }

    fn parse_text(line: &str) -> Option<Self> {
        let mut words = line
            .split_whitespace()
            .skip_while(|word| !["outbound", "inbound"].contains(word));
        let direction = words.next()?;
        let method = words.next()?;
        let target = words.next()?;
        let (authority, path) = target.split_at(target.find('/').unwrap_or(target.len()));
        let status = words.next()?.parse().ok();
        let fields: Vec<(&str, &str)> = words.filter_map(|word| word.split_once('=')).collect();
        let field = |name: &str| {
            fields
                .iter()
                .find(|(own, _)| *own == name)
                .map(|(_, value)| *value)
        };
        let (service, port) = field("service")?.rsplit_once(':')?;
        Some(Self {
            direction: direction.to_owned().into(),
            from: field("from").and_then(|cluster| cluster.parse().ok()),
            caller: field("caller").unwrap_or_default().to_owned(),
            by_address: field("by_address").unwrap_or_default().to_owned(),
            service: service.parse().ok(),
            port: port.parse().ok()?,
            method: status.map_or("", |_| method).to_owned().into(),
            authority: status.map_or("", |_| authority).to_owned().into(),
            path: path.to_owned().into(),
            status,
            decided_by: field("decided_by")
                .unwrap_or_default()
                .trim_matches('"')
                .to_owned()
                .into(),
            ..Self::default()
        })
    }
}

/// Text of a client as one word: what is not visible ASCII is percent-encoded.
struct Word<'a>(&'a str);

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const INVISIBLE: &AsciiSet = &CONTROLS.add(b' ');
        utf8_percent_encode(self.0, INVISIBLE).fmt(f)
    }
}

/// `TIME DIRECTION METHOD HOST/PATH STATUS DURATION NAME=VALUE…`
impl fmt::Display for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", Word(&self.time), Word(&self.direction))?;
        match self.status {
            Some(status) => write!(
                f,
                "{} {}{} {status}",
                Word(&self.method),
                Word(&self.authority),
                Word(&self.path)
            )?,
            None => write!(f, "{} - -", Word(&self.protocol))?,
        }
        write!(f, " {:.1}ms", self.duration_ms)?;
        let mut field = |name: &str, value: Option<&dyn fmt::Display>| {
            value.map_or(Ok(()), |value| write!(f, " {name}={value}"))
        };
        let service: &dyn fmt::Display = self.service.as_ref().map_or(&"-", |service| service);
        field("service", Some(&format_args!("{service}:{}", self.port)))?;
        field("grpc_status", shown(&self.grpc_status))?;
        field("from", shown(&self.from))?;
        field("caller", shown(&word(&self.caller)))?;
        field("by_address", shown(&word(&self.by_address)))?;
        field("client", shown(&self.client.filter(|_| self.caller.is_empty())))?;
        field("to", shown(&self.to))?;
        field("endpoint", shown(&self.endpoint))?;
        field("version", shown(&word(&self.version)))?;
        field(
            "bytes",
            Some(&format_args!("{}/{}", self.request_bytes, self.response_bytes)),
        )?;
        field("trace_id", shown(&word(&self.trace_id)))?;
        let failed = self
            .failed_tries
            .iter()
            .map(|failed| ("failed_try", failed.as_str()));
        let texts = [("decided_by", &*self.decided_by), ("reason", &*self.reason)]
            .into_iter()
            .chain(failed);
        texts
            .filter(|(_, text)| !text.is_empty())
            .try_for_each(|(name, text)| write!(f, " {name}={text:?}"))
    }
}

fn shown<T: fmt::Display>(value: &Option<T>) -> Option<&dyn fmt::Display> {
    value.as_ref().map(|value| value as _)
}

fn word(text: &str) -> Option<Word<'_>> {
    (!text.is_empty()).then_some(Word(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{MEASURED, details, observer, outbound};

    #[test]
    fn both_formats_can_be_read_again() {
        let labels = outbound();
        let details = details("/cart?token=secret");
        let entry = Entry::new(&observer().reporter, &labels, &MEASURED, &details, None);
        let text = "2023-11-14T22:13:20.250Z outbound GET cart:8080/cart 200 2.5ms service=shop/cart:8080 from=east caller=shop/front \
                    to=west endpoint=10.1.0.7:80 bytes=10/2000 decided_by=\"HTTPRoute/shop/canary/rules[0]\" \
                    failed_try=\"10.1.0.6:80: the backend answered 503\"";
        assert_eq!(entry.to_string(), text);
        let json = serde_json::to_string(&entry).unwrap();
        assert!(!json.contains("secret"), "{json}");
        assert_eq!(Entry::parse(&format!("[pod/web] {json}")).as_ref(), Some(&entry));
        let read = Entry::parse(&format!("[pod/web] {text}")).unwrap();
        let request = |entry: Entry<'_>| {
            let Entry {
                from,
                caller,
                service,
                port,
                method,
                authority,
                path,
                status,
                decided_by,
                ..
            } = entry;
            format!(
                "{from:?} {caller} {service:?} {port} {method} {authority} {path} {status:?} {decided_by}"
            )
        };
        assert_eq!(request(read), request(entry));
        for other in ["", "{}", "GET /", r#"{"level":"INFO"}"#] {
            assert_eq!(Entry::parse(other), None, "{other}");
        }
    }

    #[test]
    fn a_caller_that_is_known_by_its_address_has_a_field_of_its_own() {
        let mut details = details("/cart");
        details.by_address = Some(std::sync::Arc::new("jobs/report".parse().unwrap()));
        let labels = outbound();
        let entry = Entry::new(&observer().reporter, &labels, &MEASURED, &details, None);
        let mut json = Vec::new();
        entry.write_json(&mut json).unwrap();
        for line in [entry.to_string(), String::from_utf8(json).unwrap()] {
            assert_eq!(Entry::parse(&line).unwrap().by_address, "jobs/report", "{line}");
        }
    }

    #[test]
    fn a_client_cannot_forge_a_line_or_leave_a_password() {
        let mut details = details("/a from=x\n\u{1b}[2J");
        details.head[1] = "user:secret@cart".into();
        let text = Entry::new(&observer().reporter, &outbound(), &MEASURED, &details, None).to_string();
        assert!(text.contains(" GET cart/a%20from=x%0A%1B[2J 200 "), "{text}");
    }
}
