//! The user's CA signs the root.

mod sources;

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;
use tombolo_test_support::openssl::{AUTHORITY, Authority, RSA, verify};
use tombolo_test_support::{Clusterset, eventually, within};

use crate::client::{LIMIT, curl, listener, wait_for};
use crate::shop::Shop;
use crate::{AKS, EKS, GKE};

/// What a command prints. It must succeed.
#[track_caller]
pub(crate) fn output(clusterset: &Clusterset, args: &[&str]) -> String {
    let finished = clusterset.tombolo(args);
    assert_eq!(finished.code, 0, "{args:?}: {finished:?}");
    finished.stdout
}

/// The command must fail with this reason.
#[track_caller]
pub(crate) fn refused(clusterset: &Clusterset, args: &[&str], reason: &str) {
    let finished = clusterset.tombolo(args);
    assert!(
        finished.code != 0 && finished.stderr.contains(reason),
        "{args:?}: {finished:?}"
    );
}

/// Writes a file, and returns its path.
pub(crate) fn save(clusterset: &Clusterset, name: &str, text: &str) -> String {
    fs::write(clusterset.path(name), text).expect("written");
    clusterset.path(name).display().to_string()
}

/// The severities and messages of the findings of `status` whose subject contains `about`.
pub(crate) fn findings(clusterset: &Clusterset, about: &str) -> String {
    let status = clusterset.tombolo(&["status", "-o", "json"]).json();
    let all = status["findings"].as_array().expect("a list").iter();
    let own = all.filter(|finding| finding["about"].to_string().contains(about));
    own.map(|finding: &Value| format!("{} {}", finding["severity"], finding["message"]))
        .collect()
}

/// The chain that the sidecar `shop/client` of a cluster has cached.
fn workload(clusterset: &Clusterset, cluster: &str) -> String {
    let leaves = clusterset.data_dir().join("clusters").join(cluster).join("leaf");
    let folders = fs::read_dir(&leaves)
        .expect("a folder")
        .map(|entry| entry.expect("readable").path());
    let mut sidecars = folders.filter(|path| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().contains("sidecar"))
    });
    fs::read_to_string(sidecars.next().expect("a sidecar").join("cert.pem")).expect("readable")
}

/// `openssl verify` accepts a workload of each cluster under `root`.
#[track_caller]
fn assert_verified(clusterset: &Clusterset, root: &str) {
    let bundle = output(clusterset, &["ca", "bundle"]);
    for cluster in [AKS, EKS, GKE] {
        assert_eq!(
            verify(root, &bundle, &workload(clusterset, cluster)),
            Ok(()),
            "{cluster}"
        );
    }
}

/// Calls each address before, during and after `change`. No request may fail.
fn without_failures(addresses: &[SocketAddr], change: impl FnOnce() + Send) {
    let rounds = AtomicUsize::new(0);
    let further_rounds = || {
        let before = rounds.load(Ordering::Relaxed);
        eventually(3 * LIMIT, "requests are sent", || {
            rounds.load(Ordering::Relaxed) >= before + 5
        });
    };
    addresses
        .iter()
        .for_each(|address| drop(wait_for(200, *address, "/", &[])));
    std::thread::scope(|scope| {
        let changing = scope.spawn(|| {
            further_rounds();
            change();
            further_rounds();
        });
        while !changing.is_finished() {
            for address in addresses {
                let response = curl(*address, "/", &[]);
                assert_eq!(response.status, 200, "{response:?}");
            }
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    });
}

/// Installs a chain of RSA keys under traffic from and to EKS. Returns the CA's root and the issuer.
fn install_under_traffic(clusterset: &Clusterset) -> [Authority; 2] {
    let root = Authority::new("root", RSA, AUTHORITY, None);
    let issuer = Authority::new("issuer", RSA, AUTHORITY, Some(&root));
    let before = workload(clusterset, EKS);
    let unrelated = verify(&root.certificate, &output(clusterset, &["ca", "bundle"]), &before);
    assert!(unrelated.is_err());
    without_failures(
        &[
            listener(clusterset, AKS, "front"),
            listener(clusterset, EKS, "back"),
        ],
        || {
            let signed = issuer.sign(&output(clusterset, &["ca", "request"]), AUTHORITY, "-days 30");
            let parents =
                format!("\u{feff}Our CA:\n{}{}", root.certificate, issuer.certificate).replace('\n', "\r\n");
            let [signed, parents] = [("signed.pem", signed), ("parents.pem", parents)]
                .map(|(name, text)| save(clusterset, name, &text));
            refused(
                clusterset,
                &["ca", "install", "--chain", &signed],
                "the chain lacks",
            );
            output(clusterset, &["ca", "install", "--chain", &parents, &signed]);
        },
    );
    assert_eq!(workload(clusterset, EKS), before, "no certificate is replaced");
    assert_verified(clusterset, &root.certificate);
    [root, issuer]
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_chain_is_installed_renewed_and_follows_a_rotation() {
    let mut shop = Shop::start();
    let clusterset = &shop.clusterset;
    let own_roots = output(clusterset, &["ca", "bundle"]);
    let [root, issuer] = install_under_traffic(clusterset);
    assert_eq!(output(clusterset, &["ca", "bundle", "--own-roots"]), own_roots);
    assert_eq!(
        findings(clusterset, "the chain to"),
        r#""warning" "it expires in 29d""#
    );
    let install = || {
        let signed = issuer.sign(&output(clusterset, &["ca", "request"]), AUTHORITY, "-days 365");
        let file = save(
            clusterset,
            "chain.pem",
            &[&*signed, &issuer.certificate, &root.certificate].concat(),
        );
        output(clusterset, &["ca", "install", "--chain", &file]);
    };
    install();
    assert_eq!(findings(clusterset, "the chain to"), "");

    let rotate = |expected: &str| {
        within(6 * LIMIT, "the next step", || {
            let finished = clusterset.tombolo(&["ca", "rotate"]);
            let is_expected = finished.stdout.starts_with(expected) || finished.stderr.contains(expected);
            is_expected.then_some(()).ok_or(finished)
        })
    };
    rotate("staged");
    rotate("the new root has no chain");
    install();
    assert_verified(clusterset, &root.certificate);
    rotate("switched");
    rotate("steady");
    assert_eq!(shop.clusterset.stop(), 0);
    shop.clusterset.up();
    let clusterset = &shop.clusterset;
    assert_verified(clusterset, &root.certificate);
    assert_eq!(
        clusterset.json(&["ca", "status"])["chains"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    output(clusterset, &["ca", "uninstall"]);
    assert_eq!(output(clusterset, &["ca", "bundle"]).matches("BEGIN").count(), 1);
    assert_eq!(shop.clusterset.stop(), 0);
}
