//! Checks the connectivity of roles, gateways and brokers, and the clocks of the brokers.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tombolo_clusterset::LinkState;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup::resolve;
use tombolo_daemon::seam::Seams;
use tombolo_discovery::shell::identity::{self, load_membership, membership_path};
use tombolo_trust::CLOCK_SKEW_MAX;

use super::Findings;
use crate::args::GlobalOptions;
use crate::commands::status::{group_status, services};
use crate::finding::reported;
use crate::operator::admin::is_ready;
use crate::operator::listeners::ports;
use crate::operator::local::{ObservedCluster, query_cluster};
use crate::operator::view::now_unix_ms;
use crate::operator::{BrokerConnector, CALL_TIMEOUT};
use crate::output::format_duration;
use crate::site::Site;

/// Timeout for a TCP connection. Longer than any realistic round trip.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Clock difference that causes a warning. Brokers reject a cluster at [`CLOCK_SKEW_MAX`].
const SKEW_WARN: Duration = Duration::from_secs(2);

/// Checks that the roles of the cluster are ready.
pub(super) async fn roles(site: &Site, findings: &mut Findings) {
    let cluster = &site.site.cluster;
    let mut admins = vec![
        ("agent", site.agent.admin),
        ("gateway", site.gateway.admin),
        ("dns", site.dns.admin),
    ];
    admins.extend(site.sidecars.iter().map(|sidecar| ("sidecar", sidecar.admin)));
    let answers = join_all(admins.iter().map(|(_, admin)| is_ready(*admin))).await;
    for ((role, admin), answer) in admins.into_iter().zip(answers) {
        findings.record_check(format!("{role} of {cluster} at {admin}"));
        if let Err(reason) = answer {
            let advice = format!(
                "start it (`tombolo {role} --config {}`), or check its log",
                site.file.display()
            );
            findings.problem(
                format!("{role} of {cluster}"),
                format!("is not ready: {reason}"),
                advice,
            );
            continue;
        }
        if let "gateway" | "sidecar" = role {
            match ports(role, admin).await.map(|ports| ports.failed) {
                Ok(failed) => findings
                    .found
                    .extend(services::failed_listeners(cluster.as_str(), &failed)),
                Err(reason) => findings.problem(
                    format!("{role} of {cluster}"),
                    format!("does not say which ports it serves: {reason}"),
                    "see its log",
                ),
            }
        }
    }
}

/// Checks that the gateways of other clusters accept connections and that the links are up.
pub(super) async fn peers(site: &Site, findings: &mut Findings) {
    let cluster = &site.site.cluster;
    // An unreachable agent is reported by `roles`.
    let Ok(observed) = query_cluster(cluster.as_str(), &site.site.data_dir).await else {
        return;
    };
    findings.record_check(format!("names in {cluster}"));
    findings
        .found
        .extend(reported(cluster.as_str(), &observed.inspect.problems));
    agent(site, &observed, findings);

    let others = observed
        .snapshot
        .clusters
        .values()
        .filter(|view| &view.id != cluster);
    let gateways: Vec<_> = others
        .flat_map(|view| view.gateways.iter().map(|gateway| (&view.id, *gateway)))
        .collect();
    let answers = join_all(gateways.iter().map(|(_, gateway)| connects(*gateway))).await;
    for ((other, gateway), answer) in gateways.into_iter().zip(answers) {
        findings.record_check(format!("gateway {gateway} of {other} from {cluster}"));
        if let Err(reason) = answer {
            let advice = "check that gateway, and firewalls in between (TCP and UDP on that port)";
            findings.problem(
                format!("{cluster} → {other}"),
                format!("the gateway at {gateway} cannot be reached: {reason}"),
                advice,
            );
        }
    }
    for link in observed.links.values().filter(|link| link.state != LinkState::Up) {
        if observed.snapshot.clusters.contains_key(&link.cluster) {
            let message = format!("the link is {}: {}", link.state.as_str(), link.reason);
            findings.problem(
                format!("{cluster} → {}", link.cluster),
                message,
                format!(
                    "see the log of the gateway, and http://{}/state",
                    site.gateway.admin
                ),
            );
        }
    }
}

/// Reports what only the agent knows. It may run as another user, and brokers may refuse its certificate.
fn agent(site: &Site, observed: &ObservedCluster, findings: &mut Findings) {
    if !observed.snapshot.fresh {
        findings.problem(
            format!("agent of {}", site.site.cluster),
            "has no broker, and uses its last snapshot",
            "see its log; after an eviction, or a restore of the brokers with an older root, run `tombolo join --replace`",
        );
    }

    let Some(directory) = site.agent.directory() else {
        return;
    };
    for error in &observed.inspect.manifest_errors {
        let file = directory.manifests.join(&error.file).display().to_string();
        if !findings.found.iter().any(|known| known.about.starts_with(&file)) {
            let message = format!("the running agent does not use it: {}", error.reason);
            findings.warning(file, message, "check that the agent's user can read it");
        }
    }
}

async fn connects(address: SocketAddr) -> Result<(), String> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())),
    }
}

/// Checks that each broker answers and compares its clock with that of this machine. Without an operator
/// certificate, only the TCP connection is checked.
pub(super) async fn brokers(target: &GlobalOptions, sites: &[Site], findings: &mut Findings) {
    let mut addresses = Vec::new();
    for site in sites {
        addresses.extend(known_brokers(site.site.cluster.as_str(), &site.site.data_dir, findings).await);
    }
    let connector = BrokerConnector::from_target(target).ok();
    addresses.extend(connector.iter().flat_map(|connector| connector.brokers.clone()));
    addresses.sort();
    addresses.dedup();

    // After a restore, `agent.brokers` replaces the stored addresses.
    let configured = sites.iter().flat_map(|site| &site.agent.brokers);
    let further: BTreeSet<_> = configured
        .filter(|broker| !addresses.contains(broker))
        .cloned()
        .collect();
    let further = Vec::from_iter(further);
    let has_further = ask_brokers(&further, connector.as_ref(), findings).await < further.len();

    let unanswered = ask_brokers(&addresses, connector.as_ref(), findings).await;
    // While a stored address answers, a further one may be another name of that broker.
    let is_restored = has_further && unanswered == addresses.len();
    if unanswered * 2 >= addresses.len() && unanswered > 0 && !is_restored {
        let message = format!(
            "{unanswered} of {} do not answer, so there is no quorum",
            addresses.len()
        );
        findings.problem(
            "the brokers",
            message,
            "start them; until then, existing services keep working, but changes are blocked",
        );
    }
}

/// Returns how many of the brokers do not answer.
async fn ask_brokers(
    brokers: &[HostPort],
    connector: Option<&BrokerConnector>,
    findings: &mut Findings,
) -> usize {
    let answers = join_all(brokers.iter().map(|broker| clock_skew(broker, connector))).await;

    let mut unanswered = 0;
    for (broker, answer) in brokers.iter().zip(answers) {
        findings.record_check(format!("broker {broker}"));
        match answer {
            Ok(skew) => check_skew(broker, skew, findings),
            Err(reason) => {
                unanswered += 1;
                findings.warning(
                    format!("broker {broker}"),
                    format!("does not answer: {reason}"),
                    "start it, or remove it with `tombolo broker remove`",
                );
            }
        }
    }

    unanswered
}

/// The broker addresses stored in the cluster's membership file.
async fn known_brokers(cluster: &str, data_dir: &Path, findings: &mut Findings) -> Vec<HostPort> {
    let rejoin = "restore the file, or join again with `tombolo join --replace`";
    let membership = match load_membership(data_dir, &Seams::host()).await {
        Ok(membership) => membership,
        // `super::identity` reports clusters that have not joined.
        Err(identity::Error::Membership { source, .. }) if source.kind() == ErrorKind::NotFound => {
            return Vec::new();
        }
        Err(error) => {
            findings.problem(cluster, error.to_string(), rejoin);
            return Vec::new();
        }
    };
    let mut brokers = Vec::new();
    for text in &membership.brokers {
        match text.parse() {
            Ok(broker) => brokers.push(broker),
            Err(_) => {
                let path = membership_path(data_dir);
                let message = format!(
                    "{} has an invalid broker address {text:?}; expected HOST:PORT",
                    path.display()
                );
                findings.problem(cluster, message, rejoin);
            }
        }
    }

    brokers.extend(membership.join_names);
    brokers
}

/// The broker's clock minus ours, in milliseconds. None without an operator certificate.
async fn clock_skew(broker: &HostPort, connector: Option<&BrokerConnector>) -> Result<Option<i128>, String> {
    let Some(connector) = connector else {
        let addresses = resolve(broker).await.map_err(|error| error.to_string())?;
        let answers = join_all(addresses.into_iter().map(connects)).await;
        let best = answers
            .into_iter()
            .min()
            .unwrap_or(Err("the name has no address".to_owned()));
        return best.map(|()| None);
    };
    let before = now_unix_ms();
    let status = timeout(CALL_TIMEOUT, group_status(&connector.for_broker(broker.clone())))
        .await
        .map_err(|_| "no answer".to_owned())?;
    let status = status.map_err(|error| {
        let text = format!("{error:#}");
        text.lines().last().unwrap_or_default().trim().to_owned()
    })?;
    let after = now_unix_ms();
    // The broker read its clock between `before` and `after`, so only a time outside this range is skew.
    let before = i128::from(before);
    let after = i128::from(after);
    let broker_clock = i128::from(status.unix_ms);
    Ok(Some(if broker_clock < before {
        broker_clock - before
    } else {
        (broker_clock - after).max(0)
    }))
}

fn check_skew(broker: &HostPort, skew: Option<i128>, findings: &mut Findings) {
    let Some(skew) = skew else { return };
    let skew_ms = u64::try_from(skew.unsigned_abs()).unwrap_or(u64::MAX);
    let skew_abs = Duration::from_millis(skew_ms);
    let direction = if skew > 0 { "ahead of" } else { "behind" };
    let message = format!(
        "its clock is {} {direction} this machine's",
        format_duration(skew_ms)
    );
    let advice = "synchronise both with NTP; certificates and tokens depend on correct clocks";
    if skew_abs >= CLOCK_SKEW_MAX {
        findings.problem(format!("broker {broker}"), message, advice);
    } else if skew_abs >= SKEW_WARN {
        findings.warning(format!("broker {broker}"), message, advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn severity_depends_on_the_clock_skew() {
        let broker = &"127.10.0.1:7400".parse().expect("an address");
        let table = [
            (None, None),
            (Some(0), None),
            (Some(1_999), None),
            (
                Some(-2_500),
                Some("warning: broker 127.10.0.1:7400: its clock is 2s behind this machine's"),
            ),
            (
                Some(1_600_000),
                Some("problem: broker 127.10.0.1:7400: its clock is 26m ahead of this machine's"),
            ),
        ];
        for (skew, expected) in table {
            let mut findings = Findings::default();
            check_skew(broker, skew, &mut findings);
            let line = findings.found.first().map(|finding| finding.line());
            match (line, expected) {
                (Some(line), Some(expected)) => assert!(line.starts_with(expected), "{line}"),
                (line, expected) => assert_eq!(line.is_some(), expected.is_some(), "{skew:?}"),
            }
        }
    }

    #[tokio::test]
    async fn damaged_membership_file_is_a_problem_and_missing_one_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = membership_path(folder.path());
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("made");
        let one_bad = r#"{"cluster": "west", "trust_domain": "demo", "brokers": ["127.10.0.1:7400", "nowhere"], "incarnation": 1}"#;
        let table = [
            (None, 0, None),
            (Some("{"), 0, Some("membership.json")),
            (Some(one_bad), 1, Some("nowhere")),
        ];
        for (text, brokers, problem) in table {
            if let Some(text) = text {
                std::fs::write(&file, text).expect("written");
            }
            let mut findings = Findings::default();
            let known = known_brokers("west", folder.path(), &mut findings).await;
            assert_eq!(known.len(), brokers, "{text:?}");
            match (findings.found.as_slice(), problem) {
                ([], None) => {}
                ([found], Some(word)) => {
                    assert!(found.is_problem() && found.message.contains(word), "{found:?}");
                }
                (found, _) => panic!("{text:?}: {found:?}"),
            }
        }
    }
}
