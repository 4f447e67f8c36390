//! The open flows of one tunnel: their credit, their promises, and what ends them from outside.
//!
//! Credit travels on the control stream, so the streams of flows carry nothing but payload. Both sides name a
//! flow by the number of its stream.

mod promises;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tombolo_wire::v1;

pub(crate) use self::promises::Neighbour;
use self::promises::{Role, TunnelPromises};
use crate::liveness::{Patience, SilenceCheck};
use crate::metrics::ResetReason;
use crate::promise::{Outlook, Promisee};
use crate::window::{ReceiveWindow, SendCredit};

/// Maximum number of updates in one control message. Each takes less than 96 bytes.
pub(crate) const UPDATES_MAX: usize = 80;

/// The `aborted_after` of a flow whose stream has been reset.
const DROPPED: u64 = u64::MAX;

/// Tells whether a new connection could reach another place than the flow's.
pub(crate) type Alternative = Box<dyn Fn() -> bool + Send + Sync>;

/// The flows of a tunnel by the number of their stream.
#[derive(Debug)]
pub(crate) struct FlowTable {
    flows: Mutex<HashMap<u64, Arc<FlowState>>>,
    outbox: Mutex<Outbox>,
    has_updates: Notify,
    promises: Mutex<TunnelPromises>,
}

/// What waits for the control stream. A flow has one entry, and a peer that does not read gets no new credit
/// to use.
#[derive(Debug, Default)]
struct Outbox {
    updates: HashMap<u64, v1::FlowUpdate>,
    reclaim: bool,
    /// Whether a message is due although it has nothing but the clock.
    tells_clock: bool,
}

impl FlowTable {
    /// This side has sent its hello at `epoch`. There is no `outlook` if the peer checks no promises.
    pub(crate) fn new(epoch: Instant, outlook: Option<Outlook>) -> Self {
        Self {
            flows: Mutex::default(),
            outbox: Mutex::default(),
            has_updates: Notify::new(),
            promises: Mutex::new(TunnelPromises::new(epoch, outlook)),
        }
    }

    pub(crate) fn insert(&self, id: u64) -> Arc<FlowState> {
        let state = Arc::new(FlowState {
            id,
            is_path_silent: AtomicBool::new(false),
            is_path_leaving: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            delivery_wanted: AtomicU64::new(0),
            role: Mutex::default(),
            mutable: Mutex::default(),
        });
        self.flows.lock().insert(id, Arc::clone(&state));
        state
    }

    /// Forgets a flow and frees its window.
    pub(crate) fn remove(&self, state: &FlowState) {
        let last = std::mem::take(&mut *state.mutable.lock());
        let is_whole = last.window.is_none() && !last.is_aborted && !last.is_given_up();

        self.end_promises(state, is_whole);
        self.flows.lock().remove(&state.id);

        // A peer that waits for credit, or after its abort, does not touch its stream. So it would not learn
        // of the reset.
        if last.window.is_some() || last.peer_abort.is_some() {
            self.send(state.id, |update| {
                update.credit = u32::MAX;
                update.aborted_after.get_or_insert(DROPPED);
            });
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<FlowState>> {
        self.flows.lock().values().cloned().collect()
    }

    /// Passes `change` on to the openers of the flows that this process forwards into the tunnel.
    pub(crate) fn report(&self, change: PathChange) {
        for flow in self.all() {
            flow.report(change);
        }
    }

    /// Queues a change of the flow `id` for the peer.
    pub(crate) fn send(&self, id: u64, change: impl FnOnce(&mut v1::FlowUpdate)) {
        let mut outbox = self.outbox.lock();
        let update = outbox.updates.entry(id).or_default();
        update.flow = id;
        change(update);
        drop(outbox);

        self.has_updates.notify_one();
    }

    /// Asks the peer to return the credit that it does not use.
    pub(crate) fn reclaim(&self) {
        self.outbox.lock().reclaim = true;
        self.has_updates.notify_one();
    }

    /// Number of flows with an update that the peer has not taken.
    pub(crate) fn backlog(&self) -> usize {
        self.outbox.lock().updates.len()
    }

    /// The next message for the peer. Cancel-safe.
    pub(crate) async fn next_updates(&self) -> v1::FlowUpdates {
        loop {
            if let Some(updates) = self.take_updates() {
                return updates;
            }
            self.has_updates.notified().await;
        }
    }

    fn take_updates(&self) -> Option<v1::FlowUpdates> {
        let mut outbox = self.outbox.lock();
        let reclaim = std::mem::take(&mut outbox.reclaim);
        let tells_clock = std::mem::take(&mut outbox.tells_clock);
        let taken = outbox.updates.extract_if(|_, _| true).take(UPDATES_MAX);
        let updates: Vec<_> = taken.map(|(_, update)| update).collect();
        drop(outbox);

        (reclaim || tells_clock || !updates.is_empty()).then(|| v1::FlowUpdates {
            updates,
            reclaim,
            clock_ms: self.promises.lock().tell_clock(Instant::now()),
        })
    }

    /// Applies a message of the peer. Of the updates of flows that have ended, only an abort and a question are answered.
    pub(crate) fn receive(&self, message: &v1::FlowUpdates) {
        self.promises
            .lock()
            .on_peer_clock(message.clock_ms, Instant::now());

        for update in &message.updates {
            let state = self.flows.lock().get(&update.flow).cloned();
            self.receive_promises(state.as_deref(), update);

            match state {
                Some(state) => state.apply(update),
                // The peer keeps an aborted flow until this side gives it up.
                None if update.aborted_after.is_some_and(|sent| sent != DROPPED) => {
                    self.send(update.flow, |answer| answer.aborted_after = Some(DROPPED));
                }
                None => {}
            }
        }

        if message.reclaim {
            for state in self.all() {
                let unused = state.return_unused();
                if unused > 0 {
                    self.send(state.id, |update| {
                        update.returned = update.returned.saturating_add(unused)
                    });
                }
            }
        }
    }
}

/// What a flow shares with its tunnel.
#[derive(Debug)]
pub(crate) struct FlowState {
    pub(crate) id: u64,
    /// The peer forwards the flow into a tunnel that is silent.
    is_path_silent: AtomicBool,
    /// See [`PathChange::Leaving`].
    is_path_leaving: AtomicBool,
    /// Payload to the peer.
    pub(crate) sent: AtomicU64,
    /// The peer wants to know when the server has got so many bytes. 0 if it does not.
    delivery_wanted: AtomicU64,
    role: Mutex<Role>,
    mutable: Mutex<Mutable>,
}

#[derive(Default)]
struct Mutable {
    /// None in a UDP flow over HTTP/2, which needs no credit.
    credit: Option<SendCredit>,
    /// None in UDP flows, and after the end of the peer's direction.
    window: Option<ReceiveWindow>,
    reset: Option<ResetReason>,
    /// Payload that the reader has taken. The end counts as one byte.
    read: u64,
    /// The flow fails when `read` has reached this.
    peer_abort: Option<u64>,
    is_dropped_by_peer: bool,
    /// This side has given up the flow, and only waits for the peer.
    is_aborted: bool,
    /// The tasks that wait, by [`Side`].
    waiting: [Option<Waker>; 2],
    is_udp: bool,
    patience: Patience,
    alternative: Option<Alternative>,
    on_path_change: Option<Box<dyn Fn(PathChange) + Send + Sync>>,
}

impl fmt::Debug for Mutable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mutable")
            .field("credit", &self.credit)
            .field("window", &self.window)
            .field("reset", &self.reset)
            .finish_non_exhaustive()
    }
}

/// A task that waits for a flow.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Side {
    Reader,
    Writer,
}

/// What a gateway passes on to the opener of a flow that it forwards.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PathChange {
    /// Whether the next tunnel is silent.
    Silence(bool),
    /// A gateway on the way drains, or would refuse the flow now.
    Leaving,
    /// The flow waits for a further tunnel.
    Delay,
}

impl FlowState {
    /// Begins flow control. The flow has no credit yet.
    pub(crate) fn set_window(&self, window: ReceiveWindow) {
        let mut mutable = self.mutable.lock();
        mutable.window = Some(window);
        mutable.credit.get_or_insert_default();
    }

    /// Lets a flow that the peer has opened take credit before it has a window.
    pub(crate) fn expect_credit(&self) {
        self.mutable.lock().credit.get_or_insert_default();
    }

    pub(crate) fn set_udp(&self) {
        self.mutable.lock().is_udp = true;
    }

    pub(crate) fn set_alternative(&self, alternative: Alternative) {
        self.mutable.lock().alternative = Some(alternative);
    }

    pub(crate) fn set_on_path_change(&self, listener: impl Fn(PathChange) + Send + Sync + 'static) {
        self.mutable.lock().on_path_change = Some(Box::new(listener));
    }

    pub(crate) fn is_path_leaving(&self) -> bool {
        self.is_path_leaving.load(Ordering::Relaxed)
    }

    pub(crate) fn is_path_silent(&self) -> bool {
        self.is_path_silent.load(Ordering::Relaxed)
    }

    /// The bytes that may be sent now.
    pub(crate) fn credit(&self) -> usize {
        let mutable = self.mutable.lock();
        mutable
            .credit
            .as_ref()
            .map_or(usize::MAX, |credit| credit.available() as usize)
    }

    pub(crate) fn add_credit(&self, bytes: u32) {
        let mut mutable = self.mutable.lock();
        if let Some(credit) = &mut mutable.credit {
            credit.add(bytes);
            mutable.wake(Side::Writer);
        }
    }

    /// Takes credit for up to `wanted` bytes, and waits if there is none.
    pub(crate) fn poll_take(&self, cx: &Context<'_>, wanted: usize) -> Poll<io::Result<usize>> {
        let mut mutable = self.mutable.lock();
        if let Some(error) = mutable.failure() {
            return Poll::Ready(Err(error));
        }
        let Some(credit) = &mut mutable.credit else {
            return Poll::Ready(Ok(wanted));
        };

        match credit.take(saturated(wanted)) {
            0 => {
                mutable.wait(Side::Writer, cx);
                Poll::Pending
            }
            taken => Poll::Ready(Ok(taken as usize)),
        }
    }

    /// Takes credit for `bytes` if there is enough for all of them.
    pub(crate) fn take_all(&self, bytes: usize) -> bool {
        let bytes = saturated(bytes);
        let mut mutable = self.mutable.lock();

        (mutable.credit.as_mut())
            .is_none_or(|credit| credit.available() >= bytes && credit.take(bytes) == bytes)
    }

    /// Puts back credit that the stream could not use.
    pub(crate) fn put_back(&self, bytes: usize) {
        if let Some(credit) = &mut self.mutable.lock().credit {
            credit.add(saturated(bytes));
        }
    }

    /// The reader has taken `bytes`. Returns the credit for the peer.
    pub(crate) fn on_read(&self, bytes: usize, rtt: Duration, now: Instant) -> u32 {
        let mut mutable = self.mutable.lock();
        mutable.count_read(bytes as u64);
        (mutable.window.as_mut()).map_or(0, |window| window.on_read(saturated(bytes), rtt, now))
    }

    /// The peer has ended its direction.
    pub(crate) fn on_end(&self) {
        let mut mutable = self.mutable.lock();
        if mutable.window.take().is_some() {
            mutable.count_read(1);
        }
    }

    /// The most unread bytes that the peer has had credit for.
    pub(crate) fn unread_max(&self) -> usize {
        let mutable = self.mutable.lock();
        mutable
            .window
            .as_ref()
            .map_or(0, |window| window.outstanding() as usize)
    }

    /// Ready once the flow was reset from outside.
    pub(crate) fn poll_reset(&self, side: Side, cx: &Context<'_>) -> Poll<io::Error> {
        let mut mutable = self.mutable.lock();
        match mutable.failure() {
            Some(error) => Poll::Ready(error),
            None => {
                mutable.wait(side, cx);
                Poll::Pending
            }
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        let mutable = self.mutable.lock();
        mutable.is_dropped_by_peer || mutable.failure().is_some()
    }

    /// This side gives up the flow. Returns whether the peer may still read what was sent.
    pub(crate) fn abort(&self) -> bool {
        let mut mutable = self.mutable.lock();
        mutable.is_aborted = true;
        mutable.credit.is_some() && !mutable.is_given_up()
    }

    /// Ready once the peer has given up the flow, or the flow was reset from outside.
    pub(crate) fn poll_given_up(&self, cx: &Context<'_>) -> Poll<()> {
        let mut mutable = self.mutable.lock();
        if mutable.is_given_up() {
            return Poll::Ready(());
        }

        mutable.wait(Side::Reader, cx);
        Poll::Pending
    }

    /// Lets the reader and the writer fail. Unless the flow had ended, `count` runs before they can notice.
    pub(crate) fn reset(&self, reason: ResetReason, count: impl FnOnce()) {
        self.change_promisee(Promisee::on_reset);

        let mut mutable = self.mutable.lock();
        if mutable.reset.is_none() && !mutable.is_aborted {
            count();
        }

        mutable.reset.get_or_insert(reason);
        mutable.wake_both();
    }

    pub(crate) fn report(&self, change: PathChange) {
        if let Some(listener) = &self.mutable.lock().on_path_change {
            listener(change);
        }
    }

    /// Whether the flow should end, so that its client goes elsewhere.
    pub(crate) fn has_lost_patience(&self, check: SilenceCheck) -> bool {
        let mut mutable = self.mutable.lock();
        let Mutable {
            alternative: Some(alternative),
            patience,
            is_udp,
            ..
        } = &mut *mutable
        else {
            return false;
        };

        if *is_udp {
            let limit = crate::liveness::DATAGRAMS_MOVE_AFTER;
            return patience.runs_out(check.tunnel_silence, limit, check.step, || {
                check.hears_cluster || alternative()
            });
        }
        patience.runs_out(check.replica_silence, check.reset_after, check.step, alternative)
    }

    pub(crate) fn is_losing_patience(&self) -> bool {
        self.mutable.lock().patience.is_running_out()
    }

    fn apply(&self, update: &v1::FlowUpdate) {
        if update.credit > 0 {
            self.add_credit(update.credit);
        }
        if update.returned > 0
            && let Some(window) = &mut self.mutable.lock().window
        {
            window.on_returned(update.returned);
        }

        if let Some(is_silent) = update.path_silent {
            self.is_path_silent.store(is_silent, Ordering::Relaxed);
        }
        if update.delayed {
            self.report(PathChange::Delay);
        }
        if update.path_leaving {
            self.is_path_leaving.store(true, Ordering::Relaxed);
            self.report(PathChange::Leaving);
        }

        if let Some(bytes) = update.aborted_after {
            let mut mutable = self.mutable.lock();
            mutable.peer_abort.get_or_insert(bytes);
            mutable.is_dropped_by_peer |= bytes == DROPPED;
            mutable.wake_both();
        }
    }

    fn return_unused(&self) -> u32 {
        let mut mutable = self.mutable.lock();
        // The credit of a UDP flow is no part of the peer's budget.
        let is_udp = mutable.is_udp;
        (mutable.credit.as_mut().filter(|_| !is_udp)).map_or(0, SendCredit::return_unused)
    }
}

impl Mutable {
    fn failure(&self) -> Option<io::Error> {
        if let Some(reason) = self.reset {
            return Some(reason.into());
        }

        let error = || io::Error::new(io::ErrorKind::ConnectionReset, "the other side reset the flow");
        self.has_reached_abort().then(error)
    }

    fn has_reached_abort(&self) -> bool {
        self.peer_abort.is_some_and(|bytes| self.read >= bytes)
    }

    fn is_given_up(&self) -> bool {
        self.reset.is_some() || self.peer_abort.is_some()
    }

    fn count_read(&mut self, bytes: u64) {
        self.read += bytes;
        if self.has_reached_abort() {
            self.wake_both();
        }
    }

    fn wake_both(&mut self) {
        self.wake(Side::Reader);
        self.wake(Side::Writer);
    }

    fn wait(&mut self, side: Side, cx: &Context<'_>) {
        let slot = &mut self.waiting[side as usize];
        if !slot.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *slot = Some(cx.waker().clone());
        }
    }

    fn wake(&mut self, side: Side) {
        if let Some(waker) = self.waiting[side as usize].take() {
            waker.wake();
        }
    }
}

fn saturated(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_abort_of_a_flow_that_has_ended_is_answered_once() {
        let table = FlowTable::new(Instant::now(), None);
        let abort = |sent| v1::FlowUpdates {
            updates: vec![v1::FlowUpdate {
                flow: 4,
                aborted_after: Some(sent),
                ..v1::FlowUpdate::default()
            }],
            ..v1::FlowUpdates::default()
        };
        let answer = || Some(table.take_updates()?.updates);

        table.receive(&abort(100));
        assert_eq!(answer(), Some(abort(DROPPED).updates));

        table.receive(&abort(DROPPED));
        assert_eq!(answer(), None);
    }
}
