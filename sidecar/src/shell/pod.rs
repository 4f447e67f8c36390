//! Starts the sidecar of a pod. The pod's network sends it all TCP connections, incoming and outgoing.

mod confirmations;
mod inbound;
mod inherited;
mod node_agent;
pub(super) mod outbound;
mod refusals;

use std::future::ready;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use futures_util::future::Either;
use tokio::net::UnixStream;
use tombolo_clusterset::mesh::{INBOUND_PORT, OUTBOUND_PORT};
use tombolo_daemon::supervise::infallible;
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_proxy::drill::{Sender, send_traffic};
use tombolo_proxy::inbound::Tolerance;
use tombolo_proxy::upstream::OwnConnections;
use tombolo_sidecar_core::pod::PodConfig;
use tombolo_sidecar_core::shell::core::listen;
use tombolo_sidecar_core::shell::member::{Kind, Member};
use tombolo_wire::local::POD_REQUEST_MAX;

use self::inbound::Applications;
use self::inherited::InheritedListeners;
use self::node_agent::NodeAgent;
use self::outbound::Destinations;
use self::refusals::Refusals;
use super::run::Error;

/// Runs the sidecar until `shutdown` has drained. It is ready once it has an identity and a snapshot.
///
/// # Errors
/// [`Error`] if it cannot start, or if an essential task fails.
pub fn run(config: PodConfig, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(config, None, seams, shutdown))
}

/// Like [`run`], as a child of the node agent at the other end of `control`. That has bound the `listeners`.
///
/// # Errors
/// As [`run`].
pub fn run_for_node_agent(
    config: PodConfig,
    listeners: Vec<TcpListener>,
    control: UnixStream,
    mut seams: Seams,
    shutdown: Shutdown,
) -> Role<Error> {
    seams.network = Arc::new(InheritedListeners::new(listeners));
    Box::pin(serve(config, Some(NodeAgent::new(control)), seams, shutdown))
}

async fn serve(
    config: PodConfig,
    mut node_agent: Option<NodeAgent>,
    seams: Seams,
    shutdown: Shutdown,
) -> Result<(), Error> {
    let own = OwnConnections::default();
    let any = config.any_address();
    let started = Member::start(&config, Kind::Sidecar(own.clone()), &seams, &shutdown).await?;
    let Some((mut member, has_snapshot)) = started else {
        return Ok(());
    };
    let snapshots = member.snapshots.clone();
    let drills = member.drills.clone();
    let watching = member.mesh.clone();
    let mut tolerance = Tolerance::default();
    if let Some(node_agent) = &mut node_agent {
        node_agent
            .wait_for_rules(&snapshots)
            .await
            .map_err(Error::NodeAgent)?;
        tolerance = node_agent.tolerance.clone();
    }

    let core = &mut member.core;
    let incoming = listen(
        "the port for incoming connections",
        SocketAddr::new(any, INBOUND_PORT),
        &seams,
    )
    .await?;
    let applications = Applications::new(&config, Arc::clone(&core.proxy), snapshots.clone(), &seams).await;
    let applications = Arc::new(applications);
    let called = Arc::clone(&applications);
    let of_callers = tolerance.clone();
    core.accept("inbound", incoming, ready(()), move |stream, client| {
        let inbound = called.called(&stream, client)?;
        Ok(match of_callers.holds() {
            true => Either::Left(Box::pin(inbound.serve_with_tolerance(
                stream,
                client,
                of_callers.clone(),
            ))),
            false => Either::Right(inbound.serve(stream, client)),
        })
    });
    let outgoing = listen(
        "the port for outgoing connections",
        SocketAddr::new(any, OUTBOUND_PORT),
        &seams,
    )
    .await?;
    core.supervisor.companion(
        "drill traffic",
        send_traffic(
            Sender::Sidecar(Arc::clone(&core.proxy)),
            drills,
            watching.clone(),
            POD_REQUEST_MAX,
        ),
    );
    let refusals = Refusals::new(&seams).await.map(Arc::new);
    let destinations = Destinations::new(snapshots.clone(), own);
    let proxy = Arc::clone(&core.proxy);
    core.accept("outbound", outgoing, ready(()), move |stream, client| {
        let (original, destination) = destinations.find(&stream, client)?;
        let proxy = Arc::clone(&proxy);
        let refusals = refusals.clone();

        Ok(async move {
            let probe = proxy.serve_or_probe(stream, client, destination.await).await;
            if let Some((refusals, probe)) = refusals.zip(probe) {
                Box::pin(refusals.follow(original, probe)).await;
            }
        })
    });
    let confirming = confirmations::keep(
        snapshots.clone(),
        watching.clone(),
        config.namespace.clone(),
        config.pod.clone(),
        tolerance,
        node_agent
            .as_ref()
            .map(|one| one.is_bypassed.clone())
            .unwrap_or_default(),
        shutdown.clone(),
    );
    core.supervisor.companion("confirmations", infallible(confirming));
    if let Some(node_agent) = node_agent {
        let following = node_agent.follow(applications, seams.clone(), shutdown);
        core.supervisor.companion("node agent", following);
    }
    core.supervisor.companion("snapshot", async move {
        if snapshots.first().await.is_some() {
            has_snapshot.mark_ready();
        }
        std::future::pending().await
    });
    Ok(member.run(&seams).await?)
}
