//! Test doubles for the host's clock, disk and network. Tests put them into [`tombolo_daemon::Seams`].

mod addresses;
mod clocks;
mod disk;
mod idle_time;
mod network;

pub use addresses::TestAddresses;
pub use clocks::{ManualClock, PausedClock};
pub use disk::MemoryDisk;
pub use idle_time::count_only_idle_time;
pub use network::FaultyNetwork;
