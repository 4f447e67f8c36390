//! Only authorizers can give a backend the headers of `backendHeaders`.

use super::site::Site;
use crate::AKS;
use crate::client::{curl, wait_for};

/// The authorizer of the Gateway is asked about `/login/both/gateway`, and that of the route about `/login/both/route`.
const OBJECTS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: open, namespace: shop}
spec:
  parentRefs: [{name: site, sectionName: http}]
  rules: [{matches: [{path: {value: /login/open}}], backendRefs: [{name: site, port: 8096}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: both, namespace: shop}
spec:
  parentRefs: [{name: site, sectionName: http}]
  rules: [{matches: [{path: {value: /login/both}}], backendRefs: [{name: site, port: 8096}]}]
---
apiVersion: mesh.tombolo.io/v1alpha1
kind: AccessPolicy
metadata: {name: of-route, namespace: shop}
spec:
  targetRefs: [{kind: HTTPRoute, name: both}]
  action: Ask
  authorizer: {address: 'site:8098', timeout: 10s, http: {backendHeaders: [X-User]}}
  rules: [{paths: [/login/both/route]}]
";

const OF_GATEWAY: &str = "---
apiVersion: mesh.tombolo.io/v1alpha1
kind: AccessPolicy
metadata: {name: of-gateway, namespace: shop}
spec:
  targetRefs: [{kind: Gateway, name: site}]
  action: Ask
  authorizer: {address: 'site:8098', timeout: 10s, http: {backendHeaders: [X-User]}}
  rules: [{paths: [/login/both/gateway]}]
";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_forged_header_is_removed_on_all_paths_of_the_target() {
    let site = Site::start("");
    let check = |path: &str, user: &str| {
        let response = curl(site.edge, path, &["-b", "session=ann", "-H", "X-User: root"]);
        assert!(
            response.body().contains(&format!("user={user}")),
            "{path}: {response:?}"
        );
    };

    site.clusterset.apply(AKS, "both", OBJECTS);
    wait_for(200, site.edge, "/login/open", &[]);
    check("/login/both/route", "ann");
    check("/login/both/other", ";");
    check("/login/open", "root");

    site.clusterset
        .apply(AKS, "both", &format!("{OBJECTS}{OF_GATEWAY}"));
    wait_for(302, site.edge, "/login/both/gateway", &[]);
    check("/login/both/gateway", "ann");
    check("/login/open", ";");
}
