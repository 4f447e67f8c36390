//! Ties the identity of a machine to the machine's id.
//!
//! A clone of a machine has the member's key, and would take its calls. But a clone gets a new `/etc/machine-id` at its first boot.
//! So the identity has a copy of the id, and does not work beside another one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tombolo_clusterset::ClusterId;

use super::{Error, IDENTITY_DIR};

/// The copy of the machine's id, in [`IDENTITY_DIR`].
pub const MACHINE_ID_FILE: &str = "machine-id";

/// The id of this machine; see machine-id(5).
const HOST_ID: &str = "/etc/machine-id";

/// Hexadecimal digits of an id.
const ID_LEN: usize = 32;

/// The tie between an identity and the machine on which it runs.
#[derive(Debug)]
pub struct MachineTie {
    file: PathBuf,
    /// None if the machine has no id, like most containers. Nothing is then known about clones.
    own_id: Option<String>,
}

impl MachineTie {
    /// The tie of the identity in `data_dir` to this machine.
    #[must_use]
    pub fn on_host(data_dir: &Path) -> Self {
        Self::new(data_dir, &std::fs::read_to_string(HOST_ID).unwrap_or_default())
    }

    fn new(data_dir: &Path, own_id: &str) -> Self {
        Self {
            file: data_dir.join(IDENTITY_DIR).join(MACHINE_ID_FILE),
            own_id: parse_id(own_id),
        }
    }

    /// Checks that the identity of `cluster` belongs to no other machine.
    ///
    /// # Errors
    /// [`Error::OtherMachine`], or [`Error::MachineId`] if the tie cannot be read.
    pub fn check(&self, cluster: &ClusterId) -> Result<(), Error> {
        match (self.tied_id()?, &self.own_id) {
            (Some(tied), Some(own)) if tied != *own => Err(Error::OtherMachine {
                cluster: cluster.clone(),
                path: self.file.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Like [`Self::check`], but also ties an identity that belongs to no machine yet, such as one of an earlier release.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn claim(&self, cluster: &ClusterId) -> Result<(), Error> {
        self.check(cluster)?;

        if self.tied_id()?.is_none()
            && let Err(error) = self.replace()
        {
            tracing::warn!(%error, "cannot tie the identity to this machine, so a clone could use it");
        }
        Ok(())
    }

    /// Ties the identity to this machine, whichever one had it before.
    ///
    /// # Errors
    /// [`Error::MachineId`]
    pub fn replace(&self) -> Result<(), Error> {
        let written = match &self.own_id {
            Some(id) => std::fs::write(&self.file, format!("{id}\n")),
            None => std::fs::remove_file(&self.file),
        };
        match written {
            // There is no identity, or it has no tie.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            written => written.map_err(|source| self.failed(source)),
        }
    }

    /// A file that a crash has cut short ties nothing, and is written again.
    fn tied_id(&self) -> Result<Option<String>, Error> {
        match std::fs::read_to_string(&self.file) {
            Ok(text) => Ok(parse_id(&text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(self.failed(source)),
        }
    }

    fn failed(&self, source: std::io::Error) -> Error {
        Error::MachineId {
            path: self.file.clone(),
            source,
        }
    }
}

/// An image has an empty file instead of an id, or the word `uninitialized`.
fn parse_id(text: &str) -> Option<String> {
    let id = text.trim();
    (id.len() == ID_LEN && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| id.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: &str = "0123456789abcdef0123456789abcdef\n";
    const CLONE: &str = "fedcba9876543210fedcba9876543210\n";

    #[test]
    fn an_identity_works_only_on_the_first_machine_with_an_id() {
        let data_dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(data_dir.path().join(IDENTITY_DIR)).unwrap();
        let cluster = ClusterId::parse("billing").unwrap();
        let works_on = |id| MachineTie::new(data_dir.path(), id).claim(&cluster).is_ok();

        let starts = ["", ORIGINAL, CLONE, "uninitialized\n", CLONE, ORIGINAL];
        assert_eq!(starts.map(works_on), [true, true, false, true, false, true]);

        std::fs::remove_file(data_dir.path().join(IDENTITY_DIR).join(MACHINE_ID_FILE)).unwrap();
        assert_eq!([CLONE, ORIGINAL].map(works_on), [true, false], "it was moved");

        MachineTie::new(data_dir.path(), ORIGINAL).replace().unwrap();
        assert_eq!(
            [CLONE, ORIGINAL].map(works_on),
            [false, true],
            "it has joined again"
        );
    }
}
