//! Turns the way of a connection into servers, and connects to them.

use std::net::SocketAddr;

use rand::seq::SliceRandom;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_traffic::egress::{Address, Call, Evidence, GatewayName, Listing, Way};
use tombolo_traffic_api::Policies;

use super::Outside;
use crate::callee::Callee;
use crate::telemetry::{ErrorKind, FlowError};
use crate::upstream::called::{Binding, Called};
use crate::upstream::{BackendConnection, Fallback, NoRoute, Peer, Route, egress_gateway, server_peer};

/// Where a connection goes. Calls with equal paths can use the same connection.
#[derive(Debug, Clone)]
pub(super) enum Path {
    Servers {
        servers: Vec<(Address, u16)>,
        fallback: Fallback,
    },
    Gateway(GatewayName, Peer),
}

impl Path {
    /// Whether a connection along `self` may carry a call whose path is `other`. Fallbacks do not count.
    pub(super) fn serves(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Servers { servers, fallback },
                Self::Servers {
                    servers: others,
                    fallback: other,
                },
            ) => servers == others && fallback.peer == other.peer,
            (Self::Gateway(name, peer), Self::Gateway(other_name, other_peer)) => {
                name == other_name && peer == other_peer
            }
            _ => false,
        }
    }

    fn of_listing(policies: &Policies, call: &Call<'_>, listing: &Listing<'_>) -> Result<Self, NoRoute> {
        let port = call.to.port();
        let is_tls = call.protocol == EgressProtocol::Tls;
        let server = match listing.service().filter(|_| !is_tls) {
            Some(service) => match &policies.settings(&service, port).policy.refusal {
                Some(reason) => return Err(NoRoute::NoTls(reason.to_string())),
                None => server_peer(policies, &service, port)?,
            },
            None => Some(Peer::Anyone),
        };

        if let Some(gateway) = &listing.entry.gateway {
            let authority = match (&listing.evidence, &listing.host) {
                (Evidence::Range, _) | (_, None) => call.to.to_string(),
                (_, Some(host)) => format!("{host}:{port}"),
            };

            let called = Called {
                ip: call.to.ip().to_canonical(),
                binding: match listing.evidence {
                    Evidence::Resolution => Binding::Server,
                    Evidence::FormerResolution => Binding::FormerServer,
                    _ => Binding::Preference,
                },
            };

            let peer = egress_gateway::peer(gateway, authority, Some(called), server, is_tls)?;
            return Ok(Self::Gateway(gateway.clone(), peer));
        }

        let peer = server.ok_or_else(|| NoRoute::NoTls("only an egress gateway reads Secrets".to_owned()))?;
        let called = Address::Ip(call.to.ip());
        let (first, name) = match &listing.evidence {
            Evidence::NameThere(name) => (called, Address::Name(name.clone())),
            Evidence::NameElsewhere(name) => (Address::Name(name.clone()), Address::Name(name.clone())),
            // A client can call each address of a name on purpose, as those of Cassandra do.
            _ => (called.clone(), called),
        };

        Ok(Self::Servers {
            servers: listing.entry.servers(first),
            fallback: Fallback::new(&listing.entry.servers(name), peer),
        })
    }
}

impl Outside<'_> {
    /// # Errors
    /// The reason to refuse the call.
    pub(super) fn path(self, policies: &Policies, call: &Call<'_>, way: &Way<'_>) -> Result<Path, FlowError> {
        if let Some(reason) = self.refusal(policies, call, way) {
            return Err(FlowError::new(ErrorKind::Denied, reason));
        }

        match way {
            Way::Listed(listing) => Ok(Path::of_listing(policies, call, listing)?),
            _ => Ok(Path::Servers {
                servers: vec![(Address::Ip(self.to.ip()), self.to.port())],
                fallback: Fallback::new(&[], Peer::Anyone),
            }),
        }
    }

    pub(super) async fn connect(
        self,
        path: Path,
        client: SocketAddr,
    ) -> Result<BackendConnection, FlowError> {
        let upstream = self.upstream;
        let route = |attempts| Route::new(Callee::Address(self.to), client, attempts);

        match path {
            Path::Gateway(gateway, peer) => {
                let attempts = upstream.through_gateway(&gateway, &peer).await?;
                upstream.connect(&route(attempts)).await
            }
            Path::Servers { servers, fallback } => {
                let mut addresses = upstream.addresses_of_servers(&servers, Some(self.to.ip())).await;
                addresses.shuffle(&mut upstream.process.rng());

                let attempt = |address| fallback.peer.at(address);
                let route = route(addresses.into_iter().map(attempt).collect());
                upstream.connect_to_host(&route, &fallback, |_| true).await
            }
        }
    }
}
