//! The HTTP requests that the kubelet sends to a pod.

use k8s_openapi::api::core::v1::{Container, HTTPGetAction, PodSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// A probe or hook of type `httpGet`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpProbe {
    /// Name of its container.
    pub(super) container: String,
    /// The field of the container, such as `readinessProbe`.
    pub(super) field: &'static str,
    pub(super) port: u16,
    pub(super) is_https: bool,
}

/// The probes and hooks that the kubelet sends to the pod itself.
pub(super) fn of(spec: &PodSpec) -> Vec<HttpProbe> {
    let containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    containers.flat_map(of_container).collect()
}

fn of_container(container: &Container) -> impl Iterator<Item = HttpProbe> {
    let hooks = container.lifecycle.as_ref();
    let probes = [
        ("startupProbe", &container.startup_probe),
        ("livenessProbe", &container.liveness_probe),
        ("readinessProbe", &container.readiness_probe),
    ];
    let hooks = [
        (
            "postStart",
            hooks.and_then(|hooks| hooks.post_start.as_ref()?.http_get.as_ref()),
        ),
        (
            "preStop",
            hooks.and_then(|hooks| hooks.pre_stop.as_ref()?.http_get.as_ref()),
        ),
    ];
    let probes =
        probes.map(|(field, probe)| (field, probe.as_ref().and_then(|probe| probe.http_get.as_ref())));
    probes.into_iter().chain(hooks).filter_map(|(field, request)| {
        let request = request.filter(|request| request.host.as_deref().is_none_or(str::is_empty))?;
        Some(HttpProbe {
            container: container.name.clone(),
            field,
            port: port(container, request)?,
            is_https: request.scheme.as_deref() == Some("HTTPS"),
        })
    })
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
