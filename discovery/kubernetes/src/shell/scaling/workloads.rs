//! Reads and writes HorizontalPodAutoscalers, and the scale of Deployments.

use std::time::Instant;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tombolo_clusterset::operations::scaling::{Floor, Memory, ScaleTarget, Write};
use tombolo_clusterset::{Namespace, ServiceName};

use super::request::{patch_params, request};
use crate::failure::Failure;
use crate::scaling::{Manager, Problem, Reading, check_unscaled, deployment_of, without_own_entry};

/// Two writes take everything back. The others are for conflicts with the controllers of Kubernetes.
const RELEASE_WRITES_MAX: usize = 10;

/// The workloads of one namespace. It lists the autoscalers only once, so use it for one round.
#[derive(Debug)]
pub struct Workloads {
    autoscalers: Api<HorizontalPodAutoscaler>,
    deployments: Api<Deployment>,
    pods: Api<Pod>,
    services: Api<Service>,
    listed: OnceCell<Vec<HorizontalPodAutoscaler>>,
}

impl Workloads {
    /// The workloads of `namespace`.
    #[must_use]
    pub fn new(client: &Client, namespace: &Namespace) -> Self {
        Self {
            autoscalers: Api::namespaced(client.clone(), namespace.as_str()),
            deployments: Api::namespaced(client.clone(), namespace.as_str()),
            services: Api::namespaced(client.clone(), namespace.as_str()),
            pods: Api::namespaced(client.clone(), namespace.as_str()),
            listed: OnceCell::new(),
        }
    }

    /// Takes back what an agent has added to `target`. That agent must have stopped.
    ///
    /// # Errors
    /// Why something may be left.
    pub async fn release(&self, target: &ScaleTarget, memory: Memory, now: Instant) -> Result<(), Problem> {
        let mut floor = Floor::new(memory, now);

        for _ in 0..RELEASE_WRITES_MAX {
            if !floor.has_added() {
                return Ok(());
            }
            let reading = match self.read(target).await {
                Err(problem) if problem.leaves_nothing_to_undo() => return Ok(()),
                result => result?,
            };
            let Some(write) = floor.release(&reading.workload) else {
                return Ok(());
            };

            match self.write(target, &reading, write).await {
                Ok(()) => floor.confirm(),
                Err(Problem::Transient(Failure::Conflict)) => {}
                Err(problem) => return Err(problem),
            }
        }
        Err(Problem::Transient(Failure::Conflict))
    }

    /// Reads a workload with `ready` pods behind `service`. Dry runs show a missing permission before a failover needs it.
    pub(super) async fn examine(
        &self,
        target: &ScaleTarget,
        service: Option<&ServiceName>,
        ready: u32,
        is_permitted: bool,
        before: Option<&Reading>,
    ) -> Result<Reading, Problem> {
        let mut reading = self.read(target).await?;

        if let Some(name) = service.filter(|_| !is_permitted || ready != reading.workload.created) {
            let service = about(target, self.services.get_opt(name.as_str())).await?;
            let selector = service.and_then(|service| service.spec?.selector);
            if !reading.may_serve(&selector.unwrap_or_default()) {
                return Err(Problem::OtherPods(target.clone()));
            }
        }

        if !is_permitted && !reading.workload.is_of_keda() {
            let deployment = ScaleTarget::Deployment(reading.deployment.clone());
            self.patch(&deployment, patch_params().dry_run(), json!({}))
                .await?;
            if *target != deployment {
                self.patch(target, patch_params().dry_run(), json!({})).await?;
            }
        }

        reading.replicas_manager = match before {
            Some(before) if before.scale_version == reading.scale_version => before.replicas_manager.clone(),
            _ if reading.workload.is_of_keda() => None,
            _ => self.replicas_manager(&reading).await,
        };

        if let Some(selector) = &reading.selector
            && ready < reading.workload.created
        {
            let without_node = ListParams::default()
                .labels(selector)
                .fields("spec.nodeName=,status.phase=Pending")
                .match_any();
            let pods = about(target, self.pods.list_metadata(&without_node)).await?;
            reading.workload.unscheduled = u32::try_from(pods.items.len()).unwrap_or(u32::MAX);
        }
        Ok(reading)
    }

    pub(super) async fn write(
        &self,
        target: &ScaleTarget,
        reading: &Reading,
        write: Write,
    ) -> Result<(), Problem> {
        match (write, target) {
            (Write::Minimum(count), ScaleTarget::Hpa(name)) => {
                let metadata = json!({"resourceVersion": reading.autoscaler_version});
                let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"minReplicas": count}}));
                let hpa = about(target, self.autoscalers.patch(name, &patch_params(), &patch)).await?;
                self.give_up_minimum(hpa, &reading.autoscaler_entries).await;
                Ok(())
            }
            (Write::Replicas(count) | Write::Minimum(count), _) => {
                let metadata = json!({"resourceVersion": reading.scale_version});
                let change = json!({"metadata": metadata, "spec": {"replicas": count}});
                self.patch(
                    &ScaleTarget::Deployment(reading.deployment.clone()),
                    patch_params(),
                    change,
                )
                .await
            }
        }
    }

    /// Stops being a field manager of `hpa`, and returns its newest version. After a failure, the next reading tries again.
    ///
    /// `/scale` has no such way, so Tombolo remains the manager of a Deployment's replicas.
    async fn give_up_minimum(
        &self,
        hpa: HorizontalPodAutoscaler,
        before: &[ManagedFieldsEntry],
    ) -> HorizontalPodAutoscaler {
        let Some(entries) = without_own_entry(hpa.managed_fields(), before) else {
            return hpa;
        };
        let name = hpa.name_any();
        let patch = Patch::Merge(
            json!({"metadata": {"resourceVersion": hpa.resource_version(), "managedFields": entries}}),
        );

        let changed = request(self.autoscalers.patch(&name, &patch_params(), &patch)).await;
        changed.unwrap_or_else(|failure| {
            tracing::info!(hpa = name, %failure, "Tombolo still manages minReplicas; retrying");
            hpa
        })
    }

    /// `/scale` shows no field managers. But it refuses the dry run of an apply with their names.
    async fn replicas_manager(&self, reading: &Reading) -> Option<Manager> {
        let patch = Patch::Apply(json!({
            "apiVersion": "autoscaling/v1", "kind": "Scale",
            "metadata": {"name": reading.deployment},
            "spec": {"replicas": reading.workload.replicas + 1},
        }));
        let causes = async {
            match self
                .deployments
                .patch_scale(&reading.deployment, &patch_params().dry_run(), &patch)
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    Ok(status.details.map(|details| details.causes))
                }
                other => other.map(|_| None),
            }
        };

        let causes = request(causes).await.inspect_err(|failure| {
            tracing::info!(deployment = reading.deployment, %failure, "cannot find the managers of the replicas");
        });
        let mut causes = causes.ok().flatten()?.into_iter();
        causes.find_map(|cause| Manager::of_conflict(&cause.message, &reading.workload))
    }

    async fn read(&self, target: &ScaleTarget) -> Result<Reading, Problem> {
        let (name, hpa) = match target {
            ScaleTarget::Hpa(name) => {
                let hpa = about(target, self.autoscalers.get(name)).await?;
                let entries = hpa.managed_fields().to_vec();
                (
                    deployment_of(&hpa)?,
                    Some(self.give_up_minimum(hpa, &entries).await),
                )
            }
            ScaleTarget::Deployment(name) => {
                let list = || async {
                    let listed =
                        about(target, self.autoscalers.list(&ListParams::default().match_any())).await;
                    listed.map(|all| all.items)
                };
                check_unscaled(name, self.listed.get_or_try_init(list).await?)?;
                (name.clone(), None)
            }
        };

        let scale = about(
            &ScaleTarget::Deployment(name.clone()),
            self.deployments.get_scale(&name),
        )
        .await?;
        Ok(Reading::new(scale, hpa.as_ref()))
    }

    async fn patch(&self, object: &ScaleTarget, params: PatchParams, change: Value) -> Result<(), Problem> {
        let patch = Patch::Merge(change);
        match object {
            ScaleTarget::Hpa(name) => about(object, self.autoscalers.patch(name, &params, &patch))
                .await
                .map(drop),
            ScaleTarget::Deployment(name) => {
                about(object, self.deployments.patch_scale(name, &params, &patch))
                    .await
                    .map(drop)
            }
        }
    }
}

async fn about<T>(target: &ScaleTarget, call: impl Future<Output = kube::Result<T>>) -> Result<T, Problem> {
    request(call)
        .await
        .map_err(|failure| Problem::of(failure, target))
}
