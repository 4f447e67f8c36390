//! Leader election: reads and renews the Lease every second.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::PostParams;
use kube::{Api, Client};
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tombolo_clusterset::Namespace;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_discovery::platform::View;

use crate::api::well_known::FIELD_MANAGER;
use crate::leader::{Election, LEASE_DURATION, LeaseRecord, LeaseWrite, RETRY_PERIOD, renew_deadline};

/// Timeout for reading and writing the Lease. It is shorter than the retry period, so that a slow API server does not make
/// the leader miss its renew deadline. After a slow round, see [`round_limit`].
const REQUEST_TIMEOUT: Duration = Duration::from_millis(900);

/// The result of the election for this replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LeaderStatus {
    /// When its leadership ends without a renewal. None if it does not lead.
    pub(super) until: Option<Instant>,
    /// The term in which it represents its cluster at the broker ([`Election::term`]).
    pub(super) term: Option<u64>,
    /// See [`Election::time_in_flight`].
    pub(super) time_in_flight: Duration,
}

/// Changes with each renewal.
pub(super) type LeaderWatch = watch::Receiver<LeaderStatus>;

/// Whether a replica without an agent leads.
#[derive(Debug, Clone)]
pub struct Leadership(LeaderWatch);

/// Lets `pod` compete for the Lease with this namespace and name, while the future runs. That ends when `shutdown` drains.
pub fn elect(
    client: Client,
    system: &Namespace,
    lease: &'static str,
    pod: &str,
    seams: &Seams,
    shutdown: Shutdown,
) -> (Leadership, impl Future<Output = ()> + use<>) {
    let (candidate, status) = Candidate::new(client, system, lease, pod, seams.clone());
    (Leadership(status), candidate.run(None, shutdown))
}

impl Leadership {
    /// Whether it leads now.
    #[must_use]
    pub fn now(&self) -> bool {
        self.0.borrow().until.is_some()
    }

    /// Resolves when [`Self::now`] is no longer `leads`.
    pub async fn differs_from(&mut self, leads: bool) {
        if self
            .0
            .wait_for(|status| status.until.is_some() != leads)
            .await
            .is_err()
        {
            // The process is being stopped.
            std::future::pending::<()>().await;
        }
    }
}

/// Takes part in the election for this replica.
pub(super) struct Candidate {
    leases: Api<Lease>,
    lease: &'static str,
    election: Election,
    seams: Seams,
    status: watch::Sender<LeaderStatus>,
    /// The agent's view. None until the agent runs.
    view: Option<watch::Receiver<Option<Arc<View>>>>,
    /// While it is true, this replica leaves the Lease to others.
    pub(super) has_successor: watch::Sender<bool>,
    failing: bool,
    /// Whether the last round has taken [`REQUEST_TIMEOUT`] or longer.
    was_slow: bool,
}

impl Candidate {
    /// A candidate for the Lease with this namespace and name.
    pub(super) fn new(
        client: Client,
        system: &Namespace,
        lease: &'static str,
        pod: &str,
        seams: Seams,
    ) -> (Self, LeaderWatch) {
        // The random part is unique for each process, so that a process never takes another one's Lease for its own.
        let election = Election::new(pod, &format!("{:016x}", seams.entropy.rng().random::<u64>()));
        let (status, receiver) = watch::channel(LeaderStatus::default());
        let candidate = Self {
            leases: Api::namespaced(client, system.as_str()),
            lease,
            election,
            seams,
            status,
            view: None,
            has_successor: watch::Sender::new(false),
            failing: false,
            was_slow: false,
        };
        (candidate, receiver)
    }

    /// Takes part until `shutdown` drains, then releases the Lease. `view` shows whether the agent can reach a broker.
    pub(super) async fn run(mut self, view: Option<watch::Receiver<Option<Arc<View>>>>, shutdown: Shutdown) {
        self.view = view;
        loop {
            tokio::select! {
                () = shutdown.drain() => break,
                () = self.run_round() => {}
            }
        }
        self.status.send_replace(LeaderStatus::default());
        if let Some(write) = self.election.release() {
            match timeout(REQUEST_TIMEOUT, self.write(&write, None)).await {
                Ok(Ok(_)) => tracing::info!("released the lease"),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot release the lease; the next leader must wait until it expires")
                }
                Err(_) => {
                    tracing::warn!(
                        "timed out releasing the lease; the next leader must wait until it expires"
                    )
                }
            }
        }
    }

    /// Whether this replica leads.
    pub(super) fn is_leading(&self) -> bool {
        self.status.borrow().until.is_some()
    }

    /// Reads the Lease, writes it if necessary, and waits for the next round. Reports the end of the leadership in time.
    pub(super) async fn run_round(&mut self) {
        let begin = self.seams.clock.now();
        self.read_and_renew().await;
        let next = begin + RETRY_PERIOD;
        let deadline = self.election.leads_until().map(Instant::from_std);
        if let Some(deadline) = deadline.filter(|deadline| *deadline < next) {
            sleep_until(deadline).await;
            self.publish_status();
        }
        sleep_until(next).await;
    }

    async fn read_and_renew(&mut self) {
        let begin = self.seams.clock.now();
        let rest =
            (self.election.leads_until()).and_then(|until| until.checked_duration_since(begin.into_std()));
        let limit = round_limit(self.was_slow, self.election.duration(), rest);
        let result = timeout(limit, self.try_read_and_renew()).await;

        let took = self.seams.clock.now() - begin;
        self.was_slow = result.is_err() || took >= REQUEST_TIMEOUT;
        self.election.on_round(took);

        let error = match result {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("the API server did not answer in time".to_owned()),
        };
        match error {
            Some(error) if !std::mem::replace(&mut self.failing, true) => {
                tracing::warn!(error, "cannot read or renew the lease {}; retrying", self.lease);
            }
            None if std::mem::take(&mut self.failing) => {
                tracing::info!("the lease {} can be read and renewed again", self.lease)
            }
            _ => {}
        }
        self.publish_status();
    }

    async fn try_read_and_renew(&mut self) -> Result<(), kube::Error> {
        let begin = self.seams.clock.now().into_std();
        let lease = self.leases.get_opt(self.lease).await?;
        let now = self.seams.clock.now().into_std();
        self.election.observe(lease.as_ref().map(record), now);
        self.election.on_read(now - begin);

        let yields = self.election.should_yield(self.broker_reachable(), now);
        let steps_aside = *self.has_successor.borrow();
        if steps_aside {
            self.election.step_aside(now);
        }
        let write = match self.election.release().filter(|_| yields || steps_aside) {
            Some(release) => {
                if steps_aside {
                    tracing::info!("this pod is terminating; releasing the lease");
                } else {
                    tracing::warn!(
                        "cannot reach a broker with a majority; releasing the lease so that another replica can lead"
                    );
                }
                self.publish_status();
                release
            }
            None => match self.election.next_write(now) {
                Some(write) => write,
                None => return Ok(()),
            },
        };
        match self.write(&write, lease.as_ref()).await {
            Ok(written) => {
                let arrived = self.seams.clock.now().into_std();
                self.election.written(record(&written), now, arrived);
                Ok(())
            }
            // Another replica wrote the Lease first.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether the agent's snapshot comes from a broker with a majority. True before the agent runs.
    fn broker_reachable(&self) -> bool {
        let fresh = |view: &watch::Receiver<Option<Arc<View>>>| {
            let view = view.borrow();
            view.as_ref().is_some_and(|view| view.snapshot.fresh)
        };
        self.view.as_ref().is_none_or(fresh)
    }

    async fn write(&self, write: &LeaseWrite, observed: Option<&Lease>) -> Result<Lease, kube::Error> {
        let params = PostParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PostParams::default()
        };
        let wall = self.seams.clock.wall();
        let now = jiff::Timestamp::try_from(wall).ok().map(MicroTime);
        let holder = self.election.identity().to_owned();
        let spec =
            |holder: String, seconds: Duration, transitions: i32, acquired: Option<MicroTime>| LeaseSpec {
                holder_identity: Some(holder),
                lease_duration_seconds: i32::try_from(seconds.as_secs()).ok(),
                lease_transitions: Some(transitions),
                acquire_time: acquired,
                renew_time: now.clone(),
                ..LeaseSpec::default()
            };
        let previous_acquire_time = observed
            .and_then(|lease| lease.spec.as_ref())
            .and_then(|spec| spec.acquire_time.clone());
        let (spec, resource_version) = match write {
            LeaseWrite::Create => (spec(holder, self.election.duration(), 0, now.clone()), None),
            LeaseWrite::Replace {
                resource_version,
                transitions,
                acquires,
            } => {
                let acquired = if *acquires {
                    now.clone()
                } else {
                    previous_acquire_time
                };
                let spec = spec(holder, self.election.duration(), *transitions, acquired);
                (spec, Some(resource_version.clone()))
            }
            LeaseWrite::Release {
                resource_version,
                transitions,
            } => {
                // The API requires at least one second.
                let spec = spec(
                    String::new(),
                    Duration::from_secs(1),
                    *transitions,
                    previous_acquire_time,
                );
                (spec, Some(resource_version.clone()))
            }
        };
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.lease.to_owned()),
                resource_version: resource_version.clone(),
                ..ObjectMeta::default()
            },
            spec: Some(spec),
        };
        match resource_version {
            None => self.leases.create(&params, &lease).await,
            Some(_) => self.leases.replace(self.lease, &params, &lease).await,
        }
    }

    fn publish_status(&self) {
        let now = self.seams.clock.now().into_std();
        let until = self
            .election
            .leads_until()
            .filter(|_| self.election.is_leading(now))
            .map(Instant::from_std);
        let status = LeaderStatus {
            until,
            term: self.election.term(),
            time_in_flight: self.election.time_in_flight(),
        };
        self.status.send_if_modified(|known| {
            if known.until.is_some() != until.is_some() {
                match until {
                    Some(_) => tracing::info!("this replica became leader"),
                    None => tracing::info!(holder = self.election.holder(), "this replica stopped leading"),
                }
            }
            let changed = *known != status;
            *known = status;
            changed
        });
    }
}

/// Returns the time limit of a round. A slow round raises it, so that a busy API server does not prevent every election.
/// `rest` is the remaining time of this replica's lease.
fn round_limit(was_slow: bool, duration: Duration, rest: Option<Duration>) -> Duration {
    if was_slow || duration > LEASE_DURATION {
        rest.unwrap_or(renew_deadline(duration)).max(REQUEST_TIMEOUT)
    } else {
        REQUEST_TIMEOUT
    }
}

fn record(lease: &Lease) -> LeaseRecord {
    let spec = lease.spec.as_ref();
    let seconds = spec.and_then(|spec| u64::try_from(spec.lease_duration_seconds?).ok());

    LeaseRecord {
        duration: seconds.map_or(LEASE_DURATION, Duration::from_secs),
        holder: spec
            .and_then(|spec| spec.holder_identity.clone())
            .unwrap_or_default(),
        resource_version: lease.metadata.resource_version.clone().unwrap_or_default(),
        transitions: spec.and_then(|spec| spec.lease_transitions).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Method, Request, Response};
    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use tokio::time::sleep;

    use super::*;

    /// An API server with one Lease, which answers each request after `delay`.
    fn server(delay: Duration) -> Client {
        let stored = Arc::new(Mutex::new((0, None::<Value>)));
        let answer = move |request: Request<Body>| {
            let stored = Arc::clone(&stored);
            async move {
                sleep(delay).await;
                if request.method() != Method::GET {
                    let mut lease: Value =
                        serde_json::from_slice(&request.into_body().collect_bytes().await.unwrap()).unwrap();
                    let version = stored.lock().0 + 1;
                    lease["metadata"]["resourceVersion"] = version.to_string().into();
                    *stored.lock() = (version, Some(lease));
                }
                let missing = json!({ "status": "Failure", "reason": "NotFound", "code": 404 });
                let (code, body) = stored
                    .lock()
                    .1
                    .clone()
                    .map_or((404, missing), |lease| (200, lease));
                let body = Body::from(body.to_string().into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
            }
        };
        Client::new(tower::service_fn(answer), "system")
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_leads_although_the_api_server_is_slow() {
        check_steady_leader(Duration::from_millis(600), LEASE_DURATION).await;
        for delay_ms in [1_200, 2_000, 5_000] {
            check_steady_leader(Duration::from_millis(delay_ms), LEASE_DURATION * 6).await;
        }
    }

    async fn check_steady_leader(delay: Duration, elected_within: Duration) {
        let client = server(delay);
        let namespace = Namespace::parse("system").unwrap();
        let shutdown = Shutdown::new(Duration::ZERO);
        let (mut leadership, election) = elect(client, &namespace, "lease", "pod", &Seams::host(), shutdown);
        tokio::spawn(election);
        timeout(elected_within, leadership.differs_from(false))
            .await
            .unwrap();
        let lost = timeout(LEASE_DURATION * 10, leadership.differs_from(true)).await;
        assert!(lost.is_err(), "it keeps the Lease with a delay of {delay:?}");
    }
}
