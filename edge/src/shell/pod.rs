//! Starts the edge in a pod. It serves one Gateway, and has no access to the API server.

use std::path::Path;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::unfold;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tombolo_clusterset::mesh::SETTINGS_VARIABLE;
use tombolo_daemon::supervise::infallible;
use tombolo_daemon::{Role, Seams, Shutdown};
use tombolo_edge_rules::feed::{Launch, TOKEN_FILE};
use tombolo_proxy::edge::Edge;
use tombolo_sidecar_core::pod::{PodConfig, STATE, TOKEN};
use tombolo_sidecar_core::shell::member::{Kind, Member};

use super::controller::{self, Controller};
use super::gateways::GatewayTask;
use crate::Error;
use crate::config::Objects;
use crate::placement::Placement;

/// The last feed, in the state of the pod.
const FEED_FILE: &str = "feed.json";

/// Runs the edge until `shutdown` has drained. It is ready once it has an identity, a snapshot and its Gateway.
///
/// # Errors
/// [`Error`] if it cannot start, or if an essential task fails.
pub fn run(launch: Launch, seams: Seams, shutdown: Shutdown) -> Role<Error> {
    Box::pin(serve(launch, seams, shutdown))
}

async fn serve(launch: Launch, seams: Seams, shutdown: Shutdown) -> Result<(), Error> {
    let file = Path::new(STATE).join(FEED_FILE);
    let (feed, mut feeds) = watch::channel(controller::stored(&file, &seams).await);
    let token = Path::new(TOKEN).with_file_name(TOKEN_FILE);
    let controller = Controller::new(&launch, token, seams.clone()).map_err(Error::Controller)?;
    let following = AbortOnDropHandle::new(tokio::spawn(controller.follow(feed)));
    let mesh = tokio::select! {
        first = feeds.wait_for(Option::is_some) => first.ok().and_then(|feed| Some(feed.as_ref()?.mesh.clone())),
        () = shutdown.drain() => return Ok(()),
    };
    let config = PodConfig::read(&|name| match name {
        SETTINGS_VARIABLE => mesh.clone(),
        _ => std::env::var(name).ok(),
    })?;
    let (reports, reported) = watch::channel(Vec::new());
    let Some((mut member, is_serving)) =
        Member::start(&config, Kind::Edge(reported), &seams, &shutdown).await?
    else {
        return Ok(());
    };
    let supervisor = &mut member.core.supervisor;
    supervisor.companion("controller", async move { Ok(following.await?) });
    supervisor.companion(
        "feed cache",
        infallible(controller::store(file, feeds.clone(), seams.clone())),
    );
    feeds.mark_changed();
    let documents = unfold(feeds, |mut feeds| async move {
        feeds.changed().await.ok()?;
        let objects = feeds.borrow_and_update().as_ref().map(|feed| Objects {
            documents: feed.routing(),
            policies: feed.policies(),
        })?;
        Some((objects, feeds))
    });
    let edge = Edge::new(Arc::clone(&member.core.proxy), launch.settings);
    let task = GatewayTask::new(
        edge,
        Placement::Pod(config.any_address()),
        member.snapshots.clone(),
        reports,
    );
    supervisor.essential(
        "gateways",
        task.run(documents.boxed(), is_serving, shutdown, seams.clone()),
    );
    Ok(member.run(&seams).await?)
}
