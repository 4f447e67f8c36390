//! The findings of `tombolo status` about trust beyond the clusterset.

use std::time::Duration;

use tokio::time::timeout;
use tombolo_trust::chain::EXPIRY_WARNING;

use super::QUERY_TIMEOUT;
use crate::args::GlobalOptions;
use crate::commands::ca::Chain;
use crate::commands::trust::Domain;
use crate::finding::Finding;
use crate::operator::BrokerConnector;
use crate::operator::external::external_trust;
use crate::operator::view::now_unix_ms;
use crate::output::format_duration;

/// There are none if no broker answers. Other findings report that.
pub(super) async fn findings(target: &GlobalOptions) -> Vec<Finding> {
    let asked = async { external_trust(&BrokerConnector::from_target(target)?).await };
    let Ok(Ok(trust)) = timeout(QUERY_TIMEOUT, asked).await else {
        return Vec::new();
    };
    let mut findings = match Chain::all(&trust.roots) {
        Ok(chains) => chains
            .iter()
            .filter_map(|chain| expiry(chain, now_unix_ms()))
            .collect(),
        Err(error) => vec![Finding::problem(
            "the root",
            format!("its chain is damaged: {error}"),
            RENEW,
        )],
    };
    for trusted in trust.domains {
        let about = format!("the trust domain {}", trusted.domain);
        findings.extend(match Domain::of(trusted) {
            Ok(domain) => of_domain(about, &domain, now_unix_ms()),
            Err(error) => Some(Finding::problem(
                about,
                format!("its bundle is damaged: {error}"),
                REPLACE,
            )),
        });
    }
    findings
}

const RENEW: &str = "renew it with `tombolo ca install`, or remove it with `tombolo ca uninstall`";

const REPLACE: &str = "replace its bundle with `tombolo trust add`, or remove it with `tombolo trust remove`";

/// Roots from an endpoint often last for a day, so only those from a file have a warning before they expire.
fn of_domain(about: String, domain: &Domain, now_ms: u64) -> Option<Finding> {
    let left_ms = domain.expires_unix_ms.and_then(|at| at.checked_sub(now_ms));
    match (left_ms, &domain.failure) {
        (None, _) => Some(Finding::problem(
            about,
            "it has no valid root, so its calls fail",
            REPLACE,
        )),
        (Some(left), Some(failure)) => {
            let message = format!(
                "its bundle cannot be fetched: {failure}; the last one expires in {}",
                format_duration(left)
            );
            Some(Finding::warning(
                about,
                message,
                "check that the brokers reach the URL in `tombolo trust list`",
            ))
        }
        (Some(left), None) if domain.url.is_none() && Duration::from_millis(left) < EXPIRY_WARNING => {
            Some(Finding::warning(
                about,
                format!("its last root expires in {}", format_duration(left)),
                REPLACE,
            ))
        }
        (Some(_), None) => None,
    }
}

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
