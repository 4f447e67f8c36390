//! Sends and receives the [promises](crate::promise) of a tunnel's flows, and passes them through a relay.
//!
//! No lock is held during a call to the neighbour of a flow, because both directions of a relay call each other.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tombolo_wire::v1;

use super::{FlowState, FlowTable};
use crate::control::milliseconds;
use crate::promise::{self, Outlook, Permission, Promise, Promisee, Promiser, Question, Renewal, Term};

/// A side that gets promises tells its clock so often. The peer's estimate has drifted by 15 ms by then.
const TELL_CLOCK_EVERY: Duration = Duration::from_secs(30);

/// What the promises of one tunnel share.
#[derive(Debug)]
pub(super) struct TunnelPromises {
    /// When this side sent its hello.
    epoch: Instant,
    told_at: Instant,
    /// None if the peer checks no promises.
    outlook: Option<Outlook>,
    /// Whether the clients of this process end with it.
    stops_with_clients: bool,
    /// The end of the latest promise.
    kept_until: Instant,
    /// Whether a question may wait for a better outlook.
    has_questions: bool,
}

/// The part of this side in the promises of one flow.
#[derive(Debug, Default)]
pub(super) enum Role {
    /// The flow carries UDP, or its opener makes no promises.
    #[default]
    None,
    Opener(Opener),
    Receiver(Receiver),
    /// This side has opened the flow, and both directions have ended normally.
    Completed,
}

#[derive(Debug)]
pub(super) struct Opener {
    promiser: Promiser,
    /// The flow that a relay passes on.
    previous: Option<Neighbour>,
    has_sent_end: bool,
    /// The bytes that the server has got, once somebody has asked.
    delivered: Option<watch::Sender<u64>>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    promisee: Promisee,
    /// The flow into which a relay passes this one.
    next: Option<Neighbour>,
    /// The tasks that wait to write to the server.
    writers: Vec<Waker>,
}

/// A flow in another tunnel. The end of either flow removes the link.
#[derive(Clone)]
pub(crate) struct Neighbour {
    pub(crate) table: Arc<FlowTable>,
    pub(crate) flow: Arc<FlowState>,
}

/// Two neighbours would print each other for ever.
impl std::fmt::Debug for Neighbour {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Neighbour").field(&self.flow.id).finish()
    }
}

impl TunnelPromises {
    pub(super) fn new(epoch: Instant, outlook: Option<Outlook>) -> Self {
        Self {
            epoch,
            told_at: epoch,
            outlook,
            stops_with_clients: false,
            kept_until: epoch,
            has_questions: false,
        }
    }

    /// The clock for a message that leaves now.
    pub(super) fn tell_clock(&mut self, now: Instant) -> u64 {
        self.told_at = now;
        milliseconds(now - self.epoch)
    }

    pub(super) fn on_peer_clock(&mut self, clock_ms: u64, now: Instant) {
        if let Some(outlook) = &mut self.outlook {
            outlook.clock.on_reading(Duration::from_millis(clock_ms), now);
        }
    }

    fn renew(&mut self, promiser: &mut Promiser) -> Option<Renewal> {
        let renewal = promiser.renew(self.outlook.as_ref()?, Instant::now());
        if renewal.is_some() {
            self.kept_until = self.kept_until.max(promiser.kept_until());
        }

        self.has_questions |= promiser.is_asked();
        renewal
    }

    fn next_step(&mut self, opener: &mut Opener) -> Option<Renewal> {
        let outlook = self.outlook.as_ref()?;

        match outlook.stops_at {
            Some(stop) if self.stops_with_clients && opener.has_sent_end => {
                opener.promiser.bequeath(stop, &outlook.clock).map(Renewal::Send)
            }
            _ => self.renew(&mut opener.promiser),
        }
    }
}

/// The tunnel.
impl FlowTable {
    /// Silence may not close the tunnel before this time.
    pub(crate) fn kept_until(&self) -> Instant {
        self.promises.lock().kept_until
    }

    /// See [`Outlook::earliest_reset`].
    pub(crate) fn set_earliest_reset(&self, earliest_reset: Option<Instant>) {
        let mut promises = self.promises.lock();
        if let Some(outlook) = &mut promises.outlook {
            outlook.earliest_reset = earliest_reset;
        }
        let has_questions = std::mem::take(&mut promises.has_questions);
        drop(promises);

        if has_questions {
            self.renew_where(|opener| opener.promiser.is_asked());
        }
    }

    /// This process resets its flows at `stop`. Only the first call has an effect.
    pub(crate) fn set_stop(&self, stop: Instant, stops_with_clients: bool) {
        let mut promises = self.promises.lock();
        let Some(outlook) = promises
            .outlook
            .as_mut()
            .filter(|outlook| outlook.stops_at.is_none())
        else {
            return;
        };
        outlook.stops_at = Some(stop);
        promises.stops_with_clients = stops_with_clients;
        drop(promises);

        if stops_with_clients {
            self.renew_where(|opener| opener.has_sent_end);
        }
    }

    fn renew_where(&self, condition: impl Fn(&Opener) -> bool) {
        for flow in self.all() {
            if matches!(&*flow.role.lock(), Role::Opener(opener) if condition(opener)) {
                self.renew(&flow);
            }
        }
    }

    /// Applies the parts of `update` that concern promises. `flow` is None if it has ended here.
    pub(super) fn receive_promises(&self, flow: Option<&FlowState>, update: &v1::FlowUpdate) {
        let Some(flow) = flow else {
            if update.promise_wanted.is_some() {
                self.answer_for_ended_flow(update.flow);
            }
            return;
        };

        if let Some(promise) = &update.promise {
            let promise = Promise {
                until: Duration::from_millis(promise.until_ms),
                is_answer: promise.answer,
                is_last: promise.last,
            };
            flow.change_promisee(|promisee| promisee.on_promise(promise, Instant::now()));
            self.refresh_clock();
        }
        if let Some(misses) = update.promise_wanted {
            self.renew_after(flow, |opener| opener.promiser.on_question(Question { misses }));
            if matches!(*flow.role.lock(), Role::Completed) {
                self.answer_for_ended_flow(flow.id);
            }
        }

        if update.delivery_wanted > 0 {
            flow.delivery_wanted
                .fetch_max(update.delivery_wanted, Ordering::SeqCst);
            self.report_delivery(flow);
        }
        if update.delivered > 0 {
            flow.on_delivered(update.delivered);
        }
    }

    /// The table is about to remove `flow`. `is_whole` means that the peer has finished sending, without a reset.
    pub(super) fn end_promises(&self, flow: &FlowState, is_whole: bool) {
        flow.change_promisee(Promisee::on_end);

        let mut role = flow.role.lock();
        match &mut *role {
            Role::Opener(opener) if is_whole && opener.has_sent_end => {
                if opener.promiser.is_asked() {
                    self.answer_for_ended_flow(flow.id);
                }
                *role = Role::Completed;
            }
            Role::Opener(opener) => {
                opener.previous = None;
                opener.delivered = None;
                if let Some(last) = opener.promiser.end() {
                    self.send_promise(flow.id, last);
                }
            }
            Role::Receiver(receiver) => receiver.next = None,
            Role::None | Role::Completed => {}
        }
    }
}

/// The opener of a flow.
impl FlowTable {
    /// The promiser of a new flow, and the promise for its header. A relay passes `previous` on. None if the peer checks no promises.
    pub(crate) fn first_promise(&self, previous: Option<&FlowState>) -> Option<(Promiser, u64)> {
        let mut promiser = Promiser::new(previous.and_then(FlowState::term), Instant::now());

        let mut promises = self.promises.lock();
        promises.outlook?;
        let until = match promises.renew(&mut promiser) {
            Some(Renewal::Send(promise)) => promise.until,
            Some(Renewal::Ask(_)) | None => Duration::ZERO,
        };
        Some((promiser, milliseconds(until)))
    }

    /// `flow` has sent bytes.
    pub(crate) fn renew(&self, flow: &FlowState) {
        self.renew_after(flow, |_| ());
    }

    /// `flow` has sent its end. That needs a promise too, because it can complete a request.
    pub(crate) fn on_sent_end(&self, flow: &FlowState) {
        self.renew_after(flow, |opener| opener.has_sent_end = true);
    }

    /// `flow` gets no further promise.
    pub(crate) fn stop_promising(&self, flow: &FlowState) {
        if let Role::Opener(opener) = &mut *flow.role.lock()
            && let Some(last) = opener.promiser.end()
        {
            self.send_promise(flow.id, last);
        }
    }

    /// Asks the last proxy to say when the server has got `bytes`. None if the peer cannot say that.
    pub(crate) fn ask_for_delivery(&self, flow: &FlowState, bytes: u64) -> Option<watch::Receiver<u64>> {
        let Role::Opener(opener) = &mut *flow.role.lock() else {
            return None;
        };

        self.send(flow.id, |update| {
            update.delivery_wanted = update.delivery_wanted.max(bytes)
        });
        Some(opener.delivered.get_or_insert_default().subscribe())
    }

    fn renew_after(&self, flow: &FlowState, change: impl FnOnce(&mut Opener)) {
        let mut role = flow.role.lock();
        let Role::Opener(opener) = &mut *role else {
            return;
        };
        change(opener);
        let step = self.promises.lock().next_step(opener);

        match step {
            None => {}
            // The lock keeps the promises of a flow in their order.
            Some(Renewal::Send(promise)) => self.send_promise(flow.id, promise),
            Some(Renewal::Ask(question)) => {
                let previous = opener.previous.clone();
                drop(role);
                previous.inspect(|previous| previous.table.ask(&previous.flow, question));
            }
        }
    }

    /// A flow that was reset has sent its last promise, and its receiver ignores this one.
    fn answer_for_ended_flow(&self, id: u64) {
        let outlook = self.promises.lock().outlook;
        if let Some(outlook) = outlook {
            self.send_promise(id, promise::for_ended_flow(&outlook.clock, Instant::now()));
        }
    }

    fn send_promise(&self, id: u64, promise: Promise) {
        self.send(id, |update| {
            let waiting = update.promise.get_or_insert_default();
            if !waiting.last {
                waiting.until_ms = milliseconds(promise.until);
                waiting.answer |= promise.is_answer;
                waiting.last = promise.is_last;
            }
        });
    }
}

/// The receiver of a flow.
impl FlowTable {
    /// The header of `flow` has a promise.
    pub(crate) fn expect_promises(&self, flow: &FlowState, until_ms: u64) {
        let first = Promise {
            until: Duration::from_millis(until_ms),
            ..Promise::default()
        };
        let mut promisee = Promisee::new(self.promises.lock().epoch);
        promisee.on_promise(first, Instant::now());

        *flow.role.lock() = Role::Receiver(Receiver {
            promisee,
            next: None,
            writers: Vec::new(),
        });
        self.refresh_clock();
    }

    /// Asks the opener of `flow` for a promise.
    pub(crate) fn ask(&self, flow: &FlowState, question: Question) {
        if let Role::Receiver(receiver) = &mut *flow.role.lock()
            && let Some(Question { misses }) = receiver.promisee.ask(question)
        {
            self.send(flow.id, |update| update.promise_wanted = Some(misses));
        }
    }

    /// Answers the opener's question for a delivery once its bytes have passed. A relay asks the next proxy then.
    pub(crate) fn report_delivery(&self, flow: &FlowState) {
        let wanted = flow.delivery_wanted.load(Ordering::SeqCst);
        if wanted == 0 || flow.mutable.lock().read < wanted {
            return;
        }
        if (flow.delivery_wanted)
            .compare_exchange(wanted, 0, Ordering::SeqCst, Ordering::SeqCst)
            .is_err()
        {
            return;
        }

        let next = match &*flow.role.lock() {
            Role::Receiver(receiver) => receiver.next.clone(),
            _ => return,
        };
        if next
            .and_then(|next| next.table.ask_for_delivery(&next.flow, wanted))
            .is_none()
        {
            self.send_delivered(flow, wanted);
        }
    }

    fn send_delivered(&self, flow: &FlowState, bytes: u64) {
        self.send(flow.id, |update| update.delivered = update.delivered.max(bytes));
    }

    fn refresh_clock(&self) {
        if self.promises.lock().told_at.elapsed() > TELL_CLOCK_EVERY {
            self.outbox.lock().tells_clock = true;
            self.has_updates.notify_one();
        }
    }
}

impl Neighbour {
    /// A relay passes this flow on into `next`.
    pub(crate) fn link_to(self, next: Self) {
        if let Role::Opener(opener) = &mut *next.flow.role.lock() {
            opener.previous = Some(self.clone());
        }
        if let Role::Receiver(receiver) = &mut *self.flow.role.lock() {
            receiver.next = Some(next);
        }

        // A promise may have arrived since `next` was opened.
        self.flow.change_promisee(|_| ());
    }
}

impl FlowState {
    pub(crate) fn set_promiser(&self, promiser: Promiser) {
        *self.role.lock() = Role::Opener(Opener {
            promiser,
            previous: None,
            has_sent_end: false,
            delivered: None,
        });
    }

    /// No failover may reset the flow before this time.
    pub(crate) fn kept_until(&self) -> Option<Instant> {
        match &*self.role.lock() {
            Role::Opener(opener) => Some(opener.promiser.kept_until()),
            _ => None,
        }
    }

    /// Whether the flow's bytes may go to the server now. After [`Permission::Lapsed`], the next promise wakes `cx`.
    pub(crate) fn permission(&self, cx: &Context<'_>) -> Permission {
        let Role::Receiver(receiver) = &mut *self.role.lock() else {
            return Permission::Granted;
        };

        let permission = receiver.promisee.permission(Instant::now());
        let is_known = || receiver.writers.iter().any(|writer| writer.will_wake(cx.waker()));
        if permission == Permission::Lapsed && !is_known() {
            receiver.writers.push(cx.waker().clone());
        }
        permission
    }

    fn term(&self) -> Option<Term> {
        match &*self.role.lock() {
            Role::Receiver(receiver) => Some(receiver.promisee.term()),
            _ => None,
        }
    }

    /// Changes the promise that this side has got, and tells those who depend on it.
    pub(super) fn change_promisee(&self, change: impl FnOnce(&mut Promisee)) {
        let mut role = self.role.lock();
        let Role::Receiver(receiver) = &mut *role else {
            return;
        };
        change(&mut receiver.promisee);

        std::mem::take(&mut receiver.writers)
            .into_iter()
            .for_each(Waker::wake);
        let term = receiver.promisee.term();
        let next = receiver.next.clone();
        drop(role);

        if let Some(Neighbour { table, flow }) = next {
            table.renew_after(&flow, |opener| opener.promiser.on_limit(term));
        }
    }

    fn on_delivered(&self, bytes: u64) {
        let previous = match &*self.role.lock() {
            Role::Opener(opener) => {
                opener
                    .delivered
                    .as_ref()
                    .inspect(|delivered| _ = delivered.send_replace(bytes));
                opener.previous.clone()
            }
            _ => None,
        };

        if let Some(Neighbour { table, flow }) = previous {
            table.send_delivered(&flow, bytes);
        }
    }
}
