//! Decides whether a call may pass the edge: by the policies of its Gateway, and then by those of its route.

use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_daemon::connection_limit::source_of;
use tombolo_traffic::ObjectName;
use tombolo_traffic::access::Peer;

use super::policy::Policy;
use super::{Connection, Edge, GatewayState};
use crate::access::{Call, Rejection};
use crate::admission::rate::{self, Sender};
use crate::admission::{Checks, DeniedRequest};
use crate::codec::Version;
use crate::codec::message::{REASON_HEADER, RequestHead};
use crate::http::HeaderChange;
use crate::http::answer::{self, LocalResponse};

/// Decides about one call.
#[derive(Debug)]
pub(super) struct Admitter<'a> {
    edge: &'a Edge,
    served: &'a GatewayState,
    connection: &'a Connection,
    call: Call<'a>,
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
                to: SocketAddr::new(connection.local.ip(), connection.gateway.port),
                service: Some(&connection.gateway),
                asks_authorizers: true,
            },
        }
    }

    /// The same for a client that has proven the SPIFFE id `name`.
    pub(super) fn of_caller(mut self, name: &'a str, peer: &'a Peer) -> Self {
        (self.call.name, self.call.peer) = (Some(name), peer);
        self
    }

    /// Admits a flow without HTTP.
    pub(super) async fn connection(self) -> Result<(), Rejection> {
        let checked = match self.policy() {
            Ok(policy) => self.checks(&policy).connection(&self.call, true).await.map(drop),
            Err(rejection) => Err(rejection),
        };
        checked.inspect_err(|rejection| self.call.report(rejection, true))
    }

    /// Admits a connection to `port` of a ServiceEntry. An egress gateway reads none of its requests.
    pub(super) async fn entry(mut self, entry: &ObjectName, port: u16) -> Result<(), Rejection> {
        let compiled = Arc::clone(&self.policy()?.compiled);
        let policy = self
            .served
            .policies
            .of_route(entry, &compiled, &self.edge.limiters);
        if policy.rules.is_empty() {
            return Ok(());
        }
        self.call.to.set_port(port);
        let checked = self.checks(&policy).connection(&self.call, true).await.map(drop);
        checked.inspect_err(|rejection| self.call.report(rejection, true))
    }

    /// Admits a request, and changes its head as tokens and authorizers want. Returns what authorizers change of its response.
    pub(super) async fn request(
        mut self,
        head: &mut RequestHead,
        version: Version,
    ) -> Result<Vec<HeaderChange>, Box<LocalResponse>> {
        let gateway = self
            .policy()
            .map_err(|rejection| self.refuse(*DeniedRequest::new(head, rejection)))?;
        let mut changes = self.pass(&gateway, head, version).await?;
        if !gateway.concerns_routes {
            return Ok(changes);
        }
        let (served, limiters) = (self.served, &self.edge.limiters);
        let policy_of = |route: &ObjectName| served.policies.of_route(route, &gateway.compiled, limiters);
        let place = (
            self.connection.gateway.port,
            self.connection.server_name.as_deref(),
        );
        let route_of = |head: &RequestHead| {
            let route = served
                .gateway
                .route_to_admit(place, head, |route| !policy_of(route).rules.is_empty());
            route.map_err(|ambiguous| Box::new(answer::error(head, 400, &ambiguous.to_string())))
        };
        let Some(route) = route_of(head)? else {
            return Ok(changes);
        };
        let policy = policy_of(&route);
        changes.extend(self.pass(&policy, head, version).await?);
        if !policy.rules.is_empty()
            && let Some(other) = route_of(head)?.filter(|other| *other != route)
        {
            let reason = format!("the policies of {route} have changed the request into one for {other}");
            return Err(answer::error(head, 403, &reason).into());
        }
        Ok(changes)
    }

    /// A limit for each client comes first, so that it protects authorizers too. Denied requests use up no limit that others share.
    async fn pass(
        &mut self,
        policy: &Policy,
        head: &mut RequestHead,
        version: Version,
    ) -> Result<Vec<HeaderChange>, Box<LocalResponse>> {
        self.count(policy, head, true)?;
        let mut changes = Vec::new();
        if !policy.rules.is_empty() {
            let checked = Box::pin(self.checks(policy).request(&mut self.call, head, version)).await;
            (_, changes) = checked.map_err(|denied| self.refuse(*denied))?;
        }
        self.count(policy, head, false)?;
        Ok(changes)
    }

    fn count(&self, policy: &Policy, head: &RequestHead, by_sender: bool) -> Result<(), Box<LocalResponse>> {
        if policy.limiters.is_empty() {
            return Ok(());
        }
        let sender = Sender {
            name: self.call.name,
            address: self.call.client.ip(),
            source: source_of(self.call.client.ip()),
        };
        let limiters = policy
            .limiters
            .iter()
            .filter(|one| one.is_by_sender() == by_sender);
        rate::count(limiters, head, sender, self.call.telemetry.process.now())
    }

    /// The record gets the rule as the reason. The client gets no reason.
    fn refuse(
        &self,
        DeniedRequest {
            rejection,
            mut answer,
        }: DeniedRequest,
    ) -> Box<LocalResponse> {
        self.call.report(&rejection, true);
        if answer.head.headers.get(REASON_HEADER).is_some() {
            answer.head.headers.set(REASON_HEADER, rejection.to_string());
        }
        answer.into()
    }

    fn policy(&self) -> Result<Arc<Policy>, Rejection> {
        let compiled = self.edge.outbound.upstream.process.policies();
        let compiled = compiled.ok_or_else(Rejection::rules_unknown)?;
        let compiled = match &self.served.own_policies {
            Some(own) => own.with_keys_of(compiled),
            None => compiled,
        };

        let port = (&self.served.gateway, self.connection.gateway.port);
        Ok(self.served.policies.of_port(port, &compiled, &self.edge.limiters))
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
        }
    }
}
