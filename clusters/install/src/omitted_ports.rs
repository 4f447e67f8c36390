//! Finds the container ports that an exported headless Service omits. Calls to them hang behind gateways. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ContainerPort, Pod, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::extra_ports::{self, EXTRA_PORTS_ANNOTATION};

/// Ports by protocol and number.
pub type Ports = BTreeSet<(Protocol, u16)>;

/// The ports of `pod` that neither `service` nor the `exported` annotations have. Empty if `service` does not select it.
#[must_use]
pub fn omitted_ports(service: &ServiceSpec, exported: &BTreeMap<String, String>, pod: &Pod) -> Ports {
    let label = |name: &String| pod.metadata.labels.as_ref()?.get(name);
    let selector = service.selector.as_ref().filter(|selector| !selector.is_empty());
    if !selector.is_some_and(|selector| selector.iter().all(|(name, value)| label(name) == Some(value))) {
        return Ports::new();
    }

    let extra = exported
        .get(EXTRA_PORTS_ANNOTATION)
        .and_then(|text| extra_ports::parse(text))
        .unwrap_or_default();
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);

    containers
        .flat_map(|container| container.ports.iter().flatten())
        .filter(|port| {
            !service
                .ports
                .iter()
                .flatten()
                .any(|listed| leads_to(listed, port))
        })
        .filter_map(|port| {
            Some((
                forwarded(port.protocol.as_deref())?,
                u16::try_from(port.container_port).ok()?,
            ))
        })
        .filter(|port| !extra.contains(port))
        .collect()
}

fn leads_to(listed: &ServicePort, port: &ContainerPort) -> bool {
    let is_target = match &listed.target_port {
        Some(IntOrString::String(name)) => port.name.as_ref() == Some(name),
        Some(IntOrString::Int(number)) => port.container_port == *number,
        None => port.container_port == listed.port,
    };
    is_target && forwarded(listed.protocol.as_deref()) == forwarded(port.protocol.as_deref())
}

fn forwarded(protocol: Option<&str>) -> Option<Protocol> {
    match protocol {
        None | Some("TCP") => Some(Protocol::Tcp),
        Some("UDP") => Some(Protocol::Udp),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_port_counts_unless_the_service_or_the_annotation_has_it() {
        let ports = json!([
            { "containerPort": 3306, "name": "sql" },
            { "containerPort": 4444 },
            { "containerPort": 4567 },
            { "containerPort": 4567, "protocol": "UDP" },
        ]);
        let spec = json!({ "containers": [{ "name": "db", "ports": ports }] });
        let pod = |app: &str| {
            from_value::<Pod>(json!({ "metadata": { "labels": { "app": app } }, "spec": spec })).unwrap()
        };
        let listed = json!([{ "port": 1, "targetPort": "sql" }, { "port": 4567 }]);
        let service = from_value(json!({ "selector": { "app": "db" }, "ports": listed })).unwrap();
        let exported = [(EXTRA_PORTS_ANNOTATION.to_owned(), "4444".to_owned())].into();

        assert_eq!(
            omitted_ports(&service, &exported, &pod("db")),
            [(Protocol::Udp, 4567)].into()
        );
        assert_eq!(omitted_ports(&service, &exported, &pod("web")), Ports::new());
    }
}
