//! Commands that need no cluster, with manifests from a pipe, as Kustomize and Helm write them.
//!
//! Because this crate has an integration test, `cargo test --workspace` also builds the program for the tests in `tests/`.

use std::io::Write;
use std::process::{Command, Stdio};

const LINKERD: &str = "\
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
apiVersion: policy.linkerd.io/v1beta3
kind: Server
metadata: {name: web, namespace: shop}
spec: {podSelector: {matchLabels: {app: web}}, port: 80}
";

const CANARY: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: canary, namespace: shop}
spec:
  parentRefs: [{group: '', kind: Service, name: web}]
  rules: [{backendRefs: [{name: web, port: 80}, {name: web-next, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: public, namespace: shop}
spec: {parentRefs: [{name: door}], rules: [{backendRefs: [{name: web, port: 80}]}]}
";

#[test]
fn commands_read_standard_input() {
    for (words, input, code, expected) in [
        (
            "convert -f -",
            LINKERD,
            1,
            "the Service web has no namespace; pass -n shop",
        ),
        ("convert -f - -n shop", LINKERD, 0, "kind: AccessPolicy"),
        (
            "check -f -",
            CANARY,
            0,
            "HTTPRoute/shop/public bypasses the canary HTTPRoute/shop/canary",
        ),
        ("check -f -", "kind: Service", 1, "standard input:1"),
        ("check -f -", "", 1, "standard input is empty"),
        (
            "explain request GET http://web.shop/ --from east -f -",
            CANARY,
            0,
            "web-next",
        ),
        ("version", "", 0, env!("CARGO_PKG_VERSION")),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tombolo"));
        command
            .env_clear()
            .args(words.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        child
            .stdin
            .take()
            .expect("a pipe")
            .write_all(input.as_bytes())
            .expect("written");

        let output = child.wait_with_output().expect("the program ends");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{words}: {text}"
        );
    }
}
