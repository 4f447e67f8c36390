//! Checks before a cluster joins. Each check is a pure function of the collected data. All results are
//! reported together, each with a recommended action.

pub mod capture;
mod istio_kinds;
mod other_mcs;
mod platform;
mod properties;
mod ranges;

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tombolo_trust::CLOCK_SKEW_MAX;

pub use istio_kinds::istio_kinds;
pub use other_mcs::{MCS_IMPLEMENTATIONS, Marker, McsImplementation, other_mcs};
pub(crate) use platform::describe as describe_balancer;
pub use platform::{gateway_service, platform};
pub use properties::{ForeignProperty, properties};
pub use ranges::{MemberRanges, Ranges, free_service_ips, overlap};

use crate::objects::FIRST_MINOR_WITH_POLICY;
use crate::permissions::AccessReview;
use crate::probe_pod::BrokerResult;

/// Oldest supported minor version of Kubernetes. ServiceCIDR and trafficDistribution became stable in it.
pub const OLDEST_MINOR: u32 = 33;
/// Minor versions of Kubernetes that the tests run against.
pub const TESTED_MINORS: (u32, u32) = (35, 37);
/// Clock difference that causes a warning. Brokers reject a join beyond [`CLOCK_SKEW_MAX`].
const CLOCK_SKEW_WARN: Duration = Duration::from_secs(30);

/// What to do if the platform refuses the container that redirects a pod's connections.
pub(crate) const ALLOW_NET_ADMIN: &str = "sidecars need the capability NET_ADMIN, so allow it for the container tombolo-rules, or join with --node-agent. On GKE \
    Autopilot, run `gcloud container clusters update NAME --workload-policies=allow-net-admin`";

/// The name of the check for a change that can refuse a present caller. An upgrade asks before it goes on.
pub const REFUSED_CALLERS: &str = "refused-callers";

/// Result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The check passed.
    Pass,
    /// The cluster can join, but the finding needs attention.
    Warn,
    /// The cluster cannot join.
    Fail,
}

/// A check and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the check.
    pub check: &'static str,
    /// Result of the check.
    pub verdict: Verdict,
    /// What the check found.
    pub detail: String,
    /// What to do about it; empty if nothing is needed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

impl Finding {
    pub(crate) fn pass(check: &'static str, detail: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Pass,
            detail: detail.into(),
            remedy: String::new(),
        }
    }

    /// A finding that needs attention.
    pub fn warn(check: &'static str, detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Warn,
            detail: detail.into(),
            remedy: remedy.into(),
        }
    }

    pub(crate) fn fail(check: &'static str, detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Fail,
            detail: detail.into(),
            remedy: remedy.into(),
        }
    }

    /// The finding for an installation that already `runs`. A failed check must not keep it from upgrades and repairs.
    #[must_use]
    pub(crate) fn tolerated_if(self, runs: bool) -> Self {
        let verdict = if runs {
            self.verdict.min(Verdict::Warn)
        } else {
            self.verdict
        };
        Self { verdict, ..self }
    }

    /// A check without data, because a request to the API server failed.
    pub(crate) fn unanswered(check: &'static str, reason: &str) -> Self {
        Self::warn(
            check,
            format!("not checked: {reason}"),
            "check the result of `permissions`",
        )
    }
}

/// Checks the Kubernetes version from `/version`. Some clouds append a `+` to the minor version.
#[must_use]
pub fn version(major: &str, minor: &str, release: &str) -> Finding {
    const CHECK: &str = "version";
    let (oldest, newest) = TESTED_MINORS;
    match (major, minor_number(minor)) {
        ("1", Some(minor)) if minor < OLDEST_MINOR => Finding::fail(
            CHECK,
            format!("Kubernetes {release}"),
            format!("upgrade the cluster to 1.{OLDEST_MINOR} or later"),
        ),
        ("1", Some(minor)) if (oldest..=newest).contains(&minor) => {
            Finding::pass(CHECK, format!("Kubernetes {release}"))
        }
        ("1", Some(_)) => Finding::warn(
            CHECK,
            format!("Kubernetes {release}, which was not tested with this version of Tombolo"),
            format!(
                "tested versions are 1.{oldest} to 1.{newest}; check the release notes of Kubernetes and Tombolo"
            ),
        ),
        _ => Finding::warn(
            CHECK,
            format!("unknown version {major}.{minor} ({release})"),
            "check that this is a Kubernetes cluster",
        ),
    }
}

fn minor_number(minor: &str) -> Option<u32> {
    let digits = minor.trim_end_matches(|c: char| !c.is_ascii_digit());
    digits.parse().ok()
}

/// The label of the pods of CoreDNS and of kube-dns.
pub(crate) const DNS_PODS: &str = "k8s-app=kube-dns";

/// Checks the pods of the cluster's DNS, given why each one `fails`. One that works or starts is enough.
pub(crate) fn cluster_dns(fails: &[Option<String>]) -> Option<Finding> {
    let reason = fails
        .first()?
        .as_ref()
        .filter(|_| fails.iter().all(Option::is_some))?;
    Some(Finding::fail(
        "dns",
        format!("no pod of the cluster's DNS works: {reason}"),
        format!("repair it first; see `kubectl -n kube-system logs -l {DNS_PODS}`"),
    ))
}

/// Whether a webhook must add sidecars to pods, because Kubernetes has no MutatingAdmissionPolicy.
#[must_use]
pub fn needs_webhook(minor: &str) -> bool {
    minor_number(minor).is_some_and(|minor| minor < FIRST_MINOR_WITH_POLICY)
}

/// Checks that other namespaces can pull the image for sidecars. `pull_secrets` are those of Tombolo's own pods.
#[must_use]
pub fn mesh(minor: &str, pull_secrets: &[String]) -> Finding {
    const CHECK: &str = "mesh";
    if !pull_secrets.is_empty() {
        return Finding::warn(
            CHECK,
            "sidecars use the image of Tombolo, whose registry needs a pull secret",
            "give the pods of each namespace with sidecars a pull secret for this registry, for example through their ServiceAccount",
        );
    }
    let detail = if needs_webhook(minor) {
        "a webhook of Tombolo adds sidecars to pods"
    } else {
        "an admission policy adds sidecars to pods"
    };
    Finding::pass(CHECK, detail)
}

/// Reports missing permissions of the current user.
#[must_use]
pub fn permissions(missing: &[AccessReview], own_namespace: &str) -> Finding {
    const CHECK: &str = "permissions";
    if missing.is_empty() {
        return Finding::pass(CHECK, "all required permissions are granted");
    }
    let lines = missing
        .iter()
        .map(|ask| format!("\n    {}: {}", ask.describe(own_namespace), ask.why));
    Finding::fail(
        CHECK,
        format!("{} are missing:{}", missing.len(), lines.collect::<String>()),
        "ask an administrator to run this command, or to apply the output of `tombolo install --print-installer`, and then use that account",
    )
}

/// Compares the clock of the API server, from its `Date` header, with the clock of this machine.
#[must_use]
pub fn clock(server_unix_s: i64, own_unix_s: i64, round_trip: Duration) -> Finding {
    const CHECK: &str = "clock";
    // The header has a resolution of one second.
    let uncertainty = round_trip + Duration::from_secs(1);
    let difference = Duration::from_secs(server_unix_s.abs_diff(own_unix_s)).saturating_sub(uncertainty);
    let detail = format!(
        "the API server's clock is {} s {} this machine's",
        server_unix_s.abs_diff(own_unix_s),
        if server_unix_s < own_unix_s {
            "behind"
        } else {
            "ahead of"
        }
    );
    let remedy = "synchronise both clocks with NTP; certificates and tokens depend on correct clocks";
    if difference > CLOCK_SKEW_MAX {
        Finding::fail(CHECK, detail, remedy)
    } else if difference > CLOCK_SKEW_WARN {
        Finding::warn(CHECK, detail, remedy)
    } else {
        Finding::pass(CHECK, "matches the clock of this machine")
    }
}

/// Checks which brokers a pod of the cluster could reach. One is enough to join, but all should be reachable.
#[must_use]
pub fn brokers(answers: &[BrokerResult]) -> Finding {
    const CHECK: &str = "brokers";
    let failed: Vec<String> = answers
        .iter()
        .filter_map(|answer| Some(format!("\n    {}: {}", answer.broker, answer.error.as_ref()?)))
        .collect();
    let reached = answers.len() - failed.len();
    let is_loopback = |answer: &BrokerResult| {
        answer
            .broker
            .parse()
            .is_ok_and(|address: SocketAddr| address.ip().is_loopback())
    };
    let remedy = if !answers.is_empty() && answers.iter().all(is_loopback) {
        "a pod cannot reach a loopback address of another machine; give the brokers an address that the cluster reaches"
    } else {
        "allow connections from the cluster to the API port of the brokers (firewall, NAT, egress NetworkPolicy). If the brokers run in this cluster, their --source-range must include the range of its pods"
    };
    let detail = format!(
        "{reached} of {} are reachable from the cluster{}",
        answers.len(),
        failed.concat()
    );
    match (reached, failed.len()) {
        (0, _) => Finding::fail(CHECK, detail, remedy),
        (_, 0) => Finding::pass(CHECK, detail),
        _ => Finding::warn(CHECK, detail, remedy),
    }
}

/// The worst verdict of all findings.
#[must_use]
pub fn verdict(findings: &[Finding]) -> Verdict {
    findings
        .iter()
        .map(|finding| finding.verdict)
        .max()
        .unwrap_or(Verdict::Pass)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supported_and_tested_versions() {
        let table = [
            ("1", "32", Verdict::Fail),
            ("1", "33", Verdict::Warn),
            ("1", "35", Verdict::Pass),
            ("1", "36+", Verdict::Pass),
            ("1", "37", Verdict::Pass),
            ("1", "38", Verdict::Warn),
            ("2", "0", Verdict::Warn),
            ("1", "", Verdict::Warn),
        ];
        for (major, minor, expected) in table {
            assert_eq!(version(major, minor, "v").verdict, expected, "{major}.{minor}");
        }
    }

    #[test]
    fn sidecars_are_added_by_a_webhook_or_a_policy() {
        let secret = ["registry".to_owned()];
        for (minor, secrets, expected) in [
            ("33", &[][..], "a webhook"),
            ("35+", &[], "a webhook"),
            ("36+", &[], "an admission policy"),
            ("37", &[], "an admission policy"),
            ("35", &secret, "sidecars use the image"),
        ] {
            let finding = mesh(minor, secrets);
            assert!(finding.detail.starts_with(expected), "{minor}: {finding:?}");
        }
    }

    #[test]
    fn verdict_depends_on_the_clock_difference() {
        let round_trip = Duration::from_secs(2);
        let table = [
            (1_000, 1_000, Verdict::Pass),
            (1_000, 1_033, Verdict::Pass),
            (1_000, 1_034, Verdict::Warn),
            (2_203, 1_000, Verdict::Warn),
            (2_204, 1_000, Verdict::Fail),
            (1_000, 2_204, Verdict::Fail),
        ];
        for (theirs, ours, expected) in table {
            assert_eq!(
                clock(theirs, ours, round_trip).verdict,
                expected,
                "{theirs} {ours}"
            );
        }
        assert!(clock(1_000, 9_000, round_trip).detail.contains("8000 s behind"));
    }

    #[test]
    fn one_reachable_broker_is_enough_and_failures_are_listed() {
        let answer = |broker: &str, error: Option<&str>| BrokerResult {
            broker: broker.to_owned(),
            error: error.map(str::to_owned),
        };
        let up = answer("192.0.2.1:7400", None);
        let down = answer("192.0.2.2:7400", Some("timed out"));
        let table = [
            (vec![up.clone()], Verdict::Pass),
            (vec![up, down.clone()], Verdict::Warn),
            (vec![down.clone()], Verdict::Fail),
            (vec![], Verdict::Fail),
        ];
        for (answers, expected) in table {
            assert_eq!(brokers(&answers).verdict, expected, "{answers:?}");
        }
        assert!(brokers(&[down]).detail.contains("192.0.2.2:7400: timed out"));

        let local = brokers(&[answer("127.0.0.1:7400", Some("refused"))]);
        assert!(format!("{local:?}").contains("loopback"), "{local:?}");
    }

    #[test]
    fn dns_fails_only_if_all_its_pods_do() {
        let crash = || Some("CrashLoopBackOff".to_owned());

        assert_eq!(cluster_dns(&[]), None);
        assert_eq!(cluster_dns(&[crash(), None]), None);
        assert_eq!(
            cluster_dns(&[crash(), crash()]).map(|found| found.verdict),
            Some(Verdict::Fail)
        );
    }

    #[test]
    fn missing_permissions_are_listed_with_their_reason() {
        let access_reviews = crate::permissions::required_to_install();
        let finding = permissions(&access_reviews[..1], "tombolo-system");
        assert_eq!(finding.verdict, Verdict::Fail);
        assert!(
            finding
                .detail
                .contains("get namespaces: creates the namespace of Tombolo"),
            "{}",
            finding.detail
        );
        assert_eq!(permissions(&[], "tombolo-system").verdict, Verdict::Pass);
    }
}
