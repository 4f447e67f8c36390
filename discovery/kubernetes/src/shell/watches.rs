//! The watches of the API server: one task for each kind of object.

use std::fmt::Debug;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace as ApiNamespace, Node, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{NetworkPolicy, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::{DynamicObject, PartialObjectMeta, PartialObjectMetaExt, Status};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::node_mode::STATUS_ANNOTATION;
use tombolo_clusterset::mesh::{EXCLUDE_INBOUND_PORTS, SETTINGS_CONFIG_MAP, SIDECAR_LABEL};
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::seam::Seams;

use super::network::SharedNetwork;
use crate::api::plural;
use crate::api::well_known::{IDENTITY_SECRET, RELEASED_PORTS};
use crate::api::{ClusterProperty, ServiceExport, ServiceImport};
use crate::cache::policies::{policy_kinds, resource};
use crate::cache::{DISK_LABEL, Workload};
use crate::disks::{Labels, MayHaveDisk};
use crate::network::{NetworkIndex, cilium_nodes};
use crate::reconciler::Observation;
use crate::scrapes::service_monitors;

/// First delay before a broken watch is retried. A restarted API server is back within seconds.
const RETRY_BASE: Duration = Duration::from_millis(100);

/// Longest delay. The watches of two replicas then send about five requests per second to a server that rejects them.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// How often the agent looks whether a missing kind was installed.
const MISSING_RETRY: Duration = Duration::from_secs(10);

/// Timeout of a watch request, after which it is sent again. If the server disappears without closing the connection, this
/// is noticed within the timeout plus five seconds. With the default of about five minutes, the agent would work with
/// outdated objects for that long.
pub const WATCH_SECONDS: u32 = 45;

/// Selects the pods that can have an address.
pub(super) const PODS_WITH_ADDRESS: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";

/// Pods in one page of a list. The API server sends whole pods, each of about 10 KB.
pub(super) const PAGE_SIZE: u32 = 250;

/// Maximum number of watch messages that wait for the controller. Beyond that, the watches stop reading.
pub(super) const QUEUE_MAX: usize = 1_024;

/// Status codes of the API server.
const FORBIDDEN: u16 = 403;
const NOT_FOUND: u16 = 404;
const GONE: u16 = 410;

/// A message from one of the watches.
#[derive(Debug)]
pub(super) enum WatchMessage {
    /// An event for the reconciler.
    Event(Observation),
    /// An event for the Secret with the cluster's identity.
    Identity(Box<Event<Secret>>),
    /// The watch of this kind failed.
    Failed {
        kind: &'static str,
        /// The error, and what to do.
        reason: String,
    },
    /// The watch of this kind works again.
    Recovered { kind: &'static str },
}

/// Starts all watches.
pub(super) fn start(
    client: &Client,
    system: &Namespace,
    istio_kinds: bool,
    network: &SharedNetwork,
    seams: &Seams,
    to: &mpsc::Sender<WatchMessage>,
) -> JoinSet<&'static str> {
    let mut tasks = JoinSet::new();
    let watch = Watch {
        to: to.clone(),
        seams: seams.clone(),
        is_optional: false,
    };
    let all = watcher::Config::default().timeout(WATCH_SECONDS);
    let named = |name: &str| {
        watcher::Config::default()
            .timeout(WATCH_SECONDS)
            .fields(&format!("metadata.name={name}"))
    };
    macro_rules! start {
        ($kind:literal, $api:expr, $config:expr, $variant:ident $(, $for_gateway:path)?) => {{
            let wrap = |event| WatchMessage::Event(Observation::$variant(Box::new(event)));
            $(let wrap = also_for_gateway(network, $for_gateway, wrap);)?
            tasks.spawn(watch.clone().run($kind, $api, $config, wrap));
        }};
    }
    let new_client = || client.clone();
    start!(
        "services",
        Api::<Service>::all(new_client()),
        all.clone(),
        Service,
        NetworkIndex::service_event
    );
    start!(
        "endpointslices",
        Api::<EndpointSlice>::all(new_client()),
        all.clone(),
        Slice
    );
    start!(
        "serviceexports",
        Api::<ServiceExport>::all(new_client()),
        all.clone(),
        Export
    );
    start!(
        "serviceimports",
        Api::<ServiceImport>::all(new_client()),
        all.clone(),
        Import
    );
    start!(
        "namespaces",
        Api::<ApiNamespace>::all(new_client()),
        all.clone(),
        Namespace,
        NetworkIndex::namespace_event
    );
    start!(
        "nodes",
        Api::<Node>::all(new_client()),
        all.clone(),
        Node,
        NetworkIndex::node_event
    );
    start!(
        "servicecidrs",
        Api::<ServiceCIDR>::all(new_client()),
        all.clone(),
        Cidr
    );
    start!(
        "clusterproperties",
        Api::<ClusterProperty>::all(new_client()),
        all.clone(),
        Property
    );
    let pods = Api::<Pod>::namespaced(client.clone(), system.as_str());
    start!("pods", pods, all.clone(), Pod);
    let optional = Watch {
        is_optional: true,
        ..watch.clone()
    };
    let whole = all.clone().page_size(PAGE_SIZE);
    let wrap = |event| {
        let event = reduce(event, labels_of_pod).modify(keep_labels);
        WatchMessage::Event(Observation::PodLabels(Box::new(event)))
    };
    let with_address = pods_with_address();
    tasks.spawn(
        optional
            .clone()
            .run("pod-labels", Api::all(new_client()), with_address, wrap),
    );
    tasks.spawn(optional.clone().run_for_disks::<Deployment>(
        Workload::Deployment,
        new_client(),
        whole.clone(),
    ));
    tasks.spawn(
        optional
            .clone()
            .run_for_disks::<StatefulSet>(Workload::StatefulSet, new_client(), whole),
    );
    // Without this list, the gateway of a new pod does not get ready. So it lifts no restriction.
    let wrap = also_for_gateway(network, NetworkIndex::policy_event, |_| None);
    let policies = Api::<NetworkPolicy>::all(new_client());
    tasks.spawn(watch.clone().run("networkpolicies", policies, all.clone(), wrap));
    let wrap = also_for_gateway(network, NetworkIndex::cilium_node_event, |_| None);
    let nodes = Api::<DynamicObject>::all_with(new_client(), &cilium_nodes());
    tasks.spawn(optional.clone().run("ciliumnodes", nodes, all.clone(), wrap));
    let monitors = Api::<DynamicObject>::all_with(new_client(), &service_monitors());
    let wrap = |event| WatchMessage::Event(Observation::ServiceMonitor(Box::new(event)));
    tasks.spawn(
        optional
            .clone()
            .run("servicemonitors", monitors, all.clone(), wrap),
    );
    let sidecars = Api::<PartialObjectMeta<Pod>>::all(new_client());
    let running = all.clone().labels(SIDECAR_LABEL).fields("status.phase=Running");
    let wrap = |event: Event<PartialObjectMeta<Pod>>| {
        WatchMessage::Event(Observation::RunningSidecars(Box::new(event.modify(keep_labels))))
    };
    tasks.spawn(optional.clone().run("running-sidecars", sidecars, running, wrap));
    for kind in policy_kinds(istio_kinds) {
        let policies = Api::<DynamicObject>::all_with(new_client(), &resource(kind));
        let wrap = move |event| WatchMessage::Event(Observation::Policy(kind, Box::new(event)));
        tasks.spawn(optional.clone().run(plural(kind), policies, all.clone(), wrap));
    }
    let released = Api::<ConfigMap>::namespaced(client.clone(), system.as_str());
    start!("configmaps", released, named(RELEASED_PORTS), Released);
    let settings = Api::<ConfigMap>::namespaced(client.clone(), system.as_str());
    let wrap = |event| WatchMessage::Event(Observation::SidecarSettings(Box::new(event)));
    tasks.spawn(optional.run("sidecar-settings", settings, named(SETTINGS_CONFIG_MAP), wrap));
    let identity = Api::<Secret>::namespaced(client.clone(), system.as_str());
    let wrap = |event| WatchMessage::Identity(Box::new(event));
    tasks.spawn(watch.run("secrets", identity, named(IDENTITY_SECRET), wrap));
    tasks
}

/// The watch of the pods that can have an address.
pub(super) fn pods_with_address() -> watcher::Config {
    let config = watcher::Config::default().timeout(WATCH_SECONDS);
    config.page_size(PAGE_SIZE).fields(PODS_WITH_ADDRESS)
}

/// Applies each event to `network` before `wrap` makes a message for the controller of it.
fn also_for_gateway<K, M, W: Fn(Event<K>) -> M>(
    network: &SharedNetwork,
    apply: fn(&mut NetworkIndex, &Event<K>),
    wrap: W,
) -> impl Fn(Event<K>) -> M + use<K, M, W> {
    let network = network.clone();

    move |event| {
        network.change(|index| apply(index, &event));
        wrap(event)
    }
}

/// The same event with only the `metadata` of its object.
fn reduce<K>(event: Event<K>, metadata: impl Fn(K) -> ObjectMeta) -> Event<PartialObjectMeta<Pod>> {
    let reduced = |object| metadata(object).into_response_partial();

    match event {
        Event::Init => Event::Init,
        Event::InitApply(object) => Event::InitApply(reduced(object)),
        Event::InitDone => Event::InitDone,
        Event::Apply(object) => Event::Apply(reduced(object)),
        Event::Delete(object) => Event::Delete(reduced(object)),
    }
}

fn labels_of_pod(pod: Pod) -> ObjectMeta {
    ObjectMeta {
        labels: marked_labels(&pod).or(pod.metadata.labels),
        ..pod.metadata
    }
}

/// The labels of the pods of `object` with [`DISK_LABEL`]. None if they have no disk.
fn marked_labels(object: &impl MayHaveDisk) -> Option<Labels> {
    let mut labels = object.labels_with_disk()?;
    labels.insert(DISK_LABEL.to_owned(), String::new());
    Some(labels)
}

/// Removes what the cache does not need of a pod. A message waits for each of ten thousand pods.
fn keep_labels(pod: &mut PartialObjectMeta<Pod>) {
    let mut metadata = std::mem::take(&mut pod.metadata);
    // Callers must know which ports are not behind the sidecar. White space has no meaning there.
    let excluded = metadata
        .annotations
        .as_mut()
        .and_then(|all| all.remove(EXCLUDE_INBOUND_PORTS.annotation));
    if let Some(ports) = excluded {
        let ports = ports.split_whitespace().collect();
        let labels = metadata.labels.get_or_insert_default();
        labels.insert(EXCLUDE_INBOUND_PORTS.annotation.to_owned(), ports);
    }
    let annotations = metadata.annotations.unwrap_or_default();
    let is_in_node_mode = annotations.contains_key(STATUS_ANNOTATION);

    pod.metadata = ObjectMeta {
        annotations: is_in_node_mode.then(|| [(STATUS_ANNOTATION.to_owned(), String::new())].into()),
        namespace: metadata.namespace,
        name: metadata.name,
        labels: metadata.labels,
        resource_version: metadata.resource_version,
        ..ObjectMeta::default()
    };
}

#[derive(Clone)]
struct Watch {
    to: mpsc::Sender<WatchMessage>,
    seams: Seams,
    /// Whether the agent works without this kind: while its definition or the permission is missing, there are no objects.
    is_optional: bool,
}

impl Watch {
    /// Watches the workloads of `kind` for the disks of their pods.
    async fn run_for_disks<K>(self, kind: Workload, client: Client, config: watcher::Config) -> &'static str
    where
        K: Resource<DynamicType = ()> + MayHaveDisk + Clone + Debug + DeserializeOwned + Send + 'static,
    {
        let of_pods = |workload: K| ObjectMeta {
            labels: marked_labels(&workload),
            annotations: None,
            ..workload.meta().clone()
        };
        let wrap =
            move |event| WatchMessage::Event(Observation::Workload(kind, Box::new(reduce(event, of_pods))));

        self.run(kind.plural(), Api::all(client), config, wrap).await
    }

    /// Sends `message`, if there is one. Returns whether the receiver is closed.
    async fn is_closed_after(&self, message: Option<WatchMessage>) -> bool {
        match message {
            Some(message) => self.to.send(message).await.is_err(),
            None => self.to.is_closed(),
        }
    }

    /// Watches until the receiver is closed. Returns the kind.
    async fn run<K, M: Into<Option<WatchMessage>>>(
        self,
        kind: &'static str,
        api: Api<K>,
        config: watcher::Config,
        wrap: impl Fn(Event<K>) -> M,
    ) -> &'static str
    where
        K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    {
        let mut rng = self.seams.entropy.rng();
        let mut backoff = Backoff::full(RETRY_BASE, RETRY_MAX);
        let mut failing = false;
        let mut is_listed = false;
        loop {
            let mut events = pin!(watcher(api.clone(), config.clone()));
            while let Some(event) = events.next().await {
                let error = match event {
                    Ok(event) => {
                        is_listed |= matches!(event, Event::InitDone);
                        if !matches!(event, Event::Init) && std::mem::take(&mut failing) {
                            backoff.reset();
                            if self.to.send(WatchMessage::Recovered { kind }).await.is_err() {
                                return kind;
                            }
                        }
                        let keeps_fields = ["serviceimports", "clusterproperties"].contains(&kind);
                        let event = event.modify(|object| {
                            // Managed fields use most of the memory, so only those that show the owner of an object are
                            // kept.
                            if !keeps_fields {
                                object.managed_fields_mut().clear();
                            }
                        });
                        if self.is_closed_after(wrap(event).into()).await {
                            return kind;
                        }
                        continue;
                    }
                    Err(error) => error,
                };
                let code = status(&error).map(|status| status.code);
                let is_missing = self.is_optional && code == Some(NOT_FOUND);
                if is_missing || self.is_optional && code == Some(FORBIDDEN) && !is_listed {
                    is_listed = true;
                    for event in [Event::Init, Event::InitDone] {
                        if self.is_closed_after(wrap(event).into()).await {
                            return kind;
                        }
                    }
                }
                if is_missing {
                    tracing::debug!(kind, "the API server does not have this kind");
                    tokio::time::sleep(MISSING_RETRY).await;
                    break;
                }
                failing = true;
                tracing::debug!(kind, %error, "a watch failed; retrying");
                let reason = reason(kind, &error);
                if self.to.send(WatchMessage::Failed { kind, reason }).await.is_err() {
                    return kind;
                }
                tokio::time::sleep(backoff.next(&mut rng)).await;
                if has_expired(&error) {
                    // The watcher would request the same expired version again.
                    break;
                }
            }
        }
    }
}

/// Whether the API server no longer has the resourceVersion of the watch. Then a new list is needed.
fn has_expired(error: &watcher::Error) -> bool {
    let is_of_watch = !matches!(error, watcher::Error::InitialListFailed(_));
    is_of_watch && status(error).is_some_and(|status| status.code == GONE)
}

/// The answer of the API server, if it gave one.
#[must_use]
pub fn status(error: &watcher::Error) -> Option<&Status> {
    match error {
        watcher::Error::InitialListFailed(kube::Error::Api(status))
        | watcher::Error::WatchStartFailed(kube::Error::Api(status))
        | watcher::Error::WatchFailed(kube::Error::Api(status))
        | watcher::Error::WatchError(status) => Some(status),
        _ => None,
    }
}

fn reason(kind: &str, error: &watcher::Error) -> String {
    let Some(status) = status(error) else {
        return format!("cannot watch {kind}: {error}");
    };
    match status.code {
        FORBIDDEN => format!(
            "cannot watch {kind}: {}; see the RBAC objects that `tombolo install` makes",
            status.message
        ),
        NOT_FOUND => format!(
            "cannot watch {kind}: the API server does not have this resource; apply the CRDs that `tombolo install` makes"
        ),
        _ => format!("cannot watch {kind}: {}", status.message),
    }
}
