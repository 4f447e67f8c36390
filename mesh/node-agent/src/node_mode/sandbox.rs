//! Finds the network namespace of a pod. Three things must agree, because a process can visit another namespace or make its own:
//! the runtime has mounted the namespace, a process in it has the pod's cgroup, and it has the pod's addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::ifaddrs::getifaddrs;
use rustix::fs::{Mode, OFlags, open, openat};
use tombolo_clusterset::mesh::SIDECAR_UID;
use tombolo_clusterset::mesh::node_mode::{NodePod, NodePods};

use super::PROCESSES;
use super::plan::needs_task;
use super::store::Record;
use crate::namespace::within;
use crate::watch::open_namespace;

/// Longest `resolv.conf`, bytes. Kubernetes allows 2,048 for the search domains.
const RESOLV_CONF_MAX: u64 = 8 << 10;

/// The first record of each pod that needs a task and is in one of `namespaces`, by the inode.
pub(super) async fn find(
    pods: Arc<NodePods>,
    namespaces: BTreeMap<u64, PathBuf>,
) -> io::Result<BTreeMap<u64, Record>> {
    let mut found = BTreeMap::new();
    if !pods.values().any(needs_task) {
        return Ok(found);
    }
    let inodes = namespaces.keys().copied().collect();
    let candidates = tokio::task::spawn_blocking(move || candidates(Path::new(PROCESSES), &pods, &inodes));

    for (inode, record) in candidates.await?? {
        // The pod may have ended meanwhile.
        if let Ok(namespace) = open_namespace(inode, &namespaces[&inode]) {
            let own = within(&namespace, addresses).await??;
            if record.pod.ips.iter().all(|ip| own.contains(ip)) {
                found.insert(inode, record);
            }
        }
    }
    Ok(found)
}

fn candidates(processes: &Path, pods: &NodePods, inodes: &BTreeSet<u64>) -> io::Result<Vec<(u64, Record)>> {
    let owner = |process: &Path| {
        let inode = *inodes.get(&fs::metadata(process.join("ns/net")).ok()?.ino())?;
        let pod = pods.get(&pod_uid(&fs::read_to_string(process.join("cgroup")).ok()?)?)?;
        needs_task(pod).then_some((inode, &pod.uid))
    };

    let mut members: BTreeMap<_, Vec<PathBuf>> = BTreeMap::new();
    for entry in fs::read_dir(processes)? {
        let process = entry?.path();
        if let Some(owner) = owner(&process) {
            members.entry(owner).or_default().push(process);
        }
    }

    Ok(members
        .into_iter()
        .filter_map(|((inode, uid), processes)| Some((inode, record(&pods[uid], &processes)?)))
        .collect())
}

/// The UID in the outermost cgroup of a pod. The driver systemd writes `_` for `-`.
fn pod_uid(cgroups: &str) -> Option<String> {
    const LENGTH: usize = 36;

    cgroups.split("pod").skip(1).find_map(|rest| {
        let uid = rest.get(..LENGTH)?.replace('_', "-");
        uid.bytes()
            .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
            .then_some(uid)
    })
}

/// None until a process has the file of the resolver.
fn record(pod: &NodePod, processes: &[PathBuf]) -> Option<Record> {
    let has_reserved_user = |process: &PathBuf| {
        let status = fs::read_to_string(process.join("status")).unwrap_or_default();
        status.contains(&format!("\nUid:\t{SIDECAR_UID}\t"))
    };
    // The init container has that user too.
    let is_refused = !pod.has_init_container && processes.iter().any(has_reserved_user);

    Some(Record {
        pod: pod.clone(),
        resolv_conf: processes.iter().find_map(|process| resolv_conf(process).ok())?,
        refusal: is_refused.then(|| format!("a process runs as user {SIDECAR_UID}, which the proxy needs")),
        ..Record::default()
    })
}

/// The pod controls its files, so no link is followed and only a regular file is opened.
fn resolv_conf(process: &Path) -> io::Result<String> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let folder = open(process.join("root/etc"), flags | OFlags::DIRECTORY, Mode::empty())?;
    let file = File::from(openat(folder, "resolv.conf", flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let reading = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = open(
        format!("/proc/self/fd/{}", file.as_raw_fd()),
        reading,
        Mode::empty(),
    )?;
    io::read_to_string(File::from(opened).take(RESOLV_CONF_MAX))
}

fn addresses() -> nix::Result<BTreeSet<IpAddr>> {
    let all = getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or(address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    Ok(all.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outermost_cgroup_names_the_pod() {
        let uid = "0f3c2a51-7b1e-4c55-9d3e-5a6b7c8d9e0f";
        for cgroups in [
            format!("4:cpu:/kubepods/burstable/pod{uid}/9ab4"),
            format!(
                "0::/../../kubepods-besteffort.slice/kubepods-besteffort-pod{}.slice/crio-9ab4.scope",
                uid.replace('-', "_")
            ),
            format!(
                "0::/kubepods/pod{uid}/9ab4/kubepods/pod{}/77",
                uid.replace('0', "1")
            ),
        ] {
            assert_eq!(pod_uid(&cgroups).as_deref(), Some(uid), "{cgroups}");
        }
        assert_eq!(pod_uid("0::/system.slice/containerd.service"), None);
    }

    #[test]
    fn links_of_a_pod_are_not_followed() {
        let process = tempfile::tempdir().unwrap();
        let folder = process.path().join("root/etc");
        let file = folder.join("resolv.conf");
        fs::create_dir_all(&folder).unwrap();
        fs::write(&file, "search shop").unwrap();

        for path in [file, folder] {
            assert_eq!(resolv_conf(process.path()).unwrap(), "search shop");
            let moved = process.path().join("elsewhere");
            fs::rename(&path, &moved).unwrap();
            std::os::unix::fs::symlink(&moved, &path).unwrap();
            assert!(resolv_conf(process.path()).is_err(), "{path:?}");

            fs::remove_file(&path).unwrap();
            fs::rename(&moved, &path).unwrap();
        }
    }
}
