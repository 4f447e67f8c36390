//! Checks that the backends of routes have the ports that the routes name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use tombolo_clusterset::{Import, ServiceKey};
use tombolo_discovery::manifest::Manifests;
use tombolo_traffic::backend_port::{BackendPort, KnownPorts};
use tombolo_traffic_tools::backend_ports::{ADVICE, at_gateways, at_sidecars};

use super::Findings;
use super::manifests::described;
use crate::operator::local::query_cluster;
use crate::site::Site;

/// The imports of a cluster. Files do not have them, because they are merged from the exports of all clusters.
pub(super) type Imports = BTreeMap<ServiceKey, Arc<Import>>;

/// The imports that the agent of `site` knows. Another check reports an agent that does not answer.
pub(super) async fn imports(site: &Site) -> Imports {
    let Ok(observed) = query_cluster(site.site.cluster.as_str(), &site.site.data_dir).await else {
        return Imports::new();
    };

    let imports = observed.snapshot.imports.iter();
    imports
        .map(|(key, import)| (key.clone(), Arc::clone(import)))
        .collect()
}

pub(super) fn check(folder: &Path, manifests: &Manifests, imports: &Imports, findings: &mut Findings) {
    // A route can be for sidecars and for a gateway. Each of its mistakes is reported once.
    let mut reported = BTreeSet::new();
    let mut check_ports = |place: String, route: String, ports: Vec<BackendPort>| {
        for port in ports {
            if let Some(missing) = port.missing(known_ports(&port.service, manifests, imports))
                && reported.insert(format!("{route} {missing}"))
            {
                findings.warning(&place, format!("{route}: {missing}"), ADVICE);
            }
        }
    };

    for policy in manifests.policies.values() {
        let name = &policy.object.name;
        let place = format!("{}:{}", folder.join(&policy.file).display(), policy.line);
        let ports = at_sidecars(name.kind, &name.namespace, &policy.object.spec);
        check_ports(place, name.to_string(), ports);
    }

    for route in manifests.edge.values() {
        let ports = at_gateways(route.kind, &route.namespace, &route.value()["spec"]);
        check_ports(described(folder), route.to_string(), ports);
    }
}

fn known_ports<'a>(key: &ServiceKey, manifests: &'a Manifests, imports: &'a Imports) -> KnownPorts<'a> {
    KnownPorts {
        service: manifests.services.get(key).map_or(&[], |service| &service.ports),
        import: imports.get(key).map_or(&[], |import| &import.spec.ports),
    }
}

#[cfg(test)]
mod tests {
    use tombolo_discovery::manifest::{ManifestFile, read};

    use super::*;

    const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, \
        spec: {ports: [{name: http, port: 80}, {name: dns, port: 53, protocol: UDP}]}}";
    const SIDECARS: &str = "{group: '', kind: Service, name: web}";
    const GATEWAY: &str = "{name: door}";

    fn route(kind: &str, parents: &str, rule: &str) -> String {
        format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{name: r, namespace: shop}}, \
             spec: {{parentRefs: [{parents}], rules: [{rule}, {rule}]}}}}"
        )
    }

    fn virtual_service(gateways: &str, rules: &str) -> String {
        format!(
            "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: r, namespace: shop}}, \
             spec: {{hosts: [web], gateways: [{gateways}], {rules}}}}}"
        )
    }

    /// The messages about `route` with this `port`, beside the Service `shop/web`.
    fn messages(route: &str, port: &str) -> Vec<String> {
        let text = format!("{SERVICE}\n---\n{}\n", route.replace("PORT", port));
        let mut manifests = read(&[ManifestFile {
            name: "a.yaml".to_owned(),
            content: Ok(text.into_bytes()),
        }]);
        assert!(manifests.errors.is_empty(), "{route}: {:?}", manifests.errors);
        manifests.leave_to_edge();

        let mut findings = Findings::default();
        check(Path::new(""), &manifests, &Imports::new(), &mut findings);

        findings
            .found
            .into_iter()
            .map(|finding| finding.message)
            .collect()
    }

    #[test]
    fn a_wrong_port_is_found_once_in_each_kind_of_route() {
        let backend = "{backendRefs: [{name: web, port: PORT}]}";
        let subset = "{backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v1, port: PORT}]}";
        let mirror = "{backendRefs: [{name: web, port: 80}], \
            filters: [{type: RequestMirror, requestMirror: {backendRef: {name: web, port: PORT}}}]}";

        let mut routes = vec![
            route("HTTPRoute", &format!("{SIDECARS}, {GATEWAY}"), backend),
            route("TCPRoute", GATEWAY, backend),
            route("TLSRoute", GATEWAY, backend),
        ];
        for parent in [SIDECARS, GATEWAY] {
            for kind in ["HTTPRoute", "GRPCRoute"] {
                routes.extend([backend, subset, mirror].map(|rule| route(kind, parent, rule)));
            }
        }

        let to = "{host: web.shop.svc.cluster.local, port: {number: PORT}}";
        let sound = "route: [{destination: {host: web}}]";
        for rules in [
            format!("http: [{{route: [{{destination: {to}}}]}}]"),
            format!("http: [{{{sound}, mirror: {to}}}]"),
            format!("http: [{{{sound}, mirrors: [{{destination: {to}}}]}}]"),
            format!("tcp: [{{route: [{{destination: {to}}}]}}]"),
            format!("tls: [{{match: [{{sniHosts: [web]}}], route: [{{destination: {to}}}]}}]"),
        ] {
            routes.extend(["mesh", "door", "mesh, door"].map(|gateways| virtual_service(gateways, &rules)));
        }

        for route in routes {
            assert_eq!(messages(&route, "80"), [""; 0], "{route}");

            let found = messages(&route, "9999");
            let expected = "/shop/r: the Service shop/web has no port 9999 (it has 80, 53/UDP)";
            assert!(
                matches!(&found[..], [only] if only.ends_with(expected)),
                "{route}: {found:?}"
            );
        }
    }

    #[test]
    fn a_udp_route_needs_a_udp_port() {
        let route = route("UDPRoute", GATEWAY, "{backendRefs: [{name: web, port: PORT}]}");

        assert_eq!(messages(&route, "53"), [""; 0]);
        assert_eq!(
            messages(&route, "80"),
            ["UDPRoute/shop/r: the Service shop/web has no port 80/UDP (it has 80, 53/UDP)"]
        );
    }

    #[test]
    fn a_backend_with_unknown_ports_is_no_finding() {
        for (backend, findings) in [
            ("name: web", 1),
            ("name: elsewhere", 0),
            ("name: web, namespace: bank", 0),
            ("name: web, group: multicluster.x-k8s.io, kind: ServiceImport", 0),
            ("name: web, group: example.com, kind: Bucket", 0),
        ] {
            for parent in [SIDECARS, GATEWAY] {
                let rule = format!("{{backendRefs: [{{{backend}, port: PORT}}]}}");
                let found = messages(&route("HTTPRoute", parent, &rule), "9999");
                assert_eq!(found.len(), findings, "{backend} {parent}: {found:?}");
            }
        }
    }
}
