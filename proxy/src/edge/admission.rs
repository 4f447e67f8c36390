//! Checks the tokens and access rules that select a Gateway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_traffic::access::{Denial, Peer, Rules};
use tombolo_traffic::token::Tokens;

use super::{Connection, GatewayState};
use crate::access::{Call, Rejection};
use crate::codec::message::RequestHead;
use crate::http::answer::{self, LocalResponse};
use crate::policies::PolicySet;
use crate::upstream::Upstream;

/// The policy of each port of a Gateway that is in use.
#[derive(Debug, Default)]
pub(super) struct Policies(Mutex<BTreeMap<u16, Arc<Policy>>>);

#[derive(Debug)]
struct Policy {
    compiled: Arc<PolicySet>,
    access: Rules,
    tokens: Tokens,
}

/// Admits a flow without HTTP.
pub(super) fn connection(
    upstream: &Upstream,
    served: &GatewayState,
    connection: &Connection,
) -> Result<(), Rejection> {
    let call = call(upstream, connection, connection.client);
    let checked = policy(upstream, served, connection).and_then(|policy| check(&call, &policy, None));
    checked.inspect_err(|rejection| call.report(rejection, true))
}

/// Admits a request of `client`, and changes its head as the policies for tokens want.
pub(super) fn request(
    upstream: &Upstream,
    (served, connection): (&GatewayState, &Connection),
    client: SocketAddr,
    head: &mut RequestHead,
) -> Result<(), Box<LocalResponse>> {
    let mut call = call(upstream, connection, client);
    let checked = policy(upstream, served, connection).and_then(|policy| {
        let checked = policy.tokens.check(&*head, upstream.process.now_unix());
        let checked = checked.map_err(|(invalid, object)| {
            let reason = format!("{}: {invalid}", Denial::Token.as_str());
            Rejection::new(Denial::Token, reason, object.to_string().into())
        })?;
        call.token = checked.claims;
        head.headers.apply(&checked.changes);
        if let Some(name) = checked.removed_parameter {
            head.remove_parameter(&name);
        }
        check(&call, &policy, Some(head))
    });
    checked.map_err(|rejection| {
        call.report(&rejection, true);
        let is_token = rejection.why == Some(Denial::Token);
        let mut answer = answer::error(head, if is_token { 401 } else { 403 }, &rejection.to_string());
        if is_token {
            // RFC 6750 §3.
            (answer.head.headers).set("www-authenticate", r#"Bearer error="invalid_token""#);
        }
        answer.into()
    })
}

fn check(call: &Call<'_>, policy: &Policy, request: Option<&RequestHead>) -> Result<(), Rejection> {
    call.check(&policy.access, request)?;
    call.audit(&policy.access, request);
    Ok(())
}

fn call<'c>(upstream: &'c Upstream, connection: &'c Connection, client: SocketAddr) -> Call<'c> {
    Call {
        telemetry: &upstream.telemetry,
        name: None,
        peer: &Peer::Nobody,
        token: None,
        client,
        to: SocketAddr::new(connection.local.ip(), connection.gateway.port),
        service: Some(&connection.gateway),
        asks_authorizers: false,
    }
}

fn policy(
    upstream: &Upstream,
    served: &GatewayState,
    connection: &Connection,
) -> Result<Arc<Policy>, Rejection> {
    let compiled = upstream.process.policies().ok_or_else(Rejection::rules_unknown)?;
    let (port, mut known) = (connection.gateway.port, served.policies.0.lock());
    if let Some(policy) = known
        .get(&port)
        .filter(|old| Arc::ptr_eq(&old.compiled, &compiled))
    {
        return Ok(Arc::clone(policy));
    }
    let workload = served.gateway.workload(port);
    let policy = Arc::new(Policy {
        access: compiled.policies.access(&workload),
        tokens: compiled.policies.tokens(&workload),
        compiled,
    });
    known.insert(port, Arc::clone(&policy));
    Ok(policy)
}
