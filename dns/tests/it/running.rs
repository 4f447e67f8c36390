//! A DNS server on real sockets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tombolo_clusterset::{Label, Locality, Snapshot};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_dns::{Config, Error, Feeds, Section, serve};
use tombolo_test_seams::{TestAddresses, count_only_idle_time};
use tombolo_wire::local::{
    ClusterSite, DrillFeed, FileLayout, LinkTable, LinksFeed, RunningDrill, SnapshotFeed,
};

use crate::fixture::{HERE, id, shop};
use crate::lookup::{Lookup, lookup};

/// Timeout for everything that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    pub(crate) links: watch::Sender<Arc<LinkTable>>,
    pub(crate) drills: watch::Sender<Option<RunningDrill>>,
    pub(crate) shutdown: Shutdown,
    pub(crate) task: JoinHandle<Result<(), Error>>,
}

/// A loopback address that no other test uses, so that its ports are free.
pub(crate) fn own_address() -> IpAddr {
    TestAddresses::claim().ip(1).into()
}

/// Where clients reach a server that listens on all addresses.
pub(crate) const SERVICE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 96, 0, 53));

impl Server {
    pub(crate) async fn start(initial: Option<Snapshot>, edit: impl FnOnce(&mut Section)) -> Server {
        count_only_idle_time();

        let host = own_address();
        let address = SocketAddr::new(host, 5353);
        let admin = SocketAddr::new(host, 7432);
        let mut section: Section =
            toml::from_str(&format!("listen = \"{address}\"\nadmin = \"{admin}\"")).unwrap();
        section.udp_threads = Some(2);
        edit(&mut section);
        let site = ClusterSite {
            cluster: id(HERE),
            locality: Locality::default(),
            network: Label::parse(HERE).unwrap(),
            data_dir: PathBuf::from("/nonexistent"),
        };
        let (snapshots, snapshot_feed) = watch::channel(initial.map(Arc::new));
        let (links, link_feed) = watch::channel(Arc::new(LinkTable::new()));
        let (drills, drill_feed) = watch::channel(None);
        let feeds = Feeds {
            snapshots: SnapshotFeed::from_receiver(snapshot_feed),
            links: LinksFeed::from_receiver(link_feed),
            drills: DrillFeed::from_receiver(drill_feed),
        };
        let shutdown = Shutdown::new(Duration::from_secs(5));
        let task = tokio::spawn(serve(
            Config {
                site,
                section,
                service_ips: vec![SERVICE_IP],
                layout: FileLayout::Shared,
            },
            feeds,
            Seams::host(),
            shutdown.clone(),
        ));
        let server = Server {
            address,
            admin,
            snapshots,
            links,
            drills,
            shutdown,
            task,
        };
        server
            .until(|| async { TcpStream::connect(admin).await.is_ok() })
            .await;
        server
    }

    /// Starts a server with the demo's snapshot and waits until it is ready.
    pub(crate) async fn ready(edit: impl FnOnce(&mut Section)) -> Server {
        let server = Server::start(Some(shop()), edit).await;
        server
            .until(|| async { server.http("/readyz").await.starts_with("HTTP/1.1 200") })
            .await;
        server
    }

    pub(crate) async fn until<F: Future<Output = bool>>(&self, condition: impl Fn() -> F) {
        let waiting = async {
            while !condition().await {
                assert!(!self.task.is_finished(), "the server ended");
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, waiting).await.expect("in time");
    }

    pub(crate) async fn lookup(&self, name: &str, rtype: RecordType) -> Lookup {
        // The forwarder compares the time of a query with that of the last answer, and the test's clock stands between its steps.
        tokio::time::advance(Duration::from_millis(1)).await;

        lookup(self.address, name, rtype).await
    }

    pub(crate) async fn addresses(&self, name: &str) -> Vec<String> {
        let mut found = self.lookup(name, RecordType::A).await.answers;
        found.sort();
        found
    }

    pub(crate) async fn http(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.admin).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    pub(crate) async fn udp(&self) -> UdpSocket {
        udp(self.address).await
    }

    pub(crate) async fn stop(self) {
        self.shutdown.begin(Instant::now());
        timeout(PATIENCE, self.task)
            .await
            .expect("ends in time")
            .unwrap()
            .unwrap();
    }
}

/// A client socket that receives only from `server`.
pub(crate) async fn udp(server: SocketAddr) -> UdpSocket {
    let local = match server {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::LOCALHOST),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::LOCALHOST),
    };
    let socket = UdpSocket::bind((local, 0)).await.unwrap();
    socket.connect(server).await.unwrap();
    socket
}

/// The next answer over UDP.
pub(crate) async fn receive(socket: &UdpSocket) -> Message {
    let mut buffer = [0; 4096];
    let length = timeout(PATIENCE, socket.recv(&mut buffer))
        .await
        .expect("an answer in time")
        .unwrap();
    Message::from_vec(&buffer[..length]).unwrap()
}

pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    [&u16::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

pub(crate) async fn read_framed(stream: &mut TcpStream) -> Message {
    let read = async {
        let length = stream.read_u16().await.unwrap();
        let mut message = vec![0; usize::from(length)];
        stream.read_exact(&mut message).await.unwrap();
        Message::from_vec(&message).unwrap()
    };
    timeout(PATIENCE, read).await.expect("an answer in time")
}
