//! The steady traffic of a story, from the clients in GKE. It is an open loop.

mod record;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::TryFutureExt;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tombolo_lab::client::{self, Caller, Client, ClientKind, Request};
use tombolo_lab::wide_area::{AKS, EKS, GKE};
use tombolo_lab::{Lab, dns};

pub use self::record::{Kind, NameSample, Record, Sample};
use crate::clock::Epoch;
use crate::clusterset::{HEADLESS, PODS};

/// Its deadline is longer than failure detection takes.
const REQUEST: Request = Request::quick(Duration::from_secs(5));

const FLOW: Request = Request {
    work: Some(Duration::from_secs(3)),
    deadline: None,
    ..REQUEST
};

/// The deadline of each datagram covers a round trip of the worst path, and failure detection.
const DATAGRAM_FLOW: Request = Request {
    work: Some(Duration::from_secs(6)),
    ..Request::quick(Duration::from_secs(2))
};

/// Interval of the DNS queries for a name.
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// Names that are queried all the time: a clusterset IP, and headless services with each loss policy.
const QUERIED: [&str; 3] = ["checkout", "ledger", "audit"];

/// The cluster behind each stand-in address of the headless services.
pub type Owners = BTreeMap<Ipv4Addr, &'static str>;

/// The amount of traffic.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Load {
    /// The service for HTTP requests.
    pub service: &'static str,
    /// HTTP requests per second to the clusterset IP.
    pub gateway: f64,
    /// HTTP requests per second through the sidecar.
    pub sidecar: f64,
    /// New TCP flows per second.
    pub flows: f64,
    /// New UDP flows per second.
    pub datagram_flows: f64,
}

/// Running traffic.
#[derive(Debug)]
pub struct Traffic {
    epoch: Epoch,
    clients: Vec<(Kind, Client)>,
    names: Arc<Mutex<Vec<NameSample>>>,
    _queries: JoinSet<()>,
}

impl Load {
    /// The default traffic. An outage of 50 ms is visible.
    pub const STEADY: Self = Self {
        service: "checkout",
        gateway: 40.0,
        sidecar: 20.0,
        flows: 4.0,
        datagram_flows: 1.0,
    };

    /// This part of the traffic.
    #[must_use]
    pub fn percent(self, percent: u8) -> Self {
        let part = f64::from(percent) / 100.0;
        Self {
            service: self.service,
            gateway: self.gateway * part,
            sidecar: self.sidecar * part,
            flows: self.flows * part,
            datagram_flows: self.datagram_flows * part,
        }
    }
}

impl Traffic {
    /// Starts the calls of `load`, and the DNS queries.
    pub async fn start(lab: &Lab, load: Load, epoch: Epoch) -> Result<Self> {
        let table = [
            (
                Kind::Gateway,
                load.gateway,
                load.service,
                ClientKind::NewConnections,
                REQUEST,
            ),
            (
                Kind::Sidecar,
                load.sidecar,
                load.service,
                ClientKind::NewConnections,
                REQUEST,
            ),
            (Kind::Flow, load.flows, "orders", ClientKind::Lines, FLOW),
            (
                Kind::Datagram,
                load.datagram_flows,
                "telemetry",
                ClientKind::Datagrams,
                DATAGRAM_FLOW,
            ),
        ];

        let mut clients = Vec::new();
        for (kind, rate, service, client, request) in table.into_iter().filter(|(_, rate, ..)| *rate > 0.0) {
            let caller = Caller {
                node: GKE,
                address: lab.address(GKE, service, kind == Kind::Sidecar).await?,
                kind: client,
            };
            clients.push((kind, Client::start(caller, client::Load::steady(rate, request))?));
        }

        let names = Arc::default();
        Ok(Self {
            epoch,
            clients,
            _queries: QUERIED
                .into_iter()
                .map(|name| query(name, epoch, Arc::clone(&names)))
                .collect(),
            names,
        })
    }

    /// The calls that have ended until now.
    pub fn samples(&self) -> Vec<Sample> {
        let calls = self.clients.iter().map(|(kind, client)| (*kind, client.calls()));
        Sample::all(calls, self.epoch)
    }

    /// Starts no more calls, and waits for the running ones.
    pub async fn stop(self) -> Result<Record> {
        let stops = self
            .clients
            .into_iter()
            .map(|(kind, client)| client.stop().map_ok(move |calls| (kind, calls)));
        let calls = futures_util::future::try_join_all(stops).await?;

        Ok(Record {
            samples: Sample::all(calls, self.epoch),
            names: self.names.lock().clone(),
        })
    }
}

/// Asks the DNS server of the clients for the address of each headless pod.
pub async fn owners(lab: &Lab) -> Result<Owners> {
    let mut owners = Owners::new();

    for (service, _) in HEADLESS {
        for cluster in [AKS.name, EKS.name] {
            for pod in 0..PODS {
                let host = format!("{service}-{pod}.{cluster}.{service}");
                owners.insert(lab.resolve(GKE, &host).await?, cluster);
            }
        }
    }
    Ok(owners)
}

async fn query(service: &'static str, epoch: Epoch, names: Arc<Mutex<Vec<NameSample>>>) {
    let mut ticks = interval(QUERY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

    loop {
        ticks.tick().await;
        let response = dns::query(GKE, service, dns::QUERY_LIMIT).await;
        names.lock().push(NameSample {
            service,
            at_us: epoch.now_us(),
            addresses: response.map_or(Vec::new(), |response| response.addresses().to_vec()),
        });
    }
}
