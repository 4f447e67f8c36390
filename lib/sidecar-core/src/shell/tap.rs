//! Live requests for `tombolo tap`. Paths are not for everybody, so only these may read them: in a pod, clients at its loopback address,
//! which includes `kubectl port-forward`; elsewhere, the user of the sidecar and root.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tombolo_daemon::Seams;
use tombolo_daemon::admin::{OpenLines, serve_lines};
use tombolo_daemon::supervise::TaskResult;
use tombolo_observability::{Observer, tap};

/// The socket of the sidecar with the admin address `admin`, outside Kubernetes.
#[must_use]
pub fn socket(data_dir: &Path, admin: SocketAddr) -> PathBuf {
    data_dir.join(format!("tap-{admin}.sock"))
}

pub(super) fn lines(observer: Arc<Observer>) -> OpenLines {
    Arc::new(move |query| {
        let filter = serde_urlencoded::from_str(query).map_err(|error| error.to_string())?;
        let mut calls = observer.taps.open(filter)?;
        let calls = stream::poll_fn(move |cx| calls.poll_recv(cx));
        Ok(calls.map(|call| serde_json::json!(call).to_string()).boxed())
    })
}

/// Serves taps at `socket`. The sidecar works without them.
pub fn serve(socket: PathBuf, observer: Arc<Observer>, seams: Seams) -> BoxFuture<'static, TaskResult> {
    Box::pin(serve_taps(socket, observer, seams))
}

async fn serve_taps(socket: PathBuf, observer: Arc<Observer>, seams: Seams) -> TaskResult {
    match seams.network.listen_local(socket).await {
        Ok(socket) => serve_lines(socket, tap::PATH, lines(observer)).await,
        Err(error) => {
            tracing::warn!(%error, "`tombolo tap` cannot reach this sidecar");
            std::future::pending().await
        }
    }
}
