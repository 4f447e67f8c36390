//! Reads and changes the configuration of the cluster's DNS.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

use super::cluster::Cluster;
use super::error::{Error, is_conflict, is_forbidden};
use super::list;
use super::ownership::read;
use super::platform;
use super::progress::Progress;
use crate::dns_hook::{self, CUSTOM_KEY, DnsState, Edit, NAMESPACE, Plan, Servers};
use crate::objects::{DNS_FALLBACK_SERVICE, DNS_SERVICE, FIELD_MANAGER};
use crate::platform::Platform;
use crate::pod_state::failure;
use crate::preflight::{self, DNS_PODS, Finding};

/// Maximum number of attempts if another client changes the same ConfigMap.
const ATTEMPTS: u32 = 5;

/// Placeholder for the address of a Service that does not exist in a dry run (RFC 5737).
const PLACEHOLDER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 53));

/// Forwards `clusterset.local` from the cluster's DNS to Tombolo. Returns true if the user must do something.
///
/// # Errors
/// If the domain is configured for another server, or a ConfigMap cannot be read or written. If the user may not write one, the
/// manual steps are reported first.
pub async fn hook(
    cluster: &Cluster,
    namespace: &str,
    dry_run: bool,
    progress: &mut dyn Progress,
) -> Result<bool, Error> {
    let ip = cluster_ip(cluster, namespace, DNS_SERVICE).await?;
    let servers = Servers {
        ready: ip.unwrap_or(PLACEHOLDER_IP),
        fallback: cluster_ip(cluster, namespace, DNS_FALLBACK_SERVICE).await?,
        internal: internal_address(cluster, namespace).await?,
    };
    if ip.is_none() && !dry_run {
        return Err(Error::Stuck {
            what: format!("the lookup of the address of Service {namespace}/{DNS_SERVICE}"),
            why: "the Service has no ClusterIP; run this command again".to_owned(),
        });
    }
    apply_plan(cluster, Direction::Add, dry_run, progress, |state| {
        let mut plan = dns_hook::plan(state, servers)?;
        if ip.is_none() {
            let placeholder = format!("<ClusterIP of Service {DNS_SERVICE}>");
            plan.advice = plan
                .advice
                .map(|advice| advice.replace(&PLACEHOLDER_IP.to_string(), &placeholder));
        }
        Ok(plan)
    })
    .await
}

/// Fails if every pod of the cluster's DNS crashes. No finding also if the account may not see these pods.
///
/// # Errors
/// If the API server does not answer.
pub(super) async fn check_pods(cluster: &Cluster) -> Result<Option<Finding>, Error> {
    let api = Api::<Pod>::namespaced(cluster.client(), NAMESPACE);
    match list::all(&api, ListParams::default().labels(DNS_PODS), |pod| {
        Some(failure(&pod))
    })
    .await
    {
        Ok(failures) => Ok(preflight::cluster_dns(&failures)),
        Err(error) if is_forbidden(&error) => Ok(None),
        Err(error) => Err(Error::api(
            format!("list the pods of the DNS in {NAMESPACE}"),
            &error,
        )),
    }
}

/// Removes `clusterset.local` from the cluster's DNS. Returns true if the user must do something.
///
/// # Errors
/// If a ConfigMap cannot be read or written.
pub async fn unhook(cluster: &Cluster, dry_run: bool, progress: &mut dyn Progress) -> Result<bool, Error> {
    apply_plan(cluster, Direction::Remove, dry_run, progress, dns_hook::revert).await
}

/// Plans and writes the edits. Starts again if a ConfigMap has changed since it was read.
async fn apply_plan(
    cluster: &Cluster,
    direction: Direction,
    dry_run: bool,
    progress: &mut dyn Progress,
    decide: impl Fn(&DnsState) -> Result<Plan, dns_hook::HookError>,
) -> Result<bool, Error> {
    let platform = platform::detect(cluster).await?;
    for _ in 0..ATTEMPTS {
        let (state, versions) = read_state(cluster, platform).await?;
        let plan = decide(&state)?;
        let mut conflict = false;
        for (at, edit) in plan.edits.iter().enumerate() {
            match write(cluster, edit, versions.of(edit.config_map), dry_run).await {
                Ok(()) => progress.done(&edit_message(edit, direction, dry_run)),
                Err(error) if is_conflict(&error) => conflict = true,
                Err(error) => {
                    if is_forbidden(&error) {
                        progress.action_required(&dns_hook::manual_steps(&plan.edits[at..]));
                    }
                    return Err(Error::api(
                        format!("edit ConfigMap {NAMESPACE}/{}", edit.config_map),
                        &error,
                    ));
                }
            }
        }
        if !conflict {
            if let Some(advice) = &plan.advice {
                progress.action_required(advice);
            }
            return Ok(plan.advice.is_some());
        }
    }
    Err(Error::Stuck {
        what: "the change of the cluster's DNS configuration".to_owned(),
        why: format!("another client changed the same ConfigMap during each of {ATTEMPTS} attempts"),
    })
}

/// Whether the edits add or remove the configuration.
#[derive(Clone, Copy)]
enum Direction {
    Add,
    Remove,
}

fn edit_message(edit: &Edit, direction: Direction, dry_run: bool) -> String {
    let verb = match (direction, dry_run) {
        (Direction::Add, false) => "added clusterset.local to",
        (Direction::Add, true) => "would add clusterset.local to",
        (Direction::Remove, false) => "removed clusterset.local from",
        (Direction::Remove, true) => "would remove clusterset.local from",
    };
    format!(
        "{verb} ConfigMap {NAMESPACE}/{}, key {}",
        edit.config_map, edit.key
    )
}

/// Resource versions of the ConfigMaps; `None` for those that do not exist.
struct Versions(Vec<(&'static str, Option<String>)>);

impl Versions {
    fn of(&self, config_map: &str) -> Option<&str> {
        let found = self.0.iter().find(|(name, _)| *name == config_map);
        found.and_then(|(_, version)| version.as_deref())
    }
}

async fn read_state(cluster: &Cluster, platform: Platform) -> Result<(DnsState, Versions), Error> {
    // No ConfigMap has an effect there, and no Role can allow reading one.
    if platform == Platform::GkeAutopilot {
        let state = DnsState {
            platform,
            ..DnsState::default()
        };
        return Ok((state, Versions(Vec::new())));
    }

    let maps: Api<ConfigMap> = Api::namespaced(cluster.client(), NAMESPACE);
    let mut versions = Vec::new();
    let mut found = Vec::new();
    for name in ["coredns", "coredns-custom", "kube-dns", "node-local-dns"] {
        let map = maps
            .get_opt(name)
            .await
            .map_err(|error| Error::api(format!("read ConfigMap {NAMESPACE}/{name}"), &error))?;
        versions.push((
            name,
            map.as_ref().and_then(|map| map.metadata.resource_version.clone()),
        ));
        found.push(map.unwrap_or_default());
    }
    let key = |map: &ConfigMap, key: &str| map.data.as_ref().and_then(|data| data.get(key)).cloned();
    let managers = found[0].metadata.managed_fields.iter().flatten();
    let state = DnsState {
        platform,
        corefile: key(&found[0], "Corefile"),
        corefile_managers: managers.filter_map(|entry| entry.manager.clone()).collect(),
        has_coredns: has_deployment(cluster, "coredns").await?,
        coredns_custom: key(&found[1], CUSTOM_KEY),
        has_kube_dns: has_deployment(cluster, "kube-dns").await?,
        stub_domains: key(&found[2], "stubDomains"),
        node_local: key(&found[3], "Corefile"),
    };
    Ok((state, Versions(versions)))
}

async fn has_deployment(cluster: &Cluster, name: &str) -> Result<bool, Error> {
    let api: Api<Deployment> = Api::namespaced(cluster.client(), NAMESPACE);
    let found = api.get_metadata_opt(name).await;
    let found = found.map_err(|error| Error::api(format!("read Deployment {NAMESPACE}/{name}"), &error))?;
    Ok(found.is_some())
}

/// Writes one key, if the ConfigMap has not changed since it was read.
async fn write(
    cluster: &Cluster,
    edit: &Edit,
    version: Option<&str>,
    dry_run: bool,
) -> Result<(), kube::Error> {
    let api: Api<ConfigMap> = Api::namespaced(cluster.client(), NAMESPACE);
    let Some(version) = version else {
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": edit.config_map },
            "data": { edit.key: edit.value },
        });
        let map: ConfigMap = serde_json::from_value(map).map_err(kube::Error::SerdeError)?;
        let parameters = PostParams {
            dry_run,
            field_manager: Some(FIELD_MANAGER.to_owned()),
        };
        return api.create(&parameters, &map).await.map(drop);
    };
    let patch = json!({ "metadata": { "resourceVersion": version }, "data": { edit.key: edit.value } });
    let parameters = PatchParams {
        dry_run,
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    api.patch(edit.config_map, &parameters, &Patch::Merge(patch))
        .await
        .map(drop)
}

/// The ClusterIP of one of Tombolo's Services; `None` if the Service does not exist.
pub(super) async fn cluster_ip(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
) -> Result<Option<IpAddr>, Error> {
    let api: Api<Service> = Api::namespaced(cluster.client(), namespace);
    let service = api.get_opt(name).await;
    let service = service.map_err(|error| Error::api(format!("read Service {namespace}/{name}"), &error))?;
    let ip = service.and_then(|service| service.spec?.cluster_ip);
    Ok(ip.and_then(|ip| ip.parse().ok()))
}

/// The address that the internal load balancers ask for; `None` without them.
async fn internal_address(cluster: &Cluster, namespace: &str) -> Result<Option<IpAddr>, Error> {
    let service = read::<Service>(cluster, namespace, &format!("{DNS_SERVICE}-internal-udp")).await?;
    // A deleted Service stays until its load balancer is gone.
    let staying = service.filter(|service| service.metadata.deletion_timestamp.is_none());

    Ok(staying.and_then(|service| service.spec?.load_balancer_ip?.parse().ok()))
}
