//! Tells the group the current addresses and host names of its load balancers.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use tombolo_install::brokers::Addresses;
use tombolo_install::shell::progress::Progress;
use tombolo_wire::v1;

use crate::commands::broker_group::send_address;
use crate::commands::status::group_status;
use crate::operator::BrokerConnector;

/// Updates each of `brokers` whose load balancer differs from what the group has. `host_names` are those of the load balancers.
pub(super) async fn update(
    connector: &BrokerConnector,
    brokers: &[(u64, Addresses)],
    host_names: &BTreeMap<u64, String>,
    progress: &mut dyn Progress,
) -> Result<()> {
    let group = group_status(connector).await?;

    for step in plan(&group.brokers, brokers, host_names) {
        match step {
            Step::Advise(advice) => progress.action_required(&advice),
            Step::Send(request) => {
                let id = request.id;
                let done = send_address(connector, request).await;
                progress.done(
                    &done.with_context(|| format!("the group has not learnt the address of broker {id}"))?,
                );
            }
        }
    }
    Ok(())
}

#[derive(Debug, PartialEq)]
enum Step {
    Send(v1::SetBrokerAddressRequest),
    /// Only the operator can do it.
    Advise(String),
}

/// What makes the brokers of `group` reachable at the addresses of `installed`.
fn plan(
    group: &[v1::BrokerStatus],
    installed: &[(u64, Addresses)],
    host_names: &BTreeMap<u64, String>,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut is_any_known = false;

    for known in group {
        let Some((id, addresses)) = installed.iter().find(|(id, _)| *id == known.id) else {
            is_any_known = true;
            continue;
        };
        if known.peer_address != addresses.peer.to_string() {
            steps.push(Step::Advise(format!(
                "the other brokers dial broker {id} at {}, but its Service has {} now. Run `tombolo broker remove --id {id}`, then run this command again",
                known.peer_address, addresses.peer
            )));
        }

        let wanted = wanted(known, addresses, host_names.get(id));
        is_any_known |= wanted.api_address == known.api_address
            || (!known.dns_name.is_empty() && wanted.dns_name == known.dns_name);
        if (&wanted.api_address, &wanted.dns_name) != (&known.api_address, &known.dns_name) {
            steps.push(Step::Send(wanted));
        }
    }

    if !is_any_known {
        steps.push(Step::Advise(advice_for_members(installed)));
    }
    steps
}

/// What members need if they know none of `brokers`.
pub(super) fn advice_for_members(brokers: &[(u64, Addresses)]) -> String {
    let flags = brokers
        .iter()
        .map(|(_, addresses)| format!(" --also-broker {}", addresses.api));

    format!(
        "no member knows these addresses. For each one, run `tombolo join --context CONTEXT{}`. With Helm, put them into `join.brokers` or `brokers`",
        flags.collect::<String>()
    )
}

/// A name that the operator has set stays, unless the load balancer is another one.
fn wanted(
    known: &v1::BrokerStatus,
    addresses: &Addresses,
    host_name: Option<&String>,
) -> v1::SetBrokerAddressRequest {
    let api_address = addresses.api.to_string();
    let takes_host_name = known.dns_name.is_empty() || known.api_address != api_address;

    v1::SetBrokerAddressRequest {
        id: known.id,
        api_address,
        dns_name: host_name
            .filter(|_| takes_host_name)
            .unwrap_or(&known.dns_name)
            .clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_get_advice_only_if_they_know_no_broker() {
        let addresses = Addresses {
            api: ([192, 0, 2, 1], 7400).into(),
            peer: ([10, 0, 0, 1], 7401).into(),
        };
        // What the group has; the beginnings of the steps.
        let table = [
            ("192.0.2.1:7400", "", "10.0.0.1:7401", &[][..]),
            ("192.0.2.9:7400", "own.example", "10.0.0.1:7401", &["send"]),
            ("192.0.2.9:7400", "", "10.0.0.1:7401", &["send", "no member"]),
            ("192.0.2.1:7400", "", "10.0.0.9:7401", &["the other brokers"]),
        ];

        for (api, name, peer, expected) in table {
            let known = v1::BrokerStatus {
                id: 1,
                api_address: api.to_owned(),
                dns_name: name.to_owned(),
                peer_address: peer.to_owned(),
                ..v1::BrokerStatus::default()
            };
            let steps = plan(&[known], &[(1, addresses)], &BTreeMap::new());

            let fits = |(step, beginning): (&Step, &&str)| match step {
                Step::Send(_) => *beginning == "send",
                Step::Advise(advice) => advice.starts_with(beginning),
            };
            assert!(
                steps.len() == expected.len() && steps.iter().zip(expected).all(fits),
                "{steps:?}"
            );
        }
    }

    #[test]
    fn a_broker_gets_the_name_of_its_load_balancer_unless_it_has_its_own() {
        let addresses = Addresses {
            api: ([192, 0, 2, 1], 7400).into(),
            peer: ([10, 0, 0, 1], 7401).into(),
        };
        // The address and the name in the group; the host name of the load balancer; the expected name.
        let table = [
            ("192.0.2.1:7400", "", None, ""),
            ("192.0.2.1:7400", "", Some("lb.example"), "lb.example"),
            ("192.0.2.1:7400", "own.example", Some("lb.example"), "own.example"),
            ("192.0.2.9:7400", "own.example", None, "own.example"),
            (
                "192.0.2.9:7400",
                "old-lb.example",
                Some("lb.example"),
                "lb.example",
            ),
        ];

        for (api, name, host_name, expected) in table {
            let known = v1::BrokerStatus {
                api_address: api.to_owned(),
                dns_name: name.to_owned(),
                ..v1::BrokerStatus::default()
            };
            let wanted = wanted(&known, &addresses, host_name.map(str::to_owned).as_ref());

            assert_eq!(wanted.api_address, "192.0.2.1:7400");
            assert_eq!(wanted.dns_name, expected, "{known:?}");
        }
    }
}
