//! Ordinary servers behind sidecars, with strict mTLS: nginx, PostgreSQL and Redis. A second cluster calls them through gateways.

use serde_json::json;
use tombolo_bed::{Cluster, ClusterSpec, debian_image};
use tombolo_test_support::within;

use crate::callers::Callers;
use crate::{TIMEOUT, apply, get, label, pods, run, start_joined};

/// The words that make `curl` send a POST, which no sidecar repeats after it may have arrived.
const POST: &str = "--data x";

#[test]
#[ignore = "needs real clusters; `make applications` runs it"]
fn servers_work_as_they_do_without_sidecars() {
    check_servers("--mesh", "enabled");
}

/// The clusters join with `option`, and `mesh` is the value of the label of the servers' namespace.
pub(crate) fn check_servers(option: &str, mesh: &str) {
    let specs = [1, 2].map(|number| ClusterSpec {
        enforces_policies: mesh == "node",
        ..ClusterSpec::numbered(number).quick_dns().apart()
    });
    let image = debian_image("servers:debian", &["nginx", "postgresql", "redis-server"]);
    let image = image.expect("the image is built");
    let (testbed, _installation) = start_joined(&specs, option);
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    for cluster in [one, two] {
        cluster.load_image(&image).expect("the image is loaded");
        run(cluster, &["create", "namespace", "shop"]);
    }
    label(one, &format!("tombolo.io/mesh={mesh}"));
    let strict = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": { "name": "default", "namespace": "shop" }, "spec": { "mtls": "Strict" },
    });
    apply(one, &strict.to_string());
    apply(one, include_str!("databases.yaml"));
    apply(one, include_str!("rollout.yaml"));
    for name in ["statefulset/redis", "deployment/web"] {
        await_rollout(one, name);
    }
    postgres_asks_other_pods_for_a_password(one, two);
    redis_fails_over(one);
    let callers = rollouts_fail_no_request(one, two);
    a_rate_limit_spares_probes(one, &callers);
}

fn await_rollout(cluster: &Cluster, name: &str) {
    run(
        cluster,
        &["rollout", "status", name, "--namespace=shop", "--timeout=180s"],
    );
}

fn shell(cluster: &Cluster, pod: &str, script: &str) -> Result<String, String> {
    let printed = cluster.exec("shop", pod, &["bash", "-c", script]);
    printed
        .map(|text| text.trim().to_owned())
        .map_err(|error| format!("{error:#}"))
}

/// Waits until `script` prints `wanted`, also as a part of an error.
fn await_output(cluster: &Cluster, pod: &str, script: &str, wanted: &str) {
    within(TIMEOUT, &format!("`{script}` in {pod} prints {wanted}"), || {
        let (Ok(printed) | Err(printed)) = shell(cluster, pod, script);
        printed.contains(wanted).then_some(()).ok_or(printed)
    });
}

fn address(cluster: &Cluster, pod: &str) -> String {
    let pod = get(cluster, &["pod", pod, "--namespace=shop"]);
    pod["status"]["podIP"]
        .as_str()
        .expect("the pod has an address")
        .to_owned()
}

fn postgres_asks_other_pods_for_a_password(one: &Cluster, two: &Cluster) {
    run(
        two,
        &[
            "run",
            "plain",
            "--namespace=shop",
            "--image=servers:debian",
            "--command",
            "--",
            "sleep",
            "infinity",
        ],
    );
    let psql = |password: &str, host: &str| {
        format!(
            "PGPASSWORD={password} /usr/lib/postgresql/*/bin/psql -wAt -h {host} -U postgres -c \"select 'from ' || host(inet_client_addr())\""
        )
    };
    let own = address(one, "postgres");
    await_output(one, "postgres", &psql("", &own), &format!("from {own}"));
    await_output(
        one,
        "redis-0",
        &psql("secret", "postgres"),
        &format!("from {}", address(one, "redis-0")),
    );
    await_output(one, "redis-0", &psql("", "postgres"), "no password supplied");

    // A pod without a sidecar needs optional mTLS, also behind a gateway.
    let remote = psql("", "postgres.shop.svc.clusterset.local");
    await_output(two, "plain", &remote, "server closed the connection");
    let optional = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy", "metadata": { "name": "postgres", "namespace": "shop" },
        "spec": { "targetRefs": [{ "kind": "Service", "name": "postgres" }], "mtls": "Permissive" },
    });
    apply(one, &optional.to_string());
    await_output(two, "plain", &remote, "no password supplied");
}

fn redis_fails_over(cluster: &Cluster) {
    let first = "redis-0";
    let second = "redis-1";
    await_output(cluster, second, "redis-cli replicaof redis-0.redis 6379", "OK");
    let replica = format!("ip={},port=6379,state=online", address(cluster, second));
    await_output(cluster, first, "redis-cli info replication", &replica);
    assert_eq!(shell(cluster, first, "redis-cli failover").as_deref(), Ok("OK"));
    await_output(cluster, second, "redis-cli info replication", "role:master");
    assert_eq!(
        shell(cluster, second, "redis-cli set after failover").as_deref(),
        Ok("OK")
    );
    await_output(cluster, first, "redis-cli get after", "failover");
}

/// Returns the callers that have a sidecar.
fn rollouts_fail_no_request<'c>(one: &'c Cluster, two: &Cluster) -> Callers<'c> {
    let local = "http://web.shop.svc.cluster.local";
    let remote = "http://web.shop.svc.clusterset.local";
    let meshed = Callers::with_options(one, "callers", "enabled", POST, local);
    let far = Callers::with_options(two, "callers", "enabled", POST, remote);
    let plain = Callers::with_options(one, "outsiders", "disabled", POST, &format!("{local}:81"));
    let plain_far = Callers::with_options(two, "outsiders", "disabled", POST, &format!("{remote}:81"));
    let check = |name: &str, callers: &Callers<'_>| {
        let failed = callers.failures_after_start();
        println!("{name}: {} requests, failed: {failed:?}", callers.count());
        assert!(failed.is_empty(), "{name}: {failed:?}");
    };
    let roll = |change: &[&str]| {
        run(one, &[change, &["deployment/web", "--namespace=shop"]].concat());
        await_rollout(one, "deployment/web");
        within(TIMEOUT, "the old pods have ended", || {
            let list = get(one, &["pods", "--namespace=shop", "--selector=app=web"]);
            let count = list["items"].as_array().map_or(0, Vec::len);
            (count == 3).then_some(()).ok_or(count)
        });
    };
    for _ in 0..2 {
        roll(&["rollout", "restart"]);
    }
    check("without a sidecar", &plain);
    check("without a sidecar, in the other cluster", &plain_far);

    println!("without preStop, which only callers without a sidecar need");
    let patch = r#"--patch=[{"op": "remove", "path": "/spec/template/spec/containers/0/lifecycle"}]"#;
    roll(&["patch", "--type=json", patch]);
    roll(&["rollout", "restart"]);
    check("with a sidecar", &meshed);
    check("with a sidecar, in the other cluster", &far);

    let metrics =
        shell(one, "deployment/web", "curl --silent localhost:7448/metrics").expect("the sidecar answers");
    assert!(metrics.contains(r#"destination_service_name="web""#), "{metrics}");
    assert!(!metrics.contains(r#"destination_service="unknown""#), "{metrics}");
    meshed
}

fn a_rate_limit_spares_probes(cluster: &Cluster, callers: &Callers<'_>) {
    let limit = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "TrafficPolicy", "metadata": { "name": "web", "namespace": "shop" },
        "spec": { "targetRefs": [{ "kind": "Service", "name": "web" }], "rateLimits": [{ "requests": 1, "per": "1h" }] },
    });
    apply(cluster, &limit.to_string());
    callers.await_answers(&["429"]);
    tombolo_test_support::throughout(std::time::Duration::from_secs(10), "the pods stay ready", || {
        let statuses = pods(cluster)
            .into_iter()
            .map(|pod| pod["status"]["containerStatuses"][0].clone());
        let mut troubled = statuses.filter(|status| status["ready"] != true || status["restartCount"] != 0);
        troubled.next().map_or(Ok(()), Err)
    });
}
