//! Finds access policies that cover less than their author expects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::Value;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{EndpointSlice, ServiceKey, ServiceName, ServicePort};
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::{Object, Policies};

/// A Service and its endpoints.
#[derive(Debug, Clone)]
pub struct Backend {
    /// The ports of the Service.
    pub ports: Vec<ServicePort>,
    /// Its slices.
    pub slices: Vec<EndpointSlice>,
}

/// A part of a policy that does not protect what it seems to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mistake {
    /// The policy.
    pub policy: ObjectName,
    /// What is wrong, as the rest of a sentence about the policy.
    pub text: String,
    /// What to do.
    pub advice: String,
}

type Backends = BTreeMap<ServiceKey, Backend>;

/// The mistakes in the access policies among `objects`. Services without endpoints show none.
#[must_use]
pub fn review(objects: &[Object], backends: &Backends) -> Vec<Mistake> {
    let routes = routes(objects);
    let mut mistakes = BTreeSet::new();
    for policy in objects.iter().filter(|object| !object.is_for_edge()) {
        mistakes.extend(service_ports(policy, backends));
        mistakes.extend(missed_backends(policy, objects, &routes, backends));
    }
    mistakes.into_iter().collect()
}

/// Rules compare the port of the pod. A rule with the port of the Service matches nothing if the two differ.
fn service_ports(policy: &Object, backends: &Backends) -> Vec<Mistake> {
    let named = named_ports(policy);
    if named.is_empty() {
        return Vec::new();
    }
    let targets = targets(policy);
    let is_covered = |key: &ServiceKey| {
        key.namespace == policy.name.namespace && (targets.is_empty() || targets.contains(key))
    };
    let covered = backends.iter().filter(|(key, _)| is_covered(key));
    let ports: Vec<(&ServiceKey, u16, u16)> = covered
        .flat_map(|(key, backend)| backend.tcp_ports().map(move |(own, of_pod)| (key, own, of_pod)))
        .collect();
    let is_of_no_pod = |port: &u16| ports.iter().all(|(_, _, of_pod)| of_pod != port);
    let mistake = |port: u16| {
        let (service, _, of_pod) = ports.iter().find(|(_, own, _)| *own == port)?;
        // Its author knows the difference, and has named both.
        (!named.contains(of_pod)).then(|| Mistake {
            policy: policy.name.clone(),
            text: format!(
                "names the port {port} of the Service {service}, but rules compare the port of the pod"
            ),
            advice: format!("use {of_pod}"),
        })
    };
    named
        .iter()
        .copied()
        .filter(is_of_no_pod)
        .filter_map(mistake)
        .collect()
}

/// A policy for a Service covers its pods, but a route can send its requests to others.
fn missed_backends(
    policy: &Object,
    objects: &[Object],
    routes: &[Route<'_>],
    backends: &Backends,
) -> Vec<Mistake> {
    let own = targets(policy);
    let restrictions = restrictions(policy);
    if restrictions.is_empty() {
        return Vec::new();
    }
    let covered: BTreeSet<IpAddr> = own
        .iter()
        .filter_map(|key| backends.get(key))
        .flat_map(Backend::addresses)
        .collect();
    let has_own_policy = |backend: &ServiceKey| {
        let mut others = objects.iter().filter(|other| targets(other).contains(backend));
        others.any(|other| !self::restrictions(other).is_disjoint(&restrictions))
    };
    let is_missed = |backend: &ServiceKey| {
        let mut addresses = backends.get(backend).into_iter().flat_map(Backend::addresses);
        addresses.any(|address| !covered.contains(&address)) && !has_own_policy(backend)
    };
    let missed = routes
        .iter()
        .filter(|route| own.contains(&route.from) && is_missed(&route.to));
    let mistake = |Route { object, from, to }: &Route<'_>| Mistake {
        policy: policy.name.clone(),
        text: format!("does not cover the pods of {to}, to which {object} sends requests for {from}"),
        advice: match to.namespace == from.namespace {
            true => format!("add the Service {} to its targetRefs", to.name),
            false => format!("create a policy for {to}"),
        },
    };
    missed.map(mistake).collect()
}

/// An object sends requests for one Service to another one.
struct Route<'a> {
    object: &'a ObjectName,
    from: ServiceKey,
    to: ServiceKey,
}

fn routes(objects: &[Object]) -> Vec<Route<'_>> {
    let is_route = |object: &&Object| {
        matches!(
            object.name.kind,
            Kind::HttpRoute | Kind::GrpcRoute | Kind::VirtualService
        )
    };
    let mut routes = Vec::new();
    for object in objects.iter().filter(is_route) {
        let alone = Policies::new([object], object.name.namespace.clone());
        for from in alone.routed_services() {
            let others = alone.backends(from).into_iter().filter(|to| to != from);
            routes.extend(others.map(|to| Route {
                object: &object.name,
                from: from.clone(),
                to,
            }));
        }
    }
    routes
}

/// The Services that an AccessPolicy names.
fn targets(policy: &Object) -> BTreeSet<ServiceKey> {
    let targets = elements(&policy.spec["targetRefs"]).filter(|_| policy.name.kind == Kind::AccessPolicy);
    let names = targets.filter_map(|target| ServiceName::parse(target["name"].as_str()?).ok());
    names
        .map(|name| ServiceKey::new(policy.name.namespace.clone(), name))
        .collect()
}

/// The fields with which an AccessPolicy keeps callers out.
fn restrictions(policy: &Object) -> BTreeSet<&'static str> {
    let fields = ["rules", "tokens"]
        .into_iter()
        .filter(|field| policy.spec.get(field).is_some());
    fields
        .chain((policy.spec["mtls"] == "Strict").then_some("mtls"))
        .collect()
}

/// The ports in the rules of an access policy. Istio writes them as text.
fn named_ports(policy: &Object) -> BTreeSet<u16> {
    let rules = elements(&policy.spec["rules"]);
    let lists: Vec<&Value> = match policy.name.kind {
        Kind::AccessPolicy => rules.map(|rule| &rule["ports"]).collect(),
        Kind::AuthorizationPolicy => {
            let operations = rules
                .flat_map(|rule| elements(&rule["to"]))
                .map(|to| &to["operation"]);
            operations
                .flat_map(|operation| [&operation["ports"], &operation["notPorts"]])
                .collect()
        }
        _ => Vec::new(),
    };
    let number = |port: &Value| match port {
        Value::String(text) => text.parse().ok(),
        port => u16::try_from(port.as_u64()?).ok(),
    };
    lists.into_iter().flat_map(elements).filter_map(number).collect()
}

pub(super) fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Backend {
    /// Each TCP port of the Service with a port of its pods.
    fn tcp_ports(&self) -> impl Iterator<Item = (u16, u16)> {
        let ports = self.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        ports.flat_map(|port| {
            self.slices
                .iter()
                .filter_map(|slice| Some((port.port, slice.port(&port.name, port.protocol)?)))
        })
    }

    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.slices
            .iter()
            .flat_map(|slice| &slice.endpoints)
            .map(|endpoint| endpoint.address)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_kubernetes::observe;

    use super::*;

    /// A Service whose port 80 leads to port 8080 of pods with these last bytes of their address.
    fn backend(name: &str, pods: &[u8]) -> (ServiceKey, Backend) {
        let metadata =
            json!({"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": name}});
        let service = json!({"metadata": metadata, "spec": {"ports": [{"name": "http", "port": 80}]}});
        let service = observe::service(&serde_json::from_value(service).unwrap()).unwrap();
        let endpoints: Vec<Value> = pods
            .iter()
            .map(|pod| json!({"addresses": [format!("10.1.0.{pod}")]}))
            .collect();
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints});
        let slice = observe::slice(&serde_json::from_value(slice).unwrap())
            .unwrap()
            .unwrap();
        (
            service.key,
            Backend {
                ports: service.ports,
                slices: vec![slice.slice],
            },
        )
    }

    fn object(kind: Kind, spec: Value) -> Object {
        let (object, findings) = Object::read(
            kind,
            json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": spec}),
        )
        .unwrap();
        assert!(!findings.has_problems(), "{findings:?}");
        object
    }

    fn access(services: &[&str], rules: Value) -> Object {
        let targets: Vec<Value> = services
            .iter()
            .map(|name| json!({"kind": "Service", "name": name}))
            .collect();
        object(
            Kind::AccessPolicy,
            json!({"targetRefs": targets, "action": "Deny", "rules": rules}),
        )
    }

    #[track_caller]
    fn check(objects: &[Object], expected: &[&str]) {
        let backends = [
            backend("web", &[1, 2]),
            backend("stable", &[1]),
            backend("canary", &[3]),
        ];
        let mistakes = review(objects, &backends.into());
        let advice: Vec<&str> = mistakes.iter().map(|mistake| mistake.advice.as_str()).collect();
        assert_eq!(advice, expected, "{mistakes:?}");
    }

    #[test]
    fn the_port_of_a_service_in_a_rule_is_a_mistake() {
        check(&[access(&["web"], json!([{"ports": [80]}]))], &["use 8080"]);
        check(&[access(&["web"], json!([{"ports": [8080, 9090]}]))], &[]);
        check(&[access(&["web"], json!([{"ports": [80, 8080]}]))], &[]);
        check(&[access(&["other"], json!([{"ports": [80]}]))], &[]);
        let istio = json!({"action": "DENY", "rules": [{"to": [{"operation": {"ports": ["80"]}}]}]});
        check(&[object(Kind::AuthorizationPolicy, istio)], &["use 8080"]);
    }

    #[test]
    fn a_policy_must_cover_the_pods_to_which_routes_lead() {
        let route = object(
            Kind::HttpRoute,
            json!({
                "parentRefs": [{"group": "", "kind": "Service", "name": "web"}],
                "rules": [{"backendRefs": [{"name": "stable", "port": 80}, {"name": "canary", "port": 80}]}],
            }),
        );
        let deny = |services: &[&str]| access(services, json!([{"methods": ["DELETE"]}]));
        check(
            &[route.clone(), deny(&["web"])],
            &["add the Service canary to its targetRefs"],
        );
        check(&[route.clone(), deny(&["web", "canary"])], &[]);
        check(&[route.clone(), deny(&["web"]), deny(&["canary"])], &[]);
        check(&[route, object(Kind::AccessPolicy, json!({"rules": []}))], &[]);
    }
}
