//! Where the services of a snapshot are listened for: every (VIP, port) of every import and the stand-ins of headless endpoints
//! on other networks ([`places_of`]), or where a platform routes these, ports of the gateway's own ([`gateway_places`]).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::model::endpoint::{EndpointSlice, Protocol};
use crate::model::export::ServiceType;
use crate::model::name::{ClusterId, Label, ServiceKey};
use crate::model::pod_name::PodName;
use crate::model::policy::requires_end_to_end;
use crate::model::snapshot::{GatewayPort, Import, Snapshot};

/// One place to listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenAddress {
    /// VIP or stand-in, and port.
    pub address: SocketAddr,
    /// TCP or UDP.
    pub protocol: Protocol,
}

/// What a place stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Which service.
    pub service: ServiceKey,
    /// Its service port.
    pub port: u16,
    /// Headless: this endpoint of this cluster and no other.
    pub endpoint: Option<(ClusterId, IpAddr)>,
    /// The pod of that endpoint. If it is known, it counts instead of the address, which may be an earlier one.
    pub pod: Option<PodName>,
}

impl Target {
    /// The address of its endpoint, if `slices` are those of the endpoint's cluster.
    #[must_use]
    pub fn current_address(&self, slices: &[EndpointSlice]) -> Option<IpAddr> {
        let (_, address) = self.endpoint.as_ref()?;
        match &self.pod {
            Some(pod) => pod.current_address(slices, *address),
            None => Some(*address),
        }
    }

    /// The name by which the exporting cluster finds the pod.
    #[must_use]
    pub fn hostname(&self) -> Option<&Label> {
        self.pod.as_ref()?.host()
    }
}

/// What a gateway tells of a place that it has bound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerState {
    /// What it stands for. A place that is bound never changes it.
    pub target: Target,
    /// Whether a flow that comes now can be served: there is an endpoint that may be used, and a path to it.
    pub serves: bool,
}

/// All places that a gateway has bound.
pub type BoundPlaces = BTreeMap<ListenAddress, ListenerState>;

/// What to do so that what is bound becomes what is wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Listen there.
    Bind(ListenAddress, Target),
    /// It is bound and stands for something else from now on: flows that run stay with what they had.
    Retarget(ListenAddress, Target),
    /// Accept nothing more there. Flows that run end by themselves.
    Unbind(ListenAddress),
}

/// The places of one import, in the order of its ports. SCTP has none.
#[must_use]
pub fn places_of(import: &Import) -> Vec<(ListenAddress, Target)> {
    match import.spec.service_type {
        ServiceType::ClusterSetIp => vip_places(import),
        ServiceType::Headless => stand_in_places(import),
    }
}

/// The places of one import at `address`, where the platform has given it ports of the gateways.
#[must_use]
pub fn gateway_places(import: &Import, address: IpAddr) -> Vec<(ListenAddress, Target)> {
    let place = |(wanted, listen): (&GatewayPort, &u16)| {
        let place = ListenAddress {
            address: SocketAddr::new(address, *listen),
            protocol: wanted.protocol,
        };
        let target = Target {
            service: import.key.clone(),
            port: wanted.port,
            endpoint: wanted.endpoint.clone(),
            pod: wanted
                .endpoint
                .as_ref()
                .and_then(|key| import.history.stand_in_pods.get(key).cloned()),
        };
        (place, target)
    };
    import
        .gateway_ports
        .iter()
        .filter(|(wanted, _)| wanted.protocol != Protocol::Sctp)
        .map(place)
        .collect()
}

/// The actions from what is bound to what is wanted, unbinds first so that descriptors are free.
#[must_use]
pub fn reconcile(
    bound: &BTreeMap<ListenAddress, Target>,
    wanted: &BTreeMap<ListenAddress, Target>,
) -> Vec<Action> {
    let gone = bound.keys().filter(|place| !wanted.contains_key(place));
    let changes = wanted
        .iter()
        .filter_map(|(place, target)| match bound.get(place) {
            None => Some(Action::Bind(*place, target.clone())),
            Some(old) if old != target => Some(Action::Retarget(*place, target.clone())),
            Some(_) => None,
        });
    gone.map(|place| Action::Unbind(*place)).chain(changes).collect()
}

impl Snapshot {
    /// The TCP ports of pods in other clusters that the headless `import` lists, and that a sidecar must not call in plain text. Each
    /// comes with its target, and with whether the pod accepts mTLS from other clusters.
    pub fn protected_remote_pods<'s>(
        &'s self,
        import: &'s Import,
    ) -> impl Iterator<Item = (SocketAddr, Target, bool)> + 's {
        let is_required = requires_end_to_end(&import.spec);
        self.neighbours(import).flat_map(move |(id, cluster)| {
            let ports = cluster.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
            let pods = ports.flat_map(|port| cluster.endpoints(port, None).map(|pod| (port.port, pod)));
            pods.filter_map(move |(port, (pod, number))| {
                let has_mtls = pod.needs_mtls(number);
                let target = || Target {
                    service: import.key.clone(),
                    port,
                    endpoint: Some((id.clone(), pod.address)),
                    pod: None,
                };
                (has_mtls || is_required).then(|| (SocketAddr::new(pod.address, number), target(), has_mtls))
            })
        })
    }
}

fn vip_places(import: &Import) -> Vec<(ListenAddress, Target)> {
    let mut places = Vec::new();
    for ip in &import.ips {
        for port in import
            .spec
            .ports
            .iter()
            .filter(|port| port.protocol != Protocol::Sctp)
        {
            let place = ListenAddress {
                address: SocketAddr::new(*ip, port.port),
                protocol: port.protocol,
            };
            let service = import.key.clone();
            places.push((
                place,
                Target {
                    service,
                    port: port.port,
                    endpoint: None,
                    pod: None,
                },
            ));
        }
    }
    places
}

/// A headless name resolves to the endpoint itself, at the endpoint's own port: there is no translation, so a stand-in
/// listens on that port too.
fn stand_in_places(import: &Import) -> Vec<(ListenAddress, Target)> {
    let mut places = Vec::new();
    for (cluster, imported) in &import.clusters {
        for port in imported
            .ports
            .iter()
            .filter(|port| port.protocol != Protocol::Sctp)
        {
            for (endpoint, number) in imported.endpoints(port, None) {
                let Some(stand_in) = imported.stand_ins.get(&endpoint.address) else {
                    continue;
                };
                let place = ListenAddress {
                    address: SocketAddr::new(*stand_in, number),
                    protocol: port.protocol,
                };
                let service = import.key.clone();
                let pod = endpoint.hostname.clone().map(PodName::Host);
                let endpoint = Some((cluster.clone(), endpoint.address));
                places.push((
                    place,
                    Target {
                        service,
                        port: port.port,
                        endpoint,
                        pod,
                    },
                ));
            }
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, endpoint, id};

    fn place(text: &str) -> ListenAddress {
        ListenAddress {
            address: text.parse().unwrap(),
            protocol: Protocol::Tcp,
        }
    }

    #[test]
    fn a_vip_stands_for_its_service_and_a_stand_in_for_its_endpoint() {
        let mut world = World::new().serves("gke", vec![endpoint("10.0.0.7", "")]);
        world.import.ips = vec!["127.11.64.1".parse().unwrap()];
        let service = world.import.key.clone();
        let target = Target {
            service,
            port: 80,
            endpoint: None,
            pod: None,
        };
        assert_eq!(
            places_of(&world.import),
            [(place("127.11.64.1:80"), target.clone())]
        );

        world.import.spec.service_type = ServiceType::Headless;
        assert_eq!(places_of(&world.import), []);
        let remote: IpAddr = "10.0.0.7".parse().unwrap();
        let imported = world.import.clusters.get_mut("gke").unwrap();
        imported.stand_ins.insert(remote, "127.11.64.9".parse().unwrap());
        let target = Target {
            endpoint: Some((id("gke"), remote)),
            ..target
        };
        assert_eq!(places_of(&world.import), [(place("127.11.64.9:8080"), target)]);
    }

    #[test]
    fn a_gateway_port_stands_for_what_it_was_given_to() {
        let mut world = World::new().serves("gke", vec![endpoint("10.0.0.7", "")]);
        world.import.ips = vec!["10.96.0.1".parse().unwrap()];
        let pinned = Some((id("gke"), "10.0.0.7".parse().unwrap()));
        let wanted = |protocol, endpoint| GatewayPort {
            protocol,
            port: 80,
            endpoint,
        };
        world.import.gateway_ports = BTreeMap::from([
            (wanted(Protocol::Tcp, None), 10_000),
            (wanted(Protocol::Sctp, None), 10_001),
            (wanted(Protocol::Tcp, pinned.clone()), 10_002),
        ]);
        let target = |endpoint| Target {
            service: world.import.key.clone(),
            port: 80,
            endpoint,
            pod: None,
        };
        assert_eq!(
            gateway_places(&world.import, "0.0.0.0".parse().unwrap()),
            [
                (place("0.0.0.0:10000"), target(None)),
                (place("0.0.0.0:10002"), target(pinned)),
            ]
        );
    }

    #[test]
    fn reconciling_twice_gives_no_action() {
        let target = |port| Target {
            service: ServiceKey::parse("shop/checkout").unwrap(),
            port,
            endpoint: None,
            pod: None,
        };
        let bound = BTreeMap::from([
            (place("127.0.0.1:1"), target(1)),
            (place("127.0.0.1:2"), target(2)),
        ]);
        let wanted = BTreeMap::from([
            (place("127.0.0.1:2"), target(3)),
            (place("127.0.0.1:4"), target(4)),
        ]);
        let actions = [
            Action::Unbind(place("127.0.0.1:1")),
            Action::Retarget(place("127.0.0.1:2"), target(3)),
            Action::Bind(place("127.0.0.1:4"), target(4)),
        ];
        assert_eq!(reconcile(&bound, &wanted), actions);
        assert_eq!(reconcile(&wanted, &wanted), []);
    }
}
