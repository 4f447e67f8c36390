//! Crash-safe file operations as sequences of steps, shared by the host's disk and that of tests.
//!
//! `rename` is atomic (POSIX), but not durable before an `fsync`, and neither are the bytes of a file. So the order is:
//! sync the file, rename it, sync the directory.

use std::io;
use std::path::{Path, PathBuf};

/// The primitive steps of a file system.
pub trait Steps {
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// Appends to a file. Returns whether it was created.
    fn extend(&self, path: &Path, bytes: &[u8]) -> io::Result<bool>;
    fn sync_file(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn unlink(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, directory: &Path) -> io::Result<()>;
}

/// Replaces a file. A crash leaves the old or the new one.
pub fn write_atomic(steps: &impl Steps, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path)?;
    steps.write(&temporary, bytes)?;
    steps.sync_file(&temporary)?;
    steps.rename(&temporary, path)?;
    steps.sync_dir(parent(path))
}

/// Appends to a file durably, and creates it if necessary.
pub fn append(steps: &impl Steps, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let created = steps.extend(path, bytes)?;
    steps.sync_file(path)?;
    if created {
        steps.sync_dir(parent(path))
    } else {
        Ok(())
    }
}

/// Removes a file durably. A missing one is no error.
pub fn remove(steps: &impl Steps, path: &Path) -> io::Result<()> {
    match steps.unlink(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => steps.sync_dir(parent(path)),
    }
}

const TEMPORARY_SUFFIX: &str = ".new";

/// Whether `name` is a temporary file of [`write_atomic`].
pub fn is_temporary(name: &str) -> bool {
    name.starts_with('.') && name.ends_with(TEMPORARY_SUFFIX)
}

/// The temporary path is in the same directory, because a rename cannot cross file systems. It is always the same, so
/// that files from a crash are overwritten and do not accumulate.
fn temporary_path(path: &Path) -> io::Result<PathBuf> {
    let name = path.file_name().ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{} has no file name", path.display()),
        )
    })?;
    let mut temporary = std::ffi::OsString::from(".");
    temporary.push(name);
    temporary.push(TEMPORARY_SUFFIX);
    Ok(path.with_file_name(temporary))
}

/// The directory of `path`, or `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
