//! Delays and errors that rules and drills inject.

use std::sync::Arc;
use std::time::Instant;

use tombolo_daemon::seam::clock::at;
use tombolo_traffic::model::Fault;
use tombolo_traffic::retry::Outcome;

use super::{Context, Exchange};
use crate::http::answer::{self, LocalAnswer};
use crate::http::message::RequestHead;
use crate::http::record::RequestRecord;

/// Delays the request, and returns the error that a rule injects. As in Istio, timeouts and retries apply to neither.
pub(super) async fn of_rule(context: &Context, fault: &Fault, head: &RequestHead) -> Option<LocalAnswer> {
    let (delay, abort) = context.proxy.with_rng(|rng| {
        let delay = fault.delay.filter(|(_, share)| share.draw(rng));
        (delay, fault.abort.filter(|(_, share)| share.draw(rng)))
    });
    if let Some((delay, _)) = delay {
        tokio::time::sleep(delay).await;
    }
    Some(answer::aborted(abort?.0, head))
}

/// Delays the try, and returns the error that a drill injects. Timeouts and retries treat it like one of the backend.
pub(super) async fn of_drill(
    context: &Context,
    exchange: &mut Exchange<'_>,
    record: &mut RequestRecord<'_>,
    until: Option<Instant>,
) -> Option<Outcome> {
    let drilled = Arc::clone(record.fault()?);
    let faults = &context.proxy.faults;
    if !faults.is_active(&drilled) || !context.proxy.with_rng(|rng| drilled.draw(rng)) {
        return None;
    }
    let fault = drilled.fault();
    if !fault.delay.is_zero() {
        record.faulted.was_delayed = true;
        tokio::select! {
            () = tokio::time::sleep(fault.delay) => {}
            () = at(until.map(Into::into)) => return Some(Outcome::TimedOut),
        }
        // A caller that gave up during the delay counts against the error budget.
        record.faulted.has_failed |= exchange.is_abandoned();
    }
    let status = fault.status.filter(|_| faults.is_active(&drilled))?;
    record.faulted.had_error = true;
    Some(Outcome::Answered { status, grpc: None })
}
