//! `tombolo sample`: the server and the client in `clusters/sample`. Tombolo's image has no other program.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, anyhow};
use hyper::Uri;
use tokio::time::sleep;
use tombolo_daemon::{Seams, Shutdown, download};

use crate::args::Sample;
use crate::output::{print_line, warn};
use crate::{roles, sample};

/// The port of the Service `checkout`.
const PORT: u16 = 8080;
/// Short enough that a drain with steps of 10 s has calls to judge.
const CALL_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn run(command: Sample) -> Result<()> {
    match command {
        Sample::Serve {
            service,
            cluster,
            address,
        } => {
            let cluster = cluster.as_str();
            let address = SocketAddr::new(address, PORT);
            roles::run("sample", cluster, |_, shutdown| {
                sample::run_one(&service, cluster, address, shutdown)
            })
            .await
        }
        Sample::Call { url, repeat: true } => {
            roles::run("sample", "", |seams, shutdown| keep_calling(url, seams, shutdown)).await
        }
        Sample::Call { url, repeat: false } => print_line(&call(&url, &Seams::host()).await?),
    }
}

/// Prints each answer or failure until the drain begins.
async fn keep_calling(url: Uri, seams: Seams, shutdown: Shutdown) -> Result<()> {
    loop {
        match call(&url, &seams).await {
            Ok(answer) => print_line(&answer)?,
            Err(error) => warn(&error.to_string()),
        }

        tokio::select! {
            () = shutdown.drain() => return Ok(()),
            () = sleep(CALL_PAUSE) => {}
        }
    }
}

/// Each call has its own connection, so it follows a drain without a sidecar.
async fn call(url: &Uri, seams: &Seams) -> Result<String> {
    let answer = download::in_time(download::document(url.clone(), None, seams)).await;
    let answer = answer.map_err(|reason| anyhow!("cannot call {url}: {reason}"))?;
    Ok(answer.trim_end().to_owned())
}
