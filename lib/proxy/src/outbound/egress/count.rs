//! Counts calls for `tombolo get egress`. An entry for the counted host must allow the call.

use std::sync::Arc;

use futures_util::FutureExt;
use tombolo_clusterset::ServiceName;
use tombolo_clusterset::mesh::egress::{EgressCall, EgressCount, EgressDecision, EgressProtocol};
use tombolo_traffic::egress::{Call, Egress, Evidence, Way, host_name};
use tombolo_traffic_api::Policies;

use super::Outside;
use crate::upstream::Upstream;

/// A call that is not counted yet.
#[derive(Debug)]
struct Row(EgressCount);

impl Outside<'_> {
    /// Counts and logs `call`, if a policy sets a mode. It does not wait.
    pub(in crate::outbound) fn count(self, policies: &Policies, call: &Call<'_>, way: &Way<'_>) {
        let Some(egress) = policies.egress() else {
            return;
        };
        let address = self.to.ip().to_canonical().to_string();
        let row = |host, outcome| Row::new(egress, host, self.to.port(), call.protocol, outcome);

        let outcome = match way {
            Way::Inside => return,
            Way::Listed(listing) => {
                let host = match (&listing.evidence, &listing.host) {
                    (Evidence::Range | Evidence::NameNowhere { .. }, _) | (_, None) => address,
                    (_, Some(host)) => host.to_string(),
                };
                let mut row = row(host, EgressDecision::Listed);
                if !egress.allows(listing, call) {
                    row.0.call.outcome = EgressDecision::Unlisted;
                    if listing.entry.has_effect() && !egress.counts(listing.entry) {
                        row.0.misplaced_entry = listing.entry.object.to_string();
                    }
                }

                return row.add(self.upstream);
            }
            Way::Unlisted => EgressDecision::Unlisted,
            Way::Refused | Way::Unresolved | Way::Uncertain(_) => EgressDecision::Refused,
        };

        self.log(egress, call, outcome);
        match call.name.and_then(host_name) {
            Some(host) => self.count_by_name(row(host.to_string(), outcome), call.url_port.is_some()),
            None => row(address, outcome).add(self.upstream),
        }
    }

    /// A call counts under its address if its name does not lead there. If it `has_url`, that is the address
    /// of a proxy.
    fn count_by_name(self, mut row: Row, has_url: bool) {
        let upstream = Arc::clone(self.upstream);
        let Some((names, permit)) = upstream.audited_names() else {
            return row.add(&upstream);
        };
        let ip = self.to.ip().to_canonical();
        let opened = self.opened;

        let mut counting = Box::pin(async move {
            let name = row.0.call.host.as_str().into();
            let mut answer = names.valid(&name, opened).await;
            if !answer.has_led_to(ip) {
                answer = names.recent(&name, opened).await;
            }

            if !answer.has_led_to(ip) {
                if has_url {
                    row.0.call.protocol = EgressProtocol::Tcp;
                } else if !answer.addresses.is_empty() {
                    // Some names give other addresses with each answer. Their next calls need an entry for
                    // the name.
                    Row(EgressCount {
                        calls: 0,
                        ..row.0.clone()
                    })
                    .add(&upstream);
                }

                row.0.call.host = ip.to_string();
            }

            row.add(&upstream);
            drop(permit);
        });

        if (&mut counting).now_or_never().is_none() {
            tokio::spawn(counting);
        }
    }

    fn log(self, egress: &Egress, call: &Call<'_>, outcome: EgressDecision) {
        let now = self.upstream.process.seams.clock.now();

        self.upstream.telemetry.access_lines.write(now, |suppressed| {
            let host = shown_host(call);
            let protocol = call.protocol.as_str();
            let outcome = outcome.as_str();
            tracing::warn!(host, address = %self.to, protocol, outcome, policy = %egress.object, suppressed, "no ServiceEntry lists an outgoing call");
        });
    }
}

/// Counts a request to a service that a route sends to `host`. With `Registered`, routes only find listed
/// hosts.
pub(in crate::outbound) fn count_routed(upstream: &Upstream, egress: &Egress, host: &ServiceName, port: u16) {
    let outcome = match egress.listed.of_host(host, port, None) {
        Some(_) => EgressDecision::Listed,
        None => EgressDecision::Unlisted,
    };
    Row::new(egress, host.to_string(), port, EgressProtocol::Http, outcome).add(upstream);
}

/// The name in `call` if it is a valid one, and otherwise its address.
pub(super) fn shown_host(call: &Call<'_>) -> String {
    let host = call.name.and_then(host_name);
    host.map_or_else(|| call.to.ip().to_string(), |host| host.to_string())
}

impl Row {
    fn new(
        egress: &Egress,
        host: String,
        port: u16,
        protocol: EgressProtocol,
        outcome: EgressDecision,
    ) -> Self {
        Self(EgressCount {
            call: EgressCall {
                caller: String::new(),
                host,
                port,
                protocol,
                outcome,
            },
            calls: 1,
            last_unix: 0,
            has_cluster_policy: egress.is_for_cluster(),
            misplaced_entry: String::new(),
        })
    }

    fn add(mut self, upstream: &Upstream) {
        self.0.last_unix = upstream.process.now_unix();
        upstream.telemetry.observer.egress.count(self.0);
    }
}
