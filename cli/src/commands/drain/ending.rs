//! After the last step: asks what still arrives, and lets the callers end their connections.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;
use tombolo_clusterset::Lease;
use tombolo_clusterset::model::steering::{CLOSE_AFTER_MAX, spread};
use tombolo_clusterset::operations::drain::{ARRIVALS_WINDOW, SUCCESSOR_WAIT};
use tombolo_daemon::seam::Seams;
use tombolo_wire::v1;

use super::{DrainTarget, POLL_EVERY};
use crate::commands::remainder::{Question, Remainder};
use crate::operator::callers::Callers;
use crate::operator::status_error;
use crate::output::format_exact;

/// The time in which a change reaches all callers, and their reports reach a broker.
const REPORT_DELAY: Duration = Duration::from_secs(5);

impl DrainTarget {
    /// What arrives now. It waits for the first reports of the members that are alive.
    pub(super) async fn remainder(&self) -> Remainder {
        let clock = Seams::host().clock;
        let deadline = clock.now() + REPORT_DELAY;
        let is_alive = |name: &String| {
            let member = self.view.records.members.get(name.as_str());
            member.is_some_and(|member| member.view.lease != Lease::Lost)
        };

        loop {
            let callers = Callers::ask(&self.connector, None).await;
            let remainder = self.remainder_in(&callers, false);

            if callers.failure.is_some() || !remainder.unheard.iter().any(is_alive) || clock.now() >= deadline
            {
                return remainder;
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Ends the connections that are left after `after`. Returns as soon as nothing arrives, or the new connections fail.
    pub(super) async fn close(&mut self, after: Duration) -> Result<Remainder> {
        self.request_closing(after).await?;
        self.tell(&format!(
            "connections that are still open in {} end, spread over {}",
            format_exact(after),
            format_exact(spread(after))
        ))?;

        let clock = Seams::host().clock;
        let deadline =
            clock.now() + (after + spread(after) + SUCCESSOR_WAIT).max(ARRIVALS_WINDOW) + REPORT_DELAY;
        loop {
            let remainder = self.remainder_in(&Callers::ask(&self.connector, None).await, true);

            let (drain, _) = self.ask_until_answered().await?;
            let [now, before] =
                [&drain, &self.last].map(|drain| drain.as_ref().map(|drain| (drain.id, &drain.end)));
            ensure!(
                now == before,
                "an operator has ended the drain of {}; see `tombolo status`",
                self.cluster
            );

            if remainder.has_unserved() {
                self.request_closing(CLOSE_AFTER_MAX).await?;
                self.tell(&format!(
                    "new connections fail, so those that are still open stay for {}",
                    format_exact(CLOSE_AFTER_MAX)
                ))?;
                return Ok(remainder);
            }
            if remainder.is_empty() || clock.now() >= deadline {
                return Ok(remainder);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// It replaces an earlier request.
    async fn request_closing(&self, after: Duration) -> Result<()> {
        let request = v1::CloseConnectionsRequest {
            cluster: self.cluster.to_string(),
            after_ms: u64::try_from(after.as_millis()).unwrap_or(u64::MAX),
        };

        let committed = self.connector.connect().await?.close_connections(request).await;
        committed.map(drop).map_err(|status| status_error(&status))
    }

    fn remainder_in(&self, callers: &Callers, is_closing: bool) -> Remainder {
        let none = BTreeSet::new();
        let question = Question {
            cluster: &self.cluster,
            members: self.view.records.members.keys().collect(),
            forced: self.last.as_ref().map_or(&none, |drain| &drain.staying),
            is_closing,
        };

        Remainder::of(&question, callers)
    }
}
