//! Live requests for `tombolo tap`. A request never waits for a reader.

use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tombolo_clusterset::ServiceKey;

use crate::entry::Entry;

/// The path at which a sidecar takes a [`Filter`] as the query, and answers with a line for each [`TapEvent`] call.
pub const PATH: &str = "/tap";

/// Most readers of one sidecar.
const TAPS_MAX: usize = 8;

/// Most calls that wait for one reader. Further ones are skipped, and the reader gets their number.
const WAITING_MAX: usize = 256;

/// The calls that a reader wants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Filter {
    /// The called service.
    pub service: ServiceKey,
    /// The status.
    pub status: Option<Statuses>,
    /// The method.
    pub method: Option<String>,
    /// The beginning of the path.
    pub path: Option<String>,
    /// The shortest duration.
    pub slower_than_ms: Option<f64>,
}

/// A status such as `404`, or a class such as `5xx`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Statuses(String);

impl FromStr for Statuses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        match lower.as_bytes() {
            [b'1'..=b'5', b'x', b'x'] | [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'] => Ok(Self(lower)),
            _ => Err("use a status such as 404, or a class such as 5xx".to_owned()),
        }
    }
}

impl TryFrom<String> for Statuses {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl Filter {
    fn holds(&self, entry: &Entry<'_>, gateway: Option<&ServiceKey>) -> bool {
        let has_status = |Statuses(wanted): &Statuses| {
            entry
                .status
                .is_some_and(|status| status.to_string().starts_with(wanted.trim_end_matches('x')))
        };
        [entry.service.as_ref(), gateway].contains(&Some(&self.service))
            && self.status.as_ref().is_none_or(has_status)
            && self
                .method
                .as_ref()
                .is_none_or(|method| method.eq_ignore_ascii_case(&entry.method))
            && self.path.as_ref().is_none_or(|path| entry.path.starts_with(path))
            && self.slower_than_ms.is_none_or(|least| entry.duration_ms >= least)
    }
}

/// What a reader gets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TapEvent {
    /// Calls before this one that the reader was too slow for.
    pub skipped: u64,
    /// The call.
    pub entry: Entry<'static>,
}

#[derive(Debug)]
struct Tap {
    filter: Filter,
    reader: mpsc::Sender<TapEvent>,
    skipped: u64,
}

/// The readers of one sidecar.
#[derive(Debug, Default)]
pub struct Taps {
    all: Mutex<Vec<Tap>>,
    are_open: AtomicBool,
}

impl Taps {
    /// Adds a reader, until the result is dropped.
    ///
    /// # Errors
    /// There are too many readers.
    pub fn open(&self, filter: Filter) -> Result<mpsc::Receiver<TapEvent>, String> {
        let mut all = self.all.lock();
        all.retain(|tap| !tap.reader.is_closed());
        if all.len() >= TAPS_MAX {
            return Err(format!("{TAPS_MAX} others tap this sidecar; try again later"));
        }
        let (reader, calls) = mpsc::channel(WAITING_MAX);
        all.push(Tap {
            filter,
            reader,
            skipped: 0,
        });
        self.are_open.store(true, Ordering::Relaxed);
        Ok(calls)
    }

    /// Whether there may be a reader.
    #[must_use]
    pub fn are_open(&self) -> bool {
        self.are_open.load(Ordering::Relaxed)
    }

    pub(crate) fn offer(&self, entry: &Entry<'_>, gateway: Option<&ServiceKey>) {
        if !self.are_open() {
            return;
        }
        let mut all = self.all.lock();
        all.retain(|tap| !tap.reader.is_closed());
        self.are_open.store(!all.is_empty(), Ordering::Relaxed);
        for tap in all.iter_mut().filter(|tap| tap.filter.holds(entry, gateway)) {
            match tap.reader.try_reserve() {
                Ok(place) => place.send(TapEvent {
                    skipped: std::mem::take(&mut tap.skipped),
                    entry: entry.clone().into_owned(),
                }),
                Err(_) => tap.skipped += 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::{MEASURED, details, inbound, observer, outbound};

    fn filter(mut fields: serde_json::Value) -> Filter {
        fields["service"] = "shop/web".into();
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn a_reader_gets_the_calls_that_it_wants() {
        let observer = observer();
        let details = details("/cart/1");
        for (fields, is_wanted) in [
            (json!({}), true),
            (
                json!({ "status": "5XX", "method": "get", "path": "/cart", "slower_than_ms": 2 }),
                true,
            ),
            (json!({ "status": "503" }), true),
            (json!({ "status": "4xx" }), false),
            (json!({ "method": "PUT" }), false),
            (json!({ "path": "/pay" }), false),
            (json!({ "slower_than_ms": 3 }), false),
        ] {
            let calls = observer.taps.open(filter(fields.clone())).unwrap();
            for labels in [inbound(), outbound()] {
                observer.show(&labels, &MEASURED, details.clone(), None, None);
            }
            assert_eq!(calls.len(), usize::from(is_wanted), "{fields}");
        }
        observer.show(&inbound(), &MEASURED, details.clone(), None, None);
        assert!(!observer.taps.are_open());
    }

    #[test]
    fn a_slow_reader_learns_what_it_missed() {
        let observer = observer();
        let details = details("/");
        let mut readers: Vec<_> = std::iter::from_fn(|| observer.taps.open(filter(json!({}))).ok()).collect();
        assert_eq!(readers.len(), TAPS_MAX);
        let call = || observer.show(&inbound(), &MEASURED, details.clone(), None, None);
        (0..WAITING_MAX + 7).for_each(|_| call());
        while readers[0].try_recv().is_ok() {}
        call();
        assert_eq!(readers[0].try_recv().unwrap().skipped, 7);
    }
}
