//! The single checks of a call at the edge. [`super::steps`] has their order for requests.

use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_daemon::connection_limit::source_of;
use tombolo_traffic::ObjectName;
use tombolo_traffic::access::Peer;
use tombolo_traffic::token::Claims;

use super::policy::Policy;
use super::{Connection, Edge, GatewayState};
use crate::access::{Call, Rejection};
use crate::admission::forgeries::Written;
use crate::admission::rate::{self, Sender};
use crate::admission::{Checks, DeniedRequest, PassedTokens};
use crate::codec::Version;
use crate::codec::message::{REASON_HEADER, RequestHead};
use crate::http::HeaderChange;
use crate::http::answer::LocalResponse;

/// Decides about one call.
#[derive(Debug)]
pub(super) struct Admitter<'a> {
    edge: &'a Edge,
    served: &'a GatewayState,
    connection: &'a Connection,
    call: Call<'a>,
    /// What authorizers change of the response.
    pub(super) response: Vec<HeaderChange>,
    /// The valid token that the policies of the Gateway have removed from the request.
    removed_token: Option<String>,
    /// The headers that the authorizers of the Gateway have written.
    written: Written,
}

/// A part of the rate limits of a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limits {
    /// Those that depend only on the client. They come first, and so protect authorizers too.
    OfClient,
    /// The others. They come last, so that denied requests use up no limit that clients share.
    Shared,
}

impl<'a> Admitter<'a> {
    /// `client` is the address behind all trusted proxies.
    pub(super) fn new(
        edge: &'a Edge,
        served: &'a GatewayState,
        connection: &'a Connection,
        client: SocketAddr,
    ) -> Self {
        Self {
            edge,
            served,
            connection,
            call: Call {
                telemetry: &edge.outbound.upstream.telemetry,
                name: None,
                peer: &Peer::Nobody,
                token: None,
                client,
                source: client.ip().into(),
                to: SocketAddr::new(connection.local.ip(), connection.gateway.port),
                service: Some(&connection.gateway),
                asks_authorizers: true,
            },
            response: Vec::new(),
            removed_token: None,
            written: Written::new(),
        }
    }

    /// The same for a client that has proven the SPIFFE id `name`.
    pub(super) fn of_caller(mut self, name: &'a str, peer: &'a Peer) -> Self {
        self.call.name = Some(name);
        self.call.peer = peer;
        self
    }

    /// Admits a flow without HTTP.
    pub(super) async fn admit_connection(self) -> Result<(), Rejection> {
        let checked = match self.policy() {
            Ok(policy) => self
                .checks(&policy)
                .admit_connection(&self.call, true)
                .await
                .map(drop),
            Err(rejection) => Err(rejection),
        };
        checked.inspect_err(|rejection| self.call.report(rejection, true))
    }

    /// Admits a connection to `port` of a ServiceEntry. An egress gateway reads none of its requests.
    pub(super) async fn admit_to_entry(mut self, entry: &ObjectName, port: u16) -> Result<(), Rejection> {
        let policy = self.policy_of_route(entry, &*self.policy()?);
        if policy.rules.is_empty() {
            return Ok(());
        }

        self.call.to.set_port(port);
        let checked = self
            .checks(&policy)
            .admit_connection(&self.call, true)
            .await
            .map(drop);

        checked.inspect_err(|rejection| self.call.report(rejection, true))
    }

    /// Admits the CONNECT to an egress gateway, which has no routes.
    pub(super) async fn admit_connect(mut self, head: &mut RequestHead) -> Result<(), Box<LocalResponse>> {
        let gateway = self.policy_of_gateway(head)?;

        self.count([&*gateway], head, Limits::OfClient)?;
        self.pass(&gateway, None, head, Version::Http1).await?;
        self.count([&*gateway], head, Limits::Shared)
    }

    /// The policy of the port that is called. An error is the answer to `head`.
    pub(super) fn policy_of_gateway(&self, head: &RequestHead) -> Result<Arc<Policy>, Box<LocalResponse>> {
        self.policy()
            .map_err(|rejection| self.refuse(*DeniedRequest::new(head, rejection)))
    }

    /// The policy of a route, from the same objects as that of the `gateway`.
    pub(super) fn policy_of_route(&self, route: &ObjectName, gateway: &Policy) -> Arc<Policy> {
        self.served
            .policies
            .of_route(route, &gateway.compiled, &self.edge.limiters)
    }

    /// The claims of the token that was accepted last.
    pub(super) fn claims(&self) -> Option<Arc<Claims>> {
        self.call.token.clone()
    }

    /// Checks tokens, authorizers and access rules, and changes `head` as they want. `passed` is the policy
    /// of the Gateway if `policy` is that of a route.
    pub(super) async fn pass(
        &mut self,
        policy: &Policy,
        passed: Option<&Policy>,
        head: &mut RequestHead,
        version: Version,
    ) -> Result<(), Box<LocalResponse>> {
        if policy.rules.is_empty() {
            return Ok(());
        }

        let removed = self.removed_token.take();
        let written = std::mem::take(&mut self.written);
        let checks = Checks {
            written: &written,
            passed_tokens: passed.map(|gateway| PassedTokens {
                tokens: &gateway.rules.tokens,
                removed: removed.as_deref(),
            }),
            ..self.checks(policy)
        };
        let checked = Box::pin(checks.admit_request(&mut self.call, head, version, &mut self.response)).await;
        let admitted = checked.map_err(|denied| self.refuse(*denied))?;

        self.removed_token = admitted.removed_token;
        self.written = admitted.written;
        Ok(())
    }

    /// Counts a request against a part of the rate limits of `policies`. That of the Gateway must come first.
    pub(super) fn count<'p>(
        &self,
        policies: impl IntoIterator<Item = &'p Policy>,
        head: &RequestHead,
        limits: Limits,
    ) -> Result<(), Box<LocalResponse>> {
        let sender = Sender {
            name: self.call.name,
            address: self.call.client.ip(),
            source: source_of(self.call.client.ip()),
        };
        let limiters = policies
            .into_iter()
            .flat_map(|policy| &policy.limiters)
            .filter(|one| one.is_by_sender() == (limits == Limits::OfClient));

        rate::count(limiters, head, sender, self.call.telemetry.process.now())
    }

    /// The record gets the rule as the reason. The client gets no reason.
    fn refuse(&self, denied: DeniedRequest) -> Box<LocalResponse> {
        let DeniedRequest {
            rejection,
            mut answer,
        } = denied;
        self.call.report(&rejection, true);
        if answer.head.headers.get(REASON_HEADER).is_some() {
            answer.head.headers.set(REASON_HEADER, rejection.to_string());
        }

        answer.into()
    }

    fn policy(&self) -> Result<Arc<Policy>, Rejection> {
        let compiled = self.edge.outbound.upstream.process.policies();
        let compiled = compiled.ok_or_else(Rejection::rules_unknown)?;
        let compiled = self.served.policies_among(compiled);

        let served = self.served;
        let port = self.connection.gateway.port;
        Ok(served
            .policies
            .of_port(&served.gateway, port, &compiled, &self.edge.limiters))
    }

    fn checks<'p>(&self, policy: &'p Policy) -> Checks<'p>
    where
        'a: 'p,
    {
        Checks {
            outbound: &self.edge.outbound,
            policies: &policy.compiled.policies,
            access: &policy.rules.access,
            tokens: &policy.rules.tokens,
            passed_tokens: None,
            written: &[],
        }
    }
}
