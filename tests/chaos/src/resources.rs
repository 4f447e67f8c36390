//! The resource use of the processes: memory, file descriptors and disk.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::AbortHandle;
use tokio::time::interval;
use tombolo_lab::fleet::{Fleet, Id, Role};
use tombolo_lab::layout::Layout;

use crate::clock::Epoch;
use crate::outcome::Check;
use crate::trend::{Flat, Trend};

/// Interval of the readings.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// Allowed growth of memory. mimalloc keeps pages per thread and releases them late.
const MEMORY_FLAT: Flat = Flat {
    noise: 4096.0,
    part: 0.1,
};

/// Allowed growth of file descriptors, for reconnects and running requests.
const DESCRIPTORS_FLAT: Flat = Flat {
    noise: 16.0,
    part: 0.1,
};

/// Allowed growth of disk use. The log grows until it is purged, and its file keeps its size.
const DISK_FLAT: Flat = Flat {
    noise: 4096.0,
    part: 0.1,
};

/// One reading of one process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Reading {
    /// The time.
    pub at_us: u64,
    /// Resident memory, KiB.
    pub rss_kib: u64,
    /// Open file descriptors.
    pub descriptors: u64,
    /// Disk use of the data directory, KiB. None if another role reports the same directory.
    pub disk_kib: Option<u64>,
}

/// All readings of one process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// `gateway of gke-us-central1`.
    pub process: String,
    /// Whether it was restarted on purpose.
    pub restarted: bool,
    /// The readings in order of time.
    pub readings: Vec<Reading>,
}

impl Series {
    fn over_time(&self, of: impl Fn(&Reading) -> Option<u64>) -> Vec<(f64, f64)> {
        let point = |reading: &Reading| Some((reading.at_us as f64, of(reading)? as f64));
        self.readings.iter().filter_map(point).collect()
    }

    /// Checks that no resource grows.
    #[must_use]
    pub fn checks(&self) -> Vec<Check> {
        let table = [
            (
                "memory",
                "KiB",
                self.over_time(|reading| Some(reading.rss_kib)),
                MEMORY_FLAT,
            ),
            (
                "file descriptors",
                "",
                self.over_time(|reading| Some(reading.descriptors)),
                DESCRIPTORS_FLAT,
            ),
            (
                "disk",
                "KiB",
                self.over_time(|reading| reading.disk_kib),
                DISK_FLAT,
            ),
        ];
        let checked = table
            .into_iter()
            .filter(|(_, _, readings, _)| !readings.is_empty());
        checked
            .map(|(what, unit, readings, flat)| {
                let trend = Trend::of(&readings);
                Check {
                    what: format!("{what} of the {} does not grow", self.process),
                    holds: trend.is_some_and(|trend| trend.is_flat(flat)),
                    found: trend.map_or("too few readings".to_owned(), |Trend { growth, median }| {
                        format!("{growth:+.0} {unit} after the warm-up, median {median:.0} {unit}")
                    }),
                }
            })
            .collect()
    }
}

type Readings = Arc<Mutex<BTreeMap<Id, Vec<Reading>>>>;

/// Reads the resource use until it is dropped.
#[derive(Debug)]
pub struct Meter {
    readings: Readings,
    began_us: u64,
    task: AbortHandle,
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Meter {
    /// Starts the readings.
    #[must_use]
    pub fn start(fleet: Fleet, layout: Layout, epoch: Epoch) -> Self {
        let readings = Readings::default();
        let recorded = Arc::clone(&readings);
        let task = tokio::spawn(async move {
            let mut ticks = interval(READ_INTERVAL);
            loop {
                ticks.tick().await;
                let at_us = epoch.now_us();
                for (id, pid) in fleet.pids() {
                    // The process may have exited meanwhile.
                    if let Ok(reading) = read(id, pid, &layout, at_us) {
                        recorded.lock().entry(id).or_default().push(reading);
                    }
                }
            }
        });
        Self {
            readings,
            began_us: epoch.now_us(),
            task: task.abort_handle(),
        }
    }

    /// Checks that each process of `fleet` has at least half of the expected readings.
    #[must_use]
    pub fn was_read(&self, fleet: &Fleet, now_us: u64) -> Check {
        let readings = self.readings.lock();
        let expected = (now_us - self.began_us) / READ_INTERVAL.as_micros() as u64;
        let missing = fleet.pids().into_keys().filter_map(|id| {
            let read = readings.get(&id).map_or(0, Vec::len) as u64;
            (read * 2 < expected).then(|| format!("{} of {}: {read} of {expected} times", id.1, id.0.name))
        });
        let missing: Vec<String> = missing.collect();
        Check {
            what: "every process has enough readings".to_owned(),
            holds: missing.is_empty() && expected > 0,
            found: if missing.is_empty() {
                format!("{} processes, {expected} times", readings.len())
            } else {
                missing.join(", ")
            },
        }
    }

    /// All readings until now. `restarted` are the processes that the story restarts.
    #[must_use]
    pub fn so_far(&self, restarted: &[Id]) -> Vec<Series> {
        let readings = self.readings.lock();
        let series = readings.iter().map(|(id, readings)| Series {
            process: format!("{} of {}", id.1, id.0.name),
            restarted: restarted.contains(id),
            readings: readings.clone(),
        });
        series.collect()
    }
}

fn read((node, role): Id, pid: u32, layout: &Layout, at_us: u64) -> Result<Reading> {
    Ok(Reading {
        at_us,
        rss_kib: memory_kib(pid, "VmRSS:")?,
        descriptors: fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64,
        disk_kib: match role {
            Role::Broker | Role::Agent => Some(disk_kib(&layout.data(node))),
            _ => None,
        },
    })
}

/// A figure of a process's memory, such as `VmRSS:`.
pub(crate) fn memory_kib(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));

    Ok(line
        .context("the process has no memory")?
        .trim_end_matches("kB")
        .trim()
        .parse()?)
}

/// Disk use of a folder. Files that are removed meanwhile do not count.
fn disk_kib(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_kib(&entry.path()),
        // `st_blocks` is in units of 512 bytes.
        Ok(metadata) => metadata.blocks() / 2,
        Err(_) => 0,
    };
    entries.map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(rss: impl Fn(u64) -> u64) -> Series {
        let reading = |at: u64| Reading {
            at_us: at * 5_000_000,
            rss_kib: rss(at),
            descriptors: 40,
            disk_kib: None,
        };
        Series {
            process: "gateway of here".to_owned(),
            restarted: false,
            readings: (0..200).map(reading).collect(),
        }
    }

    #[test]
    fn growth_is_found_and_a_plateau_is_allowed() {
        let holds = |series: &Series| -> Vec<bool> {
            let checks = series.checks();
            assert_eq!(checks.len(), 2, "another role reports the disk");
            checks.iter().map(|check| check.holds).collect()
        };
        assert_eq!(holds(&series(|at| 30_000 + 400 * at.min(40))), [true, true]);
        assert_eq!(holds(&series(|at| 30_000 + 100 * at)), [false, true]);
    }

    #[test]
    fn disk_use_is_the_sum_of_the_files() {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("inner");
        fs::create_dir(&inner).unwrap();
        assert_eq!(disk_kib(folder.path()), 0);
        fs::write(inner.join("file"), vec![1; 64 * 1024]).unwrap();
        assert_eq!(disk_kib(folder.path()), 64);
    }
}
