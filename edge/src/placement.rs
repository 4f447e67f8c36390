//! The addresses at which an edge serves its Gateways.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::SystemTime;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::places::{ListenAddress, Target};
use tombolo_edge_rules::{Gateway, Listener};
use tombolo_traffic::gateway::report::GatewayReport;

/// Only root can listen below this port.
const FREE_PORTS: u16 = 1024;

/// Added to those ports, so that 80 becomes 8080 and 443 becomes 8443.
const PORT_SHIFT: u16 = 8000;

/// Where an edge listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// At one address for each Gateway. They are stored in this file.
    Range(Addresses, PathBuf),
    /// At all addresses of its pod.
    Pod(IpAddr),
}

/// The address of each Gateway. That of a deleted one is given to another only when the range is full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    range: IpNet,
    given: BTreeMap<ServiceKey, IpAddr>,
}

/// The file with the addresses.
#[derive(Debug, Serialize, Deserialize)]
struct AddressFile {
    version: u32,
    addresses: Vec<(ServiceKey, IpAddr)>,
}

impl Addresses {
    pub(crate) fn new(range: IpNet) -> Self {
        Self {
            range,
            given: BTreeMap::new(),
        }
    }

    /// Reads the result of [`Self::encode`]. Addresses outside `range` are dropped.
    pub(crate) fn decode(range: IpNet, bytes: &[u8]) -> serde_json::Result<Self> {
        let AddressFile { addresses, .. } = serde_json::from_slice(bytes)?;
        let given = addresses
            .into_iter()
            .filter(|(_, address)| range.contains(address))
            .collect();
        Ok(Self { range, given })
    }

    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let addresses = self.given.clone().into_iter().collect();
        serde_json::to_vec(&AddressFile {
            version: 1,
            addresses,
        })
    }

    fn assign(&mut self, gateways: &[Gateway]) {
        for gateway in gateways {
            if self.given.contains_key(&gateway.name) {
                continue;
            }
            if self.free().is_none() {
                self.given
                    .retain(|name, _| gateways.iter().any(|one| one.name == *name));
            }
            self.given
                .extend(self.free().map(|free| (gateway.name.clone(), free)));
        }
    }

    fn free(&self) -> Option<IpAddr> {
        self.range
            .hosts()
            .find(|address| self.given.values().all(|given| given != address))
    }
}

impl Placement {
    /// The sockets for the working listeners of `gateways`. A listener that cannot have one gets a problem.
    pub fn sockets(&mut self, gateways: &mut [Gateway]) -> BTreeMap<ListenAddress, Target> {
        if let Self::Range(addresses, _) = self {
            addresses.assign(gateways);
        }
        let mut sockets: BTreeMap<ListenAddress, Target> = BTreeMap::new();
        for gateway in gateways {
            for listener in gateway.listeners.iter_mut().filter(|one| one.problem.is_none()) {
                let Some(socket) = self.socket(&gateway.name, listener) else {
                    listener.problem =
                        Some("edge.range has no free address; choose a larger range".to_owned());
                    continue;
                };
                let target = Target {
                    service: gateway.name.clone(),
                    port: listener.port,
                    endpoint: None,
                    pod: None,
                };
                let first = sockets.entry(socket).or_insert(target).port;
                if first != listener.port {
                    listener.problem = Some(format!(
                        "the port {first} is served at {}; choose another port",
                        socket.address
                    ));
                }
            }
        }
        sockets
    }

    /// `failure` tells why a socket is not bound.
    pub(crate) fn report(
        &self,
        gateway: &Gateway,
        now: SystemTime,
        failure: impl Fn(&ListenAddress) -> Option<String>,
    ) -> GatewayReport {
        gateway.report(now, |listener| {
            let socket = self.socket(&gateway.name, listener);
            (
                socket.map(|socket| socket.address.to_string()),
                socket.and_then(|socket| failure(&socket)),
            )
        })
    }

    fn socket(&self, gateway: &ServiceKey, listener: &Listener) -> Option<ListenAddress> {
        let address = match self {
            Self::Pod(any) => SocketAddr::new(*any, listener.port),
            Self::Range(addresses, _) => {
                let shift = if listener.port < FREE_PORTS { PORT_SHIFT } else { 0 };
                SocketAddr::new(*addresses.given.get(gateway)?, listener.port + shift)
            }
        };
        Some(ListenAddress {
            address,
            protocol: listener.protocol.transport(),
        })
    }
}
