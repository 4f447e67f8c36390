//! The servers of one cluster, their Services, and the pods of clients.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Namespace, Pod, PodDNSConfig, Probe, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};
use tombolo_clusterset::mesh::node_mode::NODE;
use tombolo_clusterset::mesh::{DISABLED, ENABLED, MESH_LABEL};

use super::trials::{Check, Trial};
use super::{Member, PORT, READY_PORT};
use crate::objects::{Object, meta};
use crate::probe_pod::one_shot_pod;

const COMPONENT: &str = "verify";
/// Selects all servers and clients.
pub(crate) const POD_LABELS: &str = "app.kubernetes.io/name=tombolo,app.kubernetes.io/component=verify";
/// The label by which Services select a server.
const ROLE_LABEL: &str = "tombolo.io/verify";
/// Servers end by themselves after this time, even if the command is killed.
const SERVER_SECONDS: i64 = 900;

/// The server that other clusters call.
const SERVER: &str = "server";
/// The same with a sidecar.
pub(crate) const MESHED_SERVER: &str = "meshed";
/// The server that stops being ready in the failover of its own cluster.
const RETIRING_SERVER: &str = "retiring";

/// The temporary namespace. Without the node agent, sidecars need the pod security level `privileged`.
pub(crate) fn namespace(name: &str, member: &Member) -> Object {
    let level = if member.has_mesh && !member.has_node_agent {
        "privileged"
    } else {
        "restricted"
    };
    let mut metadata = meta(None, name, Some(COMPONENT));
    let labels = metadata.labels.get_or_insert_default();
    labels.insert("pod-security.kubernetes.io/enforce".to_owned(), level.to_owned());

    Object::new(&Namespace {
        metadata,
        ..Namespace::default()
    })
}

/// The Service that `check` calls. It belongs to the cluster of the server; for a failover, to that of the client.
pub(crate) fn service_name(check: Check, owner: &Member) -> String {
    let kind = match check {
        Check::Export | Check::Name | Check::Tcp | Check::Udp | Check::Transfer => SERVER,
        Check::HeadlessName => "pods",
        Check::Sidecar => MESHED_SERVER,
        Check::Failover => "failover",
    };
    format!("{kind}-{}", owner.number)
}

/// The name that a client resolves for `check`.
pub(crate) fn dns_name(namespace: &str, check: Check, owner: &Member) -> String {
    let service = format!("{}.{namespace}.svc.clusterset.local", service_name(check, owner));
    match check {
        Check::HeadlessName => format!("{SERVER}.{}.{service}", owner.id),
        _ => service,
    }
}

/// The servers of `own`.
pub(crate) fn servers(namespace: &str, own: &Member) -> Vec<Pod> {
    let roles = [SERVER, RETIRING_SERVER].into_iter();
    let roles = roles.chain(own.has_mesh.then_some(MESHED_SERVER));
    roles.map(|role| server(namespace, own, role)).collect()
}

/// The Services of `own` and their exports. It also serves the failover of `all` other clusters.
pub(crate) fn services<'a>(
    namespace: &str,
    own: &Member,
    all: impl Iterator<Item = &'a Member>,
) -> Vec<Object> {
    let meshed = if own.has_mesh { MESHED_SERVER } else { SERVER };
    let own_services = [
        (Check::Tcp, SERVER),
        (Check::HeadlessName, SERVER),
        (Check::Sidecar, meshed),
    ];
    let own_services = own_services.map(|(check, role)| (check, own, role));
    let failovers = all.map(|owner| {
        let role = if owner.number == own.number {
            RETIRING_SERVER
        } else {
            SERVER
        };
        (Check::Failover, owner, role)
    });

    let mut objects = Vec::new();
    for (check, owner, role) in own_services.into_iter().chain(failovers) {
        let name = service_name(check, owner);
        objects.push(object(
            namespace,
            "v1",
            "Service",
            &name,
            service_spec(check, role),
        ));
        objects.push(object(
            namespace,
            "multicluster.x-k8s.io/v1beta1",
            "ServiceExport",
            &name,
            json!({}),
        ));
    }
    objects
}

/// The client `name` in `own`. It has a sidecar if one of the `trials` needs one.
pub(crate) fn client(namespace: &str, own: &Member, name: &str, trials: &[Trial]) -> Pod {
    let arguments = ["verify-pod", "call", &json!(trials).to_string()].map(str::to_owned);
    let mut pod = one_shot_pod(&own.pod_settings, namespace, name, COMPONENT, arguments.into());

    set_sidecar(&mut pod, trials.iter().any(|trial| trial.check == Check::Sidecar));

    if let Some(nameserver) = own.nameserver {
        let spec = pod.spec.get_or_insert_default();
        spec.dns_policy = Some("None".to_owned());
        spec.dns_config = Some(PodDNSConfig {
            nameservers: Some(vec![nameserver.to_string()]),
            ..PodDNSConfig::default()
        });
    }
    pod
}

fn server(namespace: &str, own: &Member, role: &str) -> Pod {
    let mut arguments = Vec::from(["verify-pod", "serve", &own.id].map(str::to_owned));
    arguments.extend((role == RETIRING_SERVER).then(|| "--may-retire".to_owned()));
    let mut pod = one_shot_pod(&own.pod_settings, namespace, role, COMPONENT, arguments);

    labels(&mut pod).insert(ROLE_LABEL.to_owned(), role.to_owned());
    set_sidecar(&mut pod, role == MESHED_SERVER);
    // The clients keep their sidecars, so a call tries both modes.
    if role == MESHED_SERVER && own.has_node_mode {
        labels(&mut pod).insert(MESH_LABEL.to_owned(), NODE.to_owned());
    }

    let spec = pod.spec.get_or_insert_default();
    spec.active_deadline_seconds = Some(SERVER_SECONDS);
    spec.termination_grace_period_seconds = Some(1);
    spec.hostname = Some(role.to_owned());
    spec.subdomain = Some(service_name(Check::HeadlessName, own));
    for container in &mut spec.containers {
        container.readiness_probe = Some(readiness_probe());
    }
    pod
}

fn readiness_probe() -> Probe {
    Probe {
        tcp_socket: Some(TCPSocketAction {
            port: IntOrString::Int(READY_PORT.into()),
            host: None,
        }),
        period_seconds: Some(1),
        failure_threshold: Some(1),
        ..Probe::default()
    }
}

fn service_spec(check: Check, role: &str) -> Value {
    let port =
        |protocol: &str| json!({ "name": protocol.to_lowercase(), "protocol": protocol, "port": PORT });
    let mut spec = json!({
        "selector": { ROLE_LABEL: role },
        "ipFamilyPolicy": "PreferDualStack",
        "ports": [port("TCP"), port("UDP")],
    });

    if check == Check::HeadlessName {
        spec["clusterIP"] = "None".into();
    }
    spec
}

fn object(namespace: &str, api_version: &str, kind: &str, name: &str, spec: Value) -> Object {
    let metadata = meta(Some(namespace), name, Some(COMPONENT));
    Object {
        value: json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec }),
        ..Object::named(api_version, kind, Some(namespace), name)
    }
}

/// A namespace of the user may request sidecars for all pods.
fn set_sidecar(pod: &mut Pod, is_wanted: bool) {
    let value = if is_wanted { ENABLED } else { DISABLED };
    labels(pod).insert(MESH_LABEL.to_owned(), value.to_owned());
}

fn labels(pod: &mut Pod) -> &mut BTreeMap<String, String> {
    pod.metadata.labels.get_or_insert_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: usize, id: &str, has_mesh: bool) -> Member {
        Member {
            number,
            id: id.to_owned(),
            has_mesh,
            has_node_agent: false,
            has_node_mode: false,
            nameserver: None,
            is_drained: false,
            pod_settings: Default::default(),
        }
    }

    #[test]
    fn each_service_selects_a_server_of_its_cluster() {
        let all = [member(0, "east", true), member(1, "west", false)];
        let table = [
            "server-0>server pods-0>server meshed-0>meshed failover-0>retiring failover-1>server",
            "server-1>server pods-1>server meshed-1>server failover-0>server failover-1>retiring",
        ];
        for (own, expected) in all.iter().zip(table) {
            let pods: Vec<String> = servers("ns", own)
                .into_iter()
                .filter_map(|pod| pod.metadata.name)
                .collect();
            let objects = services("ns", own, all.iter());

            let mut selections = Vec::new();
            for service in objects.iter().filter(|object| object.kind == "Service") {
                let role = service.value["spec"]["selector"][ROLE_LABEL].as_str().unwrap();
                assert!(pods.iter().any(|pod| pod == role), "{role} of {pods:?}");
                selections.push(format!("{}>{role}", service.name));
            }
            assert_eq!(selections.join(" "), expected);
        }
    }

    #[test]
    fn headless_name_is_that_of_the_server() {
        let west = member(1, "west", false);
        let spec = servers("ns", &west).swap_remove(0).spec.unwrap();

        let expected = format!(
            "{}.west.{}.ns.svc.clusterset.local",
            spec.hostname.unwrap(),
            spec.subdomain.unwrap()
        );
        assert_eq!(dns_name("ns", Check::HeadlessName, &west), expected);
    }
}
