//! Limits the unsent bytes in each socket of a pod. The pod loses its network when its applications have ended, with all bytes
//! that wait for its proxy or in it. With the limit, a write waits instead. Bytes on their way do not count.

use std::fs::{self, File};
use std::io;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::namespace::within;

const SETTING: &str = "/proc/sys/net/ipv4/tcp_notsent_lowat";
const UNLIMITED: u32 = u32::MAX;
const LIMIT: u32 = 64 << 10;

const NONE: Option<&str> = None;

/// Sets or removes the limit. A value that the pod has chosen stays.
pub(super) async fn limit(namespace: &File, is_limited: bool) -> io::Result<()> {
    let (old, new) = if is_limited {
        (UNLIMITED, LIMIT)
    } else {
        (LIMIT, UNLIMITED)
    };

    within(namespace, move || {
        if fs::read_to_string(SETTING)?.trim() != old.to_string() {
            return Ok(());
        }

        // The runtime has made `/proc/sys` read-only. The new mount ends with this thread.
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
        mount(Some("proc"), "/proc", Some("proc"), MsFlags::empty(), NONE)?;
        fs::write(SETTING, new.to_string())
    })
    .await?
}
