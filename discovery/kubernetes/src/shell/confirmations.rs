//! Asks the processes `mesh` of all replicas what their sidecars have confirmed.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tombolo_clusterset::mesh::MESH_ADMIN_PORT;
use tombolo_clusterset::mesh::confirmation::{Confirmation, PATH};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::supervise::TaskError;

/// Interval between two rounds. The status of a policy follows its sidecars within this time.
pub(super) const ASK_EVERY: Duration = Duration::from_secs(5);

/// Time limit for one process.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// Largest answer, bytes: 12,000 pods with 250 policies each.
const ANSWER_MAX: usize = 64 << 20;

/// The confirmations at all of `pods`. A pod that does not answer has none, so its sidecars will count as lagging.
pub(super) async fn ask(pods: Vec<IpAddr>, seams: Seams) -> Vec<Confirmation> {
    let answers = pods.into_iter().map(async |pod| {
        let answer = timeout(ANSWER_TIMEOUT, get(SocketAddr::new(pod, MESH_ADMIN_PORT), &seams)).await;
        answer
            .unwrap_or_else(|late| Err(late.into()))
            .unwrap_or_else(|error| {
                tracing::debug!(%pod, %error, "cannot ask for the confirmations of sidecars");
                Vec::new()
            })
    });
    join_all(answers).await.concat()
}

async fn get(admin: SocketAddr, seams: &Seams) -> Result<Vec<Confirmation>, TaskError> {
    let stream = TokioIo::new(seams.network.dial(admin).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let request = hyper::Request::get(PATH)
        .header("host", "mesh")
        .body(Empty::<Bytes>::new())?;
    let exchange = async move {
        let response = sender.send_request(request).await?;
        Limited::new(response.into_body(), ANSWER_MAX).collect().await
    };
    // The connection ends with the exchange, which also reports its errors.
    let (body, _) = tokio::join!(exchange, connection);
    Ok(serde_json::from_slice(&body?.to_bytes())?)
}
