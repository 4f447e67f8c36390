//! An operator's shell with `tombolo`, `kubectl` and `helm`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use tempfile::TempDir;
use tombolo_bed::{Program, Testbed};
use tombolo_test_support::binary;

pub(crate) struct Operator<'a> {
    pub(crate) testbed: &'a Testbed,
    /// The working folder.
    pub(crate) folder: TempDir,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(testbed: &'a Testbed) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        Self { testbed, folder }
    }

    /// Returns the standard output.
    #[track_caller]
    pub(crate) fn succeeds(&self, script: &str) -> String {
        let output = self.shell(script);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("{printed}{}", String::from_utf8_lossy(&output.stderr));

        assert!(output.status.success(), "{script}");
        printed
    }

    pub(crate) fn shell(&self, script: &str) -> Output {
        self.command(script).output().expect("the shell runs")
    }

    pub(crate) fn command(&self, script: &str) -> Command {
        let programs = [Program::Kubectl, Program::Helm].map(|program| program.path().expect("the program"));
        let tombolo = fs::canonicalize(binary()).expect("the binary exists");
        let folders = programs
            .iter()
            .chain([&tombolo])
            .filter_map(|program| program.parent());

        let inherited = env::var_os("PATH").unwrap_or_default();
        let folders: Vec<PathBuf> = folders
            .map(Path::to_owned)
            .chain(env::split_paths(&inherited))
            .collect();

        let mut command = Command::new("timeout");
        command
            .args(["900", "bash", "-euo", "pipefail", "-c", script])
            .current_dir(self.folder.path())
            .env("PATH", env::join_paths(folders).expect("a path"))
            .env("KUBECONFIG", self.testbed.kubeconfig())
            .env("TOMBOLO_IDENTITY", "tombolo-operator/operator");
        command
    }
}
