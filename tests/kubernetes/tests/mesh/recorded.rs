//! Programs that run beside a test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::NamedTempFile;
use tombolo_bed::Cluster;
use tombolo_test_support::Running;
use tombolo_test_support::go::Source;

/// A running program, and what it has printed.
pub(crate) struct RecordedProcess {
    _process: Running,
    output: NamedTempFile,
}

impl RecordedProcess {
    pub(crate) fn start(command: &mut Command) -> Self {
        let output = NamedTempFile::new().expect("a file");
        Self {
            _process: Running::start(command.stdout(output.reopen().expect("a file"))),
            output,
        }
    }

    pub(crate) fn text(&self) -> String {
        fs::read_to_string(&self.output).expect("readable")
    }
}

/// Builds the program that applies manifests with the library of Flux.
pub(crate) fn reconciler() -> PathBuf {
    let source = Source {
        name: "reconciler",
        folder: Path::new(env!("CARGO_MANIFEST_DIR")).join("go/reconciler"),
        package: ".".to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };
    source.binary().expect("the program is built")
}

/// Applies `file` every 20 s.
pub(crate) fn reconcile(program: &Path, cluster: &Cluster, file: &Path, namespace: &str) -> RecordedProcess {
    let mut command = Command::new(program);
    command
        .arg(file)
        .args([namespace, "20s"])
        .env("KUBECONFIG", cluster.plane().kubeconfig());
    RecordedProcess::start(&mut command)
}
