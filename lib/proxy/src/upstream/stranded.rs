//! Lets a waiting request leave a tunnel or a cluster that has fallen silent.
//!
//! A proxy notices silence after some hundred milliseconds. Until then it sends requests into connections that it
//! has kept. Such a request is *stranded*: it would wait for the reset of its connection, which takes 5 s or more.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tombolo_tunnel::liveness::RESET_AFTER;

use super::Upstream;
use super::connect::{link, works};
use super::endpoints::{Endpoint, Endpoints};
use super::retirement::Retirement;

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// An older request stays. It would lose more by starting again than by waiting for the reset.
const AGE_MAX: Duration = RESET_AFTER;

impl Upstream {
    /// Whether `endpoint` is in this cluster, or the link to its cluster works.
    pub(crate) fn reaches(&self, endpoint: &Endpoint) -> bool {
        let cluster = &endpoint.labels.cluster;
        *cluster == self.process.cluster || works(link(&self.links.borrow(), cluster).state)
    }

    /// Resolves when a request that was just sent to `endpoint` is stranded, and one of `endpoints` can serve it.
    /// `retirement` is that of its connection.
    pub(crate) async fn until_stranded(
        &self,
        retirement: &Retirement,
        endpoint: &Endpoint,
        endpoints: &Endpoints,
    ) {
        let is_silent = || retirement.is_silent() || !self.reaches(endpoint);
        let has_alternative = || endpoints.usable().any(|one| self.reaches(one));

        until_stranded(is_silent, has_alternative).await;
    }
}

async fn until_stranded(is_silent: impl Fn() -> bool, has_alternative: impl Fn() -> bool) {
    let sent = Instant::now();
    // A request that has taken a silent way had no better one.
    let has_worked = !is_silent();

    while has_worked && sent.elapsed() < AGE_MAX {
        sleep(CHECK_EVERY).await;
        if is_silent() && has_alternative() {
            return;
        }
    }

    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_young_request_leaves_a_silent_way_if_there_is_another() {
        // All times are milliseconds after the request.
        for (silent_from, alternative_from, leaves_at) in [
            (450, 0, Some(500)),
            (450, 3_000, Some(3_000)),
            (4_950, 0, Some(5_000)),
            (5_050, 0, None),
            (450, u128::MAX, None),
            (0, 0, None),
        ] {
            let sent = Instant::now();
            let age = || sent.elapsed().as_millis();
            let stranded = until_stranded(|| age() >= silent_from, || age() >= alternative_from);

            let has_left = timeout(Duration::from_secs(60), stranded).await.is_ok();
            assert_eq!(has_left.then(age), leaves_at, "{silent_from} {alternative_from}");
        }
    }
}
