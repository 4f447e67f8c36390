//! Limits for the number of requests to an application.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tombolo_traffic::Request;
use tombolo_traffic::model::{RateKey, RateLimit};

use crate::codec::message::RequestHead;

/// Most different keys of one limit. At more, requests of new keys share one limit, so that random headers cannot fill the memory.
const KEYS_MAX: usize = 20_000;

/// Shortest time between two searches for unused keys. Each search visits all keys.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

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

#[derive(Debug, Default)]
struct Keys {
    /// For each key, the time until which it has used its share.
    used: HashMap<u64, Instant>,
    swept: Option<Instant>,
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

    /// Whether `other` is the same limit, so that its state can be kept.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.limit == other.limit && self.interval == other.interval
    }

    /// Counts a request. An error tells when the next one is allowed.
    pub(crate) fn admit(
        &self,
        request: &RequestHead,
        caller: &str,
        address: &str,
        now: Instant,
    ) -> Result<(), Duration> {
        let mut hasher = DefaultHasher::new();
        for key in &self.limit.by {
            match key {
                RateKey::Caller => caller.hash(&mut hasher),
                RateKey::Address => address.hash(&mut hasher),
                RateKey::Path => request.path().hash(&mut hasher),
                RateKey::Header(name) => request.header(name).hash(&mut hasher),
            }
        }
        let Keys { used, swept } = &mut *self.keys.lock();
        if used.len() >= KEYS_MAX && swept.is_none_or(|swept| now >= swept + SWEEP_EVERY) {
            *swept = Some(now);
            used.retain(|_, until| *until > now);
        }
        let key = match used.len() >= KEYS_MAX && !used.contains_key(&hasher.finish()) {
            true => 0,
            false => hasher.finish(),
        };
        let until = used.entry(key).or_insert(now);
        let start = (*until).max(now);
        let ahead = start.saturating_duration_since(now);
        if ahead > self.tolerance {
            return Err(ahead - self.tolerance);
        }
        *until = start + self.interval;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::h1::head::{Search, take_request};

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
        }
    }

    #[test]
    fn a_burst_is_allowed_and_then_one_request_per_interval() {
        let mut now = Instant::now();
        let limiter = Limiter::new(limit(Vec::new()), 2);
        let admitted = |now| {
            (0..20)
                .filter(|_| limiter.admit(&request("a"), "", "", now).is_ok())
                .count()
        };
        assert_eq!(admitted(now), 2, "half of the burst");
        now += Duration::from_millis(200);
        assert_eq!(admitted(now), 1, "half of the rate");
        assert_eq!(
            limiter.admit(&request("a"), "", "", now),
            Err(Duration::from_millis(200))
        );
        now += Duration::from_secs(10);
        assert_eq!(admitted(now), 2);
    }

    #[test]
    fn keys_have_their_own_limits_until_there_are_too_many() {
        let now = Instant::now();
        let limiter = Limiter::new(limit(vec![RateKey::Header("x-user".into())]), 4);
        assert!(limiter.admit(&request("a"), "", "", now).is_ok());
        assert!(limiter.admit(&request("a"), "", "", now).is_err());
        for user in 0..KEYS_MAX {
            let _ = limiter.admit(&request(&user.to_string()), "", "", now);
        }
        assert!(limiter.keys.lock().used.len() <= KEYS_MAX + 1);
        assert!(limiter.admit(&request("new"), "", "", now).is_err());

        let keys_after = |time| {
            assert!(limiter.admit(&request("new"), "", "", now + time).is_ok());
            limiter.keys.lock().used.len()
        };
        assert!(
            keys_after(SWEEP_EVERY / 2) >= KEYS_MAX,
            "not each request searches"
        );
        assert_eq!(keys_after(SWEEP_EVERY), 1);
    }
}
