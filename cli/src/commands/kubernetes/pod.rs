//! `tombolo explain pod`: why a pod has a sidecar or none, and what its callers need.

mod knowledge;

use anyhow::{Context, Result};
use serde::Serialize;
use tombolo_clusterset::mesh::SIDECAR_ADMIN_PORT;
use tombolo_clusterset::mesh::confirmation::LAG_AFTER;
use tombolo_install::meshed::MeshedPod;
use tombolo_install::meshed::explain::PodExplanation;
use tombolo_install::meshed::modes::{Mtls, PortMode};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::meshed::explain_pod;

use self::knowledge::{Knowledge, SidecarState};
use super::meshed::MeshedItem;
use crate::args::{ExplainPod, GlobalOptions};
use crate::operator::admin::Admin;
use crate::output::{Tone, paint, print, warn};

/// The explanation of one pod.
#[derive(Debug, Serialize)]
struct PodItem {
    #[serde(flatten)]
    pod: MeshedItem,
    /// The label that requests the sidecar. Null if there is none.
    requested_by: Option<String>,
    ports: Vec<PortItem>,
    excluded: ExcludedItem,
    network_policies: Vec<NetworkPolicyItem>,
    warnings: Vec<String>,
    /// What the sidecar knows. Null if it cannot be asked.
    knows: Option<Knowledge>,
}

#[derive(Debug, Serialize)]
struct PortItem {
    /// If it is null, the entry applies to all ports that are not listed.
    port: Option<u16>,
    /// `strict`, `permissive`, `disabled` or `excluded`.
    mtls: &'static str,
    /// `KIND/NAMESPACE/NAME` of the object; null for the default.
    decided_by: Option<String>,
}

/// The values of the annotations; empty without one.
#[derive(Debug, Serialize)]
struct ExcludedItem {
    inbound_ports: String,
    outbound_ports: String,
    outbound_ranges: String,
}

#[derive(Debug, Serialize)]
struct NetworkPolicyItem {
    name: String,
    ingress: bool,
    egress: bool,
}

pub(crate) async fn run(target: &GlobalOptions, args: ExplainPod) -> Result<()> {
    let ExplainPod { pod, kube } = args;
    let cluster = Cluster::connect(&kube.context, kube.kubeconfig.as_deref()).await?;
    let (mut explained, gaps) =
        explain_pod(&cluster, kube.tombolo_namespace, pod.namespace, &pod.name).await?;
    for gap in &gaps {
        warn(gap);
    }
    let knows = ask_sidecar(&cluster, &explained.pod)
        .await
        .unwrap_or_else(|error| {
            warn(&format!("{error:#}"));
            None
        });
    let disconnected = knows.as_ref().and_then(|knows| knows.disconnected_seconds);
    if disconnected.is_some_and(|seconds| seconds >= LAG_AFTER.as_secs()) {
        explained.pod.mark_lagging();
        explained.pod.note =
            "the sidecar has lost `mesh` and does not learn of new policies and endpoints".to_owned();
    }
    print(
        target.output,
        "pod",
        &PodItem {
            knows,
            ..PodItem::from(explained)
        },
        text,
    )
}

/// None if the pod has no ready sidecar that can tell.
async fn ask_sidecar(cluster: &Cluster, pod: &MeshedPod) -> Result<Option<Knowledge>> {
    if !pod.should_confirm() {
        return Ok(None);
    }
    let admin = Admin::pod(cluster, &pod.namespace, &pod.pod, SIDECAR_ADMIN_PORT);
    let state: SidecarState = admin
        .json("/state")
        .await
        .context("cannot ask the sidecar what it knows")?;
    Ok(state.knowledge(&pod.namespace))
}

impl From<PodExplanation> for PodItem {
    fn from(explained: PodExplanation) -> Self {
        let port = |port: PortMode| PortItem {
            port: port.port,
            mtls: port.mtls.as_str(),
            decided_by: port.decided_by,
        };
        let policies = explained.network_policies.into_iter();
        Self {
            pod: explained.pod.into(),
            requested_by: explained.requested_by,
            ports: explained.ports.into_iter().map(port).collect(),
            excluded: ExcludedItem {
                inbound_ports: explained.excluded.inbound_ports,
                outbound_ports: explained.excluded.outbound_ports,
                outbound_ranges: explained.excluded.outbound_ranges,
            },
            network_policies: policies
                .map(|policy| NetworkPolicyItem {
                    name: policy.name,
                    ingress: policy.ingress,
                    egress: policy.egress,
                })
                .collect(),
            warnings: [explained.warnings, explained.risks].concat(),
            knows: None,
        }
    }
}

fn text(item: &PodItem) -> String {
    let MeshedItem {
        namespace,
        pod,
        sidecar,
        ready,
        note,
        ..
    } = &item.pod;
    let has = match sidecar {
        Some(version) if item.pod.node_mode => format!("has a proxy of version {version} in the node agent"),
        Some(version) if *ready => format!("has a sidecar of version {version}"),
        Some(version) => format!("has a sidecar of version {version} that is not ready"),
        None => "has no sidecar".to_owned(),
    };
    let mut lines = vec![paint(Tone::Bold, &format!("{namespace}/{pod} {has}"))];
    let requested_by = item
        .requested_by
        .iter()
        .map(|who| format!("  requested by {who}"));
    lines.extend(requested_by);
    lines.extend((!note.is_empty()).then(|| format!("  {note}")));
    section(&mut lines, "Callers", item.ports.iter().map(port_line));
    if let Some(knows) = &item.knows {
        section(&mut lines, "Sidecar", [knows.summary()].into_iter());
        section(
            &mut lines,
            "Access policies that it has",
            knows.access_policies.iter().cloned(),
        );
        section(
            &mut lines,
            "Routes and other policies that it has",
            knows.traffic_policies.iter().cloned(),
        );
        section(
            &mut lines,
            "Services that it knows",
            knows.services.iter().cloned(),
        );
    }
    let ExcludedItem {
        inbound_ports,
        outbound_ports,
        outbound_ranges,
    } = &item.excluded;
    let excluded = [
        ("incoming connections to ports", inbound_ports),
        ("outgoing connections to ports", outbound_ports),
        ("outgoing connections to addresses", outbound_ranges),
    ];
    let excluded = excluded.into_iter().filter(|(_, value)| !value.is_empty());
    section(
        &mut lines,
        "Without the sidecar",
        excluded.map(|(what, value)| format!("{what} {value}")),
    );
    let policies = item.network_policies.iter().map(|policy| {
        let directions = [("ingress", policy.ingress), ("egress", policy.egress)];
        let directions = directions.into_iter().filter(|(_, limited)| *limited);
        let directions: Vec<&str> = directions.map(|(direction, _)| direction).collect();
        format!("{} limits {}", policy.name, directions.join(" and "))
    });
    section(&mut lines, "NetworkPolicies", policies);
    let warnings = item.warnings.iter();
    lines.extend(warnings.map(|warning| format!("{} {warning}", paint(Tone::Warn, "warning:"))));
    lines.join("\n")
}

/// A heading and its lines, if there are any.
fn section(lines: &mut Vec<String>, heading: &str, content: impl Iterator<Item = String>) {
    let content: Vec<String> = content.map(|line| format!("  {line}")).collect();
    if !content.is_empty() {
        lines.push(heading.to_owned());
        lines.extend(content);
    }
}

fn port_line(port: &PortItem) -> String {
    let which = port
        .port
        .map_or_else(|| "other ports".to_owned(), |port| format!("port {port}"));
    let needs = match port.mtls {
        mode if mode == Mtls::Strict.as_str() => "only mTLS",
        mode if mode == Mtls::Disabled.as_str() => "mTLS is turned off",
        mode if mode == Mtls::Excluded.as_str() => return format!("{which}: without the sidecar"),
        _ => "mTLS or plain",
    };
    let decided_by = port.decided_by.as_deref().unwrap_or("the default");
    format!("{which}: {needs}, by {decided_by}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_only_the_sections_that_apply() {
        let mut item = PodItem {
            pod: MeshedItem {
                node_mode: false,
                namespace: "shop".into(),
                pod: "web-1".into(),
                sidecar: Some("0.8.0".into()),
                ready: true,
                mtls: Some("strict"),
                state: "ready",
                note: String::new(),
            },
            requested_by: Some("the label".into()),
            ports: vec![
                PortItem {
                    port: Some(8080),
                    mtls: "strict",
                    decided_by: Some("AccessPolicy/shop/all".into()),
                },
                PortItem {
                    port: None,
                    mtls: "permissive",
                    decided_by: None,
                },
            ],
            excluded: ExcludedItem {
                inbound_ports: "9090".into(),
                outbound_ports: String::new(),
                outbound_ranges: String::new(),
            },
            network_policies: vec![NetworkPolicyItem {
                name: "deny".into(),
                ingress: true,
                egress: true,
            }],
            warnings: vec!["the server cannot be reached".into()],
            knows: None,
        };
        assert_eq!(
            text(&item),
            "shop/web-1 has a sidecar of version 0.8.0\n  requested by the label\n\
             Callers\n  port 8080: only mTLS, by AccessPolicy/shop/all\n  other ports: mTLS or plain, by the default\n\
             Without the sidecar\n  incoming connections to ports 9090\n\
             NetworkPolicies\n  deny limits ingress and egress\n\
             warning: the server cannot be reached"
        );
        item.pod.sidecar = None;
        item.pod.note = "excepted".into();
        (
            item.requested_by,
            item.ports,
            item.network_policies,
            item.warnings,
        ) = Default::default();
        item.excluded.inbound_ports.clear();
        assert_eq!(text(&item), "shop/web-1 has no sidecar\n  excepted");
    }
}
