//! The way of one request: decide, change its head, try until a response may be passed on.

mod admission;
mod attempt;
mod connection;
mod failure;
mod fault;
mod feedback;
mod mirror;
mod target;
mod upload;

use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tombolo_observability::call::Cause;
use tombolo_traffic::model::{Retry, ServicePolicy};
use tombolo_traffic::retry::{self, Again, Facts, Outcome};

use self::attempt::Try;
use self::failure::{Event, Failed, Failure, UNPROCESSED_HEADER};
use self::target::Target;
use super::answer::{self, LocalAnswer};
use super::body::Body;
use super::boxed;
use super::downstream::Downstream;
use super::endpoints::Endpoint;
use super::message::RequestHead;
use super::record::RequestRecord;
use super::replay::{Read, Replay};
use super::reply::Reply;
use super::services::{Port, unknown};
use super::upstream::Http1;
use crate::identify::Caller;
use crate::plans::PortId;
use crate::proxy::Proxy;
use crate::route::Application;

/// What all requests of a client's connection share.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) client: SocketAddr,
    /// The address by which session affinity knows the client.
    pub(crate) affinity: IpAddr,
    pub(crate) caller: Caller,
    /// The caller's identity as the application gets it.
    pub(crate) client_cert: Option<Bytes>,
    pub(crate) downstream: Arc<Downstream>,
    pub(crate) called: Called,
    /// Whether the client speaks HTTP/2. Backends then do so as well.
    pub(crate) http2: bool,
    /// False for calls to authorizers and collectors. The author of a route must not be able to redirect them.
    pub(crate) follows_routes: bool,
}

/// What the client called.
#[derive(Debug, Clone)]
pub(crate) enum Called {
    Service(PortId),
    /// The application behind this sidecar.
    Application(Arc<Application>),
    /// An address that belongs to no service. The host of each request tells which policies apply.
    Address(SocketAddr),
}

impl Context {
    /// The port that the client called.
    pub(crate) fn port(&self) -> u16 {
        match &self.called {
            Called::Service(id) => id.port,
            Called::Application(application) => application.requests.listen().port(),
            Called::Address(to) => to.port(),
        }
    }

    /// The service port that was called, for metrics and messages.
    pub(crate) fn id(&self) -> PortId {
        match &self.called {
            Called::Service(id) => id.clone(),
            Called::Application(application) => application.requests.id(&self.proxy),
            Called::Address(to) => unknown(to.port()),
        }
    }
}

/// What happens to the client's connection after a response.
#[derive(Debug)]
pub(crate) enum After {
    /// The next request may follow.
    Continue,
    /// It ends.
    Close,
    /// It carries another protocol from now on. The backend's connection belongs to it.
    Tunnel {
        backend: Box<Http1>,
        /// The server has answered a CONNECT with 2xx, and not an upgrade with 101.
        is_connect: bool,
    },
}

/// One request and its response.
#[derive(Debug)]
pub(crate) struct Exchange<'e> {
    pub(crate) head: RequestHead,
    pub(crate) body: Body<'e>,
    pub(crate) reply: Reply<'e>,
}

impl<'e> Exchange<'e> {
    /// Serves the request. An error means that the client's connection has failed.
    #[expect(
        clippy::manual_async_fn,
        reason = "the future of an `async fn` would contain `self` twice"
    )]
    pub(crate) fn run(mut self, context: &Context) -> impl Future<Output = io::Result<After>> {
        async move { self.serve(context, &mut RequestRecord::begin(context)).await }
    }

    /// Like [`Self::run`], for a caller that reads the record.
    pub(crate) async fn serve(
        &mut self,
        context: &Context,
        record: &mut RequestRecord<'_>,
    ) -> io::Result<After> {
        record.read(&mut self.head);
        let target = match target::find(context, &mut self.head, record).await {
            Ok(target) if target.port.unresolved.is_some() => {
                Box::pin(target.resolved(context, &self.head)).await
            }
            found => found,
        };
        let target = match target {
            Ok(target) => target,
            Err(answer) => return self.answer(*answer, record).await,
        };
        record.routed(&target.port.id.service);
        record.labels.subset.clone_from(&target.subset);
        if let Some(fault) = target.rule.as_ref().and_then(|rule| rule.fault.as_ref()) {
            let injected = tokio::select! {
                injected = Box::pin(fault::of_rule(context, fault, &self.head)) => injected,
                error = gone(&mut self.body, &mut self.reply) => return Err(error),
            };
            if let Some(answer) = injected {
                return self.answer(answer, record).await;
            }
        }
        let policy = target.policy();
        let Some(running) = Running::begin(&target.port.counts.requests, policy.limits.requests) else {
            let answer = answer::error(
                &self.head,
                503,
                "the limit of requests for the service is reached",
            );
            return self.answer(answer.because(Cause::Overloaded), record).await;
        };
        let read = Read::default();
        let tried = self.tries(context, &target, &running, &read, record).await;
        record.measured.request_bytes = read.bytes();
        match tried {
            Ok(after) => Ok(after),
            Err(Failed::Client(error)) => Err(error),
            Err(Failed::Backend(failure)) => self.fail(context, failure, record).await,
        }
    }

    /// Tells the client that there is no response. A caller without a sidecar sees what it would see with a direct connection, so that
    /// it can repeat the request by its own rules.
    async fn fail(
        &mut self,
        context: &Context,
        failure: Failure,
        record: &mut RequestRecord<'_>,
    ) -> io::Result<After> {
        record.faulted.has_failed = true;
        let mut answer = answer::error(&self.head, failure.status, &failure.reason);
        answer.cause = failure.cause;
        let is_direct = matches!(context.called, Called::Application(_)) && !record.is_from_sidecar();
        match (failure.event, &mut self.reply) {
            (Some(Event::Reset(code)), Reply::Http2(respond)) => respond.send_reset(code),
            (Some(Event::Refusal), Reply::Http2(respond)) if is_direct => {
                context.downstream.going_away.notify_one();
                respond.send_reset(h2::Reason::REFUSED_STREAM);
            }
            (Some(Event::Refusal | Event::Close | Event::IdleClose), Reply::Http1 { .. }) if is_direct => {}
            // Clients expect this of a connection that they have used before. Many repeat the request then.
            (Some(Event::IdleClose), Reply::Http1 { .. }) if !context.downstream.is_new() => {}
            (event, _) => {
                if event == Some(Event::Refusal) {
                    answer.head.headers.set(UNPROCESSED_HEADER, "1");
                }
                return self.answer(answer, record).await;
            }
        }
        record.answered_here(&mut answer);
        Ok(After::Close)
    }

    /// Like [`Self::serve`], for a request that serving another one causes.
    pub(crate) fn serve_boxed<'r: 'e>(
        mut self,
        context: &'e Context,
        record: &'e mut RequestRecord<'r>,
    ) -> BoxFuture<'e, io::Result<After>> {
        Box::pin(async move { self.serve(context, record).await })
    }

    /// Sends the request until a response was passed on.
    async fn tries(
        &mut self,
        context: &Context,
        target: &Target,
        running: &Running<'_>,
        read: &Read,
        record: &mut RequestRecord<'_>,
    ) -> Result<After, Failed> {
        let mut replay = Replay::new(read, self.body.is_over());
        let deadline = target.timeouts().request.filter(|limit| !limit.is_zero());
        let deadline = deadline.map(|limit| context.proxy.now() + limit);
        let mut retries = Retries {
            context,
            port: &target.port,
            policy: target.retry(),
            budget: target.policy(),
            running,
            is_idempotent: self.head.is_idempotent(),
            read,
            tries: 0,
            visited: Vec::new(),
        };
        target.port.counts.retries.request();
        loop {
            retries.tries += 1;
            record.tried();
            let attempt = Try::begin(context, target, deadline);
            let tried = boxed(|| attempt.run(self, &mut replay, &mut retries, record));
            let failed = match tried.await {
                Ok(after) => {
                    mirror::send(context, target, &self.head, replay.whole());
                    return Ok(after);
                }
                Err(failed) => failed,
            };
            let Failed::Backend(Failure {
                again: Some(again),
                reason,
                ..
            }) = &failed
            else {
                return Err(failed);
            };
            let pause = context
                .proxy
                .with_rng(|rng| retry::pause(retries.policy, *again, retries.tries, rng));
            if deadline.is_some_and(|deadline| context.proxy.now() + pause >= deadline) {
                return Err(failed);
            }
            record.try_failed(reason);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Whether the client has stopped waiting, as far as its connection tells. An HTTP/1 client that has only ended its sending
    /// direction counts as well.
    fn is_abandoned(&mut self) -> bool {
        self.body.peer_ended().now_or_never().is_some() || self.reply.cancelled().now_or_never().is_some()
    }

    /// Answers without a backend.
    async fn answer(&mut self, mut answer: LocalAnswer, record: &mut RequestRecord<'_>) -> io::Result<After> {
        record.answered_here(&mut answer);
        let has_rest = !self.body.is_over();
        if has_rest {
            // The client may wait for `100 Continue`, or send a long body that nobody reads.
            self.reply.close();
        }
        let is_head_request = self.head.is("HEAD");
        self.reply.answer(answer, is_head_request).await?;
        Ok(match self.reply.keeps_alive() {
            true => After::Continue,
            false => After::Close,
        })
    }
}

/// Decides about further tries of one request.
pub(super) struct Retries<'r> {
    context: &'r Context,
    port: &'r Port,
    policy: Option<&'r Retry>,
    budget: &'r ServicePolicy,
    running: &'r Running<'r>,
    is_idempotent: bool,
    read: &'r Read,
    tries: u32,
    /// Endpoints that were tried.
    visited: Vec<Arc<Endpoint>>,
}

impl Retries<'_> {
    /// Whether to send the request again after `outcome`.
    fn again(&self, outcome: Outcome) -> Option<Again> {
        let facts = Facts {
            is_idempotent: self.is_idempotent,
            is_complete: self.read.is_kept(),
            tries: self.tries,
        };
        let again = retry::again(self.policy, facts, outcome)?;
        let now = self.context.proxy.now();
        let is_allowed = again == Again::Harmless
            || (!self.running.has_ended() && self.port.counts.retries.retry(&self.budget.budget, now));
        is_allowed.then_some(again)
    }
}

/// Resolves when the client has reset its connection or cancelled its request.
async fn gone(body: &mut Body<'_>, reply: &mut Reply<'_>) -> io::Error {
    let reset = async {
        match body.peer_ended().await {
            Ok(()) => pending().await,
            Err(error) => error,
        }
    };
    tokio::select! {
        biased;
        error = reset => error,
        error = reply.cancelled() => error,
    }
}

/// Counts a request while it runs.
#[derive(Debug)]
pub(super) struct Running<'c> {
    count: &'c AtomicU32,
    has_ended: AtomicBool,
}

impl<'c> Running<'c> {
    /// None if `limit` is reached.
    pub(super) fn begin(count: &'c AtomicU32, limit: Option<u32>) -> Option<Self> {
        let before = count.fetch_add(1, Ordering::Relaxed);
        let has_ended = AtomicBool::new(false);
        let running = Self { count, has_ended };
        limit.is_none_or(|limit| before < limit).then_some(running)
    }

    /// Stops counting, because the client has its response or has probably gone.
    fn end(&self) {
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// The earlier of two times.
fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}
