//! Finds the processes of this machine that run, but do not follow the clusterset.

use std::net::SocketAddr;

use futures_util::future::join_all;
use serde::Deserialize;

use super::admin::get;
use super::local::ObservedCluster;

/// A sidecar connects again within this time after a restart of its agent.
const RECONNECT_SECONDS: u64 = 3;

/// One such process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Straggler {
    /// For example `sidecar of west`.
    pub(crate) name: String,
    pub(crate) failure: String,
}

/// The part of a sidecar's `/state` that is needed.
#[derive(Deserialize)]
struct SidecarState {
    disconnected_seconds: Option<u64>,
}

/// The sidecars without a connection to their agent. They know no drain, and report no calls.
pub(crate) async fn sidecars(clusters: &[ObservedCluster]) -> Vec<Straggler> {
    let asked = admins(clusters, "sidecar").map(|(name, admin)| async move {
        // A sidecar that does not answer carries no calls.
        let (_, state) = get(admin, "/state").await.ok()?;
        let failure = sidecar_failure(&state)?;
        Some(Straggler { name, failure })
    });

    join_all(asked).await.into_iter().flatten().collect()
}

/// The DNS servers that do not answer.
pub(crate) async fn dns_servers(clusters: &[ObservedCluster]) -> Vec<Straggler> {
    let asked = admins(clusters, "dns").map(|(name, admin)| async move {
        let failure = format!("does not answer: {}", get(admin, "/livez").await.err()?);
        Some(Straggler { name, failure })
    });

    join_all(asked).await.into_iter().flatten().collect()
}

/// The names and admin addresses of the processes whose role begins with `kind`.
fn admins(clusters: &[ObservedCluster], kind: &'static str) -> impl Iterator<Item = (String, SocketAddr)> {
    clusters.iter().flat_map(move |observed| {
        let all = observed.addresses.iter().flat_map(|addresses| &addresses.admin);
        all.filter(move |(role, _)| role.starts_with(kind))
            .map(move |(role, admin)| (format!("{role} of {}", observed.cluster), *admin))
    })
}

fn sidecar_failure(state: &str) -> Option<String> {
    match serde_json::from_str::<SidecarState>(state) {
        Ok(state) => state
            .disconnected_seconds
            .filter(|seconds| *seconds >= RECONNECT_SECONDS)
            .map(|seconds| format!("has had no connection to its agent for {seconds} s")),
        Err(error) => Some(format!("does not say whether it follows its agent: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sidecar_may_lose_its_agent_for_a_moment() {
        let after = |seconds: &str| sidecar_failure(&format!(r#"{{"disconnected_seconds": {seconds}}}"#));

        assert_eq!([after("null"), after("2")], [None, None]);
        assert!(after("9").unwrap().ends_with("for 9 s"));
        assert!(sidecar_failure("busy").unwrap().starts_with("does not say"));
    }
}
