//! Decides whether a request may reach the application behind this sidecar: mTLS, token, authorizers, access rules, rate limits.

use std::sync::Arc;

use bytes::Bytes;
use tombolo_observability::call::Cause;
use tombolo_traffic::Request;

use super::Context;
use crate::access::{Denied, Incoming};
use crate::calls::Decided;
use crate::http::answer::{self, LocalAnswer};
use crate::http::authorizer::{self, Changes};
use crate::http::inbound::Terms;
use crate::http::message::{Length, RequestHead};
use crate::http::record::RequestRecord;
use crate::route::Application;

const AUTHORIZATION: &str = "authorization";

/// Applications trust this header to name the caller, so only the sidecar may write it.
const CLIENT_CERT: &str = "x-forwarded-client-cert";

/// CGI and its relatives read this name as the same one.
const CLIENT_CERT_OF_CGI: &str = "x_forwarded_client_cert";

/// The caller may belong to others, so an answer names no rule.
const DENIED: &str =
    "the access rules of the service deny this request; the log of its sidecar names the rule";

/// Admits the request, and returns what authorizers change.
pub(super) async fn admit(
    context: &Context,
    head: &mut RequestHead,
    application: &Application,
    record: &mut RequestRecord<'_>,
) -> Result<Vec<Changes>, Box<LocalAnswer>> {
    let is_authenticated = context.caller.is_authenticated();
    let terms = application.requests.terms(&context.proxy);
    let terms = terms.as_deref();
    let mut changes = Vec::new();
    head.headers.remove(CLIENT_CERT);
    head.headers.remove(CLIENT_CERT_OF_CGI);
    if let Some(caller) = &context.client_cert {
        head.headers.push(CLIENT_CERT.into(), caller.clone());
    }
    let is_probe = !is_authenticated && is_probe(head, &application.open_paths);
    if !is_probe {
        let service = terms.and_then(Terms::service);
        let decided = record.decided.insert(Decided::request(service, &head.method));
        let is_strict = terms.is_some_and(|terms| terms.is_strict);
        if !is_authenticated && (!application.accepts_plain_text() || is_strict) {
            let reason = "this workload accepts only mTLS; give the caller a sidecar";
            return Err(answer::error(head, 403, reason).into());
        }
        if terms.is_some_and(|terms| !terms.access.is_empty()) && !head.has_valid_host() {
            let reason = "the host of the request is not valid, so the access rules cannot be checked";
            return Err(answer::error(head, 400, reason).into());
        }
        if terms.is_some_and(Terms::checks_requests)
            && head.is("CONNECT")
            && !context.http2
            && head.length != Length::Empty
        {
            return Err(answer::error(head, 400, "a CONNECT must not have a body").into());
        }
        changes = permit(context, (application, terms), head, &mut decided.rule).await?;
    }
    // Others call the path of a probe too, often `/`. Their requests count.
    let is_kubelet =
        is_probe && (head.header("user-agent")).is_some_and(|name| name.starts_with(b"kube-probe/"));
    if let Some(terms) = terms.filter(|_| !is_kubelet) {
        terms.admit(&context.proxy, head, &context.caller, context.client.ip())?;
    }
    if let Some(decided) = &mut record.decided {
        decided.is_refused = false;
    }
    Ok(changes)
}

/// Checks the token, then asks authorizers and rules. Each step sees what the one before has changed. `rule` becomes the one that decides.
async fn permit(
    context: &Context,
    (application, terms): (&Application, Option<&Terms>),
    head: &mut RequestHead,
    rule: &mut Box<str>,
) -> Result<Vec<Changes>, Box<LocalAnswer>> {
    let mut call = Incoming::connection(&context.proxy, application, &context.caller, context.client);
    let mut refuse = |call: &Incoming<'_>, denied: &Denied, answer: LocalAnswer| {
        call.report(denied, true);
        rule.clone_from(&denied.rule);
        Box::new(answer)
    };
    let terms =
        terms.ok_or_else(|| refuse(&call, &Denied::rules_unknown(), answer::error(head, 403, DENIED)))?;
    let checked = call.about(head).check_token(&terms.tokens).map_err(|denied| {
        let mut answer = answer::error(head, 401, &denied.reason);
        // RFC 6750 §3.
        answer
            .head
            .headers
            .set("www-authenticate", r#"Bearer error="invalid_token""#);
        refuse(&call, &denied, answer)
    })?;
    call.token = checked.claims;
    // Authorizers get the token even if the application does not.
    let token = call
        .token
        .as_ref()
        .and_then(|_| head.headers.get(AUTHORIZATION).map(Bytes::copy_from_slice));
    head.headers.apply(&checked.changes);
    let removed = token.filter(|_| head.headers.get(AUTHORIZATION).is_none());
    if let Some(token) = &removed {
        head.headers.push(AUTHORIZATION.into(), token.clone());
    }
    if let Some(name) = checked.removed_parameter {
        head.remove_parameter(&name);
    }
    let asked = authorizer::ask_all(&call.about(head), &terms.access, context.http2)
        .await
        .map_err(|refused| {
            let answer = match refused.answer {
                Some(answer) if !head.is_grpc() => answer,
                Some(answer) if answer.head.status == 401 => answer::error(head, 401, DENIED),
                _ => answer::error(head, 403, DENIED),
            };
            refuse(&call, &refused.denied, answer.because(Cause::Authorizer))
        })?;
    if removed.is_some() {
        head.headers.remove(AUTHORIZATION);
    }
    asked.changes.iter().for_each(|changes| changes.apply(head));
    let call = call.about(head);
    let allowing = call
        .check(&terms.access)
        .map_err(|denied| refuse(&call, &denied, answer::error(head, 403, DENIED)))?;
    *rule = if allowing.is_empty() { asked.rule } else { allowing };
    call.observe(&terms.access);
    Ok(asked.changes)
}

/// Whether the request is like one of the kubelet's probes: a GET without a body, or a gRPC health check.
fn is_probe(head: &RequestHead, paths: &[Arc<str>]) -> bool {
    const GRPC_HEALTH: &str = "/grpc.health.v1.Health/Check";
    let is_get = head.is("GET") && head.length == Length::Empty && head.upgrade.is_none();
    let is_check = head.is("POST") && head.path() == GRPC_HEALTH;
    (is_get || is_check) && paths.iter().any(|path| **path == *head.path())
}
