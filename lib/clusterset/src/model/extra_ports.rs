//! Ports that the pods of a headless Service serve, although the Service omits them. Gateways forward only exported ports.

use std::collections::BTreeSet;

use crate::model::endpoint::{Protocol, SlicePort};
use crate::model::export::{Export, MAX_PORTS, ServicePort, ServiceSpec, ServiceType};

/// The annotation in `exportedAnnotations` with such ports, like `4567,4568/UDP`.
pub const EXTRA_PORTS_ANNOTATION: &str = "tombolo.io/extra-ports";

/// The ports in a value of [`EXTRA_PORTS_ANNOTATION`]. None if it is invalid.
#[must_use]
pub fn parse(text: &str) -> Option<BTreeSet<(Protocol, u16)>> {
    let port = |text: &str| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "TCP"));
        let protocol = [Protocol::Tcp, Protocol::Udp]
            .into_iter()
            .find(|known| known.as_str().eq_ignore_ascii_case(protocol))?;

        Some((protocol, number.parse().ok().filter(|number| *number != 0)?))
    };

    let ports: BTreeSet<(Protocol, u16)> = text.split(',').map(str::trim).map(port).collect::<Option<_>>()?;
    (ports.len() <= MAX_PORTS).then_some(ports)
}

/// Whether the annotation in `spec` lists this TCP port.
#[must_use]
pub fn is_extra_port(spec: &ServiceSpec, port: u16) -> bool {
    let ports = spec
        .annotations
        .get(EXTRA_PORTS_ANNOTATION)
        .and_then(|text| parse(text));
    ports.is_some_and(|ports| ports.contains(&(Protocol::Tcp, port)))
}

/// `export` with the ports of its own annotation, as far as their numbers are free.
#[must_use]
pub fn with_extra_ports(mut export: Export) -> Export {
    let text = export.spec.annotations.get(EXTRA_PORTS_ANNOTATION);
    let ports = text
        .filter(|_| export.spec.service_type == ServiceType::Headless)
        .and_then(|text| parse(text));

    for (protocol, port) in ports.unwrap_or_default() {
        let name = format!("extra-{protocol}-{port}").to_ascii_lowercase();
        let is_taken = |own: &ServicePort| own.name == name || (own.protocol, own.port) == (protocol, port);
        if export.spec.ports.len() >= MAX_PORTS || export.spec.ports.iter().any(is_taken) {
            continue;
        }

        for slice in &mut export.slices {
            if slice.ports.len() < MAX_PORTS && slice.port(&name, protocol).is_none() {
                slice.ports.push(SlicePort {
                    name: name.clone(),
                    protocol,
                    port,
                });
            }
        }
        export.spec.ports.push(ServicePort {
            name,
            protocol,
            port,
            app_protocol: String::new(),
        });
    }
    export
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{record, slice, spec};

    #[test]
    fn only_valid_ports_of_a_headless_service_are_added() {
        for (kind, text, expected) in [
            (
                ServiceType::Headless,
                "4567, 4567/udp,3306",
                "sql extra-tcp-4567 extra-udp-4567",
            ),
            (ServiceType::Headless, "4567,0", "sql"),
            (ServiceType::Headless, "1-65535", "sql"),
            (ServiceType::Headless, "4567/SCTP", "sql"),
            (ServiceType::ClusterSetIp, "4567", "sql"),
        ] {
            let mut export = record("east", 1, spec(&[("sql", 3306)])).export;
            export.spec.service_type = kind;
            export.spec.annotations = [(EXTRA_PORTS_ANNOTATION.to_owned(), text.to_owned())].into();
            export.slices = vec![slice(&[("sql", 3306)], Vec::new())];

            let Export { spec, slices, .. } = with_extra_ports(export);
            assert!(
                spec.ports.iter().map(|port| &port.name).eq(expected.split(' ')),
                "{text}: {spec:?}"
            );
            assert!(
                spec.ports
                    .iter()
                    .all(|port| slices[0].port(&port.name, port.protocol) == Some(port.port))
            );
        }
    }
}
