//! Reads what a gateway needs of a pod.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod as ApiPod};
use kube::ResourceExt;
use tombolo_clusterset::model::pods::{AddressedPod, Labels, NamedPort, Pod, PodAccount};

use super::policies::protocol;

/// The account, labels and named ports of `object`.
///
/// # Errors
/// A sentence about an invalid name.
pub fn pod(object: &ApiPod) -> Result<Pod, String> {
    let spec = object.spec.as_ref();
    let account = spec
        .and_then(|spec| spec.service_account_name.as_deref())
        .filter(|name| !name.is_empty());
    let account = PodAccount::new(
        &object.namespace().unwrap_or_default(),
        account.unwrap_or("default"),
    )?;

    let containers = spec.iter().flat_map(|spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
    });
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let started = object
        .status
        .as_ref()
        .and_then(|status| status.start_time.as_ref());

    Ok(Pod {
        labels: Labels::new(object.labels()),
        ports: ports.filter_map(named_port).collect(),
        started_unix: started.and_then(|time| time.0.as_second().try_into().ok()),
        ..Pod::new(account)
    })
}

/// None if the pod has no address of its own. A pod in the host's network shares that of its node, and one that has ended still shows
/// the address that it has released.
pub(super) fn addressed(object: &ApiPod) -> Result<Option<AddressedPod>, String> {
    let status = object.status.as_ref();
    let has_ended = matches!(
        status.and_then(|status| status.phase.as_deref()),
        Some("Succeeded" | "Failed")
    );
    if has_ended
        || object
            .spec
            .as_ref()
            .is_some_and(|spec| spec.host_network == Some(true))
    {
        return Ok(None);
    }

    let texts = status.iter().flat_map(|status| {
        let all = status.pod_ips.iter().flatten().map(|one| &one.ip);
        all.chain(&status.pod_ip)
    });
    let mut addresses: Vec<IpAddr> = texts.filter_map(|text| text.parse().ok()).collect();
    addresses.sort_unstable();
    addresses.dedup();

    Ok(Some(AddressedPod {
        pod: Arc::new(Pod {
            dual_stack: addresses.as_slice().try_into().ok(),
            ..pod(object)?
        }),
        addresses,
        is_terminating: object.metadata.deletion_timestamp.is_some(),
    }))
}

fn named_port(port: &ContainerPort) -> Option<NamedPort> {
    Some(NamedPort {
        name: port.name.as_deref()?.into(),
        protocol: protocol(port.protocol.as_deref()),
        number: port
            .container_port
            .try_into()
            .ok()
            .filter(|number| *number != 0)?,
    })
}
