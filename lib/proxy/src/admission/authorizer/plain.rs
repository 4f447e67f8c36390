//! The question to an authorizer that is an HTTP request, and what its response means. oauth2-proxy and
//! Authelia are asked in this way.

use std::net::IpAddr;

use bytes::Bytes;
use tombolo_traffic::Request;
use tombolo_traffic::access::HttpCheck;
use tombolo_wire::authorizer::AppendAction;

use super::decision::{Changes, Decision, is_framing};
use crate::codec::message::{Headers, RequestHead, ResponseHead};
use crate::http::HeaderChange;
use crate::http::answer;

/// Marks a question, so that it causes no further one.
pub(super) const QUESTION_HEADER: &str = "x-tombolo-question";

/// The head of `request` without its body. The headers `X-Forwarded-*` describe the request of `client`.
pub(super) fn question(check: &HttpCheck, request: &RequestHead, client: IpAddr) -> RequestHead {
    let mut headers = request.headers.clone();
    headers.retain(|name| !is_own(name) && !name.eq_ignore_ascii_case(b"expect"));

    let cookies: Vec<&[u8]> = request.headers.values("cookie").collect();
    if cookies.len() > 1 {
        headers.set("cookie", cookies.join(&b"; "[..]));
    }

    headers.set("host", &request.authority);
    headers.set("x-forwarded-for", client.to_canonical().to_string());
    headers.set("x-forwarded-method", &request.method);
    headers.set("x-forwarded-proto", request.scheme());
    headers.set("x-forwarded-host", &request.authority);
    headers.set("x-forwarded-uri", &request.path);
    headers.set(QUESTION_HEADER, "1");

    let (method, path) = match &check.path {
        Some(path) => ("GET".into(), Bytes::copy_from_slice(path.as_bytes())),
        None if request.is("CONNECT") => ("GET".into(), "/".into()),
        None => (request.method.clone(), request.path.clone()),
    };
    if method != "GET" {
        headers.set("content-length", "0");
    }

    RequestHead {
        method,
        path,
        authority: request.authority.clone(),
        headers,
        ..RequestHead::default()
    }
}

/// # Errors
/// The authorizer has failed.
pub(super) fn decision(check: &HttpCheck, head: &ResponseHead, body: Bytes) -> Result<Decision, String> {
    match head.status {
        200..300 => Ok(Decision::Allowed(Changes {
            request: select_headers(&head.headers, &check.backend_headers),
            response: select_headers(&head.headers, &check.response_headers),
            ..without_answer(check)
        })),
        300..500 => {
            let mut answer = answer::plain(head.status, body);
            let headers = &mut answer.head.headers;
            headers.remove("content-type");
            for (name, value) in head.headers.iter_owned().filter(|(name, _)| !is_own(name)) {
                headers.push(Bytes::copy_from_slice(name), value);
            }
            Ok(Decision::Denied(Some(answer)))
        }
        status => Err(format!("it answers with the status {status}")),
    }
}

/// Removes the headers that only the authorizer may write.
pub(super) fn without_answer(check: &HttpCheck) -> Changes {
    let names = check.backend_headers.iter().filter(|name| !is_framing(name));
    Changes {
        removed: names.cloned().collect(),
        ..Changes::default()
    }
}

fn select_headers(headers: &Headers, names: &[String]) -> Vec<HeaderChange> {
    let found = headers.iter_owned().filter_map(|(name, value)| {
        let wanted = names
            .iter()
            .find(|wanted| wanted.as_bytes().eq_ignore_ascii_case(name))?;
        (!is_framing(wanted)).then(|| HeaderChange {
            name: wanted.clone(),
            value,
            action: AppendAction::AppendIfExistsOrAdd,
        })
    });
    found.collect()
}

/// Whether each message has its own value of the header.
fn is_own(name: &[u8]) -> bool {
    is_framing(&String::from_utf8_lossy(name))
}
