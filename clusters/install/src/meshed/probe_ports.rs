//! The ports of a pod to which the kubelet sends HTTP requests.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, HTTPGetAction, PodSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The ports of the probes and hooks of type `httpGet`, unless they are for another host.
pub(super) fn of(spec: &PodSpec) -> BTreeSet<u16> {
    let containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    containers.flat_map(of_container).collect()
}

fn of_container(container: &Container) -> impl Iterator<Item = u16> {
    let probes = [
        &container.startup_probe,
        &container.liveness_probe,
        &container.readiness_probe,
    ];
    let of_probes = probes.into_iter().flatten().map(|probe| &probe.http_get);

    let hooks = container
        .lifecycle
        .iter()
        .flat_map(|all| [&all.post_start, &all.pre_stop]);
    let of_hooks = hooks.flatten().map(|hook| &hook.http_get);

    of_probes
        .chain(of_hooks)
        .flatten()
        .filter(|request| request.host.as_deref().is_none_or(str::is_empty))
        .filter_map(|request| port(container, request))
}

fn port(container: &Container, request: &HTTPGetAction) -> Option<u16> {
    let number = match &request.port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let mut ports = container.ports.iter().flatten();
            ports
                .find(|port| port.name.as_ref() == Some(name))?
                .container_port
        }
    };
    u16::try_from(number).ok()
}
