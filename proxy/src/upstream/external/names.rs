//! Addresses of hosts, from the resolver of this machine or pod.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tombolo_daemon::seam::clock::Clock;

/// How long addresses are used before the resolver is asked again. It does not tell their TTL.
const FRESH: Duration = Duration::from_secs(30);

/// The same after a failure.
const FAILED: Duration = Duration::from_secs(5);

/// Time limit of a question. The resolver itself asks again after 5 s (resolv.conf(5)).
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Most names, which come from ServiceEntries. A further one replaces the name that was not used for the longest time.
const NAMES_MAX: usize = 1024;

/// Most addresses of one name that are used.
const ADDRESSES_MAX: usize = 32;

/// The names that are in use.
#[derive(Debug, Default)]
pub(super) struct Names(Mutex<BTreeMap<Arc<str>, Arc<Name>>>);

#[derive(Debug)]
struct Name {
    state: Mutex<State>,
    /// Held while the resolver is asked, so that one question serves all requests.
    asking: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct State {
    /// None: the resolver has not answered yet.
    addresses: Option<Arc<[IpAddr]>>,
    fresh_until: Instant,
    used: Instant,
}

impl Names {
    /// The addresses of `name`. None if they must be [learned](Self::learn) first. Old addresses are used while the resolver is asked
    /// again.
    pub(super) fn get(&self, name: &Arc<str>, clock: &Arc<dyn Clock>) -> Option<Arc<[IpAddr]>> {
        let now = clock.now().into_std();
        let known = self.entry(name, now);
        let (addresses, is_fresh) = {
            let mut state = known.state.lock();
            state.used = now;
            (state.addresses.clone()?, now < state.fresh_until)
        };
        if !is_fresh && let Ok(turn) = Arc::clone(&known.asking).try_lock_owned() {
            let (name, clock) = (Arc::clone(name), Arc::clone(clock));
            tokio::spawn(async move {
                known.ask(&name, clock.as_ref()).await;
                drop(turn);
            });
        }
        Some(addresses)
    }

    /// Waits for the first answer about `name`.
    pub(super) async fn learn(&self, name: &Arc<str>, clock: &Arc<dyn Clock>) {
        let known = self.entry(name, clock.now().into_std());
        let _turn = known.asking.lock().await;
        let is_known = known.state.lock().addresses.is_some();
        if !is_known {
            known.ask(name, clock.as_ref()).await;
        }
    }

    fn entry(&self, name: &Arc<str>, now: Instant) -> Arc<Name> {
        let mut names = self.0.lock();
        if !names.contains_key(name) && names.len() >= NAMES_MAX {
            let oldest = names.iter().min_by_key(|(_, known)| known.state.lock().used);
            if let Some(oldest) = oldest.map(|(name, _)| Arc::clone(name)) {
                names.remove(&oldest);
            }
        }
        let new = || {
            Arc::new(Name {
                state: Mutex::new(State {
                    addresses: None,
                    fresh_until: now,
                    used: now,
                }),
                asking: Arc::default(),
            })
        };
        Arc::clone(names.entry(Arc::clone(name)).or_insert_with(new))
    }

    /// Forgets names that were last used at an old time.
    pub(super) fn sweep(&self, is_old: impl Fn(Instant) -> bool) {
        self.0.lock().retain(|_, name| !is_old(name.state.lock().used));
    }
}

impl Name {
    async fn ask(&self, name: &str, clock: &dyn Clock) {
        let answer = timeout(LOOKUP_TIMEOUT, lookup(name)).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let now = clock.now().into_std();
        let mut state = self.state.lock();
        match answer {
            Ok(addresses) => {
                state.addresses = Some(addresses);
                state.fresh_until = now + FRESH;
            }
            Err(error) => {
                tracing::warn!(%name, %error, "the address of a host is unknown");
                // Old addresses are better than none.
                state.addresses.get_or_insert_default();
                state.fresh_until = now + FAILED;
            }
        }
    }
}

/// The addresses of `name` in the family that the resolver prefers. Pods often have no route for the other one.
async fn lookup(name: &str) -> io::Result<Arc<[IpAddr]>> {
    let found = lookup_host((name, 0)).await?;
    let mut found = found.map(|address| address.ip()).peekable();
    let is_ipv4 = found.peek().is_some_and(IpAddr::is_ipv4);
    let mut addresses: Vec<IpAddr> = found
        .filter(|address| address.is_ipv4() == is_ipv4)
        .take(ADDRESSES_MAX)
        .collect();
    // Many servers change the order with each answer.
    addresses.sort_unstable();
    Ok(addresses.into())
}
