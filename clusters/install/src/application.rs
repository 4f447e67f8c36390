//! Which Services of a namespace survive the loss of their pods, for callers of their own names. Pure.
//!
//! A *store* is a Service without an HTTP or gRPC port, such as a Redis.

use std::collections::BTreeSet;

use tombolo_clusterset::model::app_protocol::is_http;
use tombolo_clusterset::model::policy::{
    FAILOVER_ANNOTATION, FAILOVER_CLUSTERSET, FAILOVER_LABEL, FAILOVER_LOCAL, LOCAL_FIRST,
    LOCALITY_ANNOTATION,
};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_kubernetes::observe::{ExportManifest, ServiceKind, ServiceManifest};

/// One namespace of one cluster.
#[derive(Debug, Clone)]
pub struct Application {
    /// Its name.
    pub namespace: Namespace,
    /// The value of its label for failover.
    pub label: Option<String>,
    /// Whether the namespace has the label in another cluster.
    pub is_labelled_elsewhere: bool,
    /// Its Services, without aliases and those of Tombolo.
    pub services: Vec<Service>,
}

/// One Service.
#[derive(Debug, Clone)]
pub struct Service {
    /// The Service itself.
    pub manifest: ServiceManifest,
    /// Its ServiceExport.
    pub export: Option<ExportManifest>,
    /// Whether the brokers have admitted that export.
    pub is_published: bool,
    /// The names of its ports for which other clusters have a ready pod, once its name fails over.
    pub served_ports: BTreeSet<String>,
    /// How many other clusters export it to this one.
    pub other_exporters: usize,
}

/// Why an own name does not fail over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The cause.
    pub why: String,
    /// The step that changes it.
    pub step: String,
    /// Whether the team has decided so, or has no choice.
    pub is_intended: bool,
}

impl Application {
    /// Whether it has the label.
    #[must_use]
    pub fn is_labelled(&self) -> bool {
        self.label.as_deref() == Some(FAILOVER_CLUSTERSET)
    }

    /// Whether its team wants own names to fail over. Otherwise it may call only clusterset names.
    #[must_use]
    pub fn has_opted_in(&self) -> bool {
        let has_label = self.label.as_ref().is_some_and(|value| value != FAILOVER_LOCAL);
        has_label
            || self.is_labelled_elsewhere
            || self.services.iter().any(|service| service.manifest.fails_over())
    }
}

impl Service {
    /// Namespace and name.
    #[must_use]
    pub fn key(&self) -> &ServiceKey {
        &self.manifest.key
    }

    /// Whether it is a store or has a disk, and each of several clusters offers its own.
    #[must_use]
    pub fn is_split_store(&self) -> bool {
        (self.is_store() || self.manifest.has_disk)
            && self.other_exporters + usize::from(self.export.is_some()) > 1
    }

    fn is_store(&self) -> bool {
        !self.manifest.ports.iter().any(is_http)
    }

    /// Whether proxies move calls to its own name while its local pods are ready.
    fn follows_results(&self) -> bool {
        let locality = self
            .export
            .as_ref()
            .and_then(|export| export.annotations.get(LOCALITY_ANNOTATION));
        let can_leave = self.manifest.fails_over() && self.manifest.internal_traffic_policy != "Local";

        can_leave
            && self.other_exporters > 0
            && !self.is_store()
            && locality.is_none_or(|value| value != LOCAL_FIRST)
    }

    /// Whether proxies move all of these calls in a drain.
    #[must_use]
    pub fn follows_drains(&self) -> bool {
        self.follows_results() && self.is_published && self.manifest.ports.iter().all(is_http)
    }

    /// Why the label would not export it. None if it would.
    #[must_use]
    pub fn gap_with_label(&self) -> Option<Gap> {
        let service = &self.manifest;
        if service.fails_over_if(true) {
            return None;
        }

        let include = format!("annotate it with {FAILOVER_ANNOTATION}={FAILOVER_CLUSTERSET}");
        Some(
            match (
                service.failover.as_deref(),
                service.ports.iter().find(|port| !is_http(port)),
            ) {
                _ if service.kind == ServiceKind::Headless => {
                    Gap::intended("it is headless", "export it, and call its clusterset name")
                }
                _ if service.is_held_by_disk() => Gap::intended(
                    "its pods write to a disk of this cluster",
                    format!("if that is only a cache, {include}"),
                ),
                (Some(FAILOVER_LOCAL), _) => Gap::intended("its annotation keeps it local", include),
                (Some(_), _) => Gap::open("its annotation has an unknown value", include),
                (None, port) => Gap::open(
                    format!("its port {} is not declared as HTTP or gRPC", port?.port),
                    format!("set its appProtocol, or {include} or ={FAILOVER_LOCAL}"),
                ),
            },
        )
    }

    /// None if its own name fails over.
    #[must_use]
    pub fn gap(&self) -> Option<Gap> {
        let service = &self.manifest;
        let namespace = &service.key.namespace;
        let label = format!("label the namespace {namespace} with {FAILOVER_LABEL}={FAILOVER_CLUSTERSET}");

        if self.is_store() && self.export.is_some() && self.other_exporters == 0 {
            return Some(Gap::intended(
                "no other cluster exports this store",
                "keep it so if all clusters share it",
            ));
        }
        if !service.fails_over() {
            return self
                .gap_with_label()
                .or(Some(Gap::open("it has not opted in", label)));
        }
        if service.internal_traffic_policy == "Local" {
            return Some(Gap::intended(
                "its internalTrafficPolicy is Local",
                "set it to Cluster",
            ));
        }
        if self.other_exporters > 0 {
            let port = service
                .ports
                .iter()
                .find(|port| !self.served_ports.contains(&port.name))?;
            return Some(Gap {
                why: format!("no other cluster has a ready pod for its port {}", port.port),
                step: "run it there with the same port number, or undrain that cluster".to_owned(),
                // Tombolo wakes a standby without pods.
                is_intended: self.export.as_ref().is_some_and(|export| export.scale.is_some()),
            });
        }

        Some(if self.export.is_none() && service.is_in_labelled_namespace {
            Gap::open(
                "the agent has not exported it",
                "see the agent's log and `writeExports`, or create its ServiceExport",
            )
        } else {
            Gap::open(
                "no other cluster exports it to this one",
                "export it from another cluster, with the label or a ServiceExport; if you have, see `tombolo grant list`",
            )
        })
    }
}

impl Gap {
    fn open(why: impl Into<String>, step: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            step: step.into(),
            is_intended: false,
        }
    }

    fn intended(why: impl Into<String>, step: impl Into<String>) -> Self {
        Self {
            is_intended: true,
            ..Self::open(why, step)
        }
    }
}
