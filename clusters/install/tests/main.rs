//! Tests the installation with Helm and with real API servers.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod capture;
mod chart;
mod command;
mod gitops;
mod imitations;
mod istio;
mod lifecycle;
mod login;
mod mesh;
mod meshed;
mod others;
mod outdated;
mod owners;
mod platforms;
mod pod_settings;
mod sidecars;
mod targets;
mod test_cluster;
mod verify;
mod webhook;

use tombolo_clusterset::ClusterId;
use tombolo_trust::token::MINT_RANDOM_LEN;
use tombolo_trust::{Fingerprint, JoinToken, TrustDomain};

/// A well-formed join token that belongs to no clusterset.
fn token(cluster: &str) -> String {
    let domain = TrustDomain::parse("test-0123456789ab").unwrap();
    let pin = Fingerprint::of_spki(b"a root");
    JoinToken::mint(
        [7; MINT_RANDOM_LEN],
        domain,
        pin,
        ClusterId::parse(cluster).unwrap(),
    )
    .to_text()
}
