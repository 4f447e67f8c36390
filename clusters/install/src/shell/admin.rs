//! Reaches the admin ports of pods through the API server, with the permissions of the caller. Port forwarding is not subject to
//! NetworkPolicies, and arrives at the loopback address of the pod.

use std::net::IpAddr;

use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::client::UpgradeConnectionError;
use tokio::io::{AsyncRead, AsyncWrite};
use tombolo_clusterset::Namespace;

use super::cluster::Cluster;
use super::error::Error;
use super::list;
use crate::meshed::pod::is_ending;
use crate::objects::selector;
use crate::pod_state::{PodState, pod_state};

/// The admin port of the gateway in Tombolo's pods.
pub const GATEWAY_PORT: u16 = 7422;

/// The admin port of the agent there.
pub const AGENT_PORT: u16 = 7412;

/// The admin port of the DNS server there.
pub const DNS_ADMIN_PORT: u16 = 7432;

/// The port at which it answers queries.
pub const DNS_PORT: u16 = 5353;

/// The admin port of the edge controller.
pub const EDGE_CONTROLLER_PORT: u16 = 7472;

/// One of Tombolo's own pods.
#[derive(Debug, Clone)]
pub struct SystemPod {
    /// Its name.
    pub name: String,
    /// Whether it serves sidecars.
    pub has_mesh: bool,
    /// Whether all its containers are ready.
    pub is_ready: bool,
    /// Its first address.
    pub ip: Option<IpAddr>,
}

/// The running pods of Tombolo in `namespace`, the ready ones first.
///
/// # Errors
/// If they cannot be listed, or there are none.
pub async fn system_pods(cluster: &Cluster, namespace: &Namespace) -> Result<Vec<SystemPod>, Error> {
    let labels: Vec<String> = selector()
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let running = ListParams::default()
        .labels(&labels.join(","))
        .fields("status.phase=Running");
    let read = |pod: Pod| {
        let has_mesh = pod
            .spec
            .as_ref()?
            .containers
            .iter()
            .any(|container| container.name == "mesh");
        let name = pod.metadata.name.clone().filter(|_| !is_ending(&pod))?;
        let ip = pod
            .status
            .as_ref()
            .and_then(|status| status.pod_ip.as_ref()?.parse().ok());
        Some(SystemPod {
            name,
            has_mesh,
            is_ready: pod_state(&pod) == PodState::Ready,
            ip,
        })
    };
    let pods = list::all(
        &Api::namespaced(cluster.client(), namespace.as_str()),
        running,
        read,
    )
    .await;
    let mut pods = pods.map_err(|error| Error::api(format!("list the pods of {namespace}"), &error))?;
    if pods.is_empty() {
        let reason = format!(
            "no pod of Tombolo runs in {namespace} of {}; see --tombolo-namespace",
            cluster.context()
        );
        return Err(Error::Refused { reason });
    }
    pods.sort_by_key(|pod| !pod.is_ready);
    Ok(pods)
}

/// The names of the ready pods of the edge controller.
///
/// # Errors
/// If they cannot be listed.
pub async fn edge_controllers(cluster: &Cluster, namespace: &Namespace) -> Result<Vec<String>, Error> {
    let labels = ListParams::default()
        .labels("app.kubernetes.io/name=tombolo,app.kubernetes.io/component=edge-controller");
    let ready = |pod: Pod| {
        pod.metadata
            .name
            .clone()
            .filter(|_| pod_state(&pod) == PodState::Ready && !is_ending(&pod))
    };
    let pods = list::all(
        &Api::namespaced(cluster.client(), namespace.as_str()),
        labels,
        ready,
    )
    .await;
    pods.map_err(|error| Error::api(format!("list the pods of {namespace}"), &error))
}

/// A connection to `port` of a pod.
///
/// # Errors
/// If the caller may not use `pods/portforward` there, or the pod is gone.
pub async fn connect(
    cluster: &Cluster,
    namespace: &Namespace,
    pod: &str,
    port: u16,
) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, Error> {
    let api = Api::<Pod>::namespaced(cluster.watching(), namespace.as_str());
    let forwarder = api.portforward(pod, &[port]).await.map_err(|error| match error {
        kube::Error::UpgradeConnection(UpgradeConnectionError::ProtocolSwitch(StatusCode::FORBIDDEN)) => Error::Refused {
            reason: format!("you may not connect to the pods of {namespace}; you need the verbs get and create for pods/portforward there"),
        },
        error => Error::api(format!("connect to the pod {namespace}/{pod}"), &error),
    });
    forwarder?.take_stream(port).ok_or_else(|| Error::Refused {
        reason: format!("the pod {namespace}/{pod} does not forward the port {port}"),
    })
}
