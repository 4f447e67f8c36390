//! Addresses of hosts, from the resolver of this machine or pod. The application uses the same one, with its
//! search domains and hosts file.

mod record;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use nix::libc::AI_CANONNAME;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tombolo_daemon::seam::clock::Clock;
use tombolo_traffic::egress::Answer;

use self::record::{QueryRate, Record, Reply};

/// How long calls wait for an answer. The resolver itself asks again after 5 s (resolv.conf(5)).
const ANSWER_WAIT: Duration = Duration::from_secs(8);

/// Maximum number of questions at once. Each takes a thread.
const QUESTIONS_MAX: usize = 64;

/// Maximum number of names. A further one replaces the name that was not used for the longest time.
const NAMES_MAX: usize = 4096;

/// The names that are in use.
#[derive(Debug)]
pub(crate) struct Names {
    records: Mutex<BTreeMap<Arc<str>, watch::Sender<Record>>>,
    query_rate: Mutex<QueryRate>,
    threads: Semaphore,
    clock: Arc<dyn Clock>,
}

impl Names {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            records: Mutex::default(),
            query_rate: Mutex::default(),
            threads: Semaphore::new(QUESTIONS_MAX),
            clock: Arc::clone(clock),
        })
    }

    /// The answer for `name`. None if there is none, or if it has expired. One that will expire soon is
    /// renewed meanwhile.
    pub(super) fn cached(self: &Arc<Self>, name: &Arc<str>) -> Option<Answer> {
        let now = self.now();
        let record = self.record(name, now);

        if record.borrow().needs_refresh(now) {
            self.ask(name, &record);
        }
        record.borrow().valid_answer(now)
    }

    /// A valid answer for `name`. It is recent if it was asked for at `since` or later.
    pub(crate) async fn valid(self: &Arc<Self>, name: &Arc<str>, since: Instant) -> Answer {
        match self.cached(name) {
            Some(answer) => Answer {
                is_recent: self.record(name, self.now()).borrow().is_recent(since),
                ..answer
            },
            None => self.recent(name, self.now()).await,
        }
    }

    /// An answer that was asked for at `since` or later. While the resolver is silent, it is the last one.
    pub(crate) async fn recent(self: &Arc<Self>, name: &Arc<str>, since: Instant) -> Answer {
        let record = self.record(name, self.now());
        let mut changes = record.subscribe();

        // A question that runs already may be too old. The next one is not.
        while !changes.borrow_and_update().is_recent(since) {
            self.ask(name, &record);
            if changes.changed().await.is_err() {
                break;
            }
        }

        let answer = record.borrow().answer();
        Answer {
            is_recent: true,
            ..answer
        }
    }

    /// Forgets names that were last used at an old time.
    pub(super) fn sweep(&self, is_old: impl Fn(Instant) -> bool) {
        self.records
            .lock()
            .retain(|_, record| !is_old(record.borrow().used));
    }

    fn record(&self, name: &Arc<str>, now: Instant) -> watch::Sender<Record> {
        let mut records = self.records.lock();
        if !records.contains_key(name) && records.len() >= NAMES_MAX {
            let oldest = records.iter().min_by_key(|(_, record)| record.borrow().used);
            if let Some(oldest) = oldest.map(|(name, _)| Arc::clone(name)) {
                records.remove(&oldest);
            }
        }

        let new = || watch::Sender::new(Record::new(now));
        let record = records.entry(Arc::clone(name)).or_insert_with(new);
        record.send_if_modified(|record| {
            record.used = now;
            false
        });
        record.clone()
    }

    /// Begins a question, unless one runs. It has a task of its own, because it serves all calls that wait.
    fn ask(self: &Arc<Self>, name: &Arc<str>, record: &watch::Sender<Record>) {
        if record.send_if_modified(|record| !std::mem::replace(&mut record.is_asking, true)) {
            tokio::spawn(Arc::clone(self).question(Arc::clone(name), record.clone()));
        }
    }

    async fn question(self: Arc<Self>, name: Arc<str>, record: watch::Sender<Record>) {
        let pause = self.query_rate.lock().pause(self.now());
        if !pause.is_zero() {
            sleep(pause).await;
        }

        let began = self.now();
        let has_answered = record.borrow().has_answered();
        let mut replying = pin!(async {
            let first = self.reply(&name).await;
            // A host may have moved. Without its new address, a call would lose its TLS or its gateway.
            match has_answered && first.is_timeout(self.now() - began) {
                true => self.reply(&name).await,
                false => first,
            }
        });

        let reply = match timeout(ANSWER_WAIT, &mut replying).await {
            Ok(reply) => reply,
            Err(_) => {
                record.send_modify(|record| record.is_silent = true);
                replying.await
            }
        };

        if let Reply::Failure(error) = &reply {
            tracing::warn!(%name, error, "the resolver has failed; the host keeps its last addresses");
        }
        record.send_modify(|record| record.learn(reply, began..self.now()));
    }

    async fn reply(&self, name: &Arc<str>) -> Reply {
        let _thread = self.threads.acquire().await;
        let name = Arc::clone(name);

        let replied = tokio::task::spawn_blocking(move || look_up(&name)).await;
        replied.unwrap_or_else(|error| Reply::Failure(error.to_string()))
    }

    fn now(&self) -> Instant {
        self.clock.now().into_std()
    }
}

/// Asks the resolver of the system. This blocks the thread.
fn look_up(name: &str) -> Reply {
    let hints = AddrInfoHints {
        flags: AI_CANONNAME,
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };

    match getaddrinfo(Some(name), None, Some(hints)) {
        Ok(found) => {
            // Only addresses of other families cannot be read.
            let found: Vec<_> = found.flatten().collect();
            Reply::Addresses {
                addresses: found.iter().map(|one| one.sockaddr.ip().to_canonical()).collect(),
                canonical: found.into_iter().find_map(|one| one.canonname),
            }
        }
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
            Reply::NoName
        }
        Err(error) => Reply::Failure(std::io::Error::from(error).to_string()),
    }
}
