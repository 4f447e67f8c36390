//! Files of the memory disk with random access. After a crash, any part of the unsynced writes may remain.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_daemon::seam::disk::{RandomAccess, steps};

use super::{State, not_found};

/// Size of an atomic disk write, bytes. A longer write may be interrupted between sectors.
const SECTOR: usize = 512;

/// A file as the process sees it, its state at the last sync, and the changes since.
#[derive(Debug, Default)]
pub(super) struct Sectors {
    seen: Vec<u8>,
    durable: Vec<u8>,
    changes: Vec<Change>,
}

#[derive(Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Self::Length(len) => to.resize(*len, 0),
            Self::Write(at, bytes) => {
                let end = at + bytes.len();
                if to.len() < end {
                    to.resize(end, 0);
                }
                to[*at..end].copy_from_slice(bytes);
            }
        }
    }
}

impl Sectors {
    fn change(&mut self, change: Change) {
        change.apply(&mut self.seen);
        self.changes.push(change);
    }

    fn sync(&mut self) {
        for change in self.changes.drain(..) {
            change.apply(&mut self.durable);
        }
    }

    /// Simulates a crash. `kept(len)` tells how many of the first `len` sectors of an unsynced write have reached the
    /// disk.
    pub(super) fn crash(&mut self, kept: impl Fn(usize) -> usize) {
        for change in self.changes.drain(..) {
            match change {
                Change::Length(_) if kept(1) == 1 => change.apply(&mut self.durable),
                Change::Length(_) => {}
                Change::Write(at, mut bytes) => {
                    let sectors = bytes.len().div_ceil(SECTOR);
                    let kept = kept(sectors) * SECTOR;
                    bytes.truncate(kept);
                    if kept > 0 {
                        Change::Write(at, bytes).apply(&mut self.durable);
                    }
                }
            }
        }
        self.seen.clone_from(&self.durable);
    }
}

/// An open file, which is invalid after a crash.
#[derive(Debug)]
pub(super) struct Handle {
    state: Arc<Mutex<State>>,
    path: PathBuf,
    crashes: u64,
}

impl Handle {
    pub(super) fn open(state: &Arc<Mutex<State>>, path: &Path) -> io::Result<Self> {
        let mut locked = state.lock();
        locked.step(path)?;
        if !locked.directories.contains(steps::parent(path)) {
            return Err(not_found(steps::parent(path)));
        }
        locked.open.entry(path.to_owned()).or_default();
        Ok(Self {
            state: Arc::clone(state),
            path: path.to_owned(),
            crashes: locked.crashes,
        })
    }

    /// Accesses the file in one step, which may fail because of a simulated power failure.
    fn with<T>(&self, work: impl FnOnce(&mut Sectors) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.lock();
        if state.crashes != self.crashes {
            return Err(io::Error::other(format!(
                "{}: was opened before the crash",
                self.path.display()
            )));
        }
        state.step(&self.path)?;
        let file = state.open.get_mut(&self.path);
        work(file.ok_or_else(|| not_found(&self.path))?)
    }
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}

impl RandomAccess for Handle {
    fn size(&self) -> io::Result<u64> {
        self.with(|file| Ok(file.seen.len() as u64))
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let at = position(offset)?;
        self.with(|file| {
            let found = at.checked_add(out.len()).and_then(|end| file.seen.get(at..end));
            out.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let at = position(offset)?;
        self.with(|file| {
            file.change(Change::Write(at, bytes.to_vec()));
            Ok(())
        })
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        let len = position(size)?;
        self.with(|file| {
            file.change(Change::Length(len));
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|file| {
            file.sync();
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use tombolo_daemon::seam::disk::Disk;

    use super::*;
    use crate::MemoryDisk;

    const PATH: &str = "/log";

    async fn open(disk: &MemoryDisk) -> Box<dyn RandomAccess> {
        disk.open(Path::new(PATH)).await.unwrap()
    }

    fn content(file: &dyn RandomAccess) -> Vec<u8> {
        let mut found = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        file.read_at(0, &mut found).unwrap();
        found
    }

    #[tokio::test]
    async fn synced_data_survives_and_the_rest_may_be_partial() {
        let old = vec![1; 4 * SECTOR];
        let new = vec![2; 2 * SECTOR];
        let mut found = std::collections::BTreeSet::new();
        for seed in 0..64 {
            let disk = MemoryDisk::new();
            let file = open(&disk).await;
            file.write_at(0, &old).unwrap();
            file.sync().unwrap();
            file.write_at(SECTOR as u64, &new).unwrap();
            disk.crash_torn(&mut StdRng::seed_from_u64(seed));
            let sectors: Vec<u8> = content(open(&disk).await.as_ref())
                .chunks(SECTOR)
                .map(|sector| sector[0])
                .collect();
            found.insert(sectors);
        }
        let expected = [vec![1, 1, 1, 1], vec![1, 2, 1, 1], vec![1, 2, 2, 1]];
        assert_eq!(found, expected.into_iter().collect());
    }

    #[tokio::test]
    async fn a_crash_can_undo_unsynced_writes() {
        let disk = MemoryDisk::new();
        let file = open(&disk).await;
        file.set_size(3).unwrap();
        file.sync().unwrap();
        file.write_at(1, b"lost").unwrap();
        disk.crash();
        assert_eq!(content(open(&disk).await.as_ref()), [0, 0, 0]);
        assert!(file.sync().is_err(), "the file was opened before the crash");
    }

    #[tokio::test]
    async fn reads_past_the_end_fail() {
        let disk = MemoryDisk::new();
        let file = open(&disk).await;
        file.write_at(2, b"ab").unwrap();
        assert_eq!(content(file.as_ref()), b"\0\0ab");
        let error = file.read_at(3, &mut [0; 2]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(disk.list(Path::new("/")).await.unwrap(), ["log"]);
    }

    #[tokio::test]
    async fn the_power_can_fail_between_two_writes() {
        let disk = MemoryDisk::new();
        let file = open(&disk).await;
        disk.fail_after(1);
        file.write_at(0, b"first").unwrap();
        assert!(disk.has_failed());
        file.write_at(0, b"other").unwrap_err();
    }
}
