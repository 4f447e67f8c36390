//! Tests of the complete agent with real sockets, real files and a fake broker.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests fail by panicking, and may read the clock"
)]

mod broker;
mod drills;
mod identity;
mod local;
mod platform;
mod restore;
mod site;
mod sync;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use broker::FakeBroker;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tombolo_clusterset::{ClusterId, Label, Lease, Locality, ServiceKey, Snapshot};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_discovery::config::{DirectorySection, PlatformSection};
use tombolo_discovery::{Config, Error, JoinArgs, JoinError, Section, Source, join};
use tombolo_test_seams::{ManualClock, count_only_idle_time};
use tombolo_wire::local::{ClusterSite, DrillFeed, FileLayout, Interest, SnapshotFeed, connect_uds};
use tombolo_wire::v1;
use tombolo_wire::v1::agent_client::AgentClient;
use tombolo_wire::v1::entry::Entry;

use crate::site::*;

const WAIT: Duration = Duration::from_secs(60);
