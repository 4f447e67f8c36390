//! The settings of a Gateway's pods and Service. They are in a ConfigMap that the Gateway or its class names.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU8, NonZeroU16};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tombolo_edge_rules::review::Fault;
use tombolo_edge_rules::{HealthPath, Ingress, Name, Settings};

use crate::objects::Objects;

/// The entry of the ConfigMap.
const KEY: &str = "parameters";

/// There is no free pod template, because the author of a Gateway must not gain the right to run any pod.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Parameters {
    /// Without a value, the Deployment starts with two pods. `kubectl scale` or an autoscaler can then change the number.
    pub(crate) replicas: Option<u16>,
    pub(crate) resources: Option<ResourceRequirements>,
    pub(crate) node_selector: BTreeMap<String, String>,
    pub(crate) tolerations: Vec<Toleration>,
    pub(crate) service: Service,
    /// How long a stopping pod still serves.
    pub(crate) stop_delay_seconds: Option<NonZeroU16>,
    /// How long a new pod must be ready before a rollout stops an old one.
    pub(crate) min_ready_seconds: Option<u8>,
    /// The worker threads of each pod.
    pub(crate) workers: Option<NonZeroU8>,
    trusted_proxies: Vec<IpNet>,
    proxy_protocol: bool,
    gzip: bool,
    send_timeout_seconds: Option<NonZeroU16>,
    health_path: Option<HealthPath>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Service {
    /// Without a value, a Gateway of Gateway API gets a load balancer, and one for Istio's Gateways gets none.
    #[serde(rename = "type")]
    pub(crate) kind: Option<ServiceType>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) external_traffic_policy: TrafficPolicy,
    pub(crate) load_balancer_class: Option<String>,
    pub(crate) load_balancer_source_ranges: Vec<IpNet>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ServiceType {
    LoadBalancer,
    NodePort,
    #[serde(rename = "ClusterIP")]
    ClusterIp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TrafficPolicy {
    /// The edge sees the address of the client.
    #[default]
    Local,
    Cluster,
}

impl Parameters {
    /// Those that the edge itself applies.
    pub(crate) fn settings(&self) -> Settings {
        Settings {
            trusted_proxies: self.trusted_proxies.clone(),
            proxy_protocol: self.proxy_protocol,
            gzip: self.gzip,
            send_timeout_seconds: self.send_timeout_seconds,
            health_path: self.health_path.clone(),
        }
    }

    /// Reads those in the entry of an ingress gateway for Istio's Gateways.
    pub(crate) fn of_ingress(ingress: &Ingress) -> Result<Self, Fault> {
        Self::deserialize(&ingress.parameters).map_err(|error| {
            Fault::new(
                "InvalidParameters",
                format!("the parameters of {}: {error}", ingress.name),
            )
        })
    }

    /// Reads the ConfigMap that `reference` names, and adds it to `wanted`. The reference of a Gateway means its own `namespace`.
    pub(crate) fn read(
        reference: &Value,
        namespace: Option<&str>,
        objects: &Objects,
        wanted: &mut BTreeSet<Name>,
    ) -> Result<Self, Fault> {
        if reference.is_null() {
            return Ok(Self::default());
        }
        let invalid = |text: String| Fault::new("InvalidParameters", text);
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        let name = Name::new(
            text("group"),
            text("kind"),
            namespace.unwrap_or(text("namespace")),
            text("name"),
        );
        let name = name.filter(|name| name.is("", "ConfigMap"));
        let name =
            name.ok_or_else(|| invalid("parametersRef must name a ConfigMap and its namespace".to_owned()))?;
        wanted.insert(name.clone());
        let found = objects
            .content(&name)
            .ok_or_else(|| invalid(format!("{name} does not exist")))?;
        let text = found.value()["data"][KEY].as_str();
        let text = text.ok_or_else(|| invalid(format!("{name} has no entry `{KEY}`")))?;
        let read = serde_saphyr::from_str_with_options::<Option<Self>>(
            text,
            serde_saphyr::options! { with_snippet: false },
        );
        read.map(Option::unwrap_or_default)
            .map_err(|error| invalid(format!("{name}: {error}")))
    }
}
