//! Measures how long it takes until an export is visible in other clusters. Exports are added and removed in all
//! clusters, and the DNS servers of the other clusters are asked for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use tombolo_lab::dns::{self, Response};
use tombolo_lab::layout::Layout;
use tombolo_lab::wide_area::{CLUSTERS, Node};

use crate::clock::{Epoch, micros};
use crate::clusterset::temporary_export;

/// The rate of temporary exports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExportRate {
    /// Interval of new exports. The clusters take turns.
    pub every: Duration,
    /// Lifetime of an export.
    pub life: Duration,
    /// One of this many exports is observed.
    pub watched: usize,
}

impl ExportRate {
    /// Two exports a second, all of them observed. About ten exist at a time.
    pub const STEADY: Self = Self {
        every: Duration::from_millis(500),
        life: Duration::from_secs(5),
        watched: 1,
    };
}

/// Interval of the first queries, which is the precision of the measurement.
const QUERY_INTERVAL: Duration = Duration::from_millis(5);

/// Interval of the queries for a late name, to limit the queries during an outage.
const LATE_QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// A name is late after this time.
const LATE: Duration = Duration::from_secs(1);

/// Timeout for a name.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The expected change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// The name of a new export appears.
    Appears,
    /// The name of a removed export disappears.
    Vanishes,
}

/// A change of an export, as observed in one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportChange {
    /// The expected change.
    pub expected: Expected,
    /// The exporting cluster.
    pub exporter: Node,
    /// The observing cluster.
    pub observer: Node,
    /// When the manifest was written or removed.
    pub at_us: u64,
    /// When the observer's DNS server had the change. None if it did not within [`TIMEOUT`] or before the end of the
    /// story.
    pub seen_us: Option<u64>,
}

/// Adds and removes exports until it is stopped.
#[derive(Debug)]
pub struct Propagation {
    exporter: Arc<Exporter>,
    task: JoinSet<Result<()>>,
}

#[derive(Debug)]
struct Exporter {
    layout: Layout,
    export_rate: ExportRate,
    epoch: Epoch,
    exported: AtomicU64,
    observations: Mutex<Vec<ExportChange>>,
}

impl Propagation {
    /// Starts to add and remove exports.
    pub fn start(layout: Layout, export_rate: ExportRate, epoch: Epoch) -> Self {
        let exporter = Arc::new(Exporter {
            layout,
            export_rate,
            epoch,
            exported: AtomicU64::new(0),
            observations: Mutex::default(),
        });

        Self {
            task: JoinSet::from_iter([Arc::clone(&exporter).run()]),
            exporter,
        }
    }

    /// Stops, and returns all observations. Changes that were not observed yet count as not visible.
    pub fn stop(mut self) -> Result<Vec<ExportChange>> {
        if let Some(failed) = self.task.try_join_next() {
            failed??;
        }
        Ok(self.exporter.observations.lock().clone())
    }

    /// Number of exports until now.
    #[must_use]
    pub fn exported(&self) -> u64 {
        self.exporter.exported.load(Ordering::Relaxed)
    }
}

impl Exporter {
    async fn run(self: Arc<Self>) -> Result<()> {
        let mut ticks = interval(self.export_rate.every);
        let mut exports = JoinSet::new();

        for (number, exporter) in CLUSTERS.into_iter().cycle().enumerate() {
            ticks.tick().await;
            exports.spawn(Arc::clone(&self).export_for_a_while(number, exporter));

            while let Some(ended) = exports.try_join_next() {
                ended??;
            }
        }
        Ok(())
    }

    async fn export_for_a_while(self: Arc<Self>, number: usize, exporter: Node) -> Result<()> {
        let name = format!("temporary-{number}");
        let is_watched = number.is_multiple_of(self.export_rate.watched);
        let observe = |expected| {
            let observers = CLUSTERS
                .into_iter()
                .filter(|node| is_watched && *node != exporter);
            join_all(observers.map(|observer| self.observe(&name, expected, exporter, observer)))
        };

        self.layout.export(exporter, &temporary_export(&name))?;
        self.exported.fetch_add(1, Ordering::Relaxed);

        let withdrawal = async {
            sleep(self.export_rate.life).await;
            self.layout.withdraw(exporter, &name)?;
            observe(Expected::Vanishes).await;
            Ok(())
        };
        tokio::join!(observe(Expected::Appears), withdrawal).1
    }

    async fn observe(&self, name: &str, expected: Expected, exporter: Node, observer: Node) {
        let position = {
            let mut observations = self.observations.lock();
            observations.push(ExportChange {
                expected,
                exporter,
                observer,
                at_us: self.epoch.now_us(),
                seen_us: None,
            });
            observations.len() - 1
        };

        let began = Instant::now();
        while began.elapsed() <= TIMEOUT {
            match (expected, dns::query(observer, name, dns::QUERY_LIMIT).await) {
                (Expected::Appears, Ok(Response::Addresses(_)))
                | (Expected::Vanishes, Ok(Response::Absent)) => {
                    self.observations.lock()[position].seen_us = Some(self.epoch.now_us());
                    return;
                }
                _ if began.elapsed() > LATE => sleep(LATE_QUERY_INTERVAL).await,
                _ => sleep(QUERY_INTERVAL).await,
            }
        }
    }
}

impl ExportChange {
    /// How long the change took. None if it was not observed.
    #[must_use]
    pub fn took_us(&self) -> Option<u64> {
        self.seen_us.map(|seen| seen.saturating_sub(self.at_us))
    }

    /// Whether the observation counts. A change shortly before `end_us` may not have had enough time.
    #[must_use]
    pub fn is_conclusive(&self, end_us: u64) -> bool {
        self.seen_us.is_some() || self.at_us + micros(LATE) * 2 < end_us
    }
}
