//! The gateway ports of one service. A port is released when it is not needed and no slice lists it.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_discovery::platform::{AssignmentProblem, ImportState};

use super::PlanInput;
use crate::objects::{Consumer, OwnService, Role};
use crate::ports::{PortAllocator, Release};

/// The gateway ports that the Services of one import must record.
#[derive(Debug, Default)]
pub(super) struct PortAssignment {
    ports: BTreeMap<GatewayPort, u16>,
    /// Whether a released port waits until its record is stored.
    pub(super) awaits_release_record: bool,
    /// Set if no gateway port is free.
    pub(super) problem: Option<AssignmentProblem>,
}

impl PortAssignment {
    /// The ports of the Service with this role.
    pub(super) fn of(&self, role: &Role) -> BTreeMap<(Protocol, u16), u16> {
        let endpoint = match role {
            Role::Derived => None,
            Role::StandIn(cluster, address) => Some((cluster.clone(), *address)),
        };
        let ports = self.ports.iter().filter(|(port, _)| port.endpoint == endpoint);
        ports
            .map(|(port, number)| ((port.protocol, port.port), *number))
            .collect()
    }
}

/// Allocates the `desired` gateway ports and releases all others.
pub(super) fn update(
    input: &PlanInput<'_>,
    desired: &BTreeSet<GatewayPort>,
    allocator: &mut PortAllocator,
    now_unix_ms: u64,
) -> PortAssignment {
    let mut assignment = PortAssignment::default();
    for port in desired {
        allocator.cancel_release(input.key, port);
        match allocator.allocate(input.key, port, now_unix_ms) {
            Ok(number) => _ = assignment.ports.insert(port.clone(), number),
            Err(exhausted) => assignment.problem = Some(AssignmentProblem::Pending(exhausted.to_string())),
        }
    }
    for (port, number) in allocator.of(input.key) {
        if desired.contains(&port) {
            continue;
        }
        let service = service_of(input, &port);
        let on_service = service.is_some_and(|service| {
            let place = (port.protocol, port.port);
            service.gateway_ports.contains_key(&place)
        });
        if is_listed(input, &port, number) {
            assignment.ports.insert(port, number);
            continue;
        }
        match allocator.release(input.key, &port, now_unix_ms) {
            Release::Storing => {
                assignment.awaits_release_record = true;
                assignment.ports.insert(port, number);
            }
            Release::Stored if on_service => {}
            Release::Stored => allocator.removed_from_service(input.key, &port),
        }
    }
    assignment
}

/// The numbers of the ports that the import requires, as far as its Services record them.
pub(super) fn required_numbers(input: &PlanInput<'_>, state: &ImportState) -> BTreeSet<(Protocol, u16)> {
    let number = |port: &GatewayPort| {
        let number = service_of(input, port)?
            .gateway_ports
            .get(&(port.protocol, port.port))?;
        Some((port.protocol, *number))
    };
    state.required.gateway_ports.iter().filter_map(number).collect()
}

fn service_of<'a>(input: &'a PlanInput<'_>, port: &GatewayPort) -> Option<&'a OwnService> {
    let observed = match &port.endpoint {
        None => input.owned.derived,
        Some(endpoint) => input.owned.stand_ins.get(endpoint).copied(),
    };
    observed.map(|observed| &observed.object)
}

/// Whether a gateway slice still forwards `port` to `number`.
fn is_listed(input: &PlanInput<'_>, port: &GatewayPort, number: u16) -> bool {
    let stand_in = port.endpoint.as_ref().map(|(cluster, address)| {
        let name = crate::api::well_known::stand_in(input.key, cluster, *address);
        Consumer::Service(name)
    });
    input
        .owned
        .slices
        .values()
        .map(|observed| &observed.object)
        .any(|slice| {
            let is_for_port = match &stand_in {
                None => {
                    slice.source.is_some() || slice.consumer == Consumer::Service(input.key.name.to_string())
                }
                Some(consumer) => slice.consumer == *consumer,
            };
            let lists_port =
                |own: &crate::objects::OwnPort| own.port.protocol == port.protocol && own.port.port == number;
            slice.pod.is_some() && is_for_port && slice.ports.iter().any(lists_port)
        })
}
