//! Installs, upgrades and deletes brokers in a cluster.

mod address;
mod exec;
mod placement;
mod pod;
mod preflight;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};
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
    self, API_PORT, AWAITS_BACKUP_FILE, Addresses, BrokerOptions, CONFIG_FILE, IdentitySource, Installed,
    PEER_PORT, SEED_CONTAINER,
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
/// Timeout for sending and restoring a back-up: the largest one at 10 Mbit/s.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);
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
    let found = pod::find(cluster, options, id).await?;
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
    if pod::waits_for_disk(cluster, options, id).await? {
        progress.waiting(&format!(
            "broker {id} has no disk yet; `kubectl -n {} describe pvc` says why",
            options.namespace
        ));
    }
    pod::wait_until_ready(cluster, options, id).await?;
    let own_namespace = options.namespace.as_str();
    let seed = Object::named("v1", "Secret", Some(own_namespace), &brokers::seed_name(id));
    apply::delete(cluster, &seed, CREDENTIAL_TIMEOUT).await?;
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
    let state = pod::find(cluster, options, id).await?.as_ref().map(pod_state);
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

/// Starts broker `id` from `backup`, whose root key is encrypted with `kek`. The back-up may be too large for a Secret, so the init
/// container gets it as the input of a command.
///
/// # Errors
/// If the pod does not start, or refuses the back-up.
pub async fn restore_broker(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    addresses: Addresses,
    kek: Vec<u8>,
    backup: &[u8],
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    let files = [
        ("kek".to_owned(), kek),
        (AWAITS_BACKUP_FILE.to_owned(), Vec::new()),
    ];
    apply_broker(
        cluster,
        options,
        id,
        addresses,
        IdentitySource::Seed(files.into()),
        progress,
    )
    .await?;

    progress.waiting(&format!("for the disk and the image of broker {id}"));
    pod::wait_for_seed_container(cluster, options, id).await?;

    progress.waiting(&format!("broker {id} is reading the back-up"));
    let bytes = backup.len().to_string();
    let receive = Exec {
        broker: id,
        container: SEED_CONTAINER,
        arguments: &["broker", "receive", "--config", CONFIG_FILE, "--bytes", &bytes],
        input: backup,
        time_limit: RESTORE_TIMEOUT,
    };
    receive.run(cluster, options).await?;

    start_broker(cluster, options, id, addresses, IdentitySource::Disk, progress).await
}

/// The credential of the first operator. Only the broker that has created or restored the group has it, and that one has the lowest
/// id.
///
/// # Errors
/// If the command cannot be run, or fails.
pub async fn credential(cluster: &Cluster, options: &BrokerOptions) -> Result<String, Error> {
    let started = installed(cluster, options.namespace.as_str())
        .await?
        .started_ids();

    let print = Exec {
        broker: started.first().copied().unwrap_or(1),
        container: "broker",
        arguments: &["broker", "credential", "--config", CONFIG_FILE],
        input: &[],
        time_limit: CREDENTIAL_TIMEOUT,
    };
    print.run(cluster, options).await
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
