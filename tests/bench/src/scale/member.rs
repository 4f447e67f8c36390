//! A simulated cluster. It joins, publishes and watches like an agent, but stores nothing.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::{ClusterId, Label, Locality};
use tombolo_daemon::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_discovery::config::{Config, DirectorySection, PlatformSection, Section};
use tombolo_discovery::shell::broker_channel::{ALPN, MAX_MESSAGE, connect};
use tombolo_discovery::shell::identity::ClusterIdentity;
use tombolo_discovery::shell::join::{JoinArgs, join};
use tombolo_trust::{Permit, client_config};
use tombolo_wire::local::{ClusterSite, FileLayout};
use tombolo_wire::v1;
use tombolo_wire::v1::publish_reply::Reply;
use tombolo_wire::v1::publish_request::Request;
use tombolo_wire::v1::sync_client::SyncClient;
use tombolo_wire::v1::watch_event::Event;
use tombolo_wire::version::PROTOCOL_VERSION;
use tonic::Streaming;

use super::change_times::{ChangeTimes, Listener};

/// Timeout for connecting, also when all clusters do it at once.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Queue of messages to the broker.
const QUEUE: usize = 64;

/// Lease renewals per term, as in agents.
const RENEWALS: u32 = 3;

/// Position of a watch: incarnation and revision.
type Position = (u64, u64);

/// A member of the clusterset.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) exports: Vec<v1::Export>,
    identity: ClusterIdentity,
    name: String,
    broker: SocketAddr,
    epoch: u64,
    position: watch::Sender<Position>,
    listens: Option<Arc<ChangeTimes>>,
    session: Option<Session>,
}

/// The connection of a member. It closes when the value is dropped.
#[derive(Debug)]
struct Session {
    sender: mpsc::Sender<v1::PublishRequest>,
    sequence: u64,
    tasks: JoinSet<Result<()>>,
}

impl Member {
    /// Joins with `token`. `listens` records how long changes take to arrive.
    pub(super) async fn join(
        name: &str,
        token: String,
        broker: SocketAddr,
        folder: &Path,
        exports: Vec<v1::Export>,
        listens: Option<Arc<ChangeTimes>>,
    ) -> Result<Member> {
        let data_dir = folder.join(name);
        let config = config(name, &data_dir)?;
        let args = JoinArgs {
            credential: tombolo_discovery::JoinCredential::Token(token),
            brokers: vec![broker.into()],
            config,
            replace: false,
        };
        join(args, &Seams::host()).await?;
        Ok(Member {
            exports,
            identity: ClusterIdentity::load(&data_dir, &ClusterId::parse(name)?, Seams::host())?,
            name: name.to_owned(),
            broker,
            epoch: 0,
            position: watch::Sender::default(),
            listens,
            session: None,
        })
    }

    /// Connects, continues the watch and publishes everything. Returns once both sides are in sync.
    pub(super) async fn connect(&mut self) -> Result<()> {
        let connected = timeout(TIMEOUT, self.open()).await;
        let opened = connected.unwrap_or_else(|_| bail!("not in sync after {TIMEOUT:?}"));
        opened.with_context(|| format!("cluster {}", self.name))
    }

    /// Closes the connection.
    pub(super) fn disconnect(&mut self) {
        self.session = None;
    }

    async fn open(&mut self) -> Result<()> {
        let tls = client_config(
            self.identity.trust(),
            self.identity.certs(),
            Permit::AnyBroker,
            ALPN,
        );
        let channel = connect(&Seams::host(), tls, self.broker).await?.channel;
        let mut client = SyncClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        let mut tasks = JoinSet::new();

        let (incarnation, revision) = *self.position.borrow();
        let request = v1::WatchRequest {
            protocol_version: PROTOCOL_VERSION,
            incarnation,
            revision,
            confinements: true,
            endpoint_changes: true,
        };
        let events = client.watch(request).await?.into_inner();
        tasks.spawn(follow(events, self.position.clone(), self.listens.clone()));

        let (sender, queue) = mpsc::channel(QUEUE);
        sender.send(request_of(Request::Open(self.description()))).await?;
        let mut replies = client.publish(ReceiverStream::new(queue)).await?.into_inner();
        let Some(Reply::Granted(granted)) = next(&mut replies).await? else {
            bail!("the first reply is not a grant");
        };
        self.epoch = granted.epoch;
        let term = Duration::from_millis(granted.lease_term_ms);
        tasks.spawn(renew(sender.clone(), term / RENEWALS));

        let mut session = Session {
            sender,
            sequence: 0,
            tasks,
        };
        session.send(Request::Init(v1::PublishInit {})).await?;
        for export in &self.exports {
            session.upsert(export.clone()).await?;
        }
        session.sequence += 1;
        let sequence = session.sequence;
        session
            .send(Request::InitDone(v1::PublishInitDone { sequence }))
            .await?;
        let index = accepted(&mut replies, sequence).await?;
        session.tasks.spawn(async move {
            while let Some(reply) = next(&mut replies).await? {
                ensure!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
            }
            bail!("the broker ended the publish stream")
        });
        self.session = Some(session);
        let mut position = self.position.subscribe();
        position.wait_for(|(_, revision)| *revision >= index).await?;
        Ok(())
    }

    /// Publishes the current state of the `at`-th export.
    pub(super) async fn publish(&mut self, at: usize) -> Result<()> {
        let session = self.session.as_mut().context("the cluster is not connected")?;
        if let Some(ended) = session.tasks.try_join_next() {
            ended??;
        }
        session.upsert(self.exports[at].clone()).await
    }

    fn description(&self) -> v1::PublishOpen {
        v1::PublishOpen {
            protocol_version: PROTOCOL_VERSION,
            locality: Some(v1::Locality::default()),
            network: self.name.clone(),
            gateways: Vec::new(),
            epoch: self.epoch,
            unix_ms: unix_ms(std::time::SystemTime::now()),
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            platform: v1::Platform::Machine.into(),
        }
    }
}

impl Session {
    async fn upsert(&mut self, export: v1::Export) -> Result<()> {
        self.sequence += 1;
        let sequence = self.sequence;
        let export = Some(export);
        self.send(Request::Upsert(v1::PublishUpsert { sequence, export }))
            .await
    }

    async fn send(&self, request: Request) -> Result<()> {
        let sent = self.sender.send(request_of(request)).await;
        sent.context("the broker ended the publish stream")
    }
}

fn request_of(request: Request) -> v1::PublishRequest {
    v1::PublishRequest {
        request: Some(request),
    }
}

async fn next(replies: &mut Streaming<v1::PublishReply>) -> Result<Option<Reply>> {
    Ok(replies.message().await?.and_then(|reply| reply.reply))
}

/// Waits until change `last` is accepted. Returns its log index.
async fn accepted(replies: &mut Streaming<v1::PublishReply>, last: u64) -> Result<u64> {
    loop {
        match next(replies)
            .await?
            .context("the broker ended the publish stream")?
        {
            Reply::Accepted(accepted) if accepted.sequence == last => return Ok(accepted.log_index),
            Reply::Rejected(rejected) => bail!("an export was refused: {}", rejected.reason),
            _ => {}
        }
    }
}

/// Renews the lease.
async fn renew(sender: mpsc::Sender<v1::PublishRequest>, every: Duration) -> Result<()> {
    let mut ticks = interval(every);
    loop {
        ticks.tick().await;
        let unix_ms = unix_ms(std::time::SystemTime::now());
        let renewal = request_of(Request::RenewLease(v1::PublishRenewLease {
            unix_ms,
            problems: Vec::new(),
            follows_drains: true,
            follows_priorities: true,
            reports_copies: true,
        }));
        sender.send(renewal).await?;
    }
}

async fn follow(
    mut events: Streaming<v1::WatchEvent>,
    position: watch::Sender<Position>,
    change_times: Option<Arc<ChangeTimes>>,
) -> Result<()> {
    let mut listener = Listener::default();
    while let Some(event) = events.message().await? {
        match event.event.context("an empty event")? {
            Event::Apply(apply) => {
                if change_times.is_some()
                    && let Some(v1::entry::Entry::Export(record)) = apply.decoded()?.entry
                    && let Some(export) = record.export
                {
                    listener.on_export(&export);
                }
            }
            Event::Endpoints(endpoints) if change_times.is_some() => {
                for changes in endpoints.changes {
                    listener.on_changes(&v1::EndpointChanges::decode(changes)?);
                }
            }
            Event::InitDone(progress) | Event::Progress(progress) => {
                position.send_replace((progress.incarnation, progress.revision));
                if let Some(change_times) = &change_times {
                    listener.on_batch_end(change_times);
                }
            }
            Event::Init(_) | Event::Delete(_) | Event::Endpoints(_) => {}
        }
    }
    bail!("the broker ended the watch stream")
}

/// The configuration for joining. Only the cluster and its data directory are used.
fn config(name: &str, data_dir: &Path) -> Result<Config> {
    let directory = DirectorySection {
        manifests: data_dir.join("manifests"),
        vip_range: "127.0.0.0/8".parse()?,
        vip_range_v6: None,
    };
    Ok(Config {
        site: ClusterSite {
            cluster: ClusterId::parse(name)?,
            locality: Locality::default(),
            network: Label::parse(name)?,
            data_dir: data_dir.to_owned(),
        },
        section: Section {
            platform: PlatformSection::Directory(directory),
            admin: SocketAddr::from(([127, 0, 0, 1], 0)),
            brokers: Vec::new(),
            mesh_socket: None,
            leaf_ttl_hours: 1,
        },
        gateways: Vec::new(),
        layout: FileLayout::Shared,
        has_health_path: false,
    })
}
