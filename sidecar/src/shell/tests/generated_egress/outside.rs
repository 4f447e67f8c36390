//! The world outside the cluster: a DNS server, and one server at all addresses that records its calls.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio_rustls::TlsAcceptor;
use tombolo_daemon::Seams;
use tombolo_daemon::seam::net::{HostNetwork, Listener, Network, Stream};
use tombolo_daemon::uds::{Socket, UdsError};

use super::plan::{HTTP, HTTP_IN_TLS, HTTPS, NAMES, Plan, REDIS, SMTP, SMTP_IN_TLS};
use crate::shell::tests::egress::execute;

pub(super) const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);

/// The source addresses of the egress gateway.
const GATEWAY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1)),
];

type Zone = Arc<Mutex<BTreeMap<&'static str, Vec<IpAddr>>>>;
type Sightings = Arc<Mutex<Vec<Sighting>>>;

pub(super) struct Outside {
    zone: Zone,
    sightings: Sightings,
    authority: NamedTempFile,
    client: Arc<ClientConfig>,
}

/// A message that a server has got.
#[derive(Debug, Clone)]
pub(super) struct Sighting {
    pub(super) server: SocketAddr,
    pub(super) is_of_gateway: bool,
    pub(super) has_tls: bool,
    pub(super) text: String,
}

/// Adds the addresses to a new network.
pub(super) fn prepare() {
    execute("ip address add 203.0.113.254/24 dev lo");
    execute("ip address add 2001:db8::fe/128 dev lo nodad");
    execute("ip -6 route add local 2001:db8::/64 dev lo");
    execute(&format!("ip address add {}/32 dev lo", GATEWAY[0]));
    execute(&format!("ip address add {}/128 dev lo nodad", GATEWAY[1]));
    execute("nft add table inet outside { chain in { type filter hook input priority 0 ; } ; }");
}

/// The host of a process that has the source addresses of the gateway.
pub(super) fn gateway_seams() -> Seams {
    Seams {
        network: Arc::new(GatewayNetwork),
        ..Seams::host()
    }
}

impl Outside {
    pub(super) async fn start(plan: &Plan) -> Self {
        let made = rcgen::generate_simple_self_signed(NAMES.map(str::to_owned)).unwrap();
        let authority = NamedTempFile::new().unwrap();
        std::fs::write(&authority, made.cert.pem()).unwrap();

        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let server = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(server.unwrap()));

        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);

        let outside = Self {
            zone: Zone::default(),
            sightings: Sightings::default(),
            authority,
            client: Arc::new(client.with_no_client_auth()),
        };
        let resolver = UdpSocket::bind((RESOLVER, 53)).await.unwrap();
        tokio::spawn(resolve(resolver, Arc::clone(&outside.zone)));
        for port in [HTTP, HTTPS, REDIS, SMTP, HTTP_IN_TLS, SMTP_IN_TLS] {
            let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await.unwrap();
            tokio::spawn(accept(listener, acceptor.clone(), Arc::clone(&outside.sightings)));
        }

        outside.follow(plan);
        outside
    }

    /// Gives DNS and the firewall the addresses of `plan`.
    pub(super) fn follow(&self, plan: &Plan) {
        let close = |ip: &IpAddr, ports: &str, action: &str| {
            let family = if ip.is_ipv4() { "ip" } else { "ip6" };
            execute(&format!(
                "nft add rule inet outside in {family} daddr {ip} tcp dport {ports} {action}"
            ));
        };

        plan.dead
            .iter()
            .for_each(|ip| close(ip, "1-9000", "reject with tcp reset"));
        for (name, site) in NAMES.into_iter().zip(&plan.sites) {
            self.zone.lock().insert(name, site.addresses());
            if let Some(action) = site.firewall {
                site.addresses().iter().for_each(|ip| close(ip, "80", action));
            }
        }
    }

    pub(super) fn authority_file(&self) -> PathBuf {
        self.authority.path().to_owned()
    }

    pub(super) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    pub(super) fn sightings(&self, token: usize) -> Vec<Sighting> {
        let all = self.sightings.lock();
        all.iter()
            .filter(|seen| seen.text.contains(&format!(" /{token} ")))
            .cloned()
            .collect()
    }

    pub(super) fn forget(&self) {
        self.sightings.lock().clear();
    }
}

/// Answers questions for A and AAAA (RFC 1035 §4.1).
async fn resolve(socket: UdpSocket, zone: Zone) {
    let mut query = [0; 512];

    loop {
        let (_, client) = socket.recv_from(&mut query).await.unwrap();
        let mut labels = Vec::new();
        let mut end = 12;
        while let length @ 1.. = usize::from(query[end]) {
            labels.push(String::from_utf8_lossy(&query[end + 1..][..length]));
            end += 1 + length;
        }

        let found = zone.lock().get(labels.join(".").as_str()).cloned();
        let record = |ip: &IpAddr| {
            let (kind, data) = match ip {
                IpAddr::V4(ip) => (1, ip.octets().to_vec()),
                IpAddr::V6(ip) => (28, ip.octets().to_vec()),
            };
            let fixed = [0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 1, 0, data.len() as u8];
            (query[end + 2] == kind).then(|| [&fixed[..], &data].concat())
        };
        let records: Vec<_> = found.iter().flatten().filter_map(record).collect();

        let code = if found.is_some() { 0x80 } else { 0x83 };
        let header = [
            query[0],
            query[1],
            0x81,
            code,
            0,
            1,
            0,
            records.len() as u8,
            0,
            0,
            0,
            0,
        ];
        let answer = [&header[..], &query[12..end + 5], &records.concat()].concat();
        socket.send_to(&answer, client).await.unwrap();
    }
}

async fn accept(listener: TcpListener, acceptor: TlsAcceptor, sightings: Sightings) {
    loop {
        let (stream, client) = listener.accept().await.unwrap();
        // Clients and sightings show the failures of a connection.
        tokio::spawn(serve(stream, client, acceptor.clone(), Arc::clone(&sightings)));
    }
}

async fn serve(
    stream: TcpStream,
    client: SocketAddr,
    acceptor: TlsAcceptor,
    sightings: Sightings,
) -> io::Result<()> {
    let server = stream.local_addr()?;
    let mut first = [0];
    let has_tls = server.port() != SMTP && stream.peek(&mut first).await? == 1 && first == [22];
    let sighting = Sighting {
        server: SocketAddr::new(server.ip().to_canonical(), server.port()),
        is_of_gateway: GATEWAY.contains(&client.ip().to_canonical()),
        has_tls,
        text: String::new(),
    };

    match has_tls {
        true => converse(acceptor.accept(stream).await?, sighting, sightings).await,
        false => converse(stream, sighting, sightings).await,
    }
}

async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    sighting: Sighting,
    sightings: Sightings,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    if matches!(sighting.server.port(), SMTP | SMTP_IN_TLS) {
        stream.write_all(b"220\r\n").await?;
    }

    let mut text = String::new();
    while stream.read_line(&mut text).await? > 0 {
        let answer: &[u8] = match text.starts_with("GET") {
            true if !text.ends_with("\r\n\r\n") => continue,
            true => b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK",
            false => b"OK\r\n",
        };
        sightings.lock().push(Sighting {
            text: std::mem::take(&mut text),
            ..sighting.clone()
        });
        stream.write_all(answer).await?;
    }
    Ok(())
}

#[derive(Debug)]
struct GatewayNetwork;

impl Network for GatewayNetwork {
    fn dial(&self, peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async move {
            let socket = if peer.is_ipv4() {
                TcpSocket::new_v4()
            } else {
                TcpSocket::new_v6()
            }?;
            socket.bind(SocketAddr::new(GATEWAY[usize::from(peer.is_ipv6())], 0))?;
            Ok(Stream::Tcp(socket.connect(peer).await?))
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        HostNetwork.listen(address)
    }

    fn dial_local(&self, path: PathBuf) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial_local(path)
    }

    fn listen_local(&self, path: PathBuf) -> BoxFuture<'static, Result<Socket, UdsError>> {
        HostNetwork.listen_local(path)
    }

    fn udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        HostNetwork.udp(address)
    }
}
