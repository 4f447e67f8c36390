//! An export whose declared ports change while other clusters still use the previous declaration. This lasts a moment, or longer
//! if the brokers refuse the new declaration or cannot be reached.

use std::borrow::Cow;

use tombolo_clusterset::model::export::MAX_PORTS;
use tombolo_clusterset::model::own_name;
use tombolo_clusterset::model::policy::MTLS_ANNOTATION;
use tombolo_clusterset::{EndpointSlice, Export, ServicePort, ServiceSpec, SlicePort};

/// Finds the port in `other` that corresponds to `port`, which is one of `own`. The port number decides. Without a match, the
/// name decides, unless the port with that name has the number of another port in `own`.
fn corresponding_port<'a>(
    port: &ServicePort,
    own: &[ServicePort],
    other: &'a [ServicePort],
) -> Option<&'a ServicePort> {
    let same_protocol = |one: &&ServicePort| one.protocol == port.protocol;
    let is_own = |number| own.iter().filter(same_protocol).any(|one| one.port == number);
    let mut other = other.iter().filter(same_protocol);
    let same_number = other.clone().find(|one| one.port == port.port);
    same_number.or_else(|| other.find(|one| one.name == port.name && !is_own(one.port)))
}

/// Translates the port names in `slices` from the declaration `from` to the declaration `to`. Drops ports that `to` does not
/// have.
pub(crate) fn translate_port_names<'a>(
    slices: &'a [EndpointSlice],
    from: &[ServicePort],
    to: &[ServicePort],
) -> Cow<'a, [EndpointSlice]> {
    if from == to {
        return Cow::Borrowed(slices);
    }
    let name = |port: &SlicePort| {
        let declared = from
            .iter()
            .find(|one| one.name == port.name && one.protocol == port.protocol)?;
        Some(corresponding_port(declared, from, to)?.name.clone())
    };
    let translate = |slice: &EndpointSlice| EndpointSlice {
        ports: slice
            .ports
            .iter()
            .filter_map(|port| {
                Some(SlicePort {
                    name: name(port)?,
                    ..port.clone()
                })
            })
            .collect(),
        ..slice.clone()
    };
    Cow::Owned(slices.iter().map(translate).collect())
}

/// The spec and slices of `export` that the gateways serve. They include the port numbers of `admitted`, the version that other
/// clusters still use. Labels and annotations are removed, except for the annotations that gateways and sidecars read.
pub(crate) fn for_gateways(export: &Export, admitted: Option<&Export>) -> (ServiceSpec, Vec<EndpointSlice>) {
    let mut spec = export.spec.clone();
    let mut slices = export.slices.clone();
    spec.labels.clear();
    spec.annotations
        .retain(|name, _| name == MTLS_ANNOTATION || own_name::ANNOTATIONS.contains(&name.as_str()));
    let Some(admitted) = admitted.filter(|admitted| admitted.uid == export.uid) else {
        return (spec, slices);
    };
    let current = &export.spec.ports;
    let previous = &admitted.spec.ports;
    for port in previous.iter().take(MAX_PORTS - current.len().min(MAX_PORTS)) {
        let changed = corresponding_port(port, previous, current).filter(|current| current.port != port.port);
        let Some(changed) = changed else {
            continue;
        };
        // A port name in a Service cannot contain a slash, so this name is free.
        let name = format!("{}/{}", port.port, port.protocol);
        for slice in &mut slices {
            let target = slice.port(&changed.name, changed.protocol);
            slice.ports.extend(target.map(|target| SlicePort {
                name: name.clone(),
                protocol: port.protocol,
                port: target,
            }));
        }
        spec.ports.push(ServicePort { name, ..port.clone() });
    }
    (spec, slices)
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::endpoint::Protocol;

    use super::*;

    fn ports(ports: &[(&str, u16)]) -> Vec<ServicePort> {
        let port = |(name, number): &(&str, u16)| ServicePort {
            name: (*name).to_owned(),
            protocol: Protocol::Tcp,
            port: *number,
            app_protocol: String::new(),
        };
        ports.iter().map(port).collect()
    }

    #[test]
    fn port_corresponds_by_number_then_by_name() {
        type Ports = &'static [(&'static str, u16)];
        let table: &[(Ports, Ports, Option<&str>)] = &[
            (&[("http", 80)], &[("http", 80)], Some("http")),
            (&[("http", 80)], &[("metrics", 90), ("web", 80)], Some("web")),
            (&[("http", 80)], &[("http", 8080)], Some("http")),
            (&[("http", 80)], &[("web", 8080)], None),
            (
                &[("http", 80), ("metrics", 90)],
                &[("http", 90), ("metrics", 80)],
                Some("metrics"),
            ),
            (&[("http", 80), ("metrics", 90)], &[("http", 90)], None),
        ];
        for (own, other, expected) in table {
            let own = ports(own);
            let other = ports(other);
            let found = corresponding_port(&own[0], &own, &other).map(|port| port.name.as_str());
            assert_eq!(found, *expected, "{own:?} {other:?}");
        }
    }
}
