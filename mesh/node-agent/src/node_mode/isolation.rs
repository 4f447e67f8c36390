//! The first steps of a proxy. All proxies of a node have the same user, so each one hides the others and the node from itself
//! before it gives up its privileges.

use std::net::TcpListener;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_no_new_privs;
use nix::unistd::{setgid, setgroups, setsid, setuid};
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::net::UnixStream;
use tombolo_clusterset::mesh::SIDECAR_UID;

use super::store::STATE_MAX;
use super::{STATE, listeners};
use crate::watch::MOUNTS;

const NONE: Option<&str> = None;

/// What a proxy has got from its node agent.
#[derive(Debug)]
pub struct Inheritance {
    /// The listeners in the pod.
    pub listeners: Vec<TcpListener>,
    /// The connection to the node agent.
    pub control: UnixStream,
    /// The file with the ticket. The file `labels` is beside it.
    pub token: PathBuf,
    /// The directory for certificate and snapshot.
    pub state: PathBuf,
}

/// Leaves this process with the image, the folder `files` and no capability. It must not have a second thread yet.
///
/// # Errors
/// The node agent has not started this process, or a security module forbids mounts.
pub async fn enter(files: &Path) -> io::Result<Inheritance> {
    if std::process::id() != 1 || fs::read_dir("/proc/self/task")?.count() != 1 {
        return Err(io::Error::other("only the node agent can start a proxy"));
    }
    let control = UnixStream::from_std(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let listeners = listeners::receive(&control).await?;

    replace_mounts(files)?;
    // A signal to its process group would reach the other proxies.
    setsid()?;
    let size = Some(STATE_MAX);
    setrlimit(
        Resource::Fsize,
        Rlimit {
            current: size,
            maximum: size,
        },
    )?;
    set_no_new_privs()?;
    setgroups(&[])?;
    setgid(SIDECAR_UID.into())?;
    setuid(SIDECAR_UID.into())?;

    Ok(Inheritance {
        listeners: listeners.into_iter().map(TcpListener::from).collect(),
        control,
        token: Path::new(STATE).join("token"),
        state: Path::new(STATE).join("state"),
    })
}

fn replace_mounts(files: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    std::env::set_current_dir("/")?;

    let mounts = fs::read_to_string(MOUNTS)?;
    let mut points: Vec<&str> = mounts.lines().filter_map(|line| line.split(' ').nth(4)).collect();
    points.sort_unstable();
    for point in points
        .into_iter()
        .filter(|point| !Path::new(STATE).starts_with(point))
    {
        match umount2(point, MntFlags::MNT_DETACH) {
            // It has gone with its parent.
            Ok(()) | Err(Errno::ENOENT | Errno::EINVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }

    let bind = |from: &Path, to: &str| mount(Some(from), to, NONE, MsFlags::MS_BIND, NONE);
    bind(&files.join("resolv.conf"), "/etc/resolv.conf")?;
    bind(&files.join("hosts"), "/etc/hosts")?;
    // This covers the folders of all other pods.
    bind(files, STATE)?;

    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    Ok(mount(Some("proc"), "/proc", Some("proc"), flags, NONE)?)
}
