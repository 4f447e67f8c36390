//! The clusters that refuse calls at their limit, as the agents report them to the brokers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tombolo_clusterset::balance::moves::refused_service;
use tombolo_clusterset::model::remote_calls::REMOTE_CALLS_ANNOTATION;

use super::status::query_brokers;
use crate::operator::BrokerConnector;

/// Agents publish their warnings as often.
const POLL_EVERY: Duration = Duration::from_secs(3);

/// A refusal reaches the brokers within this time: through the proxy's report, the agent's warning and its lease.
const REPORTED_WITHIN: Duration = Duration::from_secs(8);

/// Most warnings in a result.
const NAMED_MAX: usize = 5;

/// The last warning of each member about each service.
#[derive(Debug, Clone, Default)]
pub(super) struct Refusals(BTreeMap<(String, String), String>);

impl Refusals {
    /// Adds the present warnings. A broker that does not answer adds none.
    pub(super) async fn ask(&mut self, connector: &BrokerConnector) {
        let replies = query_brokers(&connector.brokers.iter().cloned().collect(), connector).await;

        for member in replies.iter().flat_map(|reply| &reply.problems) {
            for problem in &member.problems {
                if let Some(service) = refused_service(&problem.message) {
                    let key = (service.to_owned(), member.cluster.clone());
                    self.0.insert(key, problem.message.clone());
                }
            }
        }
    }

    /// Asks until it is dropped. A warning ends soon after its refusals.
    pub(super) async fn watch(&mut self, connector: &BrokerConnector) -> Infallible {
        loop {
            sleep(POLL_EVERY).await;
            self.ask(connector).await;
        }
    }

    /// Waits for the warning about calls that have just failed, unless one is known.
    pub(super) async fn await_report(&mut self, connector: &BrokerConnector) {
        let deadline = Instant::now() + REPORTED_WITHIN;

        while self.0.is_empty() && Instant::now() < deadline {
            sleep(Duration::from_secs(1)).await;
            self.ask(connector).await;
        }
    }

    pub(super) fn sentences(&self) -> Vec<String> {
        self.0.values().take(NAMED_MAX).cloned().collect()
    }
}

/// What a drill or drain says about the capacity of the other clusters. `has_timeouts`: it has failed, and calls got no answer.
pub(super) fn notes(refusals: &[String], has_timeouts: bool) -> Vec<String> {
    let finding = match (refusals, has_timeouts) {
        ([], false) => return Vec::new(),
        ([], true) => "calls got no answer, so the standby may be overloaded",
        _ => "the standby is overloaded",
    };

    let remedy = format!(
        "{finding}: a replica floor adds pods there, and `{REMOTE_CALLS_ANNOTATION}` protects its own callers; \
         see docs/tasks/run-a-standby-cluster.md"
    );
    refusals.iter().cloned().chain([remedy]).collect()
}
