//! Which pods have a sidecar, and why others have none.
//!
//! Pure: [`crate::shell::meshed`] asks the API server.

pub mod conditions;
pub mod coverage;
pub mod explain;
pub mod modes;
pub mod network;
mod node_mode;
pub mod pod;
mod probe_ports;
pub mod refused;
pub mod request;

use std::collections::BTreeMap;

use tombolo_clusterset::mesh::{DISABLED, ENABLED, MESH_LABEL};
use tombolo_clusterset::{Namespace, shortened_list};

use crate::istio::{INJECT, NO_INJECTION};
use modes::{Modes, Mtls};
use pod::{PodFacts, Sidecar};
use refused::Refused;
use request::{NamespaceLabel, Request};

/// Reasons that one message lists.
const REASONS_MAX: usize = 3;

/// What is known about the installation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Installation {
    /// The caller may not read it.
    Unknown,
    /// There is no service mesh. Pods may still have sidecars.
    Absent,
    /// The service mesh has this version.
    Version(String),
}

/// The mesh of a cluster.
#[derive(Debug, Clone)]
pub struct Mesh {
    /// Namespace of Tombolo.
    pub system_namespace: Namespace,
    /// What is installed.
    pub installation: Installation,
    /// Whether Istio's kinds and labels apply. None if the caller may not read it.
    pub istio_kinds: Option<bool>,
    /// The namespaces with a label that requests sidecars.
    pub namespaces: BTreeMap<Namespace, NamespaceLabel>,
    /// The mTLS modes. None if the caller may not read the policies.
    pub modes: Option<Modes>,
}

/// Whether a pod has a sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It has a ready sidecar.
    Ready,
    /// It has a ready proxy in node mode, but connections pass it by, or would after a reboot.
    Partial,
    /// Its sidecar is not ready.
    Starting,
    /// Its sidecar has lost the process `mesh`.
    Lagging,
    /// It should have a sidecar, but was created without one.
    Missing,
    /// It has no sidecar and needs none, although its namespace has the label.
    Excepted,
    /// The API server refuses to create it.
    Refused,
    /// No label requests a sidecar for it.
    Outside,
}

impl State {
    /// The state as one word.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Partial => "partial",
            Self::Starting => "starting",
            Self::Lagging => "lagging",
            Self::Missing => "missing",
            Self::Excepted => "excepted",
            Self::Refused => "refused",
            Self::Outside => "outside",
        }
    }

    /// Whether a ready sidecar is still to come.
    #[must_use]
    pub fn is_pending(self) -> bool {
        matches!(
            self,
            Self::Starting | Self::Lagging | Self::Missing | Self::Refused
        )
    }
}

/// A pod and its sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshedPod {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its name. For refused pods `KIND/NAME` of the object that creates them.
    pub pod: String,
    /// Version of the sidecar, if there is one.
    pub sidecar: Option<String>,
    /// Whether a node agent runs its sidecar, or should.
    pub is_in_node_mode: bool,
    /// Whether it has a sidecar.
    pub state: State,
    /// What callers must use. None without a sidecar, and if the policies cannot be read.
    pub mtls: Option<Mtls>,
    /// Why it has no ready sidecar, or what to do. Empty if there is nothing to say.
    pub note: String,
}

impl MeshedPod {
    /// Whether its sidecar should confirm to the process `mesh` that it follows it.
    #[must_use]
    pub fn should_confirm(&self) -> bool {
        matches!(self.state, State::Ready | State::Partial) && self.sidecar.is_some()
    }

    /// Records that its sidecar has not done so.
    pub fn mark_lagging(&mut self) {
        self.state = State::Lagging;
        if self.is_in_node_mode {
            self.note =
                "the proxy does not run, or has lost `mesh`; see the log of the node agent".to_owned();
            return;
        }
        self.note = "the sidecar has lost `mesh` and does not learn of new policies and endpoints; see `tombolo explain pod`. If the cluster has joined again, restart the pod".to_owned();
    }
}

impl Mesh {
    /// The pods of the mesh, and those that should belong to it.
    #[must_use]
    pub fn list(&self, pods: &[PodFacts], refused: &[Refused]) -> Vec<MeshedPod> {
        let pods = pods.iter().map(|pod| self.describe(pod));
        let pods = pods.filter(|pod| pod.state != State::Outside);
        let refused = refused.iter().map(|refused| MeshedPod {
            namespace: refused.namespace.clone(),
            pod: refused.owner(),
            sidecar: None,
            is_in_node_mode: false,
            state: State::Refused,
            mtls: None,
            note: refused.reason.clone(),
        });
        let mut all: Vec<MeshedPod> = pods.chain(refused).collect();
        all.sort_by(|a, b| (&a.namespace, &a.pod).cmp(&(&b.namespace, &b.pod)));
        all
    }

    /// A pod and its sidecar.
    #[must_use]
    pub fn describe(&self, pod: &PodFacts) -> MeshedPod {
        let request = self.request(pod);
        let is_requested = request.is_for_node_mode() && pod.sidecar.is_none();
        let is_in_node_mode = pod.unsupported.is_none() && (is_requested || pod.node_mode.status.is_some());
        let (state, note) = match &pod.sidecar {
            _ if is_in_node_mode => pod.node_mode.describe(request),
            Some(sidecar) => self.with_sidecar(sidecar, request),
            None => without_sidecar(pod, request),
        };
        let modes = self.modes.as_ref().filter(|_| pod.sidecar.is_some());
        MeshedPod {
            namespace: pod.namespace.clone(),
            pod: pod.name.clone(),
            sidecar: pod.sidecar.as_ref().map(|sidecar| sidecar.version.clone()),
            is_in_node_mode,
            state,
            mtls: modes.map(|modes| modes::summary(&modes.of(pod))),
            note,
        }
    }

    fn with_sidecar(&self, sidecar: &Sidecar, request: Request) -> (State, String) {
        if let Some(why) = &sidecar.waits_for {
            return (State::Starting, why.clone());
        }
        let may_be_requested = matches!(
            request,
            Request::ByNamespace(_) | Request::ByPod | Request::Unknown
        );
        let note = match &self.installation {
            _ if request.is_for_node_mode() => {
                "a label requests node mode; restart the pod to remove its sidecar container".to_owned()
            }
            _ if !may_be_requested => {
                "no label requests a sidecar any more; restart the pod to remove it".to_owned()
            }
            Installation::Absent => {
                "the service mesh is not installed any more; restart the pod to remove the sidecar".to_owned()
            }
            Installation::Version(installed) if *installed != sidecar.version => {
                format!("version {installed} is installed; restart the pod to upgrade the sidecar")
            }
            Installation::Version(_) | Installation::Unknown => String::new(),
        };
        (State::Ready, note)
    }
}

fn without_sidecar(pod: &PodFacts, request: Request) -> (State, String) {
    let missing = |label: NamespaceLabel| {
        let note = format!("created before the label {label} or the mesh was there; restart it");
        (State::Missing, note)
    };
    match (request, pod.unsupported) {
        (Request::Nobody, _) => (
            State::Outside,
            format!("neither the pod nor its namespace has the label {MESH_LABEL}={ENABLED}"),
        ),
        (Request::OnlyOfIstio, _) => (
            State::Outside,
            format!(
                "the label {} of its namespace has no effect without `tombolo join --istio-kinds`",
                NamespaceLabel::Istio
            ),
        ),
        (Request::Unknown, _) => (
            State::Outside,
            "it is unknown whether Istio's labels request a sidecar or except the pod".to_owned(),
        ),
        (Request::Excepted, _) => (
            State::Excepted,
            format!("excepted by its label {MESH_LABEL}={DISABLED}"),
        ),
        (Request::ExceptedForIstio, _) => (
            State::Excepted,
            format!("excepted by its label or annotation {INJECT}={NO_INJECTION}"),
        ),
        (_, Some(reason)) => (State::Excepted, reason.to_owned()),
        (Request::ByNamespace(label), None) => missing(label),
        (Request::NodeModeByPod, None) => missing(NamespaceLabel::Node),
        (Request::ByPod, None) => missing(NamespaceLabel::Own),
    }
}

/// What pods still wait for: each reason once, with the number of pods. None if every pod has what it needs.
#[must_use]
pub fn pending(pods: &[MeshedPod]) -> Option<String> {
    let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.state.is_pending()) {
        *reasons.entry(&pod.note).or_default() += 1;
    }
    let count: usize = reasons.values().sum();
    let reasons: Vec<String> = reasons
        .iter()
        .map(|(reason, count)| format!("{count}× {reason}"))
        .collect();
    let reasons = shortened_list(&reasons, REASONS_MAX);
    (count > 0).then(|| format!("{count} of {} pods have no ready sidecar: {reasons}", pods.len()))
}

#[cfg(test)]
mod tests;
