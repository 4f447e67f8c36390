//! Sample backends. In a local cluster, they listen on every endpoint in the cluster's manifests that no other process serves.
//!
//! TCP backends are small HTTP servers that return the name of the service, cluster and address. UDP backends
//! echo each datagram behind the same text.

pub(crate) mod pod;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::shortened_list;
use tombolo_daemon::Shutdown;
use tombolo_discovery::manifest::SliceManifest;
use tombolo_discovery::shell::directory::read_once;

use self::pod::Pod;
use crate::site::Site;

/// Maximum number of concurrent connections over all listeners. Drills open far fewer, and small machines
/// allow more open files.
const MAX_CONNECTIONS: usize = 4_000;
/// Largest UDP payload (IPv4).
const MAX_DATAGRAM: usize = 65_507;
/// Pause after a failed accept. Avoids a busy loop when the process has no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Most endpoints in a line of `up`. Further ones are only counted.
const NAMED_MAX: usize = 5;

/// One address to listen on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SampleListener {
    service: String,
    udp: bool,
    address: SocketAddr,
}

/// Serves until the drain begins.
pub(crate) async fn run(
    cluster: String,
    listeners: BTreeSet<SampleListener>,
    shutdown: Shutdown,
) -> Result<()> {
    let mut tasks = JoinSet::new();
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    for listener in listeners {
        let greeting = greeting(&listener.service, &cluster, listener.address);
        let bound = if listener.udp {
            let socket = UdpSocket::bind(listener.address).await;
            socket.map(|socket| drop(tasks.spawn(echo(socket, greeting))))
        } else {
            let socket = TcpListener::bind(listener.address).await;
            socket.map(|socket| drop(tasks.spawn(serve(socket, Pod::plain(greeting), connections.clone()))))
        };
        if let Err(error) = bound {
            let SampleListener { service, address, .. } = listener;
            tracing::info!(service, %address, %error, "no sample backend: the endpoint is left to another process or machine");
        }
    }
    tokio::select! {
        () = shutdown.drain() => Ok(()),
        finished = tasks.join_next(), if !tasks.is_empty() => match finished {
            Some(Err(error)) => Err(error).context("a sample backend failed"),
            _ => anyhow::bail!("a sample backend ended"),
        },
    }
}

/// Serves at the address of a pod until the drain begins.
pub(crate) async fn run_one(pod: Pod, address: SocketAddr, shutdown: Shutdown) -> Result<()> {
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));

    tokio::select! {
        () = shutdown.drain() => Ok(()),
        () = serve(listener, pod, connections) => anyhow::bail!("the sample backend ended"),
    }
}

pub(crate) fn greeting(service: &str, cluster: &str, address: SocketAddr) -> Arc<str> {
    format!("{service} from {cluster} at {address}").into()
}

/// A line about the endpoints of `site` that get no sample backend: another process has the address, or this machine does not. None
/// if there are none.
pub(crate) fn served_by_others(site: &Site) -> Option<String> {
    // The sample backends report an unreadable folder.
    let listeners = sample_listeners(site).ok()?;
    let is_taken = |listener: &SampleListener| {
        if listener.udp {
            std::net::UdpSocket::bind(listener.address).is_err()
        } else {
            std::net::TcpListener::bind(listener.address).is_err()
        }
    };
    let taken = listeners.into_iter().filter(is_taken);
    let taken: Vec<String> = taken
        .map(|listener| format!("{} ({})", listener.address, listener.service))
        .collect();
    (!taken.is_empty()).then(|| {
        let taken = shortened_list(&taken, NAMED_MAX);
        format!(
            "{}: no sample backend for {taken}: `up` cannot listen there, so your own server is called",
            site.site.cluster
        )
    })
}

/// The addresses of all sample backends of a cluster.
pub(crate) fn sample_listeners(site: &Site) -> Result<BTreeSet<SampleListener>> {
    let inbound = site.sidecars.iter().flat_map(|sidecar| &sidecar.inbound);
    let applications = inbound.map(|inbound| (inbound.listen, inbound.target)).collect();
    match site.agent.directory() {
        Some(directory) => listeners_in(&directory.manifests, &applications),
        None => anyhow::bail!(
            "{} configures a Kubernetes cluster, which has its own backends",
            site.file.display()
        ),
    }
}

/// The addresses of all endpoints in the manifests. A backend behind a sidecar has the address in `applications`. Invalid documents are
/// skipped; the agent reports them.
fn listeners_in(
    folder: &Path,
    applications: &BTreeMap<SocketAddr, SocketAddr>,
) -> Result<BTreeSet<SampleListener>> {
    let manifests = read_once(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    for error in &manifests.errors {
        tracing::warn!(%error, "skipping an invalid document");
    }
    let mut sample_listeners = BTreeSet::new();
    for SliceManifest { service, slice, .. } in manifests.slices.values().flat_map(BTreeMap::values) {
        for port in &slice.ports {
            sample_listeners.extend(slice.endpoints.iter().map(|endpoint| {
                let address = SocketAddr::new(endpoint.address, port.port);
                SampleListener {
                    service: service.name.to_string(),
                    udp: port.protocol == Protocol::Udp,
                    address: applications.get(&address).copied().unwrap_or(address),
                }
            }));
        }
    }
    Ok(sample_listeners)
}

async fn serve(listener: TcpListener, pod: Pod, connections: Arc<Semaphore>) {
    let pod = Arc::new(pod);
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else {
            return;
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "a sample backend cannot accept");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let pod = Arc::clone(&pod);
        tokio::spawn(async move {
            if let Err(error) = pod.serve(stream).await {
                tracing::debug!(%error, "a sample connection failed");
            }
            drop(permit);
        });
    }
}

async fn echo(socket: UdpSocket, greeting: Arc<str>) {
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let (len, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "a sample socket cannot receive");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let mut answer = format!("{greeting}: ").into_bytes();
        answer.extend_from_slice(&buffer[..len]);
        answer.truncate(MAX_DATAGRAM);
        if let Err(error) = socket.send_to(&answer, client).await {
            tracing::debug!(%error, "a sample socket cannot send");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: &str = "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: a-1, labels: {kubernetes.io/service-name: a}}\naddressType: IPv4\nports: [{port: PORT}]\nendpoints: [{addresses: [127.0.0.1]}, {addresses: [192.0.2.1]}]\n";

    #[tokio::test]
    async fn endpoints_of_other_servers_are_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let other = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
        let port = other.local_addr().expect("an address").port();
        std::fs::write(
            folder.path().join("a.yaml"),
            SLICE.replace("PORT", &port.to_string()),
        )
        .expect("written");
        let shutdown = Shutdown::new(Duration::ZERO);
        let listeners = listeners_in(folder.path(), &BTreeMap::new()).expect("readable");
        let running = tokio::spawn(run("west".into(), listeners, shutdown.clone()));
        // The other server still answers, and the sample backends keep running without any listener.
        let (client, _) = tokio::join!(
            tokio::net::TcpStream::connect(("127.0.0.1", port)),
            other.accept()
        );
        client.expect("connected");
        assert!(!running.is_finished());
        shutdown.begin(tokio::time::Instant::now());
        running.await.expect("no panic").expect("no error");
    }

    #[test]
    fn listens_on_every_endpoint_and_port() {
        let folder = tempfile::tempdir().expect("folder");
        let slice = "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: a-1\n  labels:\n    kubernetes.io/service-name: a\naddressType: IPv4\nports:\n  - name: x\n    port: 8080\n  - name: y\n    protocol: UDP\n    port: 8125\nendpoints:\n  - addresses: [127.0.0.2]\n  - addresses: [127.0.0.3]\n";
        std::fs::write(
            folder.path().join("a.yaml"),
            format!("kind: Service\n---\n{slice}---\nkind: [\n"),
        )
        .expect("write");
        let json = r#"{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "b-1", "labels": {"kubernetes.io/service-name": "b"}},
            "ports": [{"port": 9090}], "endpoints": [{"addresses": ["127.0.0.4"]}]}"#;
        std::fs::write(folder.path().join("b.json"), json).expect("write");
        let found: Vec<String> = listeners_in(folder.path(), &BTreeMap::new())
            .expect("readable")
            .into_iter()
            .map(|listener| format!("{} {} {}", listener.service, listener.udp, listener.address))
            .collect();
        assert_eq!(
            found,
            [
                "a false 127.0.0.2:8080",
                "a false 127.0.0.3:8080",
                "a true 127.0.0.2:8125",
                "a true 127.0.0.3:8125",
                "b false 127.0.0.4:9090"
            ]
        );
    }
}
