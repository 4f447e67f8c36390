//! Calls brokers as the agent of a cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;
use tombolo_clusterset::ClusterId;
use tombolo_trust::issue::LEAF_TTL;
use tombolo_trust::{
    CertStore, CertificateDer, Identity, Intermediate, JoinToken, PrivateKeyDer, Role, Serial, SpiffeId,
    TrustState, TrustStore, new_key_and_csr, pinned_client_config,
};
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::membership_client::MembershipClient;
use tombolo_wire::v1::sync_client::SyncClient;
use tombolo_wire::v1::watch_event::Event;
use tonic::Status;
use tonic::transport::Channel;

use super::{TIMEOUT, channel, channel_to_broker, now_ms};

/// The entry in an event; None for events without one.
pub(crate) fn entry_of(event: &Event) -> Option<Entry> {
    match event {
        Event::Apply(apply) => apply.decoded().unwrap().entry,
        _ => None,
    }
}

/// Joins with `token`.
pub(crate) async fn join(
    api: SocketAddr,
    token: &str,
    cluster: &str,
    replace: bool,
) -> Result<Agent, Status> {
    let (key, csr) = new_key_and_csr().unwrap();
    join_with(api, token, cluster, replace, &key, &csr, now_ms()).await
}

pub(crate) async fn join_with(
    api: SocketAddr,
    token: &str,
    cluster: &str,
    replace: bool,
    key: &PrivateKeyDer<'static>,
    csr: &[u8],
    unix_ms: u64,
) -> Result<Agent, Status> {
    let token = JoinToken::parse(token).unwrap();
    let tls = pinned_client_config(token.trust_domain().clone(), token.root_pin(), None, &[b"h2"]);
    let mut client = MembershipClient::new(channel(api, tls.into()));
    let request = v1::JoinRequest {
        protocol_version: 1,
        token_id: token.id().to_string(),
        token_secret: token.secret().to_vec().into(),
        cluster: cluster.to_owned(),
        network: cluster.to_owned(),
        csr: csr.to_vec().into(),
        unix_ms,
        replace,
        platform: v1::Platform::Machine.into(),
        ..Default::default()
    };
    let reply = client.join(request).await?.into_inner();
    let roots = reply
        .trust
        .unwrap()
        .roots
        .iter()
        .map(|root| CertificateDer::from(root.to_vec()))
        .collect();
    let trust = TrustState::new(token.trust_domain().clone(), roots, Default::default(), 0).unwrap();
    let intermediate = CertificateDer::from(reply.intermediate.to_vec());
    Ok(Agent::new(cluster, intermediate, key, TrustStore::new(trust)))
}

/// Calls brokers as the agent of one cluster.
#[derive(Clone)]
pub(crate) struct Agent {
    pub(crate) cluster: ClusterId,
    pub(crate) intermediate: CertificateDer<'static>,
    trust: Arc<TrustStore>,
    certs: Arc<CertStore>,
}

impl Agent {
    fn new(
        cluster: &str,
        intermediate: CertificateDer<'static>,
        key: &PrivateKeyDer<'static>,
        trust: Arc<TrustStore>,
    ) -> Self {
        let cluster = ClusterId::parse(cluster).unwrap();
        let issuer = Intermediate::load(intermediate.clone(), key).unwrap();
        let id = SpiffeId::role(issuer.trust_domain().clone(), cluster.clone(), Role::Agent);
        let (key, csr) = new_key_and_csr().unwrap();
        let now = std::time::SystemTime::now();
        let leaf = issuer
            .issue_leaf(&csr, &id, Serial::from_random([7; 16]), now, LEAF_TTL)
            .unwrap();
        let identity = Identity::new(vec![leaf, intermediate.clone()], &key).unwrap();
        Self {
            cluster,
            intermediate,
            trust,
            certs: CertStore::new(identity),
        }
    }

    /// The same agent with a chain that has the root before the intermediate. `key` is the key that it joined with.
    pub(crate) fn with_root_before_intermediate(&self, key: &PrivateKeyDer<'static>) -> Self {
        let issuer = Intermediate::load(self.intermediate.clone(), key).unwrap();
        let id = SpiffeId::role(issuer.trust_domain().clone(), self.cluster.clone(), Role::Agent);
        let (key, csr) = new_key_and_csr().unwrap();
        let now = std::time::SystemTime::now();
        let leaf = issuer
            .issue_leaf(&csr, &id, Serial::from_random([8; 16]), now, LEAF_TTL)
            .unwrap();
        let root = self.trust.load().roots()[0].clone();
        let chain = vec![leaf, root, self.intermediate.clone()];
        Self {
            certs: CertStore::new(Identity::new(chain, &key).unwrap()),
            ..self.clone()
        }
    }

    pub(crate) fn channel(&self, api: SocketAddr) -> Channel {
        channel_to_broker(&self.trust, &self.certs, api)
    }

    /// Opens a publish stream with the epoch `held`.
    pub(crate) async fn publish(&self, api: SocketAddr, held: u64) -> Result<Publisher, Status> {
        let mut publisher = self.call_publish(api).await?;
        publisher.open(self, held).await?;
        Ok(publisher)
    }

    /// Opens the gRPC call, and sends no message yet.
    pub(crate) async fn call_publish(&self, api: SocketAddr) -> Result<Publisher, Status> {
        let (sender, requests) = mpsc::channel(64);
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let replies = SyncClient::new(self.channel(api)).publish(requests).await?;
        Ok(Publisher {
            requests: sender,
            replies: replies.into_inner(),
            granted: v1::PublishGranted::default(),
        })
    }

    fn open_request(&self, held: u64) -> v1::publish_request::Request {
        v1::publish_request::Request::Open(v1::PublishOpen {
            protocol_version: 1,
            network: self.cluster.to_string(),
            epoch: held,
            platform: v1::Platform::Machine.into(),
            unix_ms: now_ms(),
            ..Default::default()
        })
    }

    pub(crate) async fn watch(
        &self,
        api: SocketAddr,
        incarnation: u64,
        revision: u64,
    ) -> Result<Watch, Status> {
        let request = v1::WatchRequest {
            protocol_version: 1,
            incarnation,
            revision,
            confinements: true,
            endpoint_changes: true,
        };
        let events = SyncClient::new(self.channel(api))
            .watch(request)
            .await?
            .into_inner();
        Ok(Watch { events })
    }

    /// An export of this cluster with `endpoints` ready endpoints.
    pub(crate) fn export(&self, service: &str, endpoints: u8) -> v1::Export {
        let (namespace, name) = service.split_once('/').unwrap();
        let endpoints = (0..endpoints).map(|at| v1::Endpoint {
            address: vec![127, 1, 1, at].into(),
            readiness: v1::Readiness::Ready.into(),
            ..Default::default()
        });
        v1::Export {
            key: Some(v1::ServiceKey {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            }),
            cluster: self.cluster.to_string(),
            uid: format!("{}-{service}", self.cluster),
            claimed_created_ms: 1,
            spec: Some(v1::ServiceSpec {
                service_type: v1::ServiceType::ClusterSetIp.into(),
                ports: vec![v1::ServicePort {
                    name: "http".to_owned(),
                    protocol: v1::Protocol::Tcp.into(),
                    port: 80,
                    app_protocol: String::new(),
                }],
                ip_families: vec![v1::IpFamily::V4.into()],
                session_affinity: v1::SessionAffinity::None.into(),
                ..Default::default()
            }),
            loss_policy: v1::LossPolicy::Degrade.into(),
            priority: 0,
            slices: vec![v1::EndpointSlice {
                name: "a".to_owned(),
                family: v1::IpFamily::V4.into(),
                ports: vec![v1::SlicePort {
                    name: "http".to_owned(),
                    protocol: v1::Protocol::Tcp.into(),
                    port: 8080,
                }],
                endpoints: endpoints.collect(),
            }],
            capacity: None,
        }
    }
}

/// An open publish stream.
pub(crate) struct Publisher {
    requests: mpsc::Sender<v1::PublishRequest>,
    replies: tonic::Streaming<v1::PublishReply>,
    pub(crate) granted: v1::PublishGranted,
}

impl Publisher {
    /// Opens the stream with the epoch `held`.
    pub(crate) async fn open(&mut self, agent: &Agent, held: u64) -> Result<(), Status> {
        self.send(agent.open_request(held)).await;
        match self.next().await? {
            v1::publish_reply::Reply::Granted(granted) => self.granted = granted,
            other => panic!("{other:?}"),
        }
        Ok(())
    }

    pub(crate) async fn send(&self, request: v1::publish_request::Request) {
        self.requests
            .send(v1::PublishRequest {
                request: Some(request),
            })
            .await
            .unwrap();
    }

    pub(crate) async fn next(&mut self) -> Result<v1::publish_reply::Reply, Status> {
        match timeout(TIMEOUT, self.replies.message()).await.expect("a reply")? {
            Some(reply) => Ok(reply.reply.unwrap()),
            None => Err(Status::ok("the stream ended")),
        }
    }

    pub(crate) async fn upsert(
        &mut self,
        sequence: u64,
        export: v1::Export,
    ) -> Result<v1::publish_reply::Reply, Status> {
        let upsert = v1::PublishUpsert {
            sequence,
            export: Some(export),
        };
        self.send(v1::publish_request::Request::Upsert(upsert)).await;
        self.next().await
    }
}

/// An open watch stream.
pub(crate) struct Watch {
    events: tonic::Streaming<v1::WatchEvent>,
}

impl Watch {
    pub(crate) async fn next(&mut self) -> Result<Event, Status> {
        match timeout(TIMEOUT, self.events.next()).await.expect("an event") {
            Some(event) => Ok(event?.event.unwrap()),
            None => Err(Status::ok("the stream ended")),
        }
    }

    /// Reads events until `pick` returns a value.
    pub(crate) async fn until<T>(&mut self, mut pick: impl FnMut(&Event) -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(found) = pick(&self.next().await.unwrap()) {
                return found;
            }
        }
        panic!("nothing was found in time");
    }
}
