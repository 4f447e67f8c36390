//! An egress gateway in a real cluster. The server tells from which address and with which certificate it was called.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, debian_image};
use tombolo_conformance::GatewayApiSuite;
use tombolo_test_support::within;

use crate::callers::Callers;
use crate::{TIMEOUT, apply, get, run, start_joined};

const HOST: &str = "api.bank.example";
const GATEWAY: [&str; 2] = ["deployment/exit-tombolo-egress", "--namespace=egress"];

/// No server has this address, so only the gateway can make a call succeed.
const NOWHERE: &str = "--connect-to ::192.0.2.1:";

#[test]
#[ignore = "needs real clusters; `make egress` runs it"]
fn calls_leave_through_the_gateway() {
    let suite = GatewayApiSuite::get().expect("the suite is built");
    let image =
        debian_image("servers:debian", &["nginx", "postgresql", "redis-server"]).expect("the image is built");
    let (testbed, installation) =
        start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--edge --istio-kinds");
    let cluster = testbed.cluster("c1");
    suite.prepare(cluster).expect("the cluster accepts Gateway API");
    cluster.load_image(&image).expect("the image is loaded");
    for namespace in ["bank", "egress"] {
        run(cluster, &["create", "namespace", namespace]);
    }
    let mut authority = named("bank");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, new_key()).expect("an authority");
    apply(cluster, &secret(&authority, "bank", "server", HOST));
    apply(cluster, &secret(&authority, "egress", "client", "first"));
    apply(cluster, include_str!("egress.yaml"));
    run(
        cluster,
        &[
            "wait",
            "pod/server",
            "--namespace=bank",
            "--for=condition=Ready",
            "--timeout=240s",
        ],
    );
    let server = get(cluster, &["pod/server", "--namespace=bank"])["status"]["podIP"].clone();
    apply(cluster, &entry(&server));

    let url = format!("http://{HOST}:8080");
    let callers = Callers::with_options(
        cluster,
        "callers",
        "enabled",
        &format!("{NOWHERE} --data x"),
        &url,
    );
    let plain = format!("http://{HOST}");
    await_answer(cluster, &plain, "HTTP/1.1 ");
    await_answer(cluster, &format!("--insecure https://{HOST}"), "HTTP/2.0 ");
    await_answer(cluster, &url, "HTTP/1.1 CN=first");
    await_answer(
        cluster,
        &format!("--http2-prior-knowledge {url}"),
        "HTTP/2.0 CN=first",
    );

    for port in [8081, 8082] {
        await_answer(cluster, &format!("http://{HOST}:{port}"), "HTTP/1.1 CN=first");
    }
    let mut check = installation.tombolo();
    check
        .args(["check", "--context=c1", "--istio-kinds"])
        .env("KUBECONFIG", testbed.kubeconfig());
    let checked = check.output().expect("the binary runs");
    assert!(checked.status.success(), "{checked:?}");

    println!("a rule of the caller does not turn TLS off");
    let own_rule = json!({
        "apiVersion": "networking.istio.io/v1", "kind": "DestinationRule", "metadata": { "name": "own", "namespace": "callers" },
        "spec": { "host": HOST, "trafficPolicy": { "connectionPool": { "http": { "h2UpgradePolicy": "UPGRADE" } } } },
    });
    apply(cluster, &own_rule.to_string());
    await_answer(cluster, &url, "HTTP/2.0 CN=first");
    run(cluster, &["delete", "destinationrule/own", "--namespace=callers"]);
    await_answer(cluster, &url, "HTTP/1.1 CN=first");

    println!("the certificate is renewed, and the pods of the gateway are replaced");
    let before = callers.failures();
    apply(cluster, &secret(&authority, "egress", "client", "second"));
    await_answer(
        cluster,
        &format!("--http2-prior-knowledge {url}"),
        "HTTP/2.0 CN=second",
    );
    let old = gateway_addresses(cluster);
    run(cluster, &[&["rollout", "restart"], &GATEWAY[..]].concat());
    within(TIMEOUT * 2, "the old pods have ended", || {
        let now = gateway_addresses(cluster);
        (now.len() == 2 && !now.iter().any(|ip| old.contains(ip)))
            .then_some(())
            .ok_or(now)
    });
    await_answer(cluster, &url, "HTTP/1.1 CN=second");
    println!("{} requests", callers.count());
    assert_eq!(callers.failures(), before);
    let log = run(
        cluster,
        &[
            "logs",
            GATEWAY[1],
            "--selector=gateway.networking.k8s.io/gateway-name=exit",
            "--tail=-1",
        ],
    );
    assert!(
        log.contains("ns/callers/sa/default") && log.contains(HOST),
        "{log}"
    );

    println!("without its Secret or its gateway, a call fails");
    run(cluster, &["delete", "secret/client", GATEWAY[1]]);
    await_text(cluster, &format!("--http2-prior-knowledge {url}"), |text| {
        text.contains("the Secret egress/client does not exist")
    });
    run(
        cluster,
        &["delete", "gateways.gateway.networking.k8s.io/exit", GATEWAY[1]],
    );
    await_text(cluster, &plain, |text| {
        text.contains("the egress gateway egress/exit has no ready pod")
    });
}

fn entry(server: &Value) -> String {
    let ports = json!([
        { "number": 80, "name": "http", "protocol": "HTTP" },
        { "number": 443, "name": "tls", "protocol": "TLS" },
        { "number": 8080, "name": "mutual", "protocol": "HTTP", "targetPort": 443 },
        { "number": 8081, "name": "bytes", "protocol": "TCP", "targetPort": 443 },
        { "number": 8082, "name": "routed", "protocol": "HTTP" },
        { "number": 8443, "name": "https", "protocol": "HTTPS", "targetPort": 443 },
    ]);
    json!({
        "apiVersion": "networking.istio.io/v1", "kind": "ServiceEntry",
        "metadata": { "name": "bank", "namespace": "egress", "labels": { "tombolo.io/egress-gateway": "exit" } },
        "spec": {
            "hosts": [HOST], "addresses": ["192.0.2.1"], "ports": ports, "exportTo": ["callers"],
            "resolution": "STATIC", "endpoints": [{ "address": server }],
        },
    })
    .to_string()
}

fn new_key() -> KeyPair {
    KeyPair::generate().expect("a key")
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn secret(authority: &CertifiedIssuer<'_, KeyPair>, namespace: &str, name: &str, holder: &str) -> String {
    let key = new_key();
    let certificate = named(holder).signed_by(&key, authority).expect("a certificate");
    json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name, "namespace": namespace },
        "stringData": { "tls.crt": certificate.pem(), "tls.key": key.serialize_pem(), "ca.crt": authority.pem() },
    })
    .to_string()
}

fn gateway_addresses(cluster: &Cluster) -> Vec<String> {
    let pods = get(cluster, &["pods", GATEWAY[1]]);
    let pods = pods["items"].as_array().into_iter().flatten();
    pods.filter_map(|pod| Some(pod["status"]["podIP"].as_str()?.to_owned()))
        .collect()
}

/// Waits until the server has seen a pod of the gateway, and answers `rest` after its address.
fn await_answer(cluster: &Cluster, arguments: &str, rest: &str) {
    await_text(cluster, arguments, |text| {
        let mut addresses = gateway_addresses(cluster).into_iter();
        addresses.any(|ip| text.trim() == format!("{ip} {rest}").trim())
    });
}

fn await_text(cluster: &Cluster, arguments: &str, is_expected: impl Fn(&str) -> bool) {
    let curl = format!(
        "exec --namespace=callers deployment/caller -c caller -- curl -sS --max-time 10 {NOWHERE} {arguments}"
    );
    within(
        TIMEOUT,
        &format!("curl {arguments} gets the expected answer"),
        || {
            let text = cluster.plane().run_kubectl(&Vec::from_iter(curl.split(' ')));
            let text = text.map_err(|error| format!("{error:#}"))?;
            is_expected(&text).then_some(()).ok_or(text)
        },
    );
}
