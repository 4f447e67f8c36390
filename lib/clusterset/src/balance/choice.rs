//! Chooses the endpoint for one try of a call. All proxies, `explain` and the simulation ask [`choose`].
//!
//! The *purpose* of a try decides about its cluster:
//!
//! - A first try goes where the plan draws it, unless the [`Failover`] moves it. So does a retry.
//! - A repeat stays in the cluster of the try before, while that has a healthy endpoint. Otherwise a request that crashes its
//!   pod would reach the standby.
//! - The last retry of a policy leaves its cluster, if all earlier tries were there.
//! - After a [refusal](super::receiver), a try goes to a cluster that has not refused it, and last to its planned one.
//!
//! Later tries avoid the endpoints of earlier ones. A client of a gateway *keeps* one pod in each cluster, and one of several
//! equally near clusters, as a direct connection would.
//!
//! For example, `west` and `north` are equally near, and a client has a connection to a pod in `west`. The plan draws `north`
//! for half of its calls, but they all go to that pod.

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use rand::Rng;

use super::failover::Failover;
use super::load::Load;
use super::places::{cluster_of, healthy, tier_in};
use super::select::{Located, Rank, Tier, first_tier};
use crate::model::name::ClusterId;

/// Why a try is made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The call is new.
    #[default]
    First,
    /// No server has processed the try before.
    Resend,
    /// A read has lost its reused connection, and may have been processed.
    Repeat,
    /// A policy asks for it.
    Retry,
    /// A policy asks for it, and for no further one.
    LastRetry,
}

/// A call that needs an endpoint.
#[derive(Debug)]
pub struct Call<'c, E> {
    /// The purpose of its next try.
    pub purpose: Purpose,
    /// The endpoints of its earlier tries.
    pub tried: &'c [Arc<E>],
    /// The clusters that have refused the present try.
    pub refused: &'c [ClusterId],
    /// The cluster that the plan had drawn for a refused try, if results have moved it.
    pub moved_from: Option<&'c ClusterId>,
    /// Selects the endpoint for session affinity or a consistent hash. Results do not move such a call.
    pub key: Option<IpAddr>,
    /// Whether kube-proxy has sent the call to a gateway, because it is meant for another cluster.
    pub leaves_cluster: bool,
    /// The pods that a gateway's client keeps, each with the requests that this client runs there.
    pub kept: &'c [(Arc<E>, u32)],
    /// A pod that is not ready any more, and to which the client still has a connection.
    pub unready: Option<&'c Arc<E>>,
}

/// Why a try goes to its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason<'t> {
    /// The plan has drawn its cluster.
    Plan,
    /// The client has a connection there.
    Connection,
    /// A repeat stays in its cluster.
    SameCluster,
    /// Another cluster has refused it.
    Refusal,
    /// Results have moved it out of this cluster.
    MovedFrom(&'t ClusterId),
}

impl<E> Default for Call<'_, E> {
    fn default() -> Self {
        Self {
            purpose: Purpose::First,
            tried: &[],
            refused: &[],
            moved_from: None,
            key: None,
            leaves_cluster: false,
            kept: &[],
            unready: None,
        }
    }
}

/// The endpoint for the next try of `call`, and the reason. None if there is no endpoint, or none after a refusal.
///
/// `failover` comes with the present time, and is None if results must not move the call. `pick` is the service's algorithm: it gets
/// the index of a tier and some of its endpoints, and returns one.
pub fn choose<'t, E: Located + AsRef<Load>, R: Rng>(
    tiers: &'t [Tier<Arc<E>>],
    failover: Option<(&Failover, Instant)>,
    call: &Call<'t, E>,
    mut pick: impl FnMut(usize, &[Arc<E>], &mut R) -> Option<Arc<E>>,
    rng: &mut R,
) -> Option<(Arc<E>, Reason<'t>)> {
    let has_ready_pod = || tiers.iter().any(|tier| tier.rank < Rank::LastResort(0));
    if let Some(unready) = call
        .unready
        .filter(|_| call.refused.is_empty() && !has_ready_pod())
    {
        return Some((Arc::clone(unready), Reason::Connection));
    }

    let (first, reason) = choose_tier(tiers, failover.filter(|_| call.key.is_none()), call, rng)?;
    let Some(last) = call.tried.last().filter(|_| reason != Reason::Refusal) else {
        let drawn = pick(first, &tiers[first].candidates, rng)?;
        return Some(match kept_pod(tiers, first, &drawn, call) {
            Some(kept) if reason == Reason::Plan => (kept, Reason::Connection),
            kept => (kept.unwrap_or(drawn), reason),
        });
    };

    // A server that closes a connection is healthy, so a client with affinity gives it a second chance.
    let is_forgiven = call.key.is_some() && matches!(call.purpose, Purpose::Resend | Purpose::Repeat);
    let avoided = &call.tried[usize::from(is_forgiven)..];
    let may_use = |one: &&Arc<E>| {
        !contains(avoided, one) && (reason != Reason::SameCluster || cluster(one) == cluster(last))
    };

    let untried = [first].into_iter().chain(0..tiers.len()).find_map(|at| {
        let usable: Vec<Arc<E>> = tiers[at].candidates.iter().filter(may_use).cloned().collect();
        pick(at, &usable, rng)
    });
    match reason {
        Reason::SameCluster => Some((untried.unwrap_or_else(|| Arc::clone(last)), reason)),
        _ => Some((
            untried.or_else(|| pick(first, &tiers[first].candidates, rng))?,
            reason,
        )),
    }
}

/// The index of the tier that is asked first.
fn choose_tier<'t, E: Located>(
    tiers: &'t [Tier<Arc<E>>],
    failover: Option<(&Failover, Instant)>,
    call: &Call<'t, E>,
    rng: &mut impl Rng,
) -> Option<(usize, Reason<'t>)> {
    if let Some(first) = call.refused.first() {
        let (failover, _) = failover.filter(|_| call.purpose != Purpose::Repeat)?;
        let next = failover.choose_after_refusal(call.moved_from.unwrap_or(first), call.refused)?;
        return Some((tier_in(tiers, next, rng)?, Reason::Refusal));
    }

    let last = call.tried.last().map(cluster);
    let is_in_last = |one: &Arc<E>| Some(cluster(one)) == last;

    if call.purpose == Purpose::Repeat
        && let Some((at, _)) = healthy(tiers).find(|(_, tier)| tier.candidates.iter().any(is_in_last))
    {
        return Some((at, Reason::SameCluster));
    }

    if call.purpose == Purpose::LastRetry
        && call.tried.iter().all(is_in_last)
        && let Some(((failover, _), last)) = failover.zip(last)
        && let Some(at) = (failover.choose_for_retry(last)).and_then(|other| tier_in(tiers, other, rng))
    {
        return Some((at, Reason::MovedFrom(last)));
    }

    let drawn = first_tier(tiers, call.key, rng);
    let planned = kept_equal(tiers, tiers.get(drawn)?, call).unwrap_or(drawn);
    let from = cluster_of(&tiers[planned])?;
    let moved = failover.and_then(|(failover, now)| tier_in(tiers, failover.choose(from, now, rng)?, rng));
    let at = moved.unwrap_or(planned);

    if call.leaves_cluster
        && call.purpose == Purpose::First
        && tiers[at].rank <= Rank::Cluster
        && let Some(remote) = tiers.iter().position(|tier| matches!(tier.rank, Rank::Remote(_)))
    {
        return Some((
            kept_equal(tiers, &tiers[remote], call).unwrap_or(remote),
            Reason::Plan,
        ));
    }

    Some((at, moved.map_or(Reason::Plan, |_| Reason::MovedFrom(from))))
}

/// The index of a tier that is equal to `drawn`, and in whose cluster the client keeps a pod.
fn kept_equal<E: Located>(tiers: &[Tier<Arc<E>>], drawn: &Tier<Arc<E>>, call: &Call<'_, E>) -> Option<usize> {
    let group = drawn.group?;

    call.kept.iter().find_map(|(pod, _)| {
        let at = tiers
            .iter()
            .position(|tier| tier.group == Some(group) && cluster_of(tier) == Some(cluster(pod)))?;
        (tiers[at].share > 0 || drawn.share == 0).then_some(at)
    })
}

/// The pod that the client calls instead of `drawn`, which is in the tier `first`.
fn kept_pod<E: Located + AsRef<Load>>(
    tiers: &[Tier<Arc<E>>],
    first: usize,
    drawn: &Arc<E>,
    call: &Call<'_, E>,
) -> Option<Arc<E>> {
    let (pod, own_requests) = call.kept.iter().find(|(pod, _)| cluster(pod) == cluster(drawn))?;
    let is_as_good = contains(&tiers[first].candidates, pod)
        || healthy(tiers).any(|(_, tier)| contains(&tier.candidates, pod));

    let is_kept = is_as_good && E::as_ref(pod).keeps_client(*own_requests, E::as_ref(drawn));
    is_kept.then(|| Arc::clone(pod))
}

fn cluster<E: Located>(endpoint: &Arc<E>) -> &ClusterId {
    endpoint.location().0
}

fn contains<E>(all: &[Arc<E>], wanted: &Arc<E>) -> bool {
    all.iter().any(|one| Arc::ptr_eq(one, wanted))
}
