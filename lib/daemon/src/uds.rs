//! Unix sockets that only the same user can connect to, at paths of any length.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, fchmod};
use rustix::net::{SocketAddrUnix, bind, listen as start_listening};
use socket2::{Domain, Type};
use tokio::net::{UnixListener, UnixStream};

/// Longest path that fits `sun_path` with its terminating zero byte (unix(7)).
const MAX_PATH_BYTES: usize = 107;

/// Connections that may wait for `accept`. An operator runs only a few commands at once.
const BACKLOG: i32 = 128;

/// Why a socket could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum UdsError {
    /// Another process uses the socket.
    #[error("another process answers on {}; stop it or choose another path", .path.display())]
    InUse {
        /// The path.
        path: PathBuf,
    },
    /// Another file has this path.
    #[error("{} exists and is not a socket; move it away or choose another path", .path.display())]
    NotASocket {
        /// The path.
        path: PathBuf,
    },
    /// The socket could not be created.
    #[error("cannot listen on {}: {source}; check that its directory exists and that this user may write to it", .path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

/// A listening socket. Its file is removed when it is dropped.
#[derive(Debug)]
pub struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

/// Connects to the socket at `path`.
pub async fn connect(path: &Path) -> io::Result<UnixStream> {
    let address = ShortPath::to(path)?;
    UnixStream::connect(&address.path).await
}

/// A path of at most [`MAX_PATH_BYTES`] to a socket. A longer one leads through an open descriptor of the socket's folder.
struct ShortPath {
    path: PathBuf,
    /// The path is valid while this descriptor is open.
    _folder: Option<OwnedFd>,
}

impl ShortPath {
    fn to(path: &Path) -> io::Result<Self> {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        if path.as_os_str().len() <= MAX_PATH_BYTES {
            return Ok(Self {
                path: path.to_owned(),
                _folder: None,
            });
        }
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        #[cfg(target_os = "linux")]
        let flags = flags | OFlags::PATH;
        let folder = rustix::fs::open(folder, flags, Mode::empty())?;
        Ok(Self {
            path: Path::new("/proc/self/fd")
                .join(folder.as_raw_fd().to_string())
                .join(name),
            _folder: Some(folder),
        })
    }
}

/// Listens on `path` with mode 0600. Replaces the socket of a dead process, but not one that answers.
pub async fn listen(path: &Path) -> Result<Socket, UdsError> {
    remove_stale(path).await?;
    let listener = open(path).map_err(|source| UdsError::Io {
        path: path.to_owned(),
        source,
    })?;
    Ok(Socket {
        listener,
        path: path.to_owned(),
    })
}

impl Socket {
    /// The next connection. Cancel-safe.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        self.listener.accept().await.map(|(stream, _)| stream)
    }

    /// The path of the socket.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(path = %self.path.display(), %error, "socket file was already removed");
        }
    }
}

async fn remove_stale(path: &Path) -> Result<(), UdsError> {
    let path_buf = || path.to_owned();
    let io = |source| UdsError::Io {
        path: path.to_owned(),
        source,
    };
    let kind = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io(error)),
    };
    if !kind.is_socket() {
        return Err(UdsError::NotASocket { path: path_buf() });
    }
    match connect(path).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path).map_err(io),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        // A process that accepts the connection, or is too busy to (`EAGAIN`), is alive.
        Ok(_) => Err(UdsError::InUse { path: path_buf() }),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(UdsError::InUse { path: path_buf() }),
        Err(error) => Err(io(error)),
    }
}

/// Sets the mode before the file exists, so that other users can never connect.
fn open(path: &Path) -> io::Result<UnixListener> {
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    let address = ShortPath::to(path)?;
    bind(&socket, &SocketAddrUnix::new(&address.path)?)?;
    start_listening(&socket, BACKLOG)?;
    UnixListener::from_std(OwnedFd::from(socket).into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn only_the_owner_can_connect_and_the_file_is_removed() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("admin.sock");
        let socket = listen(&path).await.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        connect(&path).await.unwrap().write_all(b"hi").await.unwrap();
        let mut received = Vec::new();
        socket
            .accept()
            .await
            .unwrap()
            .read_to_end(&mut received)
            .await
            .unwrap();
        assert_eq!(received, b"hi");
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_dead_socket_is_replaced_and_a_live_one_is_not() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("admin.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "the standard library leaves the file behind");
        let _alive = listen(&path).await.unwrap();
        let error = listen(&path).await.unwrap_err();
        assert!(matches!(error, UdsError::InUse { .. }), "{error}");
        UnixStream::connect(&path).await.unwrap();
    }

    #[tokio::test]
    async fn other_files_are_not_replaced() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("notes.txt");
        fs::write(&path, "keep me").unwrap();
        let error = listen(&path).await.unwrap_err();
        assert!(matches!(error, UdsError::NotASocket { .. }), "{error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "keep me");
    }

    #[tokio::test]
    async fn folder_can_be_deep() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("x".repeat(120)).join("y".repeat(200));
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join("admin.sock");
        let socket = listen(&path).await.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let (client, server) = tokio::join!(connect(&path), socket.accept());
        client.unwrap().write_all(b"hi").await.unwrap();
        let mut received = Vec::new();
        server.unwrap().read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"hi");
        let error = listen(&path).await.unwrap_err();
        assert!(matches!(error, UdsError::InUse { .. }), "{error}");
        drop(socket);
        assert!(!path.exists());
    }
}
