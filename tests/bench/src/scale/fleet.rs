//! The brokers and all simulated clusters.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tombolo_clusterset::LossPolicy;
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::Channel;

use super::change_times::{ChangeTimes, unchanged};
use super::member::Member;
use crate::bed::Bed;
use crate::broker::{Group, start_brokers};
use crate::services::http;

/// Services of each cluster, and endpoints of each service: 10,000 and 250,000 in 250 clusters.
const SERVICES: u32 = 40;
const ENDPOINTS: u32 = 25;

/// Changed endpoints per second in all clusters. Each of 250,000 pods then exists for about 13 minutes.
const CHANGES_PER_SECOND: u32 = 325;

/// One of this many clusters measures latencies. The others only receive changes.
const LISTENERS: u32 = 25;

/// Timeout until the last change has arrived everywhere.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Results of one measurement.
#[derive(Debug)]
pub(super) struct Turn {
    pub(super) p99_ms: f64,
    /// CPU of all brokers, for each change.
    pub(super) cpu_us: f64,
    /// CPU use of the busiest broker, in cores.
    pub(super) busiest: f64,
    /// Memory of all brokers, for each cluster.
    pub(super) memory_mib: f64,
}

/// A clusterset.
#[derive(Debug)]
pub(super) struct Fleet {
    brokers: Group,
    operator: OperatorClient<Channel>,
    folder: PathBuf,
    members: Vec<Member>,
    change_times: Arc<ChangeTimes>,
    listeners: usize,
}

impl Fleet {
    /// Starts three brokers without clusters.
    pub(super) async fn found(bed: &Bed) -> Result<Fleet> {
        let brokers = start_brokers(bed).await?;
        Ok(Fleet {
            operator: brokers.operator().await?,
            brokers,
            folder: bed.folder("fleet")?,
            members: Vec::new(),
            change_times: Arc::default(),
            listeners: 0,
        })
    }

    /// API address of the broker for cluster `at`.
    pub(super) fn broker(&self, at: usize) -> Result<SocketAddr> {
        self.brokers.api(at % self.brokers.members.len())
    }

    /// Number of exported services in all clusters.
    pub(super) fn services(&self) -> usize {
        self.members.iter().map(|member| member.exports.len()).sum()
    }

    /// Creates a name and a join token for another cluster.
    pub(super) async fn invite(&mut self) -> Result<(String, String)> {
        let cluster = format!("cluster-{}", self.members.len());
        let request = v1::CreateTokenRequest {
            cluster: cluster.clone(),
            ttl_ms: 600_000,
        };
        let reply = self.operator.create_token(request).await?.into_inner();
        Ok((cluster, reply.token))
    }

    /// Joins clusters until there are `count`.
    pub(super) async fn grow(&mut self, count: u32) -> Result<()> {
        for number in self.members.len() as u32..count {
            let (name, token) = self.invite().await?;
            let broker = self.broker(self.members.len())?;
            let listens = (number % LISTENERS == 0).then(|| Arc::clone(&self.change_times));
            self.listeners += usize::from(listens.is_some());
            let exports = (0..SERVICES).map(|at| export(&name, number * SERVICES + at));
            let member = Member::join(&name, token, broker, &self.folder, exports.collect(), listens);
            let mut member = member.await.with_context(|| format!("{name} cannot join"))?;
            member.connect().await?;
            self.members.push(member);
        }
        Ok(())
    }

    /// Changes endpoints for `time`.
    pub(super) async fn change(&mut self, time: Duration) -> Result<Turn> {
        let cpu = |fleet: &Fleet| {
            let brokers = fleet.brokers.members.iter().flatten();
            brokers
                .map(crate::process::Process::cpu)
                .collect::<Result<Vec<_>>>()
        };
        let first = self.change_times.begin();
        let before = cpu(self)?;
        let begun = Instant::now();
        let mut ticks = interval(Duration::from_secs(1) / CHANGES_PER_SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        while begun.elapsed() < time {
            ticks.tick().await;
            self.change_one().await?;
        }
        let made = self.change_times.made() - first;
        let last = Instant::now();
        while self.change_times.arrived() < made * self.listeners {
            ensure!(
                last.elapsed() < TIMEOUT,
                "{} of {made} changes arrived at {} clusters",
                self.change_times.arrived(),
                self.listeners
            );
            sleep(Duration::from_millis(5)).await;
        }
        let took = begun.elapsed();
        let used: Vec<Duration> = cpu(self)?
            .iter()
            .zip(before)
            .map(|(now, before)| *now - before)
            .collect();
        let mut latencies = self.change_times.took();
        latencies.sort_unstable();
        let p99 = latencies
            .get(latencies.len() * 99 / 100)
            .context("nothing changed")?;
        let busiest = used.iter().max().copied().unwrap_or_default();
        Ok(Turn {
            p99_ms: p99.as_secs_f64() * 1e3,
            cpu_us: used.iter().sum::<Duration>().as_secs_f64() * 1e6 / made as f64,
            busiest: busiest.as_secs_f64() / took.as_secs_f64(),
            memory_mib: self.brokers.memory_mib()? / self.members.len() as f64,
        })
    }

    /// Replaces one pod with another.
    async fn change_one(&mut self) -> Result<()> {
        let at = self.change_times.made();
        let clusters = self.members.len();
        let services = SERVICES as usize;
        let member = &mut self.members[at % clusters];
        let service = at / clusters % services;
        let endpoint = at / clusters / services % ENDPOINTS as usize;
        let address = self.change_times.make();
        member.exports[service].slices[0].endpoints[endpoint].address = address.octets().to_vec().into();
        member.publish(service).await
    }

    /// Closes all connections and reconnects all clusters at once. Returns the time until all are in sync.
    pub(super) async fn reconnect(&mut self) -> Result<Duration> {
        self.members.iter_mut().for_each(Member::disconnect);
        let begun = Instant::now();
        try_join_all(self.members.iter_mut().map(Member::connect)).await?;
        Ok(begun.elapsed())
    }
}

/// The `number`-th service of all.
fn export(cluster: &str, number: u32) -> v1::Export {
    let endpoint = |at: u32| v1::Endpoint {
        address: unchanged(number * ENDPOINTS + at).octets().to_vec().into(),
        readiness: v1::Readiness::Ready.into(),
        hostname: String::new(),
        zone: "zone-a".to_owned(),
        node: format!("node-{}", at % 10),
        labels: Default::default(),
    };
    let slice = v1::EndpointSlice {
        name: format!("service-{number}-1"),
        family: v1::IpFamily::V4.into(),
        ports: vec![v1::SlicePort {
            name: "http".to_owned(),
            protocol: v1::Protocol::Tcp.into(),
            port: 8080,
        }],
        endpoints: (0..ENDPOINTS).map(endpoint).collect(),
    };
    v1::Export {
        key: Some(v1::ServiceKey {
            namespace: "shop".to_owned(),
            name: format!("service-{number}"),
        }),
        cluster: cluster.to_owned(),
        uid: format!("uid-{number}"),
        claimed_created_ms: 1,
        spec: Some((&http(80)).into()),
        loss_policy: v1::LossPolicy::from(LossPolicy::default()).into(),
        priority: 0,
        slices: vec![slice],
        capacity: None,
    }
}
