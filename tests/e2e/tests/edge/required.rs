//! A route that names its policy serves nothing without it, also if no other policy exists.

use tombolo_test_support::eventually;

use super::site::Site;
use crate::AKS;
use crate::client::{LIMIT, curl, wait_for};

/// The route redirects, so the status 302 shows that it has served a request.
const ROUTE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: vault, namespace: shop}
spec:
  parentRefs: [{name: site, sectionName: http}]
  rules:
    - matches: [{path: {value: /vault}}]
      filters:
        - {type: ExtensionRef, extensionRef: {group: mesh.tombolo.io, kind: AccessPolicy, name: vault}}
        - {type: RequestRedirect, requestRedirect: {hostname: vault.example}}
";

const POLICY: &str = "---
apiVersion: mesh.tombolo.io/v1alpha1
kind: AccessPolicy
metadata: {name: vault, namespace: shop}
spec:
  targetRefs: [{kind: HTTPRoute, name: vault}]
  rules: [{paths: [/vault/open]}]
";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_route_waits_for_the_policy_that_it_names() {
    let site = Site::start("");
    let apply = |policy: &str| site.clusterset.apply(AKS, "vault", &format!("{ROUTE}{policy}"));
    let status = |path| curl(site.edge, path, &[]).status;

    apply("");
    wait_for(500, site.edge, "/vault/open", &[]);
    assert_eq!(status("/Vault/open"), 400);
    eventually(LIMIT, "the status names the policy", || {
        let listed = site.clusterset.tombolo(&["get", "gateways", "--cluster", AKS]);
        (listed.stdout + &listed.stderr).contains("requires the AccessPolicy vault")
    });

    apply(POLICY);
    wait_for(302, site.edge, "/vault/open", &[]);
    assert_eq!(status("/vault/closed"), 403);

    apply(&POLICY.replace(
        "namespace: shop",
        "namespace: shop, annotations: {istio.io/dry-run: 'true'}",
    ));
    wait_for(500, site.edge, "/vault/closed", &[]);
}
