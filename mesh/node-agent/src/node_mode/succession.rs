//! Decides which agent of a node is in charge: the newest one that runs, and preferably one that is not being stopped. So an old
//! agent takes over again if its successor crashes.
//!
//! Each agent locks a file whose name is its rank. The kernel unlocks it when the agent ends.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

#[derive(Debug)]
pub(super) struct Succession {
    folder: PathBuf,
    started: i64,
    own: PathBuf,
    _lock: File,
}

impl Succession {
    pub(super) fn enter(state: &Path) -> io::Result<Self> {
        let folder = state.join("agents");
        fs::create_dir_all(&folder)?;

        // Others would remove a file in the folder that is not locked yet.
        let started = uptime_ns();
        let own = state.join(started.to_string());
        let lock = File::create(&own)?;
        lock.lock()?;
        Ok(Self {
            folder,
            started,
            own,
            _lock: lock,
        })
    }

    pub(super) fn leads(&mut self, is_stopping: bool) -> io::Result<bool> {
        let rank = self
            .folder
            .join(format!("{}-{:020}", u8::from(!is_stopping), self.started));
        if rank != self.own {
            fs::rename(&self.own, &rank)?;
            self.own = rank;
        }

        let mut leads = true;
        for entry in fs::read_dir(&self.folder)? {
            let other = entry?.path();
            match is_running(&other) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                is_running => leads &= !is_running? || other <= self.own,
            }
        }
        Ok(leads)
    }
}

/// Removes the file of an agent that has ended.
fn is_running(agent: &Path) -> io::Result<bool> {
    match File::open(agent)?.try_lock_shared() {
        Ok(()) => fs::remove_file(agent).map(|()| false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// A clock that all containers of the node share.
pub(super) fn uptime_ns() -> i64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_agent_leads_until_it_stops_or_ends() {
        let state = tempfile::tempdir().unwrap();
        let mut old = Succession::enter(state.path()).unwrap();
        assert!(old.leads(false).unwrap());

        let mut new = Succession::enter(state.path()).unwrap();
        assert!(new.leads(false).unwrap() && !old.leads(false).unwrap());
        assert!(!new.leads(true).unwrap() && old.leads(false).unwrap());
        assert!(!old.leads(true).unwrap());

        drop(new);
        assert!(old.leads(true).unwrap());
    }
}
