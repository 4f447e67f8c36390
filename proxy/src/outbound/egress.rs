//! Calls to addresses outside the clusterset, while a policy sets `egress` or an entry with the same port names an egress gateway.
//!
//! ```text
//! address of the clusterset, or of a TCP entry ─▶ as without a policy
//! HTTP ─▶ each request: by Host, else by address
//! TLS  ─▶ by SNI, else by address
//! other ─▶ by address
//! ```
//! The client chooses `Host` and SNI. So a call that is allowed by its name goes to what that name resolves to.

use std::net::SocketAddr;

use futures_util::future::join_all;
use tombolo_clusterset::ServiceName;
use tombolo_clusterset::egress::{EgressCall, EgressProtocol, Outcome};
use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::egress::{Egress, GatewayName, ListedPort, Listings, host_name};
use tombolo_traffic::external::Address;
use tombolo_traffic::request::host_of;
use tombolo_traffic::{Policies, Request};
use tombolo_wire::local::Need;

use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::flow::detect::{self, HELLO_TIMEOUT, PATIENCE, Protocol, SILENCE};
use crate::telemetry::{ErrorKind, FlowError};
use crate::upstream::{Attempt, NoRoute, Peer, Upstream};

/// How a connection goes on.
pub(super) enum Passage {
    /// As without a policy.
    Unchanged,
    /// Each of its requests is checked.
    Requests(Version),
    /// To one of these servers, not to the address that was called.
    Servers(Vec<Attempt>),
    /// The same for a client that has been silent. It can still send a request, which must follow the rules for requests.
    ServersOrRequests(Vec<Attempt>),
}

/// Checks the calls to one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct EgressCheck<'c> {
    upstream: &'c Upstream,
    /// None with the mode `Any`.
    egress: Option<&'c Egress>,
    /// All entries, because each one can name a gateway.
    listings: &'c Listings,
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

/// The way of a call through an egress gateway.
#[derive(Debug, Clone, Copy)]
struct Detour<'d> {
    listed: &'d ListedPort,
    gateway: &'d GatewayName,
    /// None: the gateway connects to the address that was called.
    host: Option<&'d ServiceName>,
}

impl<'d> Detour<'d> {
    /// None if the entry names no gateway.
    fn new(listed: &'d ListedPort, host: Option<&'d ServiceName>) -> Option<Self> {
        let gateway = listed.gateway.as_ref()?;
        Some(Self {
            listed,
            gateway,
            host,
        })
    }
}

impl<'c> EgressCheck<'c> {
    /// None if nothing concerns calls to `to`, or if it is known to belong to the clusterset.
    pub(super) fn new(upstream: &'c Upstream, policies: &'c Policies, to: SocketAddr) -> Option<Self> {
        let check = Self {
            upstream,
            egress: policies.egress(),
            listings: policies.listings(),
            to,
        };
        ((check.egress.is_some() || check.with_gateway().next().is_some()) && !check.is_inside())
            .then_some(check)
    }

    /// Decides about a connection.
    pub(super) async fn connection(self, stream: Stream) -> Result<(Stream, Passage), FlowError> {
        let (process, port) = (&self.upstream.process, self.to.port());
        let is_tcp = |listed: &ListedPort| listed.protocol == Some(EgressProtocol::Tcp);
        if self.listings.at(port).any(is_tcp) {
            match self.gateway_of_address().await {
                Some(detour) if is_tcp(detour.listed) => {
                    let attempts = self.through_gateway(detour, EgressProtocol::Tcp).await?;
                    return Ok((stream, Passage::Servers(attempts)));
                }
                None if self.passes_unread().await => return Ok((stream, Passage::Unchanged)),
                _ => {}
            }
        }
        let mut opening = detect::opening(process, stream, SILENCE).await?;
        if opening.protocol == Protocol::Silent {
            if self.gateway_of_address().await.is_none() && self.passes_unread().await {
                return Ok((opening.stream, Passage::Unchanged));
            }
            // A busy client may still send a name. Only a connection that would be refused, or avoid its gateway, can wait long for it.
            let has_name = |listed: &ListedPort| listed.protocol.is_some() && !is_tcp(listed);
            let is_refused = self
                .egress
                .is_some_and(|egress| egress.is_enforced && egress.listed.has_port(port));
            let can_wait = is_refused || self.with_gateway().any(has_name);
            let silence = if can_wait { HELLO_TIMEOUT } else { PATIENCE };
            opening = detect::opening(process, opening.stream, silence).await?;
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
        let by_name = host
            .as_ref()
            .and_then(|host| self.listings.of_host(host, port, Some(protocol)));
        let detour = match by_name {
            Some(listed) => Detour::new(listed, host.as_ref()),
            None => self.gateway_of_address().await,
        };
        let passage = match detour {
            Some(detour) => {
                let attempts = self.through_gateway(detour, protocol).await?;
                match opening.protocol {
                    Protocol::Silent => Passage::ServersOrRequests(attempts),
                    _ => Passage::Servers(attempts),
                }
            }
            None => match self.call(host.as_ref(), protocol).await {
                Ok(Some(servers)) => Passage::Servers(self.attempts(&servers).await),
                Ok(None) => Passage::Unchanged,
                Err(reason) => return Err(FlowError::new(ErrorKind::Denied, reason)),
            },
        };
        Ok((opening.stream, passage))
    }

    /// Decides about a request. Returns whether it must go to its host instead of the address that was called. `is_described`: an entry
    /// has rules for this request, which include its gateway.
    ///
    /// # Errors
    /// The reason to refuse it.
    pub(super) async fn request(self, head: &RequestHead, is_described: bool) -> Result<bool, String> {
        if !is_described && let Some(detour) = self.gateway_of_address().await {
            let (entry, to) = (&detour.listed.object, self.to);
            return Err(format!(
                "{entry} sends calls to {to} through an egress gateway, but has no HTTP port for the host of this request"
            ));
        }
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
        let Some(egress) = self.egress else {
            return Ok(None);
        };
        if let Some(servers) = host.and_then(|host| egress.listed.servers(host, self.to.port(), protocol)) {
            self.count(host, protocol, Outcome::Listed);
            return Ok(egress.is_enforced.then_some(servers));
        }
        let outcome = match self.listing().await {
            Listing::Inside => return Ok(None),
            Listing::Listed(listed) => {
                self.count(listed.as_ref(), protocol, Outcome::Listed);
                return Ok(None);
            }
            Listing::Unlisted if egress.is_enforced => Outcome::Refused,
            Listing::Unlisted => Outcome::Unlisted,
        };
        self.count(host, protocol, outcome);
        let (host, port, policy) = (self.shown(host), self.to.port(), &egress.object);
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

    /// The entries with this port that name a gateway.
    fn with_gateway(self) -> impl Iterator<Item = &'c ListedPort> {
        self.listings
            .at(self.to.port())
            .filter(|listed| listed.gateway.is_some())
    }

    /// The entry of the address, if it names a gateway.
    async fn gateway_of_address(self) -> Option<Detour<'c>> {
        self.with_gateway().next()?;
        let (listed, host) = self.entry_of_address(self.listings).await?;
        let found = Detour::new(listed, host)?;
        (!self.proves_inside().await).then_some(found)
    }

    /// Counts a call, and returns its attempts at the gateway.
    async fn through_gateway(
        self,
        Detour {
            listed,
            gateway,
            host,
        }: Detour<'_>,
        protocol: EgressProtocol,
    ) -> Result<Vec<Attempt>, NoRoute> {
        let port = self.to.port();
        if let Some(egress) = self.egress {
            let counts = egress.listed.at(port).any(|own| own.object == listed.object);
            self.count(
                host,
                protocol,
                if counts {
                    Outcome::Listed
                } else {
                    Outcome::Unlisted
                },
            );
        }
        let authority = host.map_or_else(|| self.to.to_string(), |host| format!("{host}:{port}"));
        self.upstream
            .through_gateway(gateway, authority, protocol == EgressProtocol::Tls)
            .await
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
        let listings = self.egress.map_or(self.listings, |egress| &egress.listed);
        match self.entry_of_address(listings).await {
            Some((_, host)) => Listing::Listed(host.cloned()),
            None if self.proves_inside().await => Listing::Inside,
            None => Listing::Unlisted,
        }
    }

    /// The entry that has the address, or that has this host which resolves to it.
    async fn entry_of_address(
        self,
        listings: &'c Listings,
    ) -> Option<(&'c ListedPort, Option<&'c ServiceName>)> {
        if let Some(listed) = listings.of_address(self.to) {
            return Some((listed, None));
        }
        let resolved = listings
            .hosts_without_name(self.to.port())
            .map(|(host, listed)| async move {
                let addresses = self.upstream.addresses_of(&host.as_str().into()).await;
                addresses.contains(&self.to.ip()).then_some((listed, Some(host)))
            });
        join_all(resolved).await.into_iter().flatten().next()
    }

    /// A sidecar knows the pods without a sidecar only after it has asked.
    async fn proves_inside(self) -> bool {
        self.upstream
            .process
            .snapshots
            .know(&Need::Address(self.to.ip()))
            .await;
        self.is_inside()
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
        let mut addresses = self.upstream.addresses_of_servers(servers).await;
        addresses.sort_by_key(|address| address.ip() != self.to.ip());
        let attempt = |address| Attempt::Endpoint {
            address,
            peer: Peer::Anyone,
        };
        addresses.into_iter().map(attempt).collect()
    }

    fn count(self, host: Option<&ServiceName>, protocol: EgressProtocol, outcome: Outcome) {
        if self.egress.is_none() {
            return;
        }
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
    let outcome = match egress.listed.of_host(host, port, None) {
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
