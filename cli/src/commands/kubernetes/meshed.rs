//! `tombolo get meshed`: lists the pods of the service mesh.

use anyhow::{Result, bail};
use serde::Serialize;
use tombolo_clusterset::mesh::{ENABLED, MESH_LABEL};
use tombolo_install::meshed::{Installation, MeshedPod, State, pending};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::meshed::{PodListing, Scope, list, wait};
use tombolo_install::shell::targets::why_unmeshed;

use super::progress::ProgressLines;
use crate::args::{GlobalOptions, Meshed};
use crate::commands::get::text_or_dash;
use crate::operator::lagging::mark_lagging;
use crate::output::{Tone, eprint_line, paint, print, table, warn};

/// The pods of the mesh.
#[derive(Debug, Serialize)]
struct MeshedPods {
    /// Version of the installation; null if it is unknown or absent.
    installed: Option<String>,
    items: Vec<MeshedItem>,
}

/// A pod and its sidecar.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct MeshedItem {
    pub(super) namespace: String,
    /// For refused pods `KIND/NAME` of the object that creates them.
    pub(super) pod: String,
    /// Version of the sidecar; null if there is none.
    pub(super) sidecar: Option<String>,
    /// Whether a node agent runs the sidecar, or should.
    pub(super) node_mode: bool,
    pub(super) ready: bool,
    /// `strict`, `permissive`, `disabled`, or `mixed` if the ports differ; null if there is no sidecar or the mode is unknown.
    pub(super) mtls: Option<&'static str>,
    /// `ready`, `partial`, `starting`, `lagging`, `missing`, `excepted`, `refused` or `outside`.
    pub(super) state: &'static str,
    /// Why there is no ready sidecar, or what to do; may be empty.
    pub(super) note: String,
}

impl From<MeshedPod> for MeshedItem {
    fn from(pod: MeshedPod) -> Self {
        Self {
            namespace: pod.namespace.to_string(),
            pod: pod.pod,
            sidecar: pod.sidecar,
            node_mode: pod.is_in_node_mode,
            ready: pod.state == State::Ready,
            mtls: pod.mtls.map(|mtls| mtls.as_str()),
            state: pod.state.as_str(),
            note: pod.note,
        }
    }
}

pub(crate) async fn run(target: &GlobalOptions, args: Meshed) -> Result<()> {
    let cluster = Cluster::connect(&args.kube.context, args.kube.kubeconfig.as_deref()).await?;
    let scope = Scope {
        namespace: args.namespace,
        system_namespace: args.kube.tombolo_namespace,
    };
    let mut listed = if args.wait {
        let mut progress = ProgressLines { dry_run: false };
        wait(&cluster, &scope, args.timeout, &mut progress).await?
    } else {
        list(&cluster, &scope).await?
    };
    for gap in &listed.gaps {
        warn(gap);
    }
    // That is no failure: a script may wait for the last sidecar of a namespace to go.
    let reason = match &scope.namespace {
        Some(namespace) if listed.pods.is_empty() && listed.installation != Installation::Absent => {
            why_unmeshed(&cluster, namespace).await?
        }
        _ => None,
    };
    if let Some(reason) = reason {
        warn(&reason);
    } else if let Some(hint) = hint(&listed, cluster.context()) {
        eprint_line(&hint);
    }

    let late = pending(&listed.pods).filter(|_| args.wait);
    if let Err(error) = mark_lagging(&cluster, &scope.system_namespace, &mut listed.pods).await {
        warn(&format!("{error:#}"));
    }
    let installed = match listed.installation {
        Installation::Version(version) => Some(version),
        Installation::Unknown | Installation::Absent => None,
    };
    let pods = MeshedPods {
        installed,
        items: listed.pods.into_iter().map(MeshedItem::from).collect(),
    };
    print(target.output, "meshed", &pods, |pods| as_table(&pods.items))?;
    match late {
        Some(pending) => bail!("timed out after {} s: {pending}", args.timeout.as_secs()),
        None => Ok(()),
    }
}

/// What to do if there is no mesh, or nothing in it.
fn hint(listed: &PodListing, context: &str) -> Option<String> {
    if listed.installation == Installation::Absent {
        return Some(format!(
            "the service mesh is not installed; `tombolo join --context {context} --mesh` installs it"
        ));
    }
    listed.pods.is_empty().then(|| {
        format!(
            "no pod belongs to the service mesh; `kubectl --context {context} label namespace NAME {MESH_LABEL}={ENABLED}` gives \
             a sidecar to each new pod of a namespace"
        )
    })
}

fn as_table(items: &[MeshedItem]) -> String {
    let rows = items.iter().map(|item| {
        [
            item.namespace.clone(),
            item.pod.clone(),
            match &item.sidecar {
                Some(version) if item.node_mode => format!("{version} (node)"),
                version => text_or_dash(version.as_deref().unwrap_or_default()),
            },
            ready_cell(item.state),
            text_or_dash(item.mtls.unwrap_or_default()),
            text_or_dash(&item.note),
        ]
    });
    table(["NAMESPACE", "POD", "SIDECAR", "READY", "MTLS", "NOTE"], rows)
}

fn ready_cell(state: &str) -> String {
    match state {
        "ready" => paint(Tone::Good, "yes"),
        "partial" => paint(Tone::Warn, "partly"),
        "starting" => paint(Tone::Warn, "no"),
        "lagging" | "missing" | "refused" => paint(Tone::Bad, "no"),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::Namespace;
    use tombolo_install::meshed::modes::Mtls;

    use super::*;

    #[test]
    fn table_has_one_row_per_pod() {
        let pod = |name: &str, state: State, note: &str| {
            let has_sidecar = state == State::Ready;
            MeshedItem::from(MeshedPod {
                namespace: Namespace::parse("shop").expect("a name"),
                pod: name.to_owned(),
                sidecar: has_sidecar.then(|| "0.8.0".to_owned()),
                is_in_node_mode: false,
                state,
                mtls: has_sidecar.then_some(Mtls::Strict),
                note: note.to_owned(),
            })
        };
        let items = [
            pod("web-1", State::Ready, ""),
            pod("web-2", State::Missing, "restart it"),
            pod("batch-1", State::Excepted, "excepted"),
        ];
        assert_eq!(
            as_table(&items),
            "NAMESPACE  POD      SIDECAR  READY  MTLS    NOTE\n\
             shop       web-1    0.8.0    yes    strict  -\n\
             shop       web-2    -        no     -       restart it\n\
             shop       batch-1  -        -      -       excepted"
        );
    }
}
