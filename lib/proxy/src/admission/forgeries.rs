//! Removes the headers that only an authorizer may write.
//!
//! An application believes such a header on all its paths, also on those about which the authorizer is not asked.

use bytes::Bytes;
use tombolo_traffic::access::Rules;

use super::Checks;
use super::authorizer::{is_framing, is_spelling_of};
use crate::access::Call;
use crate::codec::message::RequestHead;

/// The headers that authorizers have written into a request, each with its value.
pub(crate) type Written = Vec<(String, Bytes)>;

/// Removes all of them, from a request about which no authorizer is asked.
pub(crate) fn remove_all(access: &Rules, head: &mut RequestHead) {
    for header in reserved(access) {
        head.headers.retain(|name| !is_spelling_of(name, header));
    }
}

impl Checks<'_> {
    /// Removes those that no authorizer is about to replace. That one may need the client's value.
    pub(super) fn remove_forgeries(self, call: &Call<'_>, head: &mut RequestHead) {
        let is_present = |header: &&str| head.headers.iter().any(|(name, _)| is_spelling_of(name, header));
        let mut present: Vec<&str> = reserved(self.access).filter(is_present).collect();
        if present.is_empty() {
            return;
        }

        let due = self.access.authorizers(&call.caller(), call.facts(Some(head)));
        let checks = due.iter().filter_map(|(_, authorizer)| authorizer.http.as_ref());
        for replaced in checks.flat_map(|check| &check.backend_headers) {
            present.retain(|header| header != replaced);
        }

        for header in present {
            let genuine = self.genuine_values(header, head);
            head.headers.retain(|name| !is_spelling_of(name, header));
            for value in genuine {
                head.headers
                    .push(Bytes::copy_from_slice(header.as_bytes()), value);
            }
        }
    }

    /// The values of `header` that come from a valid token, or from an authorizer of the Gateway.
    fn genuine_values(self, header: &str, head: &RequestHead) -> Vec<Bytes> {
        let of_gateway = self
            .passed_tokens
            .iter()
            .flat_map(|passed| passed.tokens.own_headers());
        let is_of_token =
            (self.tokens.own_headers().chain(of_gateway)).any(|own| own.eq_ignore_ascii_case(header));
        let is_written = |value: &[u8]| {
            let mut written = self.written.iter();
            written.any(|(name, own)| name.eq_ignore_ascii_case(header) && own == value)
        };

        let values = head.headers.values(header);
        values
            .filter(|value| is_of_token || is_written(value))
            .map(Bytes::copy_from_slice)
            .collect()
    }
}

fn reserved(access: &Rules) -> impl Iterator<Item = &str> {
    let names = access.reserved_headers().iter().map(String::as_str);
    names.filter(|name| !is_framing(name))
}
