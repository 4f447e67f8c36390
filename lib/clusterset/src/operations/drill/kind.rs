//! The kinds of drills. Other code asks for their [`Properties`], so that a new kind is described in one place.

use super::http_fault::HttpFault;

/// What fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DrillKind {
    /// The whole target cluster. Its packets are dropped and no connection is closed.
    ClusterDown,
    /// The target's endpoints of the service. They get no calls, also from their own cluster, and their connections are reset.
    ServiceDown,
    /// The target's gateway process.
    GatewayKill,
    /// The link between `from` and the target. Packets are dropped in both directions, and no connection is closed.
    LinkCut,
    /// The Raft leader (`--real` only).
    BrokerLeaderKill,
    /// The target's DNS server (`--real` only).
    DnsKill,
    /// HTTP requests to the service. The sidecars of the target, which is also `from`, inject the fault.
    HttpFault(HttpFault),
}

/// What a kind of drill does. Brokers apply stored entries by these values, so those of a released kind must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Properties {
    /// The value on the command line.
    pub name: &'static str,
    /// The tunnels in which a simulation drops all packets.
    pub cuts: Option<Cut>,
    /// Whether a simulation also silences the lease and the DNS names of the target.
    pub silences_target: bool,
    /// Whether a simulation keeps all calls from the target's endpoints of the service.
    pub stops_service: bool,
    /// Whether the failure is in the sidecars of `from`. Then one of them sends the traffic, and real calls are not judged.
    pub is_in_sidecars: bool,
    /// What `--real` kills.
    pub kills: Option<Processes>,
    /// The services of the target that must have another place.
    pub lost_services: Services,
    /// The callers that lose these services.
    pub losing_callers: Callers,
}

/// Tunnels that a drill cuts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// All of the target.
    Target,
    /// Those between `from` and the target.
    Link,
}

/// Processes that a drill kills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Processes {
    /// All of the target.
    Cluster,
    /// The target's process with this role.
    Role(&'static str),
    /// The leader of the brokers.
    BrokerLeader,
}

/// Services of the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Services {
    /// No endpoint is lost.
    None,
    /// The service that the drill calls.
    Drilled,
    /// All that the target exports.
    All,
}

/// Callers, by their cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// No caller.
    None,
    /// Those in `from`.
    From,
    /// Those outside the target. Those inside it are a part of the failure.
    OutsideTarget,
    /// Also those in the target.
    All,
}

impl DrillKind {
    /// What the kind does.
    #[must_use]
    pub fn properties(self) -> Properties {
        let named = |name| Properties {
            name,
            cuts: None,
            silences_target: false,
            stops_service: false,
            is_in_sidecars: false,
            kills: None,
            lost_services: Services::None,
            losing_callers: Callers::None,
        };

        match self {
            Self::ClusterDown => Properties {
                cuts: Some(Cut::Target),
                silences_target: true,
                kills: Some(Processes::Cluster),
                lost_services: Services::All,
                losing_callers: Callers::OutsideTarget,
                ..named("cluster-down")
            },
            Self::ServiceDown => Properties {
                stops_service: true,
                lost_services: Services::Drilled,
                losing_callers: Callers::All,
                ..named("service-down")
            },
            Self::GatewayKill => Properties {
                cuts: Some(Cut::Target),
                kills: Some(Processes::Role("gateway")),
                lost_services: Services::All,
                losing_callers: Callers::OutsideTarget,
                ..named("gateway-kill")
            },
            Self::LinkCut => Properties {
                cuts: Some(Cut::Link),
                // A cut link leaves all endpoints reachable for some clusters.
                lost_services: Services::Drilled,
                losing_callers: Callers::From,
                ..named("link-cut")
            },
            Self::BrokerLeaderKill => Properties {
                kills: Some(Processes::BrokerLeader),
                ..named("broker-leader-kill")
            },
            Self::DnsKill => Properties {
                kills: Some(Processes::Role("dns")),
                lost_services: Services::Drilled,
                losing_callers: Callers::OutsideTarget,
                ..named("dns-kill")
            },
            Self::HttpFault(_) => Properties {
                is_in_sidecars: true,
                ..named("http-fault")
            },
        }
    }

    /// The value on the command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.properties().name
    }

    /// Whether calls must go to another cluster during the failure.
    #[must_use]
    pub fn moves_calls(self) -> bool {
        self.properties().cuts.is_some() || self.properties().stops_service
    }

    /// Whether gateways, DNS servers and sidecars can simulate the failure without killing a process.
    #[must_use]
    pub fn can_be_simulated(self) -> bool {
        self.moves_calls() || self.properties().is_in_sidecars
    }
}
