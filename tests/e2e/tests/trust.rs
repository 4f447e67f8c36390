//! Root rotation under traffic, and eviction of a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use tombolo_test_support::{Clusterset, HANG_LIMIT, eventually, http_get, lookup, time_limit, within};

use crate::ca::{output, refused};
use crate::{AKS, EKS, GKE};

/// Time until all certificates are renewed. The renewals are spread over some seconds, so that 250 clusters do not send
/// them at once.
const RENEWAL: Duration = Duration::from_secs(60);

/// Whether aks can call `invoices` in eks through a tunnel.
fn tunnel_works(clusterset: &Clusterset) -> bool {
    let answer = lookup(clusterset.dns(AKS), "invoices.shop.svc.clusterset.local", "A");
    let address = answer
        .addresses()
        .first()
        .map(|ip| SocketAddr::new(*ip, clusterset.port(8081)));
    address.is_some_and(|address| http_get(address).is_ok_and(|body| body.contains(EKS)))
}

fn stage(clusterset: &Clusterset) -> String {
    let status = clusterset.json(&["ca", "status"]);
    status["stage"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn the_root_is_rotated_and_a_cluster_evicted() {
    let mut clusterset = Clusterset::start_relocated();
    eventually(HANG_LIMIT, "the first call", || tunnel_works(&clusterset));
    let absent = clusterset.path("absent").display().to_string();
    output(&clusterset, &["operator", "create", "absent", "--out", &absent]);

    for expected in ["staged", "switched", "steady"] {
        let (_, took) = within(time_limit(RENEWAL), "the next stage", || {
            let finished = clusterset.tombolo(&["ca", "rotate"]);
            if finished.code == 0 {
                Ok(())
            } else {
                Err(finished.stderr)
            }
        });
        eprintln!("{expected} after {} ms", took.as_millis());
        assert_eq!(stage(&clusterset), expected, "the rotation has the expected step");
        assert!(
            tunnel_works(&clusterset),
            "no traffic when the rotation is {expected}"
        );
    }
    refused(
        &clusterset,
        &["token", "list", "--identity", &absent],
        "has missed a root rotation",
    );

    // New tunnels use only the new root.
    clusterset.kill(EKS, Some("gateway"), Duration::from_millis(100));
    eventually(
        time_limit(Duration::from_secs(15)),
        "new tunnels under the new root",
        || tunnel_works(&clusterset),
    );
    assert_eq!(clusterset.stop(), 0);
    clusterset.up();
    assert!(tunnel_works(&clusterset), "no traffic after a full restart");

    assert_eq!(clusterset.tombolo(&["evict", EKS, "--yes"]).code, 0);
    let cut = eventually(
        time_limit(Duration::from_secs(5)),
        "the evicted cluster is disconnected",
        || !tunnel_works(&clusterset),
    );
    eprintln!("evicted → no traffic: {} ms", cut.as_millis());
    eventually(time_limit(Duration::from_secs(5)), "its exports are gone", || {
        lookup(clusterset.dns(GKE), "invoices.shop.svc.clusterset.local", "A").rcode == "NXDOMAIN"
    });
    commands_name_the_eviction(&clusterset);

    assert_eq!(clusterset.stop(), 0);
    clusterset.up();
    assert!(
        clusterset
            .printed()
            .contains("eks-us-east-1 was evicted or has left"),
        "{}",
        clusterset.printed()
    );
    let clusters = clusterset.json(&["get", "clusters"]);
    assert_eq!(clusters["items"].as_array().map(Vec::len), Some(2), "{clusters}");
}

fn commands_name_the_eviction(clusterset: &Clusterset) {
    let config = clusterset.clusters().join(EKS).join("cluster.toml");
    let config = config.to_string_lossy();

    eventually(
        time_limit(Duration::from_secs(20)),
        "`check` names the eviction",
        || {
            let checked = clusterset.tombolo(&["check", "--config", &config]);
            checked.code == 1 && checked.stdout.contains("after an eviction")
        },
    );
    refused(
        clusterset,
        &["leave", "--yes", "--config", &config],
        "an evicted cluster needs --evicted",
    );
}
