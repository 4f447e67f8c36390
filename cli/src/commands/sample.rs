//! `tombolo sample`: the server and the client in `clusters/sample`. Tombolo's image has no other program.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tombolo_daemon::Shutdown;

use crate::args::Sample;
use crate::output::{print_line, warn};
use crate::sample::pod::{Callee, Pod};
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
            calls,
            store,
        } => {
            let cluster = cluster.as_str();
            let address = SocketAddr::new(address, PORT);
            let pod = Pod {
                greeting: sample::greeting(&service, cluster, address),
                callees: calls.into_iter().map(Callee::new).collect::<Result<_>>()?,
                visits: store.then(AtomicU64::default),
            };
            roles::run("sample", cluster, |_, shutdown| {
                sample::run_one(pod, address, shutdown)
            })
            .await
        }
        Sample::Call { url, repeat: true } => {
            let callee = Callee::new(url)?;
            roles::run("sample", "", |_, shutdown| keep_calling(callee, shutdown)).await
        }
        Sample::Call { url, repeat: false } => print_line(&Callee::new(url)?.call().await?),
    }
}

/// Prints each answer or failure until the drain begins.
async fn keep_calling(callee: Callee, shutdown: Shutdown) -> Result<()> {
    loop {
        match callee.call().await {
            Ok(answer) => print_line(&answer)?,
            Err(error) => warn(&error.to_string()),
        }

        tokio::select! {
            () = shutdown.drain() => return Ok(()),
            () = sleep(CALL_PAUSE) => {}
        }
    }
}
