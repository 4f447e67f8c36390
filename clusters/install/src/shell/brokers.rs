//! Installs, upgrades and deletes brokers in a cluster.

mod address;
mod exec;
mod placement;
mod pod;
mod preflight;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Pod, Service};
use kube::api::{Api, ListParams};
use kube::runtime::wait::await_condition;
use tokio::time::timeout;

use self::exec::Exec;
use super::cluster::Cluster;
use super::error::{Error, watch_failed};
use super::events::last_warning;
use super::progress::Progress;
use super::{apply, priority};
use crate::brokers::{
    self, API_PORT, Addresses, BrokerOptions, CONFIG_FILE, IdentitySource, Installed, PEER_PORT,
    SEED_CONTAINER, Seed,
};
use crate::objects::Object;
use crate::pod_state::{PodState, pod_state};
pub use placement::Placements;
pub use preflight::preflight;

/// Timeout for the address of a load balancer. Most clouds need one or two minutes.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between DNS lookups of a load balancer's host name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for printing the credential, and for deleting the seed Secret.
const CREDENTIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for sending a seed, and restoring its back-up: the largest one at 10 Mbit/s.
const SEED_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for deleting an object. Deleting a load balancer can take minutes.
const DELETE_TIMEOUT: Duration = Duration::from_secs(300);

/// The existing broker group in `namespace`.
///
/// # Errors
/// If the API server returns an error.
pub async fn installed(cluster: &Cluster, namespace: &str) -> Result<Installed, Error> {
    Ok(Installed::new(
        list(cluster, namespace).await?,
        list(cluster, namespace).await?,
        &list(cluster, namespace).await?,
        &list(cluster, namespace).await?,
    ))
}

async fn list<K>(cluster: &Cluster, namespace: &str) -> Result<Vec<K>, Error>
where
    K: kube::Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + serde::de::DeserializeOwned
        + fmt::Debug,
{
    let api: Api<K> = Api::namespaced(cluster.client(), namespace);
    let doing = || format!("list {} in namespace {namespace}", K::plural(&()));
    let found = api.list(&ListParams::default()).await;
    Ok(found.map_err(|error| Error::api(doing(), &error))?.items)
}

/// The API addresses of all started brokers. Brokers without a load balancer address are skipped.
pub async fn api_addresses(installed: &Installed) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    for (_, service) in installed.services() {
        if let Some(ip) = address::ip(ingress(service)).await {
            all.push(SocketAddr::new(ip, API_PORT));
        }
    }
    all
}

/// Applies the shared objects, and waits until each broker in `ids` has its addresses.
///
/// # Errors
/// If an object cannot be applied, or a load balancer gets no address.
pub async fn prepare(
    cluster: &Cluster,
    options: &BrokerOptions,
    ids: &[u64],
    progress: &mut dyn Progress,
) -> Result<Vec<(u64, Addresses)>, Error> {
    let mut permitted = options.clone();
    if let Some(warning) =
        priority::remove_if_forbidden(cluster, &mut permitted.pod_settings.priority_class, brokers::NAME)
            .await?
    {
        progress.checked(&[warning]);
    }

    apply_all(cluster, &brokers::shared(&permitted, ids), progress).await?;
    let existing = installed(cluster, options.namespace.as_str()).await?;
    let zones = address::zones(cluster).await;
    let mut all = Vec::new();
    for &id in ids {
        let name = brokers::name(id);
        let peer = brokers::peer_name(id);
        progress.waiting(&format!("for the address of the load balancer of broker {id}"));
        let service =
            wait_for_address(cluster, options, &name, |service| !ingress(service).is_empty()).await?;
        if ingress(&service).iter().all(|entry| entry.ip.is_none()) {
            progress.waiting(&format!("for the DNS record of the load balancer of broker {id}"));
        }
        let current = existing.api_address(id).map(|address| address.ip());
        let api = address::wait_for_ip(id, ingress(&service), current, &zones).await?;
        let service =
            wait_for_address(cluster, options, &peer, |service| cluster_ip(service).is_some()).await?;
        let peer = cluster_ip(&service).ok_or_else(|| Error::Refused {
            reason: format!("Service {peer} has no ClusterIP"),
        })?;
        let addresses = Addresses {
            api: SocketAddr::new(api, API_PORT),
            peer: SocketAddr::new(peer, PEER_PORT),
        };
        progress.done(&format!("broker {id} has the address {}", addresses.api));
        all.push((id, addresses));
    }
    Ok(all)
}

/// Applies the objects of broker `id`. Also deletes an unready pod of an earlier version, because the
/// StatefulSet controller does not replace it. Does not wait for the deletion, because a pod on a lost node
/// remains until the node is deleted.
///
/// # Errors
/// If an object cannot be applied.
pub async fn apply_broker(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    addresses: Addresses,
    origin: IdentitySource,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    // `prepare` has shown the warning.
    let mut permitted = options.clone();
    priority::remove_if_forbidden(cluster, &mut permitted.pod_settings.priority_class, brokers::NAME).await?;

    let objects = brokers::broker(&permitted, id, addresses, origin);
    apply_all(cluster, &objects, progress).await?;
    let revision = pod::revision(cluster, options, id).await?;
    let found = pod::find(cluster, options.namespace.as_str(), id).await?;
    if found.is_some_and(|pod| !pod::has_revision(&pod, &revision) && pod_state(&pod) != PodState::Ready) {
        progress.waiting(&format!("replacing the unready pod of broker {id}"));
        let own_namespace = options.namespace.as_str();
        let stuck = Object::named("v1", "Pod", Some(own_namespace), &pod::name(id));
        apply::delete_without_waiting(cluster, &stuck).await?;
    }
    Ok(())
}

/// Starts broker `id`, waits until it is ready, and deletes its seed Secret.
///
/// # Errors
/// If the broker does not become ready. The message has the last log line of the pod.
pub async fn start_broker(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    addresses: Addresses,
    origin: IdentitySource,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    apply_broker(cluster, options, id, addresses, origin, progress).await?;
    progress.waiting(&format!("broker {id} is not ready yet"));
    report_missing_disk(cluster, options, id, progress).await?;
    pod::wait_until_ready(cluster, options, id).await?;
    apply::delete(cluster, &seed_secret(options, id), CREDENTIAL_TIMEOUT).await?;
    progress.done(&format!("broker {id} is ready"));
    Ok(())
}

/// Why a broker is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadyReason {
    /// The reason.
    pub why: String,
    /// Whether the broker may recover without a change.
    pub may_recover: bool,
}

/// Why broker `id` is not ready; `None` if it is ready.
///
/// # Errors
/// If the API server returns an error.
pub async fn unready_reason(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
) -> Result<Option<UnreadyReason>, Error> {
    let state = pod::find(cluster, options.namespace.as_str(), id)
        .await?
        .as_ref()
        .map(pod_state);
    let (why, may_recover) = match state {
        Some(PodState::Ready) => return Ok(None),
        Some(PodState::Waiting(why)) => (why, true),
        Some(PodState::Stuck(why) | PodState::Failed(why) | PodState::Succeeded(why)) => (why, false),
        None => ("the pod does not exist".to_owned(), false),
    };
    Ok(Some(UnreadyReason { why, may_recover }))
}

/// Changes the configuration of the first broker, so that it does not create another clusterset if its disk
/// is lost. The broker reads this at its next start and is not restarted.
///
/// # Errors
/// If the object cannot be applied.
pub async fn disable_bootstrap(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    addresses: Addresses,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    let configuration = brokers::configuration(options, id, addresses, false);
    apply_all(cluster, &[configuration], progress).await
}

/// Deletes all objects of broker `id`, including its disk. Only for brokers that were removed from the group.
///
/// # Errors
/// If an object cannot be deleted.
pub async fn delete_broker(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    for object in brokers::object_names(options.namespace.as_str(), id) {
        if let Some(change) = apply::delete(cluster, &object, DELETE_TIMEOUT).await? {
            progress.object(&object, change);
        }
    }
    Ok(())
}

/// Starts a new broker, and waits until it is ready. Its init container gets the `seed` as the input of a command.
///
/// # Errors
/// If the pod does not start, or refuses the seed.
pub async fn seed_broker(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    addresses: Addresses,
    seed: &Seed,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    apply_broker(cluster, options, id, addresses, IdentitySource::Seed, progress).await?;
    progress.waiting(&format!("for the disk and the image of broker {id}"));
    report_missing_disk(cluster, options, id, progress).await?;
    pod::wait_for_seed_container(cluster, options, id).await?;

    // An interrupted run may have sent one already.
    if !pod::is_seeded(cluster, options, id).await? {
        let head = serde_json::to_vec(seed).map_err(|error| Error::Refused {
            reason: format!("cannot encode the files of broker {id}: {error}"),
        })?;
        let bytes = seed.backup.len().to_string();
        let receive = Exec {
            broker: id,
            container: SEED_CONTAINER,
            arguments: &["broker", "receive", "--config", CONFIG_FILE, "--bytes", &bytes],
            input: &[head.as_slice(), b"\n", &seed.backup].concat(),
            time_limit: SEED_TIMEOUT,
        };

        progress.waiting(&format!("broker {id} is receiving its files"));
        if let Err(error) = receive.run(cluster, options.namespace.as_str()).await
            && !pod::is_seeded(cluster, options, id).await?
        {
            return Err(error);
        }
    }

    start_broker(cluster, options, id, addresses, IdentitySource::Disk, progress).await
}

/// Whether a run has begun to start broker `id` from a seed, and has not seen it become ready.
///
/// # Errors
/// If the API server returns an error.
pub async fn awaits_seed(cluster: &Cluster, options: &BrokerOptions, id: u64) -> Result<bool, Error> {
    apply::exists(cluster, &seed_secret(options, id)).await
}

fn seed_secret(options: &BrokerOptions, id: u64) -> Object {
    Object::named(
        "v1",
        "Secret",
        Some(options.namespace.as_str()),
        &brokers::seed_name(id),
    )
}

async fn report_missing_disk(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    if pod::waits_for_disk(cluster, options, id).await? {
        progress.waiting(&format!(
            "broker {id} has no disk yet; `kubectl -n {} describe pvc` says why",
            options.namespace
        ));
    }
    Ok(())
}

/// The operators' identities on the disk of a broker, and the key-encryption key.
///
/// Ready brokers are asked first, because the operator of a removed one is revoked. Among them, the lowest id comes first. That
/// broker has created or restored the group, so it also has the first operator.
///
/// # Errors
/// The error of the first broker, if none provides them.
pub async fn credential(cluster: &Cluster, namespace: &str) -> Result<String, Error> {
    let mut brokers = Vec::new();
    for id in installed(cluster, namespace).await?.started_ids() {
        let state = pod::find(cluster, namespace, id).await?.as_ref().map(pod_state);
        brokers.push((state != Some(PodState::Ready), id));
    }

    let arguments = ["broker", "credential", "--config", CONFIG_FILE];
    first_output(cluster, namespace, brokers, &arguments).await
}

/// The identity of the operator that a broker keeps for scheduled drills.
///
/// # Errors
/// The error of the first broker, if none provides it.
pub async fn drill_operator(cluster: &Cluster, namespace: &str) -> Result<String, Error> {
    let pods: Vec<Pod> = list(cluster, namespace).await?;
    let brokers = pods
        .iter()
        .filter_map(|one| Some((pod_state(one) != PodState::Ready, pod::id(one)?)));

    let arguments = ["broker", "credential", "--config", CONFIG_FILE, "--drills"];
    first_output(cluster, namespace, brokers.collect(), &arguments).await
}

/// Runs a command in one broker after the other, until it succeeds. Each of `brokers` has whether it is unready, and its id.
async fn first_output(
    cluster: &Cluster,
    namespace: &str,
    mut brokers: Vec<(bool, u64)>,
    arguments: &[&str],
) -> Result<String, Error> {
    brokers.sort_unstable();

    let mut first_error = None;
    for (_, broker) in brokers {
        let print = Exec {
            broker,
            container: "broker",
            arguments,
            input: &[],
            time_limit: CREDENTIAL_TIMEOUT,
        };
        match print.run(cluster, namespace).await {
            Ok(text) => return Ok(text),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    Err(first_error.unwrap_or_else(|| Error::Refused {
        reason: format!("the namespace {namespace} has no brokers"),
    }))
}

/// Writes the values with which members join. `root` is the value of `join.root`.
///
/// # Errors
/// If the object cannot be applied.
pub async fn publish_join_values(
    cluster: &Cluster,
    options: &BrokerOptions,
    addresses: &[String],
    root: &str,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    apply_all(
        cluster,
        &[brokers::join_values(options, addresses, root)],
        progress,
    )
    .await
}

/// Writes the Secret that the pods of scheduled drills mount as their operator's folder.
///
/// # Errors
/// If the API server refuses it.
pub async fn publish_drill_identity(
    cluster: &Cluster,
    namespace: &str,
    files: BTreeMap<String, String>,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    apply_all(cluster, &[brokers::drill_identity(namespace, files)], progress).await
}

async fn apply_all(cluster: &Cluster, objects: &[Object], progress: &mut dyn Progress) -> Result<(), Error> {
    for object in objects {
        let change = apply::apply(cluster, object, false).await?;
        progress.object(object, change);
    }
    Ok(())
}

async fn wait_for_address(
    cluster: &Cluster,
    options: &BrokerOptions,
    name: &str,
    is_assigned: fn(&Service) -> bool,
) -> Result<Service, Error> {
    let api: Api<Service> = Api::namespaced(cluster.watching(), options.namespace.as_str());
    let has_address = move |service: Option<&Service>| service.is_some_and(is_assigned);
    match timeout(ADDRESS_TIMEOUT, await_condition(api, name, has_address)).await {
        Ok(Ok(service)) => service.ok_or_else(|| Error::Refused {
            reason: format!("Service {name} was deleted in the meantime"),
        }),
        Ok(Err(error)) => Err(watch_failed(&format!("Service {name}"), &error)),
        Err(_) => {
            let warning = last_warning(cluster, options.namespace.as_str(), name).await;
            Err(Error::Late {
                what: format!("the address of Service {name}"),
                seconds: ADDRESS_TIMEOUT.as_secs(),
                why: format!(
                    "no load balancer controller has assigned one; check `kubectl -n {} describe service {name}`{warning}",
                    options.namespace
                ),
            })
        }
    }
}

/// The addresses that the load balancer controller has assigned.
pub(super) fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    status
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

fn cluster_ip(service: &Service) -> Option<IpAddr> {
    service.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok()
}
