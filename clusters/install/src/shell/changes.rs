//! Reads the policies and exports of a cluster, to name those that mean something else after an upgrade.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, ListParams};
use kube::core::DynamicObject;
use tombolo_clusterset::ServiceKey;
use tombolo_kubernetes::cache::policies::resource;
use tombolo_kubernetes::observe;
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;

use super::applications::applications;
use super::cluster::Cluster;
use super::error::{is_absent, reason};
use super::list;
use crate::preflight::Finding;
use crate::{changed_exports, changed_policies};

/// A warning for each such object, or one that says why its kind cannot be read.
pub async fn changes(cluster: &Cluster) -> Vec<Finding> {
    let (mut all, of_exports) = tokio::join!(of_policies(cluster), of_exports(cluster));
    all.extend(of_exports);
    all
}

async fn of_exports(cluster: &Cluster) -> Vec<Finding> {
    match applications(cluster, None).await {
        Ok(all) => all
            .iter()
            .flat_map(|one| &one.services)
            .filter_map(changed_exports::change)
            .collect(),
        Err(error) => vec![Finding::warn(
            changed_exports::CHECK,
            error.to_string(),
            "the changelog says which exports the upgrade affects",
        )],
    }
}

async fn of_policies(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut unreadable = |what: &str, error: &kube::Error| {
        findings.push(Finding::warn(
            changed_policies::CHECK,
            format!("cannot list the {what}: {}", reason(error)),
            "the changelog says which policies the upgrade affects",
        ));
    };

    let mut objects: Vec<Object> = Vec::new();
    for kind in [Kind::TrafficPolicy, Kind::AccessPolicy, Kind::AuthorizationPolicy] {
        // Istio's kind changes only through an authorizer that an AccessPolicy defines.
        let has_authorizer = objects.iter().any(|one| one.spec.get("authorizer").is_some());
        if kind == Kind::AuthorizationPolicy && !has_authorizer {
            continue;
        }

        let resource = resource(kind);
        let api = Api::all_with(cluster.client(), &resource);
        let read = |policy: DynamicObject| Some(observe::policy(kind, &policy).ok()?.object);
        match list::all(&api, ListParams::default(), read).await {
            Ok(found) => objects.extend(found),
            Err(error) if is_absent(&error) => {}
            Err(error) => unreadable(&resource.plural, &error),
        }
    }

    let limited: BTreeSet<ServiceKey> = objects
        .iter()
        .flat_map(changed_policies::limited_services)
        .collect();
    let unread = with_unread_ports(cluster, &limited)
        .await
        .unwrap_or_else(|error| {
            unreadable("services", &error);
            limited.clone()
        });

    findings.extend(changed_policies::changes(&objects, &unread));
    findings
}

/// Those of `services` with a port whose connections a sidecar may not read.
async fn with_unread_ports(
    cluster: &Cluster,
    services: &BTreeSet<ServiceKey>,
) -> Result<BTreeSet<ServiceKey>, kube::Error> {
    if services.is_empty() {
        return Ok(BTreeSet::new());
    }

    let read = |service: Service| {
        let key = observe::key("Service", &service.metadata).ok()?;
        let spec = serde_json::to_value(&service.spec).ok()?;
        (services.contains(&key) && changed_policies::has_unread_port(&spec)).then_some(key)
    };
    let found = list::all(
        &Api::<Service>::all(cluster.client()),
        ListParams::default(),
        read,
    )
    .await?;
    Ok(found.into_iter().collect())
}
