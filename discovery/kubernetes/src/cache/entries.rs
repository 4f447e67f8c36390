//! The parts of each API object that the cache keeps. Pure.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{
    ContainerStatus, Namespace as ApiNamespace, Node, Pod, PodCondition, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice as ApiSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition as ApiCondition;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_discovery::manifest::{ExportManifest, ServiceManifest, SliceManifest};

use crate::api::well_known::{EDGE_LABEL, LEAVING, MANAGED_BY, NODE_REGION, NODE_ZONE, TOMBOLO};
use crate::api::{ClusterProperty, ServiceExport, ServiceImport, about};
use crate::disks::Labels;
use crate::notices::has_notice;
use crate::objects::{
    ObjectIdentity, Observed, OwnImport, OwnImportStatus, OwnService, OwnSlice, SelectedPods, export,
};
use crate::observe::{self, InvalidObject, annotation, is_own_service, is_own_slice, label};
use crate::peers::SILENT_REASON;
use crate::scrapes::invites_scrapes;

/// A cached Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CachedService {
    /// A Service of a user.
    Foreign {
        /// The manifest that is reported to the agent.
        manifest: Box<ServiceManifest>,
        /// The pods that it selects; None without a selector.
        pods: Option<Box<SelectedPods>>,
        /// The Gateway for which the edge controller has made it.
        edge: Option<Box<str>>,
        /// ServiceMonitors select by them.
        labels: Labels,
        /// See [`invites_scrapes`].
        invites_scrapes: bool,
        /// None while it is being deleted.
        uid: Option<Box<str>>,
    },
    /// A Service that Tombolo created.
    Own(Box<Observed<OwnService>>),
}

impl CachedService {
    /// Parses a Service. None for a Service with Tombolo's label that cannot be parsed.
    ///
    /// # Errors
    /// [`InvalidObject`] if a user's Service is invalid.
    pub fn read(service: &Service) -> Result<Option<Self>, InvalidObject> {
        if is_own_service(&service.metadata) {
            let own = OwnService::read(service).map(|own| Observed::new(own, &service.metadata));
            return Ok(own.map(|own| Self::Own(Box::new(own))));
        }
        let meta = &service.metadata;
        let uid = meta.uid.as_deref().filter(|_| meta.deletion_timestamp.is_none());
        let pods = service.spec.as_ref().and_then(SelectedPods::from_spec);
        Ok(Some(Self::Foreign {
            manifest: Box::new(observe::service(service)?),
            pods: pods.map(Box::new),
            edge: edge_of(service).map(Box::from),
            labels: meta.labels.clone().unwrap_or_default(),
            invites_scrapes: invites_scrapes(service),
            uid: uid.map(Box::from),
        }))
    }

    /// The manifest, if it is a user's Service.
    pub(super) fn of_user(&self) -> Option<&ServiceManifest> {
        match self {
            Self::Foreign { manifest, .. } => Some(manifest),
            Self::Own(_) => None,
        }
    }

    /// The Gateway that it belongs to.
    pub(super) fn edge(&self) -> Option<&str> {
        match self {
            Self::Foreign { edge, .. } => edge.as_deref(),
            Self::Own(_) => None,
        }
    }
}

/// An ingress gateway for Istio's Gateways has no owner, and the name of its Service.
fn edge_of(service: &Service) -> Option<&str> {
    let own_name = service.metadata.labels.as_ref()?.get(EDGE_LABEL)?;
    let mut owners = service.metadata.owner_references.iter().flatten();

    Some(
        owners
            .find(|owner| owner.kind == "Gateway")
            .map_or(own_name, |owner| &owner.name),
    )
}

/// A cached EndpointSlice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CachedSlice {
    /// A slice of a user's Service.
    Foreign(Box<UserSlice>),
    /// A slice that Tombolo wrote.
    Own(Box<Observed<OwnSlice>>),
    /// A slice with Tombolo's label that cannot be parsed. It must be deleted.
    Invalid(ObjectIdentity),
}

/// A slice of a user's Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserSlice {
    /// The slice without the labels of its endpoints.
    pub manifest: SliceManifest,
    /// For each endpoint, the name of its pod. Empty if it has none.
    pub pods: Vec<String>,
}

impl UserSlice {
    /// The address and the pod of each endpoint.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = (IpAddr, &str)> {
        let addresses = self
            .manifest
            .slice
            .endpoints
            .iter()
            .map(|endpoint| endpoint.address);
        addresses.zip(self.pods.iter().map(String::as_str))
    }
}

impl CachedSlice {
    /// Parses a slice. None for a slice without a Service, or of a Service that Tombolo created.
    ///
    /// # Errors
    /// [`InvalidObject`] if a user's slice is invalid.
    pub fn read(slice: &ApiSlice) -> Result<Option<Self>, InvalidObject> {
        let meta = &slice.metadata;
        if is_own_slice(meta) {
            return Ok(Some(match OwnSlice::read(slice) {
                Some(own) => Self::Own(Box::new(Observed::new(own, meta))),
                None => Self::Invalid(ObjectIdentity::of(meta)),
            }));
        }
        // The EndpointSlice controller copies the labels of a derived Service to its slices.
        if is_own_service(meta) {
            return Ok(None);
        }
        Ok(observe::slice(slice)?.map(|manifest| {
            let pods = observe::pods(slice);
            Self::Foreign(Box::new(UserSlice { manifest, pods }))
        }))
    }

    /// The slice, if it belongs to a user's Service.
    #[must_use]
    pub fn of_user(&self) -> Option<&UserSlice> {
        match self {
            Self::Foreign(slice) => Some(slice),
            Self::Own(_) | Self::Invalid(_) => None,
        }
    }
}

/// A cached ServiceExport.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedExport {
    /// The manifest that is reported to the agent.
    pub manifest: ExportManifest,
    /// A problem that does not prevent the export, for example an invalid annotation.
    pub warning: Option<String>,
    /// The conditions in its status.
    pub conditions: Vec<ApiCondition>,
    /// Whether the agent has created it, and no user has taken it over.
    pub is_ours: bool,
}

impl CachedExport {
    /// Parses a ServiceExport.
    ///
    /// # Errors
    /// [`InvalidObject`] if its name is invalid.
    pub fn read(export: &ServiceExport) -> Result<Self, InvalidObject> {
        let (manifest, warning) = observe::export(export)?;
        let status = export.status.as_ref();
        Ok(Self {
            manifest,
            warning,
            is_ours: export::is_ours(&export.metadata),
            conditions: status.map(|status| status.conditions.clone()).unwrap_or_default(),
        })
    }
}

/// A cached ServiceImport.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedImport {
    /// The parts that Tombolo manages.
    pub own: Observed<OwnImport>,
    pub status: OwnImportStatus,
    /// Whether Tombolo created it.
    pub ours: bool,
}

impl CachedImport {
    /// Parses a ServiceImport. None if its name is invalid.
    #[must_use]
    pub fn read(import: &ServiceImport) -> Option<Self> {
        Some(Self {
            own: Observed::new(OwnImport::read(import)?, &import.metadata),
            status: OwnImportStatus::read(import),
            ours: OwnImport::is_ours(import),
        })
    }
}

/// A cached namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CachedNamespace {
    /// Whether it is not terminating, so that objects can be created in it.
    pub active: bool,
    /// Whether its annotation says that the cluster is leaving the clusterset. Only used for the system namespace.
    pub leaving: bool,
    /// Whether its Services are exported, and fail over.
    pub has_failover_label: bool,
}

impl CachedNamespace {
    /// Parses a namespace.
    #[must_use]
    pub fn read(namespace: &ApiNamespace) -> Self {
        Self {
            active: namespace.metadata.deletion_timestamp.is_none(),
            leaving: annotation(&namespace.metadata, LEAVING) == Some("true"),
            has_failover_label: export::has_failover_label(namespace),
        }
    }
}

/// A cached ClusterProperty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedProperty {
    /// Its value.
    pub value: String,
    /// Whether Tombolo created it.
    pub is_ours: bool,
    /// Whether it has the label that says so.
    pub has_label: bool,
}

impl CachedProperty {
    /// Parses a ClusterProperty.
    #[must_use]
    pub fn read(property: &ClusterProperty) -> Option<Self> {
        let meta = &property.metadata;
        Some(Self {
            value: property.spec.clone().unwrap_or_default().value,
            is_ours: about::is_ours(meta),
            has_label: label(meta, MANAGED_BY) == Some(TOMBOLO),
        })
    }
}

/// A cached node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedNode {
    /// Its region; empty if unknown.
    pub region: String,
    /// Its zone; empty if unknown.
    pub zone: String,
    /// Whether its condition Ready is true.
    pub ready: bool,
    /// Whether it takes new pods without special tolerations.
    pub schedulable: bool,
    /// Whether its cloud is about to take it away.
    pub has_notice: bool,
    /// Its addresses of type InternalIP.
    pub internal_ips: Vec<IpAddr>,
}

impl CachedNode {
    /// Parses a node. `notices` name the taints and conditions that announce its end.
    #[must_use]
    pub fn read(node: &Node, notices: &[String]) -> Self {
        let text = |name| label(&node.metadata, name).unwrap_or_default().to_owned();
        let status = node.status.as_ref();
        let mut conditions = status
            .into_iter()
            .flat_map(|status| status.conditions.iter().flatten());
        let addresses = status
            .into_iter()
            .flat_map(|status| status.addresses.iter().flatten());
        Self {
            region: text(NODE_REGION),
            zone: text(NODE_ZONE),
            ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            schedulable: node.spec.as_ref().is_none_or(|spec| {
                let mut taints = spec.taints.iter().flatten();
                spec.unschedulable != Some(true) && taints.all(|taint| taint.effect == "PreferNoSchedule")
            }),
            has_notice: has_notice(node, notices),
            internal_ips: addresses
                .filter(|address| address.type_ == "InternalIP")
                .filter_map(|address| address.address.parse().ok())
                .collect(),
        }
    }
}

/// A cached gateway pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedPod {
    /// Name of its node.
    pub node: String,
    pub ips: Vec<IpAddr>,
    /// Whether its container `gateway` is ready.
    pub gateway_ready: bool,
    /// Whether this container is running.
    pub gateway_runs: bool,
    /// Whether this container is running for the first time and is not ready yet.
    pub gateway_starting: bool,
    /// Whether all its containers are ready.
    pub ready: bool,
    /// Whether it is terminating.
    pub terminating: bool,
    /// Whether another pod of Tombolo has marked it as not ready.
    pub silent: bool,
}

/// The condition of `pod` with this type.
#[must_use]
pub fn pod_condition<'p>(pod: &'p Pod, wanted: &str) -> Option<&'p PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == wanted)
}

impl CachedPod {
    /// Parses a pod. None for a pod without a container `gateway`.
    #[must_use]
    pub fn read(pod: &Pod) -> Option<Self> {
        let spec = pod.spec.as_ref()?;
        spec.containers
            .iter()
            .find(|container| container.name == "gateway")?;
        let status = pod.status.as_ref();
        let gateway = status
            .into_iter()
            .flat_map(|status| status.container_statuses.iter().flatten())
            .find(|container| container.name == "gateway");
        let is_running = |container: &ContainerStatus| {
            container
                .state
                .as_ref()
                .is_some_and(|state| state.running.is_some())
        };
        let ready = pod_condition(pod, "Ready");
        let ips = status
            .into_iter()
            .flat_map(|status| status.pod_ips.iter().flatten());
        Some(Self {
            node: spec.node_name.clone().unwrap_or_default(),
            ips: ips.filter_map(|ip| ip.ip.parse().ok()).collect(),
            gateway_ready: gateway.is_some_and(|gateway| gateway.ready),
            gateway_runs: gateway.is_some_and(is_running),
            gateway_starting: gateway
                .is_some_and(|gateway| !gateway.ready && gateway.restart_count == 0 && is_running(gateway)),
            ready: ready.is_some_and(|ready| ready.status == "True"),
            silent: ready.is_some_and(|ready| {
                ready.status != "True" && ready.reason.as_deref() == Some(SILENT_REASON)
            }),
            terminating: pod.metadata.deletion_timestamp.is_some(),
        })
    }
}

/// The IP families of a ServiceCIDR.
#[must_use]
pub fn families(cidr: &ServiceCIDR) -> Vec<IpFamily> {
    let ranges = cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    ranges
        .filter_map(|range| range.parse::<ipnet::IpNet>().ok())
        .map(|range| IpFamily::of(range.network()))
        .collect()
}
