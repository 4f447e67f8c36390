//! Counts calls by their labels. The table has a limit, and forgets series that are idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::{Mutex, RwLock};
use tombolo_clusterset::mesh::edges::{Durations, Traffic};

use crate::call::{Labels, Measurements};
use crate::workload::Workload;

/// Upper bounds of the buckets for the sizes of bodies, bytes.
pub(crate) const SIZE_BOUNDS: [f64; 4] = [1e3, 1e4, 1e5, 1e6];

/// A series is dropped after this time without calls, seconds. Queries over the last ten minutes still see its last value.
const IDLE_SECONDS: u64 = 900;

/// Sizes of bodies, or the bytes of connections in one direction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sizes {
    pub(crate) buckets: [u64; SIZE_BOUNDS.len() + 1],
    pub(crate) bytes: u64,
}

impl Sizes {
    fn count(&mut self, bytes: u64) {
        self.buckets[SIZE_BOUNDS.partition_point(|bound| *bound < bytes as f64)] += 1;
        self.bytes += bytes;
    }

    fn add(&mut self, other: &Self) {
        add_each(&mut self.buckets, &other.buckets);
        self.bytes += other.bytes;
    }
}

/// Everything that a series has counted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    /// Requests that have ended, or connections that were opened.
    pub(crate) calls: u64,
    pub(crate) closed: u64,
    pub(crate) durations: Durations,
    pub(crate) took_ms: f64,
    pub(crate) requests: Sizes,
    pub(crate) responses: Sizes,
}

impl Totals {
    pub(crate) fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.closed += other.closed;
        add_each(&mut self.durations.0, &other.durations.0);
        self.took_ms += other.took_ms;
        self.requests.add(&other.requests);
        self.responses.add(&other.responses);
    }
}

fn add_each(sums: &mut [u64], others: &[u64]) {
    sums.iter_mut().zip(others).for_each(|(sum, other)| *sum += other);
}

#[derive(Debug, Default)]
struct Counts {
    totals: Totals,
    /// What [`Table::drain`] has not returned yet.
    fresh: Traffic,
    /// When the last calls were drained, seconds since the Unix epoch.
    active_unix: u64,
}

impl Counts {
    fn carried(&mut self, bytes: u64, is_other_zone: bool) {
        self.fresh.bytes += bytes;
        self.fresh.bytes_between_zones += if is_other_zone { bytes } else { 0 };
    }
}

type Series = Arc<Mutex<Counts>>;

/// The series of one process.
#[derive(Debug)]
pub(crate) struct Table {
    series: RwLock<HashMap<Labels, Series>>,
    max: usize,
    /// Calls that found no place for their labels.
    pub(crate) above_limit: AtomicU64,
}

/// Counts the bytes of a connection while it is open.
#[derive(Debug)]
pub struct Connection {
    series: Series,
    is_other_zone: bool,
}

impl Connection {
    /// Counts bytes from and to the client.
    pub fn carried(&self, from_client: u64, to_client: u64) {
        let mut counts = self.series.lock();
        counts.totals.requests.bytes += from_client;
        counts.totals.responses.bytes += to_client;
        counts.carried(from_client + to_client, self.is_other_zone);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.series.lock().totals.closed += 1;
    }
}

impl Table {
    /// A table with `max` series. Further calls keep only their direction, protocol and class of status.
    pub(crate) fn new(max: usize) -> Self {
        Self {
            series: RwLock::default(),
            max,
            above_limit: AtomicU64::default(),
        }
    }

    /// Counts a request that has ended.
    pub(crate) fn request(&self, labels: &Labels, measured: &Measurements) {
        let series = self.series(labels);
        let mut counts = series.lock();
        let Counts { totals, fresh, .. } = &mut *counts;
        totals.calls += 1;
        totals.durations.count(measured.took);
        totals.took_ms += measured.took.as_secs_f64() * 1e3;
        totals.requests.count(measured.request_bytes);
        totals.responses.count(measured.response_bytes);
        fresh.requests += 1;
        fresh.errors += u64::from(labels.is_failure());
        fresh.durations.count(measured.took);
        counts.carried(
            measured.request_bytes + measured.response_bytes,
            measured.is_other_zone,
        );
    }

    /// Counts a connection that begins.
    pub(crate) fn connection(&self, labels: &Labels, is_other_zone: bool) -> Connection {
        let series = self.series(labels);
        {
            let mut counts = series.lock();
            counts.totals.calls += 1;
            counts.fresh.connections += 1;
            counts.fresh.errors += u64::from(labels.is_failure());
        }
        Connection {
            series,
            is_other_zone,
        }
    }

    /// Counts the end of `connection` with other labels than its start.
    pub(crate) fn close_as(&self, mut connection: Connection, labels: &Labels) {
        connection.series = self.series(labels);
    }

    fn series(&self, labels: &Labels) -> Series {
        if let Some(known) = self.series.read().get(labels) {
            return Arc::clone(known);
        }

        let mut all = self.series.write();
        let labels = match all.len() < self.max || all.contains_key(labels) {
            true => Labels {
                // The header is a part of a large buffer, and comes from another process.
                peer: Workload::of_header(&labels.peer)
                    .map_or_else(Bytes::new, |_| Bytes::copy_from_slice(&labels.peer)),
                ..labels.clone()
            },
            false => {
                self.above_limit.fetch_add(1, Ordering::Relaxed);
                Labels {
                    direction: labels.direction,
                    protocol: labels.protocol,
                    status: labels.status / 100 * 100,
                    ..Labels::default()
                }
            }
        };
        Arc::clone(all.entry(labels).or_default())
    }

    /// Returns the traffic since the last call, and drops idle series.
    pub(crate) fn drain(&self, now_unix: u64) -> Vec<(Labels, Traffic)> {
        let mut drained = Vec::new();
        self.series.write().retain(|labels, series| {
            let mut counts = series.lock();
            if counts.fresh != Traffic::default() {
                drained.push((labels.clone(), std::mem::take(&mut counts.fresh)));
                counts.active_unix = now_unix;
            }
            let is_in_use = Arc::strong_count(series) > 1;
            is_in_use || now_unix < counts.active_unix + IDLE_SECONDS
        });
        drained
    }

    pub(crate) fn totals(&self) -> Vec<(Labels, Totals)> {
        let all = self.series.read();
        all.iter()
            .map(|(labels, series)| (labels.clone(), series.lock().totals))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Protocol;
    use crate::fixtures::{MEASURED, outbound};

    #[test]
    fn calls_above_the_limit_keep_their_class_of_status() {
        let table = Table::new(2);
        for status in [200, 201, 502, 503, 200] {
            table.request(&Labels { status, ..outbound() }, &MEASURED);
        }
        let mut found: Vec<_> = table
            .totals()
            .iter()
            .map(|(labels, totals)| (labels.status, labels.service.is_some(), totals.calls))
            .collect();
        found.sort_unstable();
        assert_eq!(found, [(200, true, 2), (201, true, 1), (500, false, 2)]);
    }

    #[test]
    fn invalid_names_of_peers_share_a_series() {
        let table = Table::new(100);
        for peer in ["<a>", "<b>", ""] {
            table.request(
                &Labels {
                    peer: peer.into(),
                    ..outbound()
                },
                &MEASURED,
            );
        }
        assert_eq!(table.totals().len(), 1);
    }

    #[test]
    fn idle_series_are_dropped_unless_a_connection_is_open() {
        let table = Table::new(10);
        table.request(&outbound(), &MEASURED);
        let open = table.connection(
            &Labels {
                protocol: Protocol::Tcp,
                ..outbound()
            },
            true,
        );
        assert_eq!(table.drain(100).len(), 2);
        assert_eq!(
            (table.drain(99 + IDLE_SECONDS).len(), table.totals().len()),
            (0, 2)
        );
        assert_eq!(
            (table.drain(100 + IDLE_SECONDS).len(), table.totals().len()),
            (0, 1)
        );
        open.carried(3, 4);
        drop(open);
        let (_, traffic) = table.drain(2_000).remove(0);
        assert_eq!(
            (traffic.connections, traffic.bytes, traffic.bytes_between_zones),
            (0, 7, 7)
        );
        table.drain(2_000 + IDLE_SECONDS);
        assert!(table.totals().is_empty());
    }
}
