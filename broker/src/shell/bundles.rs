//! Fetches the bundles of other trust domains from their endpoints (SPIFFE Federation §5).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tombolo_clusterset::model::foreign::ForeignDomain;
use tombolo_daemon::{Seams, Shutdown, download};
use tombolo_trust::WallClock;
use tombolo_trust::foreign::{Bundle, Verifier};

use super::raft::group::Group;
use crate::command::{BundleEndpoint, Command, ExternalChange};
use crate::state::ForeignRecord;

/// Time between two fetches if a bundle has no hint. SPIRE uses the same.
const REFRESH_DEFAULT: Duration = Duration::from_secs(300);

/// Bounds for the hint: each change is sent to all sidecars, and a revoked root must not stay for long.
const REFRESH_MIN: Duration = Duration::from_secs(5);
const REFRESH_MAX: Duration = Duration::from_secs(3600);

/// Time until the next fetch after a failure.
const RETRY: Duration = Duration::from_secs(15);

/// Longest reason of a failure that is stored, characters.
const FAILURE_MAX: usize = 400;

/// The bundle at `endpoint`. If that has a SPIFFE id, it must prove it under the `known` roots.
pub(super) async fn fetch(
    endpoint: &BundleEndpoint,
    known: &[Bytes],
    seams: &Seams,
) -> Result<Bundle, String> {
    let last: Mutex<Option<Arc<Verifier>>> = Mutex::default();
    let tls = endpoint.id.as_ref().map(|id| {
        let roots = known.iter().map(|root| root.to_vec()).collect();
        let bundles = Arc::new([(id.domain().clone(), roots)].into());
        let last = &last;
        move || {
            let verifier = Verifier::new(
                Arc::clone(&bundles),
                [id.clone()].into(),
                WallClock::new(seams.wall()),
            );
            last.lock().insert(verifier).client_config(None, &[])
        }
    });
    let tls = tls.as_ref().map(|config| config as download::Tls<'_>);
    let answer =
        download::in_time(async { download::document(endpoint.url.parse()?, tls, seams).await }).await;
    // The error of the handshake has the verdict only in a form for programmers.
    let refusal = || Some(last.lock().as_ref()?.verdict()?.as_ref().err()?.to_string());
    let answer = answer.map_err(|failure| refusal().unwrap_or(failure))?;
    Bundle::parse(answer.as_bytes(), seams.clock.wall()).map_err(|error| error.to_string())
}

/// The roots of a bundle as the state has them.
pub(super) fn roots(bundle: &Bundle) -> Vec<Bytes> {
    bundle
        .roots
        .iter()
        .map(|root| Bytes::copy_from_slice(root))
        .collect()
}

/// Keeps all bundles up to date while this broker leads. A new leader fetches them at once.
pub(super) async fn follow(group: Arc<Group>, seams: Seams, shutdown: Shutdown) {
    let mut ticker = interval(Duration::from_secs(1));
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut due: BTreeMap<(ForeignDomain, BundleEndpoint), Instant> = BTreeMap::new();
    let following = async {
        loop {
            ticker.tick().await;
            let trust = group
                .leader_term()
                .and_then(|_| group.replica().read(|state| state.trust.clone()));
            let domains = trust.map(|trust| trust.external.domains).unwrap_or_default();
            let known = &due;
            let group = &group;
            let seams = &seams;
            let refreshes = domains.into_iter().filter_map(|(domain, record)| {
                let key = (domain, record.endpoint.clone()?);
                Some(async move {
                    match known.get(&key).filter(|at| **at > seams.clock.now()) {
                        Some(at) => (key, *at),
                        None => {
                            let (domain, endpoint) = &key;
                            let pause = refresh(group, domain, endpoint, &record, seams).await;
                            (key, seams.clock.now() + pause)
                        }
                    }
                })
            });
            due = join_all(refreshes).await.into_iter().collect();
        }
    };
    tokio::select! {
        () = shutdown.drain() => {}
        () = following => {}
    }
}

/// Fetches one bundle and proposes what has changed. Returns the time until the next fetch.
async fn refresh(
    group: &Group,
    domain: &ForeignDomain,
    endpoint: &BundleEndpoint,
    record: &ForeignRecord,
    seams: &Seams,
) -> Duration {
    let (fetched, pause) = match fetch(endpoint, &record.roots, seams).await {
        Ok(bundle) => (
            Ok(roots(&bundle)),
            bundle
                .refresh_hint
                .unwrap_or(REFRESH_DEFAULT)
                .clamp(REFRESH_MIN, REFRESH_MAX),
        ),
        Err(failure) => (Err(format!("{failure:.FAILURE_MAX$}")), RETRY),
    };
    match &fetched {
        Ok(roots) if *roots == record.roots && record.failure.is_empty() => return pause,
        Err(failure) if *failure == record.failure => return pause,
        Ok(roots) => tracing::info!(%domain, roots = roots.len(), "bundle fetched"),
        Err(failure) => {
            tracing::warn!(%domain, failure, "cannot fetch the bundle; the last one stays in use")
        }
    }
    let change = ExternalChange::RefreshDomain {
        domain: domain.clone(),
        based_on: record.revision,
        fetched,
    };
    match group.propose(vec![Command::External(change)]).await {
        Ok(_) => pause,
        Err(error) => {
            tracing::warn!(%domain, %error, "cannot store the fetched bundle; retrying");
            REFRESH_MIN
        }
    }
}
