//! A fake broker in memory. It implements the protocol, and tests control its behaviour.

mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::stream::unfold;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tombolo_clusterset::ClusterId;
use tombolo_trust::state::TrustState;
use tombolo_trust::{
    CertStore, Identity, JoinToken, Permit, Root, Serial, SpiffeId, TrustStore, new_key_and_csr,
};
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::membership_server::MembershipServer;
use tombolo_wire::v1::sync_server::SyncServer;
use tombolo_wire::v1::watch_event::Event;

use services::Services;

const INCARNATION: u64 = 2;

fn serial() -> Serial {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    Serial::from_random(u128::from(NEXT.fetch_add(1, Ordering::Relaxed)).to_be_bytes())
}

#[derive(Default)]
struct State {
    revision: u64,
    entries: BTreeMap<String, Entry>,
    /// All changes, as sent to watchers.
    log: Vec<(u64, Event)>,
    used_tokens: BTreeSet<String>,
    epoch: u64,
    reports: Vec<v1::DrillReport>,
    acks: Vec<(u64, String)>,
    /// The network gateways from each description that the agent sent.
    descriptions: Vec<Vec<String>>,
    /// Signing requests of all renewals, including refused ones.
    renew_requests: Vec<Vec<u8>>,
    /// Number of renewals that are still to be refused.
    renewals_to_refuse: usize,
}

/// State that the gRPC services share.
pub(crate) struct Core {
    root: Root,
    /// The new root after a rotation. It then signs all certificates.
    next_root: Mutex<Option<Root>>,
    state: Mutex<State>,
    changed: watch::Sender<u64>,
    /// The runtime of the test, which has another clock than that of this broker.
    test: Handle,
    /// When lease renewals arrived, by the clock of the test.
    renewed_at: Mutex<Vec<Instant>>,
    /// Number of open publish streams.
    publishing: AtomicU64,
    fresh: AtomicBool,
    /// Whether lease renewals are confirmed.
    confirms: AtomicBool,
    grants: AtomicU64,
    /// Number of connections that the client closed during the TLS handshake.
    failed_handshakes: AtomicU64,
    address: SocketAddr,
}

/// A fake broker. [`FakeBroker::stop`] closes its sockets and keeps its state.
pub(crate) struct FakeBroker {
    pub(crate) core: Arc<Core>,
    runtime: Option<Runtime>,
    /// Keeps other tests from getting the port while the broker is stopped.
    _reserved: TcpSocket,
}

impl FakeBroker {
    pub(crate) fn start() -> Self {
        // Some tests reach the broker by the name `localhost`.
        let reserved = TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();

        let root = Root::create("demo", serial(), SystemTime::now()).unwrap();
        let core = Core {
            root,
            next_root: Mutex::new(None),
            state: Mutex::default(),
            changed: watch::Sender::new(0),
            test: Handle::current(),
            renewed_at: Mutex::default(),
            publishing: AtomicU64::new(0),
            fresh: AtomicBool::new(true),
            confirms: AtomicBool::new(true),
            grants: AtomicU64::new(0),
            failed_handshakes: AtomicU64::new(0),
            address: reserved.local_addr().unwrap(),
        };
        let mut broker = Self {
            core: Arc::new(core),
            runtime: None,
            _reserved: reserved,
        };
        let trust = broker.core.trust();
        broker.core.apply("trust", Entry::Trust(trust));
        broker.restart();
        broker
    }

    pub(crate) fn restart(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let core = Arc::clone(&self.core);
        let (sender, bound) = std::sync::mpsc::channel();
        runtime.spawn(serve(core, sender));
        bound.recv_timeout(2 * BIND_DEADLINE).unwrap();
        self.runtime = Some(runtime);
    }

    pub(crate) fn stop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.core.address
    }

    pub(crate) fn token(&self, cluster: &str, number: u8) -> String {
        let random = [number; tombolo_trust::token::MINT_RANDOM_LEN];
        let cluster = ClusterId::parse(cluster).unwrap();
        let domain = self.core.root.trust_domain().clone();
        JoinToken::mint(random, domain, self.core.root.pin(), cluster).to_text()
    }
}

impl Drop for FakeBroker {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Time to wait for the address: a stopped broker closes its socket a moment later, in the background.
const BIND_DEADLINE: Duration = Duration::from_secs(60);

async fn listen(address: SocketAddr) -> TcpListener {
    let deadline = tokio::time::Instant::now() + BIND_DEADLINE;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(
                error.kind() == std::io::ErrorKind::AddrInUse && tokio::time::Instant::now() < deadline,
                "cannot listen on {address}: {error}"
            ),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn serve(core: Arc<Core>, bound: std::sync::mpsc::Sender<()>) {
    let (key, csr) = new_key_and_csr().unwrap();
    let id = SpiffeId::broker(core.root.trust_domain().clone(), 1);
    let day = Duration::from_secs(24 * 3600);
    let leaf = core
        .root
        .issue_leaf(&csr, &id, serial(), SystemTime::now(), day)
        .unwrap();
    let certs = CertStore::new(Identity::new(vec![leaf, core.root.cert().clone()], &key).unwrap());
    let domain = core.root.trust_domain().clone();
    let trust =
        TrustStore::new(TrustState::new(domain, vec![core.root.cert().clone()], BTreeSet::new(), 0).unwrap());
    let config = tombolo_trust::server_config_optional_client(trust, certs, Permit::AnyMember, &[b"h2"]);
    let acceptor = TlsAcceptor::from(config);
    let listener = listen(core.address).await;
    bound.send(()).unwrap();
    let shared = Arc::clone(&core);
    let connections = unfold((listener, acceptor), move |(listener, acceptor)| {
        let core = Arc::clone(&shared);
        async move {
            loop {
                let (tcp, _) = listener.accept().await.unwrap();
                if let Ok(tls) = acceptor.accept(tcp).await {
                    return Some((Ok::<_, std::io::Error>(tls), (listener, acceptor)));
                }
                core.failed_handshakes.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let services = Services(core);
    tonic::transport::Server::builder()
        .add_service(MembershipServer::new(services.clone()))
        .add_service(SyncServer::new(services))
        .serve_with_incoming(connections)
        .await
        .unwrap();
}

impl Core {
    fn record_renewal(&self) {
        let _clock = self.test.enter();
        self.renewed_at.lock().push(Instant::now());
    }

    fn trust(&self) -> v1::TrustBundle {
        v1::TrustBundle {
            trust_domain: self.root.trust_domain().to_string(),
            roots: vec![self.root.cert().to_vec().into()],
            denied: Vec::new(),
            foreign: Default::default(),
            revision: 1,
        }
    }

    /// Adds a new root to the trust bundle. It signs all further certificates.
    pub(crate) fn rotate(&self) {
        let next = self.root.successor(serial(), SystemTime::now()).unwrap();
        let mut trust = self.trust();
        trust.roots.push(next.cert().to_vec().into());
        trust.revision = 2;
        *self.next_root.lock() = Some(next);
        self.apply("trust", Entry::Trust(trust));
    }

    pub(crate) fn descriptions(&self) -> Vec<Vec<String>> {
        self.state.lock().descriptions.clone()
    }

    pub(crate) fn last_ack(&self) -> (u64, String) {
        self.state.lock().acks.last().cloned().unwrap_or_default()
    }

    /// Commits an entry and sends it to all watchers.
    pub(crate) fn apply(&self, name: &str, entry: Entry) -> u64 {
        let mut state = self.state.lock();
        state.revision += 1;
        let revision = state.revision;
        state.entries.insert(name.to_owned(), entry.clone());
        state
            .log
            .push((revision, Event::Apply(v1::WatchApply::new(entry, revision))));
        drop(state);
        self.changed.send_replace(revision);
        revision
    }

    /// Commits an entry that watchers do not receive, such as a token.
    pub(crate) fn commit_unseen(&self) {
        let mut state = self.state.lock();
        state.revision += 1;
        let revision = state.revision;
        drop(state);
        self.changed.send_replace(revision);
    }

    pub(crate) fn delete(&self, name: &str, key: v1::entry_key::Key) {
        let mut state = self.state.lock();
        state.revision += 1;
        let revision = state.revision;
        state.entries.remove(name);
        let key = Some(v1::EntryKey { key: Some(key) });
        state
            .log
            .push((revision, Event::Delete(v1::WatchDelete { key, revision })));
        drop(state);
        self.changed.send_replace(revision);
    }

    pub(crate) fn member(&self, id: &str, lease: v1::Lease) {
        let view = v1::ClusterView {
            id: id.to_owned(),
            locality: Some(v1::Locality {
                region: "far".into(),
                ..Default::default()
            }),
            network: id.to_owned(),
            gateways: vec!["127.0.0.1:9".to_owned()],
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            lease: lease.into(),
            labels: Default::default(),
            steering: Default::default(),
            platform: Default::default(),
        };
        self.apply(
            &format!("member {id}"),
            Entry::Member(v1::Member {
                view: Some(view),
                ..Default::default()
            }),
        );
    }

    /// Adds a record of an admitted export.
    pub(crate) fn admit(&self, export: v1::Export) -> u64 {
        let key = export.key.clone().unwrap();
        let name = format!("export {}/{} {}", key.namespace, key.name, export.cluster);
        let next = self.state.lock().revision + 1;
        let same = self
            .state
            .lock()
            .entries
            .get(&name)
            .and_then(|entry| match entry {
                Entry::Export(old) if old.export.as_ref().is_some_and(|old| old.uid == export.uid) => {
                    Some(old.admitted)
                }
                _ => None,
            });
        let created_ms = export.claimed_created_ms;
        let record = v1::ExportRecord {
            export: Some(export),
            admitted: same.unwrap_or(next),
            created_ms,
        };
        self.apply(&name, Entry::Export(record))
    }

    fn withdraw(&self, cluster: &str, keep: impl Fn(&v1::ServiceKey) -> bool) {
        let exports: Vec<(String, v1::ServiceKey)> = {
            let state = self.state.lock();
            let exports = state.entries.iter().filter_map(|(name, entry)| match entry {
                Entry::Export(record) => Some((name.clone(), record.export.clone()?)),
                _ => None,
            });
            exports
                .filter(|(_, export)| export.cluster == cluster)
                .map(|(name, export)| (name, export.key.unwrap()))
                .collect()
        };
        for (name, key) in exports.into_iter().filter(|(_, key)| !keep(key)) {
            let key = v1::ExportKey {
                service: Some(key),
                cluster: cluster.to_owned(),
            };
            self.delete(&name, v1::entry_key::Key::Export(key));
        }
    }

    pub(crate) fn exports(&self) -> Vec<String> {
        self.state
            .lock()
            .entries
            .keys()
            .filter(|name| name.starts_with("export"))
            .cloned()
            .collect()
    }

    /// Current time of the broker's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        now_ms()
    }

    pub(crate) fn renewals(&self) -> usize {
        self.renewed_at.lock().len()
    }

    /// When lease renewals arrived.
    pub(crate) fn renewed_at(&self) -> Vec<Instant> {
        self.renewed_at.lock().clone()
    }

    /// Number of open publish streams.
    pub(crate) fn publishing(&self) -> u64 {
        self.publishing.load(Ordering::Relaxed)
    }

    pub(crate) fn renew_requests(&self) -> Vec<Vec<u8>> {
        self.state.lock().renew_requests.clone()
    }

    pub(crate) fn refuse_renewals(&self, times: usize) {
        self.state.lock().renewals_to_refuse = times;
    }

    /// Number of connections that the client closed during the TLS handshake.
    pub(crate) fn failed_handshakes(&self) -> u64 {
        self.failed_handshakes.load(Ordering::Relaxed)
    }

    /// Number of granted publish streams.
    pub(crate) fn grants(&self) -> u64 {
        self.grants.load(Ordering::Relaxed)
    }

    /// With false, behaves like a broker without a connection to its leader: lease renewals get no reply.
    pub(crate) fn set_confirms(&self, confirms: bool) {
        self.confirms.store(confirms, Ordering::Relaxed);
    }

    /// With false, behaves like a broker without a quorum.
    pub(crate) fn set_fresh(&self, fresh: bool) {
        self.fresh.store(fresh, Ordering::Relaxed);
        self.commit_unseen();
    }

    pub(crate) fn reports(&self) -> usize {
        self.state.lock().reports.len()
    }

    /// Simulates that another agent of the same cluster opened a publish stream.
    pub(crate) fn supersede(&self) {
        self.state.lock().epoch += 1;
    }
}

impl Core {
    fn progress(&self, revision: u64) -> v1::WatchProgress {
        v1::WatchProgress {
            incarnation: INCARNATION,
            revision,
            fresh: self.fresh.load(Ordering::Relaxed),
            unix_ms: now_ms(),
        }
    }
}

fn now_ms() -> u64 {
    u64::try_from(
        SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_millis(),
    )
    .unwrap()
}
