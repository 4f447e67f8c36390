//! The kernel, disk and clock of each node. Preloaded libraries imitate them, and files tell these their state.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use tombolo_test_support::faketime;

use super::Lab;
use crate::command;
use crate::layout::put;
use crate::wide_area::{CLUSTERS, GROUP, Node};

const PRELOAD: &str = "preload.so";

/// The state of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// It works.
    Working,
    /// No sync returns.
    Hanging,
    /// Each sync fails.
    Full,
}

impl Lab {
    /// Changes the disk of all processes of `node`.
    pub fn set_disk(&self, node: Node, disk: Disk) -> Result<()> {
        put(&self.state_file(node, "disk"), &format!("{disk:?}"))
    }

    /// Sets the offset of the wall clock of `node`, such as `+10m`. It applies within a second.
    pub fn set_clock(&self, node: Node, offset: &str) -> Result<()> {
        ensure!(self.clusterset.has_clocks, "the clusterset needs `has_clocks`");
        put(&self.state_file(node, "clock"), offset)
    }

    pub(super) fn build_preload(&self) -> Result<()> {
        let library = self.layout.root.join(PRELOAD);
        let options = [
            "-std=gnu23",
            "-shared",
            "-fPIC",
            "-xc",
            "-",
            "-o",
            &library.to_string_lossy(),
        ];

        command::with_input("cc", &options, include_str!("../preload.c")).map(drop)
    }

    pub(super) fn prepare_machines(&self) -> Result<()> {
        self.clusterset.kernel.probe()?;

        if self.clusterset.has_clocks {
            let library = faketime();
            ensure!(
                library.is_file(),
                "{} is missing; `make tools` installs it",
                library.display()
            );

            for node in CLUSTERS.into_iter().chain(GROUP) {
                self.set_clock(node, "+0")?;
            }
        }
        Ok(())
    }

    /// A static program ignores the library, and would run on this machine's kernel.
    pub(super) fn check_preload(&self) -> Result<()> {
        for ((node, role), pid) in self.fleet.pids() {
            let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
            ensure!(
                maps.contains(PRELOAD),
                "the {role} of {} has not loaded {PRELOAD}; is it linked statically?",
                node.name
            );
        }
        Ok(())
    }

    pub(super) fn environment(&self, node: Node) -> Vec<(&'static str, OsString)> {
        let mut variables = Vec::from_iter(self.clusterset.kernel.variables().map(|name| (name, "1".into())));
        variables.push(("LAB_DISK", self.state_file(node, "disk").into()));
        let mut libraries = OsString::from(self.layout.root.join(PRELOAD));

        if self.clusterset.has_clocks {
            libraries.extend([":".into(), faketime().into_os_string()]);
            variables.extend([
                ("FAKETIME_TIMESTAMP_FILE", self.state_file(node, "clock").into()),
                ("FAKETIME_CACHE_DURATION", "1".into()),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
                ("NO_FAKE_STAT", "1".into()),
            ]);
        }

        variables.push(("LD_PRELOAD", libraries));
        variables
    }

    fn state_file(&self, node: Node, device: &str) -> PathBuf {
        self.layout.root.join(format!("{}.{device}", node.name))
    }
}
