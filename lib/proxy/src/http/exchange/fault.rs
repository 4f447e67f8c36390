//! Delays and errors that drills inject.

use std::sync::Arc;
use std::time::Instant;

use tombolo_daemon::seam::clock::at;
use tombolo_traffic::retry::TryEnd;

use super::Exchange;
use crate::http::downstream::Session;
use crate::telemetry::Record;

/// Delays the try, and returns the error that a drill injects. Timeouts and retries treat it like one of the
/// backend.
pub(super) async fn of_drill(
    session: &Session,
    exchange: &mut Exchange<'_>,
    record: &mut Record<'_>,
    until: Option<Instant>,
) -> Option<TryEnd> {
    let drilled = Arc::clone(record.fault.as_ref()?);
    let faults = &session.upstream.telemetry.faults;
    if !faults.is_active(&drilled) || !drilled.draw(&mut session.upstream.process.rng()) {
        return None;
    }

    let fault = drilled.fault();
    if !fault.delay.is_zero() {
        record.faulted.was_delayed = true;
        tokio::select! {
            () = tokio::time::sleep(fault.delay) => {}
            () = at(until.map(Into::into)) => return Some(TryEnd::TimedOut),
        }
        // A caller that gave up during the delay counts against the error budget.
        record.faulted.has_failed |= exchange.is_abandoned();
    }

    let status = fault.status.filter(|_| faults.is_active(&drilled))?;
    record.faulted.had_error = true;
    Some(TryEnd::Answered { status, grpc: None })
}
