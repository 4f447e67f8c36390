//! Calls to addresses outside the clusterset, while a policy sets `egress`.
//!
//! ```text
//! address of the clusterset, or of a TCP entry ─▶ as without a policy
//! HTTP ─▶ each request: by Host, else by address
//! TLS  ─▶ by SNI, else by address
//! other ─▶ by address
//! ```
//! The client chooses `Host` and SNI. So a call that is allowed by its name goes to what that name resolves to.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use tombolo_clusterset::ServiceName;
use tombolo_clusterset::egress::{EgressCall, EgressProtocol, Outcome};
use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::Request;
use tombolo_traffic::egress::{Egress, host_name};
use tombolo_traffic::external::Address;
use tombolo_traffic::request::host_of;
use tombolo_wire::local::Need;

use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::flow::detect::{self, HELLO_TIMEOUT, PATIENCE, Protocol, SILENCE};
use crate::telemetry::{ErrorKind, FlowError};
use crate::upstream::{Attempt, Peer, Upstream};

/// How a connection goes on.
pub(super) enum Passage {
    /// As without a policy.
    Unchanged,
    /// Each of its requests is checked.
    Requests(Version),
    /// To one of these servers, not to the address that was called.
    Servers(Vec<Attempt>),
}

/// Checks the calls to one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct EgressCheck<'c> {
    upstream: &'c Upstream,
    egress: &'c Egress,
    to: SocketAddr,
}

/// The class of an address. It does not depend on the name that a client sends.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Listing {
    /// It belongs to the clusterset.
    Inside,
    /// An entry has the address, or this host that resolves to it.
    Listed(Option<ServiceName>),
    Unlisted,
}

impl<'c> EgressCheck<'c> {
    /// None if `to` is known to belong to the clusterset.
    pub(super) fn new(upstream: &'c Upstream, egress: &'c Egress, to: SocketAddr) -> Option<Self> {
        Some(Self { upstream, egress, to }).filter(|check| !check.is_inside())
    }

    /// Decides about a connection.
    pub(super) async fn connection(self, stream: Stream) -> Result<(Stream, Passage), FlowError> {
        let (process, port) = (&self.upstream.process, self.to.port());
        if self.egress.has_tcp_port(port) && self.passes_unread().await {
            return Ok((stream, Passage::Unchanged));
        }
        let mut opening = detect::opening(process, stream, SILENCE).await?;
        if opening.protocol == Protocol::Silent {
            if self.passes_unread().await {
                return Ok((opening.stream, Passage::Unchanged));
            }
            // A busy client may still send a name. Only a connection that would be refused can wait long for it.
            let can_wait = self.egress.is_enforced && self.egress.has_port(port);
            opening = detect::opening(
                process,
                opening.stream,
                if can_wait { HELLO_TIMEOUT } else { PATIENCE },
            )
            .await?;
        }
        if let Protocol::Http(version) = opening.protocol {
            return Ok((opening.stream, Passage::Requests(version)));
        }
        let host = opening.server_name.as_deref().and_then(host_name);
        let protocol = if opening.is_tls {
            EgressProtocol::Tls
        } else {
            EgressProtocol::Tcp
        };
        let passage = match self.call(host.as_ref(), protocol).await {
            Ok(Some(servers)) => Passage::Servers(self.attempts(&servers).await),
            Ok(None) => Passage::Unchanged,
            Err(reason) => return Err(FlowError::new(ErrorKind::Denied, reason)),
        };
        Ok((opening.stream, passage))
    }

    /// Decides about a request. Returns whether it must go to its host instead of the address that was called.
    ///
    /// # Errors
    /// The reason to refuse it.
    pub(super) async fn request(self, head: &RequestHead) -> Result<bool, String> {
        // The authority of a CONNECT is not the server, but what that proxy is to call.
        let host = host_name(host_of(head.authority())).filter(|_| !head.is("CONNECT"));
        Ok(self.call(host.as_ref(), EgressProtocol::Http).await?.is_some())
    }

    /// Counts a call. Returns the servers that it must go to instead of the address that was called, or the reason to refuse it.
    async fn call(
        self,
        host: Option<&ServiceName>,
        protocol: EgressProtocol,
    ) -> Result<Option<Vec<(Address, u16)>>, String> {
        if let Some(servers) = host.and_then(|host| self.egress.servers(host, self.to.port(), protocol)) {
            self.count(host, protocol, Outcome::Listed);
            return Ok(self.egress.is_enforced.then_some(servers));
        }
        let outcome = match self.listing().await {
            Listing::Inside => return Ok(None),
            Listing::Listed(listed) => {
                self.count(listed.as_ref(), protocol, Outcome::Listed);
                return Ok(None);
            }
            Listing::Unlisted if self.egress.is_enforced => Outcome::Refused,
            Listing::Unlisted => Outcome::Unlisted,
        };
        self.count(host, protocol, outcome);
        let (host, port, policy) = (self.shown(host), self.to.port(), &self.egress.object);
        let now = self.upstream.process.seams.clock.now();
        self.upstream.telemetry.access_lines.write(now, |suppressed| {
            let (protocol, outcome) = (protocol.as_str(), outcome.as_str());
            tracing::warn!(host, address = %self.to, protocol, outcome, %policy, suppressed, "no ServiceEntry lists an outgoing call");
        });
        match outcome {
            Outcome::Refused => Err(format!(
                "{policy} allows only registered hosts, and no ServiceEntry that counts has {host} with port {port}; see `tombolo get egress`"
            )),
            Outcome::Listed | Outcome::Unlisted => Ok(None),
        }
    }

    /// Whether the address alone allows a connection. It is counted then.
    async fn passes_unread(self) -> bool {
        let listing = self.listing().await;
        if let Listing::Listed(host) = &listing {
            self.count(host.as_ref(), EgressProtocol::Tcp, Outcome::Listed);
        }
        listing != Listing::Unlisted
    }

    async fn listing(self) -> Listing {
        if self.egress.lists_address(self.to) {
            return Listing::Listed(None);
        }
        let resolved = self
            .egress
            .hosts_without_name(self.to.port())
            .map(|host| async move {
                let addresses = self.upstream.addresses_of(&host.as_str().into()).await;
                addresses.contains(&self.to.ip()).then_some(host)
            });
        if let Some(host) = join_all(resolved).await.into_iter().flatten().next() {
            return Listing::Listed(Some(host.clone()));
        }
        // A sidecar knows the pods without a sidecar only after it has asked.
        self.upstream
            .process
            .snapshots
            .know(&Need::Address(self.to.ip()))
            .await;
        if self.is_inside() {
            Listing::Inside
        } else {
            Listing::Unlisted
        }
    }

    fn is_inside(self) -> bool {
        let process = &self.upstream.process;
        process.pod.contains(&self.to.ip())
            || process
                .snapshots
                .current()
                .is_some_and(|snapshot| snapshot.has_address(self.to))
    }

    /// The address that the client called comes first, if it is among `servers`.
    async fn attempts(self, servers: &[(Address, u16)]) -> Vec<Attempt> {
        let mut addresses = Vec::new();
        for (address, port) in servers {
            let found = match address {
                Address::Ip(ip) => Arc::from([*ip]),
                Address::Name(name) => self.upstream.addresses_of(name).await,
            };
            addresses.extend(found.iter().map(|ip| SocketAddr::new(*ip, *port)));
        }
        addresses.sort_by_key(|address| address.ip() != self.to.ip());
        let attempt = |address| Attempt::Endpoint {
            address,
            peer: Peer::Anyone,
        };
        addresses.into_iter().map(attempt).collect()
    }

    fn count(self, host: Option<&ServiceName>, protocol: EgressProtocol, outcome: Outcome) {
        count(
            self.upstream,
            (self.shown(host), self.to.port()),
            protocol,
            outcome,
        );
    }

    fn shown(self, host: Option<&ServiceName>) -> String {
        host.map_or_else(|| self.to.ip().to_string(), ToString::to_string)
    }
}

/// Counts a request to a service that a route sends to `host`. With `Registered`, routes only find listed hosts.
pub(super) fn count_routed(upstream: &Upstream, egress: &Egress, host: &ServiceName, port: u16) {
    let outcome = match egress.servers(host, port, EgressProtocol::Http) {
        Some(_) => Outcome::Listed,
        None => Outcome::Unlisted,
    };
    count(upstream, (host.to_string(), port), EgressProtocol::Http, outcome);
}

fn count(upstream: &Upstream, (host, port): (String, u16), protocol: EgressProtocol, outcome: Outcome) {
    let call = EgressCall {
        caller: String::new(),
        host,
        port,
        protocol,
        outcome,
    };
    upstream
        .telemetry
        .observer
        .egress
        .count(call, upstream.process.now_unix());
}
