//! The demo with the service `shop/basket`, whose servers and callers belong to the test.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tombolo_test_support::{Clusterset, http_get_within, time_limit, within};

use crate::client::{LIMIT, imported, listener};
use crate::requests::manifests::exported;
use crate::{AKS, EKS, GKE, ONE_BROKER};

const PORT: u16 = 8096;

pub(crate) const IN_AKS: &str = "127.11.1.40";

/// The pause between the calls of a caller. It leaves the processors to the brokers.
const PAUSE: Duration = Duration::from_millis(1);

/// A running clusterset in which AKS and EKS export `basket`.
pub(crate) struct Stage {
    pub(crate) server_in_eks: Server,
    _server_in_aks: Server,
    /// It is dropped last, because it holds the addresses of the servers.
    pub(crate) clusterset: Clusterset,
}

impl Stage {
    /// Both exports have `annotations`, a YAML map.
    pub(crate) fn start(annotations: &str) -> Self {
        Self::start_with(annotations, &[ONE_BROKER])
    }

    /// Like [`Self::start`], with these options of `up`.
    pub(crate) fn start_with(annotations: &str, options: &[&str]) -> Self {
        let mut clusterset = Clusterset::relocated();
        let [in_aks, in_eks] = [(AKS, IN_AKS), (EKS, "127.12.1.40")].map(|(cluster, ip)| {
            export(&clusterset, cluster, annotations, &[(ip, "v1")]);
            Server::start(clusterset.address(&format!("{ip}:{PORT}")), cluster)
        });
        clusterset.up_with(options);
        let stage = Self {
            clusterset,
            server_in_eks: in_eks,
            _server_in_aks: in_aks,
        };
        stage.await_answers(AKS, Some(AKS));
        stage.await_answers(EKS, Some(EKS));
        for address in stage.addresses(GKE) {
            within(time_limit(LIMIT), "GKE reaches basket", || {
                http_get_within(address, time_limit(LIMIT))
            });
        }
        stage
    }

    /// Where a cluster calls `basket`: without a sidecar, and with one.
    pub(crate) fn addresses(&self, cluster: &str) -> [SocketAddr; 2] {
        [imported, listener].map(|address| address(&self.clusterset, cluster, "basket"))
    }

    /// Waits until `server` answers all calls from `cluster`. With None, all calls must fail.
    pub(crate) fn await_answers(&self, cluster: &str, server: Option<&str>) {
        for address in self.addresses(cluster) {
            within(
                time_limit(3 * LIMIT),
                &format!("{server:?} answers at {address}"),
                || {
                    let mut answers = (0..30).map(|_| http_get_within(address, LIMIT));
                    let other = answers.find(|answer| answer.as_deref().ok() != server);
                    other.map_or(Ok(()), Err)
                },
            );
        }
    }

    /// Runs a command that must succeed.
    pub(crate) fn run(&self, command: &str) {
        let finished = self.clusterset.tombolo(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(finished.code, 0, "{command}: {finished:?}");
    }

    /// The share that AKS accepts, as the brokers know it. None while they do not answer.
    pub(crate) fn accepted_percent(&self) -> Option<u64> {
        let finished = self.clusterset.tombolo(&["get", "clusters", "-o", "json"]);
        let clusters = (finished.code == 0).then(|| finished.json())?;
        let aks = clusters["items"]
            .as_array()?
            .iter()
            .find(|item| item["id"] == AKS)?;
        aks["accepted_percent"].as_u64()
    }
}

/// Exports `basket` with these endpoints, each an address and a version.
pub(crate) fn export(clusterset: &Clusterset, cluster: &str, annotations: &str, endpoints: &[(&str, &str)]) {
    let spec = format!("kind: ServiceExport\nspec: {{exportedAnnotations: {annotations}}}\n");
    let manifests = exported("basket", PORT, endpoints).replace("kind: ServiceExport\n", &spec);
    clusterset.apply(cluster, "basket", &manifests);
}

/// Sends a request on an open connection, and returns the cluster that has answered.
pub(crate) fn ask(mut stream: &TcpStream) -> io::Result<String> {
    stream.set_read_timeout(Some(time_limit(LIMIT)))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: basket\r\n\r\n")?;

    let mut answer = [0; 128];
    let length = stream.read(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer[..length]);
    let (_, cluster) = answer
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(cluster.to_owned())
}

/// An HTTP server that answers with the name of its cluster.
pub(crate) struct Server {
    address: SocketAddr,
    status: Arc<AtomicU16>,
    accepting: Stoppable<()>,
}

impl Server {
    pub(crate) fn start(address: SocketAddr, cluster: &'static str) -> Self {
        let listener = TcpListener::bind(address).expect("the address is free");
        let status = Arc::new(AtomicU16::new(200));
        let shared = Arc::clone(&status);
        let accepting = Stoppable::spawn(move |stops| {
            let streams = listener.incoming().flatten();
            for stream in streams.take_while(|_| !stops.load(Ordering::SeqCst)) {
                let status = Arc::clone(&shared);
                thread::spawn(move || answer(&stream, cluster, &status));
            }
        });
        Self {
            address,
            status,
            accepting,
        }
    }

    pub(crate) fn answer_with(&self, status: u16) {
        self.status.store(status, Ordering::SeqCst);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.stops.store(true, Ordering::SeqCst);
        // The connection wakes the thread.
        drop(TcpStream::connect(self.address));
    }
}

fn answer(mut stream: &TcpStream, cluster: &str, status: &AtomicU16) -> io::Result<()> {
    let mut closes = false;
    for line in BufReader::new(stream).lines() {
        let line = line?;
        closes |= line.eq_ignore_ascii_case("connection: close");
        if line.is_empty() {
            let status = status.load(Ordering::SeqCst);
            let length = cluster.len();
            stream.write_all(
                format!("HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{cluster}").as_bytes(),
            )?;
            if closes {
                break;
            }
        }
    }
    Ok(())
}

/// The start of a call, and the cluster that answered.
pub(crate) type Call = (Instant, io::Result<String>);

/// Calls an address again and again, each time on a new connection.
#[expect(clippy::disallowed_methods, reason = "the pause sets the rate")]
pub(crate) fn call(address: SocketAddr) -> Stoppable<Vec<Call>> {
    Stoppable::spawn(move |stops| {
        let mut calls = Vec::new();
        while !stops.load(Ordering::SeqCst) {
            calls.push((Instant::now(), http_get_within(address, LIMIT)));
            thread::sleep(PAUSE);
        }
        calls
    })
}

/// A thread that ends when its flag is set, at the latest on drop.
pub(crate) struct Stoppable<T> {
    stops: Arc<AtomicBool>,
    thread: Option<JoinHandle<T>>,
}

impl<T: Send + 'static> Stoppable<T> {
    fn spawn(work: impl FnOnce(&AtomicBool) -> T + Send + 'static) -> Self {
        let stops = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&stops);
        Self {
            stops,
            thread: Some(thread::spawn(move || work(&shared))),
        }
    }

    pub(crate) fn stop(mut self) -> T {
        self.stops.store(true, Ordering::SeqCst);
        let thread = self.thread.take().expect("the thread runs");
        thread.join().expect("the thread does not panic")
    }
}

impl<T> Drop for Stoppable<T> {
    fn drop(&mut self) {
        self.stops.store(true, Ordering::SeqCst);
        drop(self.thread.take().map(JoinHandle::join));
    }
}
