//! Services that Tombolo creates: one derived Service for each import, and one stand-in for each remote endpoint of a
//! headless import.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::{ClusterId, ServiceKey, ServicePort};

use crate::api::well_known::{
    ENDPOINT_ADDRESS, ENDPOINT_CLUSTER, ENDPOINT_POD, GATEWAY_PORTS, IMPORT, MANAGED_BY, TOMBOLO,
    derived_service, stand_in,
};
use crate::objects::SelectedPods;
use crate::observe::{self, annotation, label};

/// The purpose of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Its cluster IP is the clusterset IP of the import.
    Derived,
    /// Its cluster IP represents this endpoint of this cluster.
    StandIn(ClusterId, IpAddr),
}

/// One Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnService {
    /// The import that it belongs to.
    pub import: ServiceKey,
    /// Its purpose.
    pub role: Role,
    /// The pod of a stand-in. None: the one at the address in `role`.
    pub remote_pod: Option<PodName>,
    /// Its ports, with the names that its slices use.
    pub ports: BTreeSet<ServicePort>,
    /// Its IP families, in order.
    pub families: Vec<IpFamily>,
    /// Its addresses in the order of `families`. Empty until the API server assigns them.
    pub ips: Vec<IpAddr>,
    /// `sessionAffinity`.
    pub affinity: SessionAffinity,
    /// Timeout of ClientIP affinity, in seconds.
    pub affinity_seconds: Option<u32>,
    /// `internalTrafficPolicy`; empty when unset.
    pub internal_traffic_policy: String,
    /// `trafficDistribution`; empty when unset.
    pub traffic_distribution: String,
    /// The gateway port for each (protocol, service port).
    pub gateway_ports: BTreeMap<(Protocol, u16), u16>,
    /// The local pods that it selects. None if Tombolo writes all of its slices.
    pub pods: Option<SelectedPods>,
    /// Whether another client set a field that Tombolo never sets, such as external IPs or another type.
    pub modified_by_others: bool,
}

/// The type of every Service that Tombolo creates (`core/v1`).
const CLUSTER_IP: &str = "ClusterIP";

/// Fields that Tombolo does not set. It sets the selector only for a Service with local pods.
const UNSET_FIELDS: [&str; 3] = ["selector", "externalIPs", "externalName"];

impl OwnService {
    #[must_use]
    pub fn name(&self) -> String {
        match &self.role {
            Role::Derived => derived_service(&self.import),
            Role::StandIn(cluster, endpoint) => stand_in(&self.import, cluster, *endpoint),
        }
    }

    /// [`OwnService::gateway_ports`] with the key type that the agent uses.
    pub fn gateway_ports(&self) -> impl Iterator<Item = (GatewayPort, u16)> + '_ {
        let endpoint = match &self.role {
            Role::Derived => None,
            Role::StandIn(cluster, address) => Some((cluster.clone(), *address)),
        };
        self.gateway_ports.iter().map(move |((protocol, port), number)| {
            let port = GatewayPort {
                protocol: *protocol,
                port: *port,
                endpoint: endpoint.clone(),
            };
            (port, *number)
        })
    }

    /// Parses an observed Service. None if Tombolo did not create it or if it was made unreadable. An unreadable Service is
    /// written again.
    #[must_use]
    pub fn read(service: &Service) -> Option<Self> {
        let meta = &service.metadata;
        if !observe::is_own_service(meta) {
            return None;
        }
        let import = observe::key_named("Service", meta, label(meta, IMPORT)?).ok()?;
        let role = match (label(meta, ENDPOINT_CLUSTER), annotation(meta, ENDPOINT_ADDRESS)) {
            (Some(cluster), Some(address)) => {
                Role::StandIn(ClusterId::parse(cluster).ok()?, address.parse().ok()?)
            }
            (None, None) => Role::Derived,
            _ => return None,
        };
        let manifest_fields = observe::service(service).ok()?;
        let ips = service.spec.as_ref()?.cluster_ips.iter().flatten();
        let own = Self {
            import,
            role,
            remote_pod: annotation(meta, ENDPOINT_POD).map(str::parse).transpose().ok()?,
            ports: manifest_fields.ports.into_iter().collect(),
            families: manifest_fields.ip_families,
            ips: ips.map(|ip| ip.parse().ok()).collect::<Option<_>>()?,
            affinity: manifest_fields.session_affinity,
            affinity_seconds: manifest_fields.session_affinity_timeout_seconds,
            internal_traffic_policy: manifest_fields.internal_traffic_policy,
            traffic_distribution: manifest_fields.traffic_distribution,
            gateway_ports: match annotation(meta, GATEWAY_PORTS) {
                Some(text) => read_gateway_ports(text)?,
                None => BTreeMap::new(),
            },
            pods: service.spec.as_ref().and_then(SelectedPods::from_spec),
            modified_by_others: service.spec.as_ref().is_some_and(is_modified_by_others),
        };
        // A Service with another name is a copy that a user made.
        (meta.name.as_deref() == Some(own.name().as_str())).then_some(own)
    }

    /// Whether this observed Service has fields that `desired` does not have. A server-side apply would not remove them,
    /// because other field managers may own them.
    #[must_use]
    pub fn has_extra_fields(&self, desired: &Self) -> bool {
        let has = |ports: &BTreeSet<ServicePort>, observed: &ServicePort| {
            let mut ports = ports.iter();
            ports.any(|port| {
                (port.protocol, port.port) == (observed.protocol, observed.port)
                    && (observed.name.is_empty() || !port.name.is_empty())
                    && (observed.app_protocol.is_empty() || !port.app_protocol.is_empty())
            })
        };
        self.modified_by_others
            || (self.pods.is_some() && desired.pods.is_none())
            || !self.ports.iter().all(|port| has(&desired.ports, port))
            || (desired.traffic_distribution.is_empty() && !self.traffic_distribution.is_empty())
            || (desired.gateway_ports.is_empty() && !self.gateway_ports.is_empty())
    }

    /// A merge patch for the Service with this UID. It also removes the fields that `self` does not have.
    #[must_use]
    pub fn replacement(&self, uid: &str) -> Value {
        let mut manifest = self.manifest();
        manifest["metadata"]["uid"] = json!(uid);
        if self.gateway_ports.is_empty() {
            manifest["metadata"]["annotations"][GATEWAY_PORTS] = Value::Null;
        }
        for field in UNSET_FIELDS
            .into_iter()
            .chain(["trafficDistribution", "sessionAffinityConfig"])
        {
            if manifest["spec"][field].is_null() {
                manifest["spec"][field] = Value::Null;
            }
        }
        manifest
    }

    /// The manifest for a server-side apply.
    #[must_use]
    pub fn manifest(&self) -> Value {
        let mut labels = BTreeMap::from([
            (MANAGED_BY, TOMBOLO.to_owned()),
            (IMPORT, self.import.name.to_string()),
        ]);
        let mut annotations = BTreeMap::new();
        if !self.gateway_ports.is_empty() {
            annotations.insert(GATEWAY_PORTS, gateway_ports_text(&self.gateway_ports));
        }
        if let Role::StandIn(cluster, address) = &self.role {
            labels.insert(ENDPOINT_CLUSTER, cluster.to_string());
            annotations.insert(ENDPOINT_ADDRESS, address.to_string());
            annotations.extend(self.remote_pod.iter().map(|pod| (ENDPOINT_POD, pod.to_string())));
        }
        let ports: Vec<Value> = self
            .ports
            .iter()
            .map(|port| port_manifest(port, self.pods.as_ref()))
            .collect();
        let families: Vec<&str> = self.families.iter().map(|family| family.as_str()).collect();
        let policy = if families.len() > 1 {
            "RequireDualStack"
        } else {
            "SingleStack"
        };
        let mut spec = json!({
            "type": CLUSTER_IP, "ports": ports, "ipFamilies": families, "ipFamilyPolicy": policy,
            "sessionAffinity": "None",
        });
        if let Some(first) = self.ips.first() {
            spec["clusterIP"] = json!(first);
            spec["clusterIPs"] = json!(self.ips);
        }
        if self.affinity == SessionAffinity::ClientIp {
            spec["sessionAffinity"] = json!("ClientIP");
            if let Some(seconds) = self.affinity_seconds {
                spec["sessionAffinityConfig"] = json!({"clientIP": {"timeoutSeconds": seconds}});
            }
        }
        if let Some(pods) = &self.pods {
            spec["selector"] = json!(pods.selector);
            spec["publishNotReadyAddresses"] = json!(pods.publish_not_ready);
        }
        if !self.internal_traffic_policy.is_empty() {
            spec["internalTrafficPolicy"] = json!(self.internal_traffic_policy);
        }
        if !self.traffic_distribution.is_empty() {
            spec["trafficDistribution"] = json!(self.traffic_distribution);
        }
        json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {
                "name": self.name(), "namespace": self.import.namespace, "labels": labels, "annotations": annotations,
            },
            "spec": spec,
        })
    }
}

fn is_modified_by_others(spec: &ServiceSpec) -> bool {
    let has_external_ips = spec.external_ips.as_ref().is_some_and(|ips| !ips.is_empty());
    let has_other_type = spec.type_.as_deref().is_some_and(|kind| kind != CLUSTER_IP);
    has_external_ips || has_other_type
}

fn port_manifest(own: &ServicePort, pods: Option<&SelectedPods>) -> Value {
    let ServicePort {
        name,
        protocol,
        port,
        app_protocol,
    } = own;
    let target = pods.map_or(IntOrString::Int(i32::from(*port)), |pods| {
        pods.target_port(*protocol, *port)
    });
    let mut manifest = json!({"port": port, "protocol": protocol.as_str(), "targetPort": target});
    if !name.is_empty() {
        manifest["name"] = json!(name);
    }
    if !app_protocol.is_empty() {
        manifest["appProtocol"] = json!(app_protocol);
    }
    manifest
}

/// The format is `{"TCP/80":10123}`.
fn gateway_ports_text(ports: &BTreeMap<(Protocol, u16), u16>) -> String {
    let named: BTreeMap<String, u16> = ports
        .iter()
        .map(|((protocol, port), number)| (format!("{protocol}/{port}"), *number))
        .collect();
    json!(named).to_string()
}

fn read_gateway_ports(text: &str) -> Option<BTreeMap<(Protocol, u16), u16>> {
    let named: BTreeMap<String, u16> = serde_json::from_str(text).ok()?;
    let ports = named.into_iter().map(|(name, number)| {
        let (protocol, port) = name.split_once('/')?;
        let protocol = observe::protocol(Some(protocol))?;
        Some(((protocol, port.parse().ok()?), number))
    });
    ports.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service() -> OwnService {
        let port = |name: &str, protocol, port| ServicePort {
            name: name.into(),
            protocol,
            port,
            app_protocol: String::new(),
        };
        OwnService {
            import: ServiceKey::parse("shop/web").unwrap(),
            role: Role::Derived,
            remote_pod: None,
            ports: [port("http", Protocol::Tcp, 80), port("dns", Protocol::Udp, 53)].into(),
            families: vec![IpFamily::V6, IpFamily::V4],
            ips: vec!["fd00::1".parse().unwrap(), "10.96.0.1".parse().unwrap()],
            affinity: SessionAffinity::ClientIp,
            affinity_seconds: Some(10),
            internal_traffic_policy: "Cluster".into(),
            traffic_distribution: "PreferClose".into(),
            gateway_ports: BTreeMap::from([((Protocol::Tcp, 80), 10_123), ((Protocol::Udp, 53), 10_007)]),
            pods: None,
            modified_by_others: false,
        }
    }

    /// The pods serve one of the two ports of [`service`].
    fn pods() -> SelectedPods {
        SelectedPods {
            selector: BTreeMap::from([("app".to_owned(), "web".to_owned())]),
            targets: BTreeMap::from([((Protocol::Tcp, 80), IntOrString::String("http".to_owned()))]),
            publish_not_ready: true,
        }
    }

    fn read(manifest: Value) -> Option<OwnService> {
        OwnService::read(&serde_json::from_value(manifest).unwrap())
    }

    #[test]
    fn manifest_can_be_read_back() {
        assert_eq!(read(service().manifest()), Some(service()));
        let stand_in = OwnService {
            role: Role::StandIn(ClusterId::parse("east").unwrap(), "fd00::7".parse().unwrap()),
            remote_pod: "db-0".parse().ok(),
            affinity: SessionAffinity::None,
            affinity_seconds: None,
            ..service()
        };
        assert_eq!(read(stand_in.manifest()), Some(stand_in.clone()));
        let endpoint = Some((ClusterId::parse("east").unwrap(), "fd00::7".parse().unwrap()));
        let selects = OwnService {
            pods: Some(pods()),
            ..service()
        };
        assert_eq!(read(selects.manifest()), Some(selects));
        let without_pods = OwnService {
            pods: Some(SelectedPods::none()),
            ..service()
        };
        assert_eq!(read(without_pods.manifest()), Some(without_pods));
        assert!(
            stand_in
                .gateway_ports()
                .all(|(port, _)| port.endpoint == endpoint)
        );
    }

    #[test]
    fn fields_that_an_apply_keeps_are_replaced() {
        let edits: [fn(&mut Value); 8] = [
            |service| service["spec"]["selector"] = json!({"app": "other"}),
            |service| service["spec"]["externalIPs"] = json!(["192.0.2.1"]),
            |service| service["spec"]["type"] = json!("NodePort"),
            |service| service["spec"]["ports"] = json!([{"name": "http", "port": 8888}]),
            |service| service["spec"]["trafficDistribution"] = json!("PreferSameNode"),
            |service| service["spec"]["ports"][0]["appProtocol"] = json!("http"),
            |service| service["spec"]["ports"][0]["name"] = json!("named"),
            |service| service["metadata"]["annotations"][GATEWAY_PORTS] = json!(r#"{"TCP/80":10123}"#),
        ];
        let unnamed = ServicePort {
            name: String::new(),
            protocol: Protocol::Tcp,
            port: 80,
            app_protocol: String::new(),
        };
        let desired = OwnService {
            traffic_distribution: String::new(),
            ports: BTreeSet::from([unnamed]),
            gateway_ports: BTreeMap::new(),
            ..service()
        };
        assert!(!desired.has_extra_fields(&desired));
        for (at, edit) in edits.into_iter().enumerate() {
            let mut edited = desired.manifest();
            edit(&mut edited);
            assert!(read(edited).unwrap().has_extra_fields(&desired), "edit {at}");
        }
        let mut replacement = desired.replacement("u-1");
        let annotations = replacement["metadata"]["annotations"].as_object_mut().unwrap();
        assert_eq!(
            annotations.remove(GATEWAY_PORTS),
            Some(Value::Null),
            "the merge patch removes it"
        );
        assert_eq!(replacement["metadata"]["uid"], "u-1", "the UID must match");
        let spec = replacement["spec"].as_object().unwrap();
        assert!(
            UNSET_FIELDS
                .iter()
                .all(|field| spec.get(*field) == Some(&Value::Null))
        );
        assert_eq!(read(replacement), Some(desired));
    }

    #[test]
    fn unreadable_service_counts_as_missing() {
        let edits: [fn(&mut Value); 4] = [
            |service| service["metadata"]["labels"][MANAGED_BY] = json!("helm"),
            |service| service["metadata"]["labels"][IMPORT] = json!("no key"),
            |service| service["metadata"]["annotations"][GATEWAY_PORTS] = json!("none"),
            |service| service["metadata"]["name"] = json!("web"),
        ];
        for (at, edit) in edits.into_iter().enumerate() {
            let mut edited = service().manifest();
            edit(&mut edited);
            assert_eq!(read(edited), None, "edit {at}");
        }
    }
}
