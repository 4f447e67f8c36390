//! What an authorizer has decided, in any protocol.

use bytes::Bytes;
use tombolo_traffic::Request;

use crate::codec::message::RequestHead;
use crate::http::HeaderChange;
use crate::http::answer::LocalResponse;

/// Headers that frame a message. An authorizer cannot change them.
const FRAMING: [&str; 7] = [
    "host",
    "content-length",
    "transfer-encoding",
    "connection",
    "keep-alive",
    "upgrade",
    "te",
];

/// What an authorizer has decided.
#[derive(Debug)]
pub(super) enum Decision {
    Allowed(Changes),
    /// With the answer for the client, if the authorizer has one.
    Denied(Option<LocalResponse>),
}

/// What an authorizer changes of a request that it allows, and of the response.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(super) removed: Vec<String>,
    pub(super) request: Vec<HeaderChange>,
    /// Query parameters, each with its new value.
    pub(super) parameters: Vec<(String, Option<String>)>,
    pub(crate) response: Vec<HeaderChange>,
}

impl Changes {
    /// Whether the authorizer writes or removes this header of the request.
    pub(crate) fn has_header(&self, name: &str) -> bool {
        let written = self.request.iter().map(|change| &change.name);
        written
            .chain(&self.removed)
            .any(|own| own.eq_ignore_ascii_case(name))
    }

    /// The headers that the authorizer writes into the request.
    pub(crate) fn written(&self) -> impl Iterator<Item = (String, Bytes)> {
        self.request
            .iter()
            .map(|change| (change.name.clone(), change.value.clone()))
    }

    pub(crate) fn has_parameter(&self, name: &str) -> bool {
        self.parameters.iter().any(|(own, _)| own == name)
    }

    pub(crate) fn apply(&self, head: &mut RequestHead) {
        for removed in &self.removed {
            head.headers.retain(|name| !is_spelling_of(name, removed));
        }
        self.request
            .iter()
            .for_each(|change| change.apply(&mut head.headers));

        for (name, value) in &self.parameters {
            head.remove_parameter(name);

            if let Some(value) = value {
                let separator = if head.query().is_some() { "&" } else { "?" };
                head.path = [
                    &head.path,
                    separator.as_bytes(),
                    name.as_bytes(),
                    b"=",
                    value.as_bytes(),
                ]
                .concat()
                .into();
            }
        }
    }
}

/// Whether a server may read `name` as `header`. CGI reads `_` as `-`, PHP also `.`, and lighttpd every other sign.
pub(crate) fn is_spelling_of(name: &[u8], header: &str) -> bool {
    let folded = |byte: &u8| byte.is_ascii_alphanumeric().then(|| byte.to_ascii_lowercase());
    name.len() == header.len() && name.iter().map(folded).eq(header.as_bytes().iter().map(folded))
}

pub(crate) fn is_framing(name: &str) -> bool {
    name.starts_with(':') || FRAMING.iter().any(|own| own.eq_ignore_ascii_case(name))
}
