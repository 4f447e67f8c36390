//! The first start of a broker.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tempfile::TempDir;
use tombolo_daemon::Seams;
use tombolo_daemon::seam::disk::{Disk, HostDisk, RandomAccess, Work};
use tombolo_test_seams::TestAddresses;

use crate::harness::{Node, admin_page, config, eventually};

/// The time of a write to the log. It is longer than a heartbeat, after which a broker checks its readiness.
const WRITE_TIME: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct SlowDisk;

#[tokio::test]
async fn the_first_broker_is_ready_only_when_the_clusterset_exists() {
    let directory = TempDir::new().unwrap();
    let seams = Seams {
        disk: Arc::new(SlowDisk),
        ..Seams::host()
    };
    let node = Node::start_with(config(directory.path(), TestAddresses::claim(), 1, true), seams);
    let admin = node.config.admin;

    eventually(|| admin_page(admin, "/readyz")).await;

    let state = admin_page(admin, "/state").await.unwrap();
    let state: serde_json::Value = serde_json::from_str(&state).unwrap();
    assert!(state["incarnation"].as_u64().unwrap() > 0, "{state}");
    node.stop().await;
}

impl Disk for SlowDisk {
    fn append<'a>(&'a self, path: &'a Path, bytes: Vec<u8>) -> BoxFuture<'a, io::Result<()>> {
        HostDisk.append(path, bytes)
    }

    fn read<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        HostDisk.read(path)
    }

    fn write_atomic<'a>(&'a self, path: &'a Path, bytes: Vec<u8>) -> BoxFuture<'a, io::Result<()>> {
        HostDisk.write_atomic(path, bytes)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        HostDisk.remove(path)
    }

    fn list<'a>(&'a self, directory: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        HostDisk.list(directory)
    }

    fn create_dir_all<'a>(&'a self, directory: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        HostDisk.create_dir_all(directory)
    }

    fn open<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Box<dyn RandomAccess>>> {
        HostDisk.open(path)
    }

    fn run(&self, work: Work) -> BoxFuture<'static, io::Result<()>> {
        let delay = tokio::time::sleep(WRITE_TIME);
        delay.then(move |()| HostDisk.run(work)).boxed()
    }
}
