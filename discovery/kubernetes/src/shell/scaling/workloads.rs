//! Reads and writes HorizontalPodAutoscalers, and the scale of Deployments.

use std::time::Instant;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use tombolo_clusterset::scaling::{Floor, Memory, Target, Write};
use tombolo_clusterset::{Namespace, ServiceName};

use super::request::{patch_params, request};
use crate::failure::Failure;
use crate::scaling::{Problem, Reading, check_unscaled, deployment_of};

/// Two writes take everything back. The others are for conflicts with the controllers of Kubernetes.
const RELEASE_WRITES_MAX: usize = 10;

/// The workloads of one namespace.
#[derive(Debug)]
pub struct Workloads {
    autoscalers: Api<HorizontalPodAutoscaler>,
    deployments: Api<Deployment>,
    pods: Api<Pod>,
    services: Api<Service>,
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
        }
    }

    /// Takes back what an agent has added to `target`. That agent must have stopped.
    ///
    /// # Errors
    /// Why something may be left.
    pub async fn release(&self, target: &Target, memory: Memory, now: Instant) -> Result<(), Problem> {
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
        target: &Target,
        service: Option<&ServiceName>,
        ready: u32,
        is_permitted: bool,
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
            let deployment = Target::Deployment(reading.deployment.clone());
            self.patch(&deployment, patch_params().dry_run(), json!({}))
                .await?;
            if *target != deployment {
                self.patch(target, patch_params().dry_run(), json!({})).await?;
            }
        }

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
        target: &Target,
        reading: &Reading,
        write: Write,
    ) -> Result<(), Problem> {
        let deployment = Target::Deployment(reading.deployment.clone());
        let (object, version, spec) = match write {
            Write::Minimum(count) => (target, &reading.autoscaler_version, json!({"minReplicas": count})),
            Write::Replicas(count) => (&deployment, &reading.scale_version, json!({"replicas": count})),
        };

        let change = json!({"metadata": {"resourceVersion": version}, "spec": spec});
        self.patch(object, patch_params(), change).await
    }

    async fn read(&self, target: &Target) -> Result<Reading, Problem> {
        let (name, hpa) = match target {
            Target::Hpa(name) => {
                let hpa = about(target, self.autoscalers.get(name)).await?;
                (deployment_of(&hpa)?, Some(hpa))
            }
            Target::Deployment(name) => {
                let all = about(target, self.autoscalers.list(&ListParams::default().match_any())).await?;
                check_unscaled(name, &all.items)?;
                (name.clone(), None)
            }
        };

        let scale = about(
            &Target::Deployment(name.clone()),
            self.deployments.get_scale(&name),
        )
        .await?;
        Ok(Reading::new(scale, hpa.as_ref()))
    }

    async fn patch(&self, object: &Target, params: PatchParams, change: Value) -> Result<(), Problem> {
        let patch = Patch::Merge(change);
        match object {
            Target::Hpa(name) => about(object, self.autoscalers.patch(name, &params, &patch))
                .await
                .map(drop),
            Target::Deployment(name) => about(object, self.deployments.patch_scale(name, &params, &patch))
                .await
                .map(drop),
        }
    }
}

async fn about<T>(target: &Target, call: impl Future<Output = kube::Result<T>>) -> Result<T, Problem> {
    request(call)
        .await
        .map_err(|failure| Problem::of(failure, target))
}
