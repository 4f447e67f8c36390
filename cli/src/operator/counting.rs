//! The processes that count traffic: gateways, and sidecars or the processes that collect their reports.

use std::path::PathBuf;

use anyhow::{Result, bail};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tombolo_clusterset::mesh::MESH_ADMIN_PORT;
use tombolo_clusterset::mesh::calls::{CallCount, Calls, CallsAnswer};
use tombolo_clusterset::{Namespace, shortened_list};
use tombolo_install::shell::admin::{GATEWAY_PORT, system_pods};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::meshed::Scope;
use tombolo_install::shell::owners::Owners;

use super::admin::Admin;
use crate::args::{Clusters, GlobalOptions};
use crate::layout::{ClusterAddresses, Layout};
use crate::output::warn;

/// A cluster whose processes can be asked.
#[derive(Debug, Clone)]
pub(crate) enum ClusterAccess {
    /// One of `tombolo up`.
    Local { name: String, data_dir: PathBuf },
    /// With the namespace of Tombolo.
    Kubernetes(Cluster, Namespace),
}

/// A process that can be asked.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    /// For messages: `the gateway of east`.
    pub(crate) name: String,
    pub(crate) admin: Admin,
}

/// The clusters that the options name: those of `--context`, or else all on this machine.
pub(crate) async fn clusters(target: &GlobalOptions, args: &Clusters) -> Result<Vec<ClusterAccess>> {
    if args.contexts.is_empty() {
        let local = local(target);
        if local.is_empty() {
            bail!(
                "there is no cluster in {}; start some with `tombolo up`, or name a Kubernetes cluster with --context",
                target.data_dir.display()
            );
        }
        return Ok(local);
    }
    let mut clusters = Vec::new();
    for context in &args.contexts {
        let cluster = Cluster::connect(context, args.kubeconfig.as_deref()).await?;
        clusters.push(ClusterAccess::Kubernetes(cluster, args.tombolo_namespace.clone()));
    }
    Ok(clusters)
}

/// The clusters of `tombolo up`.
pub(crate) fn local(target: &GlobalOptions) -> Vec<ClusterAccess> {
    let clusters = Layout::new(&target.data_dir).clusters().into_iter();
    let started = clusters.filter(|(_, data_dir)| ClusterAddresses::load(data_dir).is_some());
    started
        .map(|(name, data_dir)| ClusterAccess::Local { name, data_dir })
        .collect()
}

impl ClusterAccess {
    /// The Kubernetes cluster, and where to look in it. None outside Kubernetes.
    pub(crate) fn in_kubernetes(&self, namespace: Option<&Namespace>) -> Option<(&Cluster, Scope)> {
        let Self::Kubernetes(cluster, system_namespace) = self else {
            return None;
        };
        let scope = Scope {
            namespace: namespace.cloned(),
            system_namespace: system_namespace.clone(),
        };
        Some((cluster, scope))
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Local { name, .. } => name,
            Self::Kubernetes(cluster, _) => cluster.context(),
        }
    }

    async fn processes(&self) -> Result<Vec<Process>> {
        match self {
            Self::Local { name, data_dir } => {
                let all = ClusterAddresses::load(data_dir)
                    .into_iter()
                    .flat_map(|addresses| addresses.admin);
                let counting = all
                    .filter(|(role, _)| role == "gateway" || role == "edge" || role.starts_with("sidecar"));
                Ok(counting
                    .map(|(role, admin)| Process {
                        name: format!("the {role} of {name}"),
                        admin: Admin::Address(admin),
                    })
                    .collect())
            }
            Self::Kubernetes(cluster, namespace) => {
                let pods = system_pods(cluster, namespace).await?;
                let of_pod = pods.iter().flat_map(|pod| {
                    let roles = [("gateway", GATEWAY_PORT)]
                        .into_iter()
                        .chain(pod.has_mesh.then_some(("mesh", MESH_ADMIN_PORT)));
                    roles.map(|(role, port)| Process {
                        name: format!("the container {role} of {} in {}", pod.name, cluster.context()),
                        admin: Admin::pod(cluster, namespace, &pod.name, port),
                    })
                });
                Ok(of_pod.collect())
            }
        }
    }

    /// The JSON at `path` of each process, with its name.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<(String, Result<T>)>> {
        let answers = self
            .processes()
            .await?
            .into_iter()
            .map(async |process| (process.name, process.admin.json(path).await));
        Ok(join_all(answers).await)
    }

    /// The answers of the processes that answer. Warns about the others, and fails if none answers.
    pub(crate) async fn answers<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        let mut answers = Vec::new();
        let mut failures = Vec::new();
        for (name, answer) in self.ask(path).await? {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(error) => failures.push(format!("{name} does not answer: {error:#}")),
            }
        }
        if answers.is_empty() {
            bail!(
                "cannot read the traffic of {}: {}",
                self.name(),
                shortened_list(&failures, 1)
            );
        }
        failures.iter().for_each(|failure| warn(failure));
        Ok(answers)
    }

    /// The pods and nodes behind the addresses of callers without mTLS. Warns if they cannot be read.
    pub(crate) async fn owners(&self, calls: &[CallCount]) -> Owners {
        match self {
            Self::Kubernetes(cluster, _) if calls.iter().any(|row| !row.call.mtls) => {
                Owners::read(cluster).await.unwrap_or_else(|error| {
                    warn(&format!("callers are shown by their address: {error}"));
                    Owners::default()
                })
            }
            _ => Owners::default(),
        }
    }

    /// Who calls the workloads of `namespace`, or of all namespaces.
    pub(crate) async fn calls(&self, namespace: Option<&Namespace>) -> Result<CallsAnswer> {
        let mut sum = CallsAnswer::default();
        let mut calls = Calls::new(usize::MAX);
        for answer in self.answers::<CallsAnswer>("/calls").await? {
            sum.uncounted += answer.uncounted;
            sum.trust_domain = sum.trust_domain.max(answer.trust_domain);
            let wanted = |row: &CallCount| {
                namespace.is_none_or(|wanted| row.call.namespace().as_ref() == Some(wanted))
            };
            answer
                .calls
                .into_iter()
                .filter(wanted)
                .for_each(|row| calls.add(row.call, row.count));
        }
        if sum.uncounted > 0 {
            warn(&format!(
                "{} calls in {} had no place in the tables and are missing",
                sum.uncounted,
                self.name()
            ));
        }
        Ok(CallsAnswer {
            calls: calls.take(),
            ..sum
        })
    }
}
