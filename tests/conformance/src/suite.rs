//! The conformance suite: a Go module of the MCS API repository. `suite/go.mod` pins its version. Ginkgo, its test framework,
//! runs several specs at once: they mostly wait, and each has a namespace of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tombolo_test_support::go::Source;

/// Path of a compiled suite, which is then not built.
const SUITE_VARIABLE: &str = "MCS_CONFORMANCE_SUITE";

/// File name of the suite. Ginkgo requires this extension.
const SUITE_FILE: &str = "mcs-conformance.test";

/// Ginkgo's own report. That of the suite has only the first line of each failure.
const DETAILS_FILE: &str = "ginkgo.json";

/// Number of specs that run at once. With more, the suite's pods start too late on two processors.
const PROCESSES: u8 = 3;

/// The compiled suite, and Ginkgo's command.
#[derive(Debug)]
pub struct Suite {
    binary: PathBuf,
    ginkgo: PathBuf,
}

impl Suite {
    /// Returns the suite from `MCS_CONFORMANCE_SUITE`. If the variable is not set, builds and caches the pinned version.
    ///
    /// # Errors
    /// If it cannot be built.
    pub fn get() -> Result<Self> {
        let source = |name, package: &str, is_test| Source {
            name,
            folder: Path::new(env!("CARGO_MANIFEST_DIR")).join("suite"),
            package: package.to_owned(),
            linker_flags: "-s -w".to_owned(),
            is_test,
        };
        let binary = match std::env::var_os(SUITE_VARIABLE) {
            Some(given) => PathBuf::from(given)
                .canonicalize()
                .with_context(|| format!("{SUITE_VARIABLE} names no file"))?,
            None => source(SUITE_FILE, ".", true).binary()?,
        };
        Ok(Self {
            binary,
            ginkgo: source("ginkgo", "github.com/onsi/ginkgo/v2/ginkgo", false).binary()?,
        })
    }

    /// Runs all specs. The suite writes `report.yaml` and `report.html` to `folder`; these contain the failures.
    ///
    /// # Errors
    /// If it cannot be started, or writes no report.
    pub(crate) fn run(
        &self,
        kubeconfig: &Path,
        contexts: &[&str],
        version: &str,
        folder: &Path,
    ) -> Result<()> {
        fs::create_dir_all(folder)?;
        let report = folder.join("report.yaml");
        if report.exists() {
            // Removes the report of an earlier run.
            fs::remove_file(&report)?;
        }
        // Ginkgo runs the suite in the folder of this file, and the suite writes its report there.
        let suite = folder.join(SUITE_FILE);
        if suite.is_symlink() {
            fs::remove_file(&suite)?;
        }
        std::os::unix::fs::symlink(&self.binary, &suite)?;
        let status = Command::new(&self.ginkgo)
            .current_dir(folder)
            .args([
                "-v",
                "--no-color",
                &format!("--json-report={DETAILS_FILE}"),
                &format!("--procs={PROCESSES}"),
                SUITE_FILE,
                "--",
            ])
            .arg(format!("--kubeconfig={}", kubeconfig.display()))
            .arg(format!("--contexts={}", contexts.join(",")))
            .args(["--organization=Tombolo", "--project=Tombolo"])
            .arg(format!("--version={version}"))
            .status()
            .context("starting the suite")?;
        anyhow::ensure!(report.is_file(), "the suite wrote no report ({status})");
        let details: serde_json::Value = serde_json::from_slice(&fs::read(folder.join(DETAILS_FILE))?)?;
        let specs = details[0]["SpecReports"].as_array().into_iter().flatten();
        for message in specs.filter_map(|spec| spec["Failure"]["Message"].as_str()) {
            println!("{message}");
        }
        Ok(())
    }
}
