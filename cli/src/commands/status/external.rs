//! The findings of `tombolo status` about trust beyond the clusterset.

use std::time::Duration;

use tokio::time::timeout;
use tombolo_trust::chain::EXPIRY_WARNING;

use super::QUERY_TIMEOUT;
use super::findings::Finding;
use crate::args::Target;
use crate::commands::ca::Chain;
use crate::operator::BrokerConnector;
use crate::operator::external::external_trust;
use crate::operator::view::now_unix_ms;
use crate::output::format_duration;

/// There are none if no broker answers. Other findings report that.
pub(super) async fn findings(target: &Target) -> Vec<Finding> {
    let asked = async { external_trust(&BrokerConnector::from_target(target)?).await };
    let Ok(Ok(trust)) = timeout(QUERY_TIMEOUT, asked).await else {
        return Vec::new();
    };
    match Chain::all(&trust.roots) {
        Ok(chains) => chains
            .iter()
            .filter_map(|chain| expiry(chain, now_unix_ms()))
            .collect(),
        Err(error) => vec![Finding::problem(
            "the root",
            format!("its chain is damaged: {error}"),
            RENEW,
        )],
    }
}

const RENEW: &str = "renew it with `tombolo ca install`, or remove it with `tombolo ca uninstall`";

fn expiry(chain: &Chain, now_ms: u64) -> Option<Finding> {
    let about = format!("the chain to '{}'", chain.authority);
    let time = format_duration(chain.expires_unix_ms.abs_diff(now_ms));
    match chain
        .expires_unix_ms
        .checked_sub(now_ms)
        .map(Duration::from_millis)
    {
        None => {
            let message = format!("it expired {time} ago, so others cannot verify workloads with your CA");
            Some(Finding::problem(about, message, RENEW))
        }
        Some(left) if left < EXPIRY_WARNING => {
            Some(Finding::warning(about, format!("it expires in {time}"), RENEW))
        }
        Some(_) => None,
    }
}
