//! Decides whether a connection or a request may reach the application: mTLS, token, authorizers, access
//! rules, rate limits.

use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_traffic::access::{Denial, Source};

use super::Application;
use super::caller::Caller;
use super::grant::Grant;
use super::policy::InboundPolicy;
use super::probe::{self, ProbeKind, Scheme};
use crate::access::{Call, Rejection};
use crate::admission::{Checks, DeniedRequest};
use crate::codec::Version;
use crate::codec::message::{Length, RequestHead};
use crate::http::HeaderChange;
use crate::http::answer::{self, LocalResponse};
use crate::outbound::Outbound;
use crate::telemetry::Admission;
use crate::transport::opening::Origin;

/// What an admitted request gets.
#[derive(Debug)]
pub(super) enum Access {
    /// The response, with what authorizers change of it.
    Response(Vec<HeaderChange>),
    /// Only the status of the response, because it passes only as a probe.
    Status,
}

/// Decides about one call.
#[derive(Debug)]
pub(super) struct Admitter<'a> {
    pub(super) call: Call<'a>,
    outbound: &'a Arc<Outbound>,
    application: &'a Application,
    caller: &'a Caller,
    /// None: the policies are not known yet.
    policy: Option<&'a InboundPolicy>,
}

impl<'a> Admitter<'a> {
    pub(super) fn new(
        outbound: &'a Arc<Outbound>,
        application: &'a Application,
        caller: &'a Caller,
        client: SocketAddr,
        policy: Option<&'a InboundPolicy>,
    ) -> Self {
        Self {
            call: Call {
                telemetry: &outbound.upstream.telemetry,
                name: caller.name.as_deref(),
                peer: &caller.peer,
                token: None,
                client,
                source: Source {
                    needs_mtls: policy.is_some_and(|policy| policy.is_strict),
                    ..caller.source(&outbound.upstream.process, client)
                },
                to: application.listen,
                service: policy.and_then(|policy| policy.service.as_ref()),
                asks_authorizers: true,
            },
            outbound,
            application,
            caller,
            policy,
        }
    }

    /// Admits a connection without HTTP, and returns the rule that allows it. A client that has only closed
    /// its side can still read, so the rules are asked about it too.
    pub(super) async fn admit_connection(&self, is_call: bool) -> Result<Box<str>, Rejection> {
        let policy = self.policy_of_connection()?;
        self.checks(policy).admit_connection(&self.call, is_call).await
    }

    /// Asks the rules about a connection that is open. Authorizers are not asked again.
    pub(super) fn recheck_connection(&self) -> Result<(), Rejection> {
        self.call
            .check(&self.policy_of_connection()?.access, None)
            .map(drop)
    }

    /// Whether a connection is allowed before its content is known.
    pub(super) fn allows_any_connection(&self) -> bool {
        self.policy_of_connection().is_ok_and(|policy| {
            let authorizers = policy
                .access
                .authorizers(&self.call.caller(), self.call.facts(None));
            authorizers.is_empty() && self.call.check(&policy.access, None).is_ok()
        })
    }

    /// Admits a request. `admission` stays None for probes.
    pub(super) async fn admit_request(
        mut self,
        head: &mut RequestHead,
        version: Version,
        admission: &mut Option<Admission>,
    ) -> Result<Access, Box<LocalResponse>> {
        let probe = match self.caller.is_authenticated() {
            true => None,
            false => probe::kind(head, version, Scheme::Http, &self.application.probes),
        };
        let is_kubelet = probe.is_some() && probe::names_kubelet(head);

        let access = if let Some(kind) = probe {
            Box::pin(self.admit_probe(kind, head, version, admission)).await
        } else {
            let admission = admission.insert(Admission::of_request(&head.method));
            if let Some((status, reason)) = self.refusal(head, version) {
                return Err(answer::error(head, status, reason).into());
            }

            let mut changes = Vec::new();
            if self.call.is_foreign() || self.policy.is_none_or(InboundPolicy::restricts_callers) {
                (admission.rule, changes) =
                    Box::pin(self.authorize(head, version)).await.map_err(|refusal| {
                        let DeniedRequest { rejection, answer } = *refusal;
                        self.call.report(&rejection, true);
                        admission.rule = rejection.rule;
                        answer
                    })?;
            }
            Access::Response(changes)
        };

        if let Some(policy) = self.policy.filter(|_| !is_kubelet) {
            policy.limit_rate(
                head,
                self.call.name,
                self.call.client.ip(),
                &self.call.telemetry.process,
            )?;
        }

        admission
            .iter_mut()
            .for_each(|admission| admission.is_admitted = true);
        Ok(access)
    }

    /// Admits a request that matches a probe. Others call that path too, often `/`, so it is an ordinary call
    /// if the policies allow it. The kubelet does not wait for authorizers.
    async fn admit_probe(
        &mut self,
        kind: ProbeKind,
        head: &mut RequestHead,
        version: Version,
        admission: &mut Option<Admission>,
    ) -> Access {
        if let Some(policy) = self.policy.filter(|_| self.refusal(head, version).is_none()) {
            let is_kubelet = probe::names_kubelet(head);
            if is_kubelet && policy.access.is_empty() && policy.tokens.is_empty() {
                return Access::Response(Vec::new());
            }

            // Checks change a request even if they deny it.
            let mut checked = head.clone();
            if !is_kubelet && let Ok((rule, changes)) = self.authorize(&mut checked, version).await {
                admission.insert(Admission::of_request(&head.method)).rule = rule;
                *head = checked;
                return Access::Response(changes);
            }
        }

        probe::remove_overrides(head);
        if let Some(policy) = self.policy {
            policy.remove_forgeries(head);
        }

        match kind {
            ProbeKind::Http => Access::Status,
            ProbeKind::Grpc => Access::Response(Vec::new()),
        }
    }

    /// The policy, unless it refuses the path that the caller has taken.
    fn policy_of_connection(&self) -> Result<&'a InboundPolicy, Rejection> {
        let policy = self.policy.ok_or_else(Rejection::rules_unknown)?;
        match self.refusal_of_path(policy) {
            Some(reason) => Err(Rejection::new(Denial::NotAllowed, reason, Box::default())),
            None => Ok(policy),
        }
    }

    fn refusal_of_path(&self, policy: &InboundPolicy) -> Option<&'static str> {
        let caller = self.caller;
        let own = &self.call.telemetry.process.cluster;
        let lacks_grant = |cluster| match caller.origin {
            Origin::Forwarded => false,
            // The gateway has found an export, and may know it earlier than this sidecar.
            Origin::Nested if policy.grant == Grant::NotExported => false,
            Origin::Nested | Origin::Peer => cluster != own && !policy.grant.includes(cluster),
        };

        // The mTLS of a gateway proves nothing about its client.
        let is_plain = || caller.is_gateway_client() && !policy.access.invite_by_address(&caller.peer);

        if policy.is_strict && (!caller.is_authenticated() || is_plain()) {
            Some("this workload accepts only mTLS; give the caller a sidecar")
        } else if policy.is_end_to_end && caller.trusts_gateway {
            Some("this workload accepts only mTLS from pod to pod; the caller needs a sidecar")
        } else if caller.cluster.as_ref().is_some_and(lacks_grant) {
            Some("the service is not granted to the cluster of the caller")
        } else {
            None
        }
    }

    /// Status and reason for a request about which the rules cannot be asked.
    fn refusal(&self, head: &RequestHead, version: Version) -> Option<(u16, &'static str)> {
        let policy = self.policy?;
        let is_tunnel = head.is("CONNECT") && version == Version::Http1;

        if let Some(reason) = self.refusal_of_path(policy) {
            Some((403, reason))
        } else if !policy.access.is_empty() && !head.has_valid_host() {
            Some((
                400,
                "the host of the request is not valid, so the access rules cannot be checked",
            ))
        } else if policy.checks_requests() && is_tunnel && head.length != Length::Empty {
            Some((400, "a CONNECT must not have a body"))
        } else {
            None
        }
    }

    async fn authorize(
        &mut self,
        head: &mut RequestHead,
        version: Version,
    ) -> Result<(Box<str>, Vec<HeaderChange>), Box<DeniedRequest>> {
        let policy = self
            .policy
            .ok_or_else(|| DeniedRequest::new(head, Rejection::rules_unknown()))?;

        let mut changes = Vec::new();
        match self
            .checks(policy)
            .admit_request(&mut self.call, head, version, &mut changes)
            .await
        {
            Ok(admitted) => Ok((admitted.rule, changes)),
            Err(mut denied) => {
                changes
                    .iter()
                    .for_each(|change| change.apply(&mut denied.answer.head.headers));
                Err(denied)
            }
        }
    }

    fn checks(&self, policy: &'a InboundPolicy) -> Checks<'a> {
        Checks {
            outbound: self.outbound,
            policies: &policy.compiled.policies,
            access: &policy.access,
            tokens: &policy.tokens,
            passed_tokens: None,
            written: &[],
        }
    }
}
