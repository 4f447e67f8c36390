//! Interface to the host's disk.

mod host;
mod random;
pub mod steps;

use std::fmt::Debug;
use std::io;
use std::path::Path;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

pub use host::HostDisk;
pub use random::RandomAccess;

/// Blocking work.
pub type Work = Box<dyn FnOnce() + Send>;

/// Small files that survive a crash. Each file has one writer. Errors contain the path. Only the owner can read the
/// files.
pub trait Disk: Send + Sync + Debug {
    /// Reads the whole file. [`io::ErrorKind::NotFound`] if there is none.
    fn read<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Vec<u8>>>;

    /// Replaces the whole file. After a crash it has either the old or the new bytes, never a mix. Once this returns
    /// `Ok`, it has the new ones.
    fn write_atomic<'a>(&'a self, path: &'a Path, bytes: Vec<u8>) -> BoxFuture<'a, io::Result<()>>;

    /// Appends to the file, which is created if missing. The bytes are durable once this returns `Ok`. After a crash
    /// before that, any prefix of `bytes` may remain, so records need a length and a checksum.
    fn append<'a>(&'a self, path: &'a Path, bytes: Vec<u8>) -> BoxFuture<'a, io::Result<()>>;

    /// Removes the file durably. A missing file is no error.
    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>>;

    /// Names of the files in `directory`, sorted, without temporary files of an interrupted [`Disk::write_atomic`].
    fn list<'a>(&'a self, directory: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>>;

    /// Creates `directory` and all its parents.
    fn create_dir_all<'a>(&'a self, directory: &'a Path) -> BoxFuture<'a, io::Result<()>>;

    /// Opens the file at `path` for random access, for a store that orders its own writes and syncs. The file is
    /// created durably if missing. No other process may have it open.
    fn open<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Box<dyn RandomAccess>>>;

    /// Runs blocking or long work on another thread. The work completes even if the returned future is dropped.
    fn run(&self, work: Work) -> BoxFuture<'static, io::Result<()>>;
}

impl dyn Disk + '_ {
    /// Runs `work` with [`Disk::run`] and returns its result.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        // The receiver may have been dropped.
        self.run(Box::new(move || drop(done.send(work())))).await?;
        result.await.map_err(io::Error::other)
    }
}
