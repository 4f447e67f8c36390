//! `tombolo install`: prints the manifests and permissions, and installs brokers and the DNS configuration.

use anyhow::{Result, bail};
use serde::Serialize;
use serde_json::json;
use tombolo_install::certificate::WebhookKey;
use tombolo_install::objects::{FIRST_MINOR_WITH_POLICY, installer_objects, manifests};
use tombolo_install::options::InstallOptions;
use tombolo_install::permissions::{
    AGENT, BROKER_CHART, CAPTURE_PROBE, EDGE, EDGE_INSTALLER, INSTALLER, MESH_INSTALLER,
    NODE_AGENT_INSTALLER, NODE_MODE, NODE_MODE_INSTALLER, NODE_MODE_PRIORITY_CLASS, PRIORITY_CLASS,
    Permission, Scope, WEBHOOK_KEY, WRITE_EXPORTS,
};
use tombolo_install::platform::Platform;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::dns;
use tombolo_install::{istio, yaml};

use super::options::layers;
use super::progress::ProgressLines;
use crate::args::{GlobalOptions, Install, InstallPart};
use crate::output::{print, print_line, table, warn};

pub(crate) async fn run(target: &GlobalOptions, args: Install) -> Result<()> {
    if let Some(part) = args.part {
        return install_part(target, part).await;
    }
    if args.explain_rbac {
        return explain(target);
    }
    if args.print_istio_crds {
        return print_line(yaml::documents(&istio::definitions())?.trim_end());
    }
    if !args.print && !args.print_installer {
        bail!(
            "nothing to do; pass --print (manifests), --explain-rbac or --print-installer. To install Tombolo and join the clusterset, run `tombolo join --context …`"
        );
    }
    let mut layers = layers(&args.flags, Platform::Other, None)?;
    if let Some(cluster) = &args.cluster {
        layers = layers.over_value(json!({ "cluster": cluster.to_string() }));
    }
    if args.print_installer {
        // These options are required, but the installer account does not depend on them.
        layers = layers.over_value(json!({ "cluster": "any", "image": "any" }));
    }
    let mut options = InstallOptions::new(args.namespace, layers)?;
    match args.kube_minor {
        Some(..FIRST_MINOR_WITH_POLICY) => options.webhook = Some(WebhookKey::MadeInCluster),
        None if args.print && options.mesh => warn(
            "these manifests need Kubernetes 1.36 or later; an older one would refuse all labelled pods. Pass --kube-version",
        ),
        Some(_) | None => {}
    }
    if args.print && options.istio_kinds {
        warn(
            "the CRDs of Istio's kinds are left out, because they would replace those of Istio. To add the absent ones, run `tombolo install --print-istio-crds | kubectl create -f -`",
        );
    }
    let all = if args.print {
        manifests(&options)?
    } else {
        installer_objects(&options)
    };
    print_line(yaml::documents(&all)?.trim_end())
}

async fn install_part(target: &GlobalOptions, part: InstallPart) -> Result<()> {
    let (kube, remove, dry_run) = match part {
        InstallPart::Broker(broker) => return super::brokers::run(target, *broker).await,
        InstallPart::Dns {
            kube,
            remove,
            dry_run,
        } => (kube, remove, dry_run),
    };
    let cluster = Cluster::connect(&kube.context, kube.location.kubeconfig.as_deref()).await?;
    let mut progress = ProgressLines { dry_run };
    let namespace = kube.location.namespace.as_str();
    let by_hand = if remove {
        dns::unhook(&cluster, dry_run, &mut progress).await?
    } else {
        dns::hook(&cluster, namespace, dry_run, &mut progress).await?
    };
    let outcome = match (by_hand, dry_run, remove) {
        (true, _, _) => "change the cluster's DNS configuration as described above",
        (_, true, _) => "nothing changed",
        (_, _, false) => {
            "the cluster's DNS forwards clusterset.local to Tombolo; this can take up to two minutes to become active"
        }
        (_, _, true) => "the cluster's DNS does not forward clusterset.local to Tombolo any more",
    };
    print_line(outcome)
}

/// A permission in the format of `-o json`.
#[derive(Debug, Serialize)]
struct Row {
    who: &'static str,
    scope: &'static str,
    group: &'static str,
    resources: &'static [&'static str],
    names: &'static [&'static str],
    verbs: &'static [&'static str],
    why: &'static str,
}

fn explain(target: &GlobalOptions) -> Result<()> {
    let row = |who: &'static str| {
        move |permission: &Permission| Row {
            who,
            scope: match permission.scope {
                Scope::Cluster => "cluster",
                Scope::Own => "own namespace",
                Scope::KubeSystem => "kube-system",
            },
            group: permission.group,
            resources: permission.resources,
            names: permission.names,
            verbs: permission.verbs,
            why: permission.why,
        }
    };
    let agent = AGENT
        .iter()
        .chain([&WRITE_EXPORTS])
        .chain(NODE_MODE)
        .map(row("agent"));
    let rows: Vec<Row> = agent
        .chain(EDGE.iter().map(row("edge controller")))
        .chain(WEBHOOK_KEY.iter().map(row("webhook key")))
        .chain(BROKER_CHART.iter().map(row("brokers' chart")))
        .chain(
            INSTALLER
                .iter()
                .chain([&PRIORITY_CLASS, &NODE_MODE_PRIORITY_CLASS])
                .chain(MESH_INSTALLER)
                .chain(CAPTURE_PROBE)
                .chain(NODE_AGENT_INSTALLER)
                .chain(NODE_MODE_INSTALLER)
                .chain(EDGE_INSTALLER)
                .map(row("installer")),
        )
        .collect();
    print(target.output, "permissions", &rows, |rows| {
        let cells = rows.iter().map(|row| {
            let group = if row.group.is_empty() { "core" } else { row.group };
            let names = if row.names.is_empty() {
                String::new()
            } else {
                format!(" ({})", row.names.join(", "))
            };
            [
                row.who.to_owned(),
                row.scope.to_owned(),
                format!("{group}: {}{names}", row.resources.join(", ")),
                row.verbs.join(","),
                row.why.to_owned(),
            ]
        });
        table(["WHO", "WHERE", "WHAT", "VERBS", "WHY"], cells)
    })
}
