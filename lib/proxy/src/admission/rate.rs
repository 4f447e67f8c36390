//! Limits for the number of requests.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tombolo_traffic::Request;
use tombolo_traffic::model::{RateKey, RateLimit};

use crate::codec::message::RequestHead;
use crate::http::answer::{self, LocalResponse};

/// Why a call is refused.
pub(crate) const REACHED: &str = "the rate limit of the service is reached";

/// Maximum number of different keys of one limit. At more, requests of new keys share one limit, so that
/// random headers cannot fill the memory.
const KEYS_MAX: usize = 20_000;

/// Unused keys that each request removes. It adds at most one, so they do not pile up.
const REMOVED_MAX: usize = 2;

/// One limit and how far it is used (GCRA, the algorithm of ATM's policing).
#[derive(Debug)]
pub(crate) struct Limiter {
    limit: RateLimit,
    /// Time that each request uses up.
    interval: Duration,
    /// So much time may be used up in advance.
    tolerance: Duration,
    keys: Mutex<Keys>,
}

/// Who sends a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender<'s> {
    /// Its SPIFFE id.
    pub(crate) name: Option<&'s str>,
    pub(crate) address: IpAddr,
    /// What it counts as: its address, or its network.
    pub(crate) source: IpAddr,
}

#[derive(Debug, Default)]
struct Keys {
    /// For each key, the time until which it has used its share.
    used: BTreeMap<u64, Instant>,
    /// The same, by that time.
    by_time: BTreeSet<(Instant, u64)>,
}

/// What a request would use of one limit. The limit stays locked meanwhile.
struct Share<'l> {
    keys: MutexGuard<'l, Keys>,
    key: u64,
    /// With the request, the key has used its share until then.
    until: Instant,
    /// Zero if the limit allows the request now.
    wait: Duration,
}

/// Counts a request against each of `limiters`. An error is the answer to it.
pub(crate) fn count<'l>(
    limiters: impl IntoIterator<Item = &'l Arc<Limiter>>,
    head: &RequestHead,
    sender: Sender<'_>,
    now: Instant,
) -> Result<(), Box<LocalResponse>> {
    admit(limiters, Some(head), sender, now).map_err(|wait| {
        let mut answer = answer::error(head, 429, REACHED);
        let seconds = wait.as_secs_f64().ceil();
        answer.head.headers.set("retry-after", format!("{seconds}"));
        answer.into()
    })
}

/// Counts a request against all `limiters`, or against none. An error tells when all allow the next one.
/// Without a `request`, it counts a connection, which has neither path nor headers.
///
/// It locks all limiters at once. So they must be in the order of [`continued`].
pub(crate) fn admit<'l>(
    limiters: impl IntoIterator<Item = &'l Arc<Limiter>>,
    request: Option<&RequestHead>,
    sender: Sender<'_>,
    now: Instant,
) -> Result<(), Duration> {
    let mut shares: Vec<Share<'_>> = limiters
        .into_iter()
        .filter_map(|limiter| limiter.share(request, sender, now))
        .collect();

    let wait = shares.iter().map(|share| share.wait).max().unwrap_or_default();
    if !wait.is_zero() {
        return Err(wait);
    }

    for share in &mut shares {
        share.keys.set(share.key, share.until);
    }
    Ok(())
}

/// The limiters `new`, each once. Those that are also among `old` go on counting.
///
/// They are sorted by address. So requests lock them in one order, also while a policy changes.
pub(crate) fn continued(new: impl IntoIterator<Item = Limiter>, old: &[Arc<Limiter>]) -> Vec<Arc<Limiter>> {
    let mut all: Vec<Arc<Limiter>> = Vec::new();
    for new in new {
        if !all.iter().any(|other| other.is(&new)) {
            let same = old.iter().find(|old| old.is(&new)).cloned();
            all.push(same.unwrap_or_else(|| Arc::new(new)));
        }
    }

    all.sort_by_key(Arc::as_ptr);
    all
}

impl Limiter {
    /// `endpoints`: the number of ready endpoints, among which a limit for the whole service is divided.
    pub(crate) fn new(limit: RateLimit, endpoints: usize) -> Self {
        let parts = match limit.whole_service {
            true => u32::try_from(endpoints.max(1)).unwrap_or(u32::MAX),
            false => 1,
        };
        let interval = limit.per / limit.requests.max(1) * parts;
        let burst = (limit.burst / parts).max(1);

        Self {
            interval,
            tolerance: interval * (burst - 1),
            limit,
            keys: Mutex::default(),
        }
    }

    /// Whether the limit depends only on the sender, and not on the content of its requests.
    pub(crate) fn is_by_sender(&self) -> bool {
        matches!(self.limit.by[..], [RateKey::Address | RateKey::Caller])
    }

    fn is(&self, other: &Self) -> bool {
        self.limit == other.limit && self.interval == other.interval
    }

    /// None if the sender is exempt.
    fn share(&self, request: Option<&RequestHead>, sender: Sender<'_>, now: Instant) -> Option<Share<'_>> {
        let address = sender.address.to_canonical();
        if self.limit.exempt.iter().any(|range| range.contains(&address)) {
            return None;
        }

        let mut hasher = DefaultHasher::new();
        for key in &self.limit.by {
            match key {
                RateKey::Caller => sender.name.ok_or(sender.source).hash(&mut hasher),
                RateKey::Address => sender.source.hash(&mut hasher),
                RateKey::Path => request.map(Request::path).hash(&mut hasher),
                RateKey::Header(name) => request.and_then(|head| head.header(name)).hash(&mut hasher),
            }
        }

        let mut keys = self.keys.lock();
        keys.remove_unused(now);

        let key = match keys.used.len() >= KEYS_MAX && !keys.used.contains_key(&hasher.finish()) {
            true => 0,
            false => hasher.finish(),
        };
        let start = keys.used.get(&key).map_or(now, |until| now.max(*until));

        Some(Share {
            keys,
            key,
            until: start + self.interval,
            wait: start
                .saturating_duration_since(now)
                .saturating_sub(self.tolerance),
        })
    }
}

impl Keys {
    fn remove_unused(&mut self, now: Instant) {
        for _ in 0..REMOVED_MAX {
            let Some(&(_, key)) = self.by_time.first().filter(|(until, _)| *until <= now) else {
                return;
            };
            self.by_time.pop_first();
            self.used.remove(&key);
        }
    }

    fn set(&mut self, key: u64, until: Instant) {
        if let Some(before) = self.used.insert(key, until) {
            self.by_time.remove(&(before, key));
        }
        self.by_time.insert((until, key));
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::h1::head::{Search, take_request};

    const SENDER: Sender<'_> = Sender {
        name: None,
        address: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
        source: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
    };

    fn request(user: &str) -> RequestHead {
        let text = format!("GET / HTTP/1.1\r\nHost: a\r\nX-User: {user}\r\n\r\n");
        let taken = take_request(&mut BytesMut::from(text.as_bytes()), &mut Search::default());
        taken.unwrap().unwrap().0
    }

    fn limit(by: Vec<RateKey>) -> RateLimit {
        RateLimit {
            requests: 10,
            per: Duration::from_secs(1),
            burst: 4,
            by,
            whole_service: true,
            exempt: Vec::new(),
        }
    }

    #[test]
    fn a_burst_is_allowed_and_then_one_request_per_interval() {
        let mut now = Instant::now();
        let limiter = Arc::new(Limiter::new(limit(Vec::new()), 2));
        let admitted = |now| {
            (0..20)
                .filter(|_| admit([&limiter], Some(&request("a")), SENDER, now).is_ok())
                .count()
        };
        assert_eq!(admitted(now), 2, "half of the burst");
        now += Duration::from_millis(200);
        assert_eq!(admitted(now), 1, "half of the rate");
        assert_eq!(
            admit([&limiter], Some(&request("a")), SENDER, now),
            Err(Duration::from_millis(200))
        );
        now += Duration::from_secs(10);
        assert_eq!(admitted(now), 2);
    }

    #[test]
    fn keys_have_their_own_limits_until_there_are_too_many() {
        let now = Instant::now();
        let limiter = Arc::new(Limiter::new(limit(vec![RateKey::Header("x-user".into())]), 4));
        assert!(admit([&limiter], Some(&request("a")), SENDER, now).is_ok());
        assert!(admit([&limiter], Some(&request("a")), SENDER, now).is_err());
        for user in 0..KEYS_MAX {
            let _ = admit([&limiter], Some(&request(&user.to_string())), SENDER, now);
        }
        assert!(limiter.keys.lock().used.len() <= KEYS_MAX + 1);
        assert!(admit([&limiter], Some(&request("new")), SENDER, now).is_err());

        let later = now + Duration::from_secs(1);
        assert!(admit([&limiter], Some(&request("new")), SENDER, later).is_ok());
        assert_eq!(
            limiter.keys.lock().used.len(),
            KEYS_MAX,
            "one request removes few keys"
        );
        for _ in 0..KEYS_MAX / REMOVED_MAX {
            assert!(admit([&limiter], Some(&request("new")), SENDER, later).is_err());
        }
        let keys = limiter.keys.lock();
        assert_eq!((keys.used.len(), keys.by_time.len()), (1, 1));
    }

    #[test]
    fn a_refused_request_uses_up_no_other_limit() {
        let now = Instant::now();
        let of_all = Arc::new(Limiter::new(limit(Vec::new()), 1));
        let of_user = Arc::new(Limiter::new(limit(vec![RateKey::Header("x-user".into())]), 4));
        let passes = |user| admit([&of_all, &of_user], Some(&request(user)), SENDER, now).is_ok();

        assert_eq!(["a"; 5].map(passes), [true, false, false, false, false]);
        assert_eq!(["b", "c", "d", "e"].map(passes), [true, true, true, false]);
    }
}
