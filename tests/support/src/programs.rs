//! Finds the repository and the tested programs, and runs programs in the background.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};

/// These variables point `tombolo` at the user's real clusters, so tests must not inherit them.
const USER_VARIABLES: [&str; 5] = [
    "TOMBOLO_BROKER",
    "TOMBOLO_DATA_DIR",
    "TOMBOLO_IDENTITY",
    "TOMBOLO_TOKEN",
    "KUBECONFIG",
];

/// A command for a `tombolo` program that inherits nothing about the user's own clusterset. Tests must start it in no other way.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in USER_VARIABLES {
        command.env_remove(name);
    }
    command
}

/// The root folder of the repository.
#[must_use]
pub fn repository() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors()
        .nth(2)
        .expect("tests/support is two folders below the root")
        .to_owned()
}

/// The checked-out version, as reported by `git describe`.
///
/// # Errors
/// If git fails.
pub fn commit() -> Result<String> {
    let output = Command::new("git")
        .args(["describe", "--always", "--dirty", "--abbrev=12"])
        .current_dir(repository())
        .output()
        .context("`git` does not start")?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`git describe` failed: {message}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// The path of the tested program: `TOMBOLO_BIN`, or else the one that cargo has built with the tests.
///
/// # Panics
/// If it does not exist.
#[must_use]
pub fn binary() -> PathBuf {
    let path = match std::env::var_os("TOMBOLO_BIN") {
        Some(chosen) => repository().join(chosen),
        None => {
            let own = std::env::current_exe().expect("this program has a path");
            // A program is in the folder of its profile, and a test in `build/PACKAGE/HASH/out` of that folder.
            let depth = if own.parent().is_some_and(|folder| folder.ends_with("out")) {
                5
            } else {
                1
            };
            let profile = own.ancestors().nth(depth).expect("cargo has built it");
            profile.join("tombolo")
        }
    };

    assert!(
        path.is_file(),
        "{} is not built; run `cargo build`",
        path.display()
    );
    path
}

/// A process that is killed on drop.
#[derive(Debug)]
pub struct Running(Child);

impl Running {
    /// Starts `command`.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start(command: &mut Command) -> Self {
        Self(
            command
                .spawn()
                .unwrap_or_else(|error| panic!("{command:?}: {error}")),
        )
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("cannot end {}: {error}", self.0.id());
        }
    }
}

/// The library of Debian's package `libfaketime`, which changes the clock of a process.
#[must_use]
pub fn faketime() -> PathBuf {
    PathBuf::from(format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    ))
}
