//! Answers the pod of one network namespace.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{self, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_capture::load_once;
use tombolo_clusterset::mesh::SIDECAR_UID;

use crate::namespace::within;
use crate::protocol::{Answer, MESSAGE_MAX, PROXY_REQUEST, SOCKET, decode, may_ask};

/// Time limit for reading a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause after each connection. It limits the work that one pod can cause.
const PAUSE: Duration = Duration::from_millis(100);

/// How long one connection waits for a proxy. The pod then asks again.
const PROXY_TIMEOUT: Duration = Duration::from_secs(8);

/// The inodes of the namespaces whose pods in node mode may start. None without node mode.
pub(crate) type Cleared = Option<watch::Receiver<BTreeSet<u64>>>;

/// The socket in one namespace. The namespace and its interfaces exist as long as this does.
#[derive(Debug)]
pub(crate) struct Server {
    name: String,
    namespace: File,
    listener: UnixListener,
    cleared: Cleared,
}

impl Server {
    pub(crate) async fn bind(name: String, namespace: File, cleared: Cleared) -> io::Result<Self> {
        let bind = || net::UnixListener::bind_addr(&SocketAddr::from_abstract_name(SOCKET)?);
        let listener = within(&namespace, bind).await??;
        listener.set_nonblocking(true)?;
        Ok(Self {
            name,
            namespace,
            cleared,
            listener: UnixListener::from_std(listener)?,
        })
    }

    /// Serves one connection at a time, so a slow pod delays only itself.
    pub(crate) async fn serve(self) -> Infallible {
        // A pod must not fill the log of its node.
        let mut has_warned = false;
        loop {
            let failure = match self.exchange().await {
                Ok(Answer::Redirected { .. }) => None,
                Ok(Answer::Refused(reason)) => Some(reason),
                Err(error) => Some(error.to_string()),
            };
            if let Some(reason) = failure.filter(|_| !has_warned) {
                tracing::warn!(namespace = self.name, ?reason, "a request for rules has failed");
                has_warned = true;
            }
            sleep(PAUSE).await;
        }
    }

    async fn exchange(&self) -> io::Result<Answer> {
        let (mut stream, _) = self.listener.accept().await?;
        let request = timeout(REQUEST_TIMEOUT, read_message(&mut stream)).await??;
        let answer = match may_ask(stream.peer_cred()?.uid()) {
            true if request == PROXY_REQUEST => self.wait_for_proxy().await?,
            true => self.answer(&request).await,
            false => Answer::refused(&format!("only the user {SIDECAR_UID} may ask for rules")),
        };
        // The answer fits into the buffer of the socket.
        stream.write_all(&serde_json::to_vec(&answer)?).await?;
        Ok(answer)
    }

    async fn wait_for_proxy(&self) -> io::Result<Answer> {
        let Some(mut cleared) = self.cleared.clone() else {
            return Ok(Answer::refused(
                "the pod was created for node mode, which is not installed; replace the pod",
            ));
        };
        let inode = self.namespace.metadata()?.ino();

        match timeout(PROXY_TIMEOUT, cleared.wait_for(|all| all.contains(&inode))).await {
            Ok(Ok(_)) => Ok(Answer::Redirected { warnings: Vec::new() }),
            _ => Err(io::Error::other("the pod has no proxy yet")),
        }
    }

    async fn answer(&self, request: &[u8]) -> Answer {
        let exclusions = match decode(request) {
            Ok(exclusions) => exclusions,
            Err(reason) => return Answer::refused(&reason),
        };
        let warnings = match within(&self.namespace, move || load_once(&exclusions)).await {
            Ok(Ok(Some(support))) => {
                tracing::info!(namespace = self.name, "a pod has its rules");
                support.warnings()
            }
            // The kubelet may run an init container again.
            Ok(Ok(None)) => vec!["the pod already has rules, and they stay as they are".to_owned()],
            Ok(Err(error)) => return Answer::refused(&error.to_string()),
            Err(error) => return Answer::refused(&format!("cannot enter the pod's network: {error}")),
        };
        Answer::Redirected { warnings }
    }
}

/// Reads until the end of the stream, or until the message is too large.
pub(crate) async fn read_message(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut message = Vec::new();
    stream
        .take(MESSAGE_MAX as u64 + 1)
        .read_to_end(&mut message)
        .await?;
    Ok(message)
}
