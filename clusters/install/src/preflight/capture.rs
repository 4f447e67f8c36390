//! Checks whether sidecars can capture the connections of pods. The results are never worse than a warning, because a cluster can
//! join without sidecars.

use std::collections::BTreeMap;

use super::{ALLOW_NET_ADMIN, Finding};
use crate::capture_probe::Sample;

const CHECK: &str = "capture";

/// Namespace and name of the ConfigMap with Cilium's settings.
pub(crate) const CILIUM_CONFIG: (&str, &str) = ("kube-system", "cilium-config");

/// The result of the probe on one node. `failure` is why its pod was refused or has failed.
pub(crate) fn on_node(sample: &Sample, failure: Option<&str>) -> Finding {
    let Sample { node, system } = sample;
    let Some(failure) = failure.map(str::trim) else {
        return Finding::pass(
            CHECK,
            format!("sidecars can redirect connections on {node} ({system})"),
        );
    };
    let remedy = if failure.contains("NET_ADMIN") {
        ALLOW_NET_ADMIN
    } else if failure.contains("cannot redirect") {
        "load the kernel modules on these nodes, or run pods with a sidecar on nodes with another image"
    } else {
        return not_checked(&format!("{failure} (node {node})"));
    };
    let detail = format!("pods with a sidecar will not start on nodes like {node} ({system}): {failure}");
    Finding::warn(CHECK, detail, remedy)
}

/// The probe has no result.
pub(crate) fn not_checked(why: &str) -> Finding {
    Finding::warn(
        CHECK,
        format!("not checked: {why}"),
        "start one pod with a sidecar before you label a namespace; `tombolo get meshed` says if it fails",
    )
}

/// The temporary namespace still exists.
pub(crate) fn not_removed(namespace: &str, why: &str) -> Finding {
    let remedy = format!("run `kubectl delete namespace {namespace}`");
    Finding::warn(
        CHECK,
        format!("the namespace of the probe remains: {why}"),
        remedy,
    )
}

/// The cluster has nodes of EKS Fargate.
pub(crate) fn on_fargate() -> Finding {
    Finding::warn(
        CHECK,
        "pods with a sidecar will not start on EKS Fargate, which never allows the capability NET_ADMIN",
        "run them on EC2 nodes, or give them the label tombolo.io/mesh=disabled",
    )
}

/// A warning if Cilium replaces the address of a Service in `connect()`, before a sidecar sees it. `config` is the content of
/// [`CILIUM_CONFIG`]. The replacement of kube-proxy implies this (<https://docs.cilium.io/en/stable/network/servicemesh/istio/>).
pub(crate) fn cilium(config: &BTreeMap<String, String>) -> Option<Finding> {
    let is_on = |key: &str| {
        config
            .get(key)
            .is_some_and(|value| ["true", "strict"].contains(&value.as_str()))
    };
    let balances_sockets = is_on("kube-proxy-replacement") || is_on("bpf-lb-sock");
    (balances_sockets && !is_on("bpf-lb-sock-hostns-only")).then(|| {
        Finding::warn(
            CHECK,
            "Cilium's socket load balancing hides the addresses of Services from sidecars, so routes, retries and timeouts do not apply",
            "set `socketLB.hostNamespaceOnly=true` in Cilium's values (`bpf-lb-sock-hostns-only` in its ConfigMap), and restart Cilium's pods",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::preflight::Verdict;

    #[test]
    fn failures_are_warnings_with_cause_and_remedy() {
        let sample = Sample {
            node: "n1".to_owned(),
            system: "Debian, Linux 6.1".to_owned(),
        };
        assert_eq!(on_node(&sample, None).verdict, Verdict::Pass);
        for (failure, remedy) in [
            (
                "linux capability 'NET_ADMIN' on container 'tombolo-rules' not allowed",
                "allow-net-admin",
            ),
            (
                "cannot redirect the connections of this pod: … the container needs the capability NET_ADMIN",
                "allow it",
            ),
            (
                "cannot redirect the connections of this pod: … with the modules nf_tables",
                "kernel modules",
            ),
            ("container tombolo-rules: ImagePullBackOff", "start one pod"),
        ] {
            let finding = on_node(&sample, Some(failure));
            assert_eq!(finding.verdict, Verdict::Warn);
            assert!(
                finding.detail.contains(failure) && finding.remedy.contains(remedy),
                "{finding:?}"
            );
        }
    }

    #[test]
    fn cilium_must_leave_the_sockets_of_pods_alone() {
        for (settings, warns) in [
            (
                &[("kube-proxy-replacement", "false"), ("bpf-lb-sock", "false")][..],
                false,
            ),
            (
                &[("kube-proxy-replacement", "true"), ("bpf-lb-sock", "false")],
                true,
            ),
            (&[("kube-proxy-replacement", "strict")], true),
            (
                &[("bpf-lb-sock", "true"), ("bpf-lb-sock-hostns-only", "false")],
                true,
            ),
            (
                &[
                    ("kube-proxy-replacement", "true"),
                    ("bpf-lb-sock-hostns-only", "true"),
                ],
                false,
            ),
        ] {
            let config = settings
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
            assert_eq!(cilium(&config.collect()).is_some(), warns, "{settings:?}");
        }
    }
}
