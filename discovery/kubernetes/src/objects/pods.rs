//! Local pods behind a Service. The cluster's EndpointSlice controller writes their slices.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::ServiceSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tombolo_clusterset::model::endpoint::Protocol;

use crate::api::well_known::{NO_POD_LABEL, UNSERVED_TARGET_PORT};
use crate::observe;

/// Pods that a Service selects, with their target ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectedPods {
    /// The selector of the Service.
    pub selector: BTreeMap<String, String>,
    /// Target port for each (protocol, service port) that the pods serve.
    pub targets: BTreeMap<(Protocol, u16), IntOrString>,
    /// The Service's `publishNotReadyAddresses`.
    pub publish_not_ready: bool,
}

impl SelectedPods {
    /// The pods that a Service selects. None without a selector.
    #[must_use]
    pub fn from_spec(spec: &ServiceSpec) -> Option<Self> {
        let selector = spec.selector.clone().filter(|selector| !selector.is_empty())?;
        let targets = spec.ports.iter().flatten().filter_map(|port| {
            let protocol = observe::protocol(port.protocol.as_deref())?;
            let target = port.target_port.clone().unwrap_or(IntOrString::Int(port.port));
            let served = target != IntOrString::String(UNSERVED_TARGET_PORT.to_owned());
            served.then_some(((protocol, observe::port_number(port.port)?), target))
        });
        Some(Self {
            selector,
            targets: targets.collect(),
            publish_not_ready: spec.publish_not_ready_addresses.unwrap_or(false),
        })
    }

    /// A selector that matches no pod. The EndpointSlice controller empties the slices of such a Service. If the selector
    /// were removed, it would leave the slices as they are.
    #[must_use]
    pub fn none() -> Self {
        Self {
            selector: BTreeMap::from([(NO_POD_LABEL.to_owned(), "true".to_owned())]),
            targets: BTreeMap::new(),
            publish_not_ready: false,
        }
    }

    /// Whether the pods serve any port.
    #[must_use]
    pub fn any_served(&self) -> bool {
        !self.targets.is_empty()
    }

    /// The same pods, limited to these ports. None if they serve none of them.
    #[must_use]
    pub fn limited_to(&self, ports: &BTreeSet<(Protocol, u16)>) -> Option<Self> {
        let mut pods = self.clone();
        pods.targets.retain(|port, _| ports.contains(port));
        pods.any_served().then_some(pods)
    }

    /// The `targetPort` for a port of a Service. For a port that the pods do not serve, it is a name that no container port
    /// has. The EndpointSlice controller then omits the port.
    #[must_use]
    pub fn target_port(&self, protocol: Protocol, port: u16) -> IntOrString {
        let unserved = || IntOrString::String(UNSERVED_TARGET_PORT.to_owned());
        self.targets
            .get(&(protocol, port))
            .cloned()
            .unwrap_or_else(unserved)
    }
}
