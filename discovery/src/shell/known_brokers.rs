//! The brokers that a member knows, and single calls to them outside of the agent's session.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup::resolve;
use tombolo_daemon::seam::Seams;
use tombolo_trust::{Permit, client_config};
use tombolo_wire::v1;
use tombolo_wire::v1::copy_report::Kind;
use tombolo_wire::v1::sync_client::SyncClient;
use tonic::transport::Channel;

use super::broker_channel::{ALPN, connect};
use super::identity::{self, ClusterIdentity, MAX_BROKERS, Membership, load_membership};
use crate::config::Config;

/// How often a second holder of the identity tells the brokers about itself.
pub const COPY_REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Time limit of such a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Brokers that could not be used, each with the reason.
pub type Unreached = Vec<(HostPort, String)>;

/// The brokers' own list, then the names of the join, then the `configured` addresses.
pub(super) fn known_brokers(membership: &Membership, configured: &[HostPort]) -> Vec<HostPort> {
    let mut all = parse_brokers(&membership.brokers);

    for broker in membership.join_names.iter().chain(configured) {
        if !all.contains(broker) {
            all.push(broker.clone());
        }
    }
    all
}

/// Skips invalid addresses with a warning.
pub(super) fn parse_brokers(texts: &[String]) -> Vec<HostPort> {
    let parsed = texts.iter().filter_map(|text| {
        let address = text.parse();
        address
            .inspect_err(|error| tracing::warn!(%error, "skipped the address of a broker"))
            .ok()
    });

    parsed.take(MAX_BROKERS).collect()
}

/// The IP addresses of `brokers`, each once. Names without an address are added to `unreached`.
pub(super) async fn ip_addresses(brokers: &[HostPort], unreached: &mut Unreached) -> Vec<SocketAddr> {
    let answers = futures_util::future::join_all(brokers.iter().map(resolve)).await;

    let mut all = Vec::new();
    for (broker, answer) in brokers.iter().zip(answers) {
        match answer {
            Ok(found) => {
                for address in found {
                    if !all.contains(&address) {
                        all.push(address);
                    }
                }
            }
            Err(error) => unreached.push((broker.clone(), error.to_string())),
        }
    }
    all
}

/// Tells the first broker that answers that this cluster is a copy of a member. `data_dir` has the member's identity.
///
/// # Errors
/// If the identity cannot be used.
pub async fn report_waiting_copy(
    data_dir: &Path,
    config: &Config,
    seams: &Seams,
) -> Result<(), identity::Error> {
    let identity = ClusterIdentity::load(data_dir, &config.site.cluster, seams.clone())?;
    let membership = load_membership(data_dir, seams).await?;
    let brokers = known_brokers(&membership, &config.section.configured_brokers());

    let mut unreached = Vec::new();
    for broker in ip_addresses(&brokers, &mut unreached).await {
        let tls = client_config(identity.trust(), identity.certs(), Permit::AnyBroker, ALPN);
        match connect(seams, tls, broker).await {
            Ok(connected) => {
                report_copy(SyncClient::new(connected.channel), Kind::Waiting).await;
                return Ok(());
            }
            Err(error) => unreached.push((broker.into(), error.to_string())),
        }
    }

    tracing::info!(?unreached, "no broker can be told about this copy");
    Ok(())
}

/// Sends one report.
pub(super) async fn report_copy(mut client: SyncClient<Channel>, kind: Kind) {
    let report = v1::CopyReport { kind: kind.into() };

    match timeout(REPORT_TIMEOUT, client.report_copy(report)).await {
        Ok(Ok(_)) => {}
        failure => tracing::info!(?failure, "the broker did not take the report about a copy"),
    }
}
