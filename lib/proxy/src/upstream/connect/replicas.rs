//! Asks the replicas of another cluster's gateway until one connects a flow. A replica can answer its peers
//! and still not reach the pods, or have used up its part of a cap.

use std::collections::BTreeSet;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tombolo_clusterset::balance::dispatch::hedge_after;
use tombolo_tunnel::{OpenError, Refusal, Tunnel};

use super::link;
use crate::upstream::Upstream;

/// A pod that refuses connections is asked through at most so many replicas.
const REPLICAS_MAX: usize = 3;

/// Opens a flow in `first`. Another replica gets it too if that one hands it back, or connects no flow for a
/// while.
pub(super) async fn open_at_any<T, Opening: Future<Output = Result<T, OpenError>>>(
    upstream: &Upstream,
    first: &Tunnel,
    open: impl Fn(Tunnel) -> Opening,
) -> Result<T, OpenError> {
    let pool = upstream.connector.tunnels.pool();
    let cluster = first.cluster();
    let patience = hedge_after(link(&upstream.links.borrow(), cluster).rtt);

    let mut asked = BTreeSet::new();
    let mut pending = FuturesUnordered::new();
    let mut next = Some(first.clone());

    loop {
        if let Some(tunnel) = next.take() {
            let earlier = asked.clone();
            asked.insert(tunnel.replica());
            pending.push(open(tunnel.clone()).map(move |opened| (opened, tunnel, earlier)));
        }

        let since = upstream.process.now();
        let other = || {
            pool.other_replica(cluster, &asked)
                .filter(|_| asked.len() < REPLICAS_MAX)
        };

        tokio::select! {
            biased;
            Some((opened, tunnel, earlier)) = pending.next() => match opened {
                Ok(flow) => {
                    pool.on_connected(&tunnel, &earlier);
                    return Ok(flow);
                }
                Err(error) => {
                    next = is_handed_back(&error).then(other).flatten();
                    if next.is_none() && pending.is_empty() {
                        return Err(error);
                    }
                }
            },
            () = tokio::time::sleep(patience) => {
                next = other().filter(|_| !pool.has_connected(cluster, &asked, since));
            }
        }
    }
}

fn is_handed_back(error: &OpenError) -> bool {
    matches!(error, OpenError::Refused { refusal, .. } if matches!(refusal, Refusal::BackendRefused | Refusal::Full))
}
