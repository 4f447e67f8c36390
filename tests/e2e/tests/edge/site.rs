//! The demo with the Gateway of `clients.yaml`, behind a balancer.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};

use tombolo_test_support::{Clusterset, Running, within};

use super::{address, nginx, secret};
use crate::client::{LIMIT, Response, curl, wait_for};
use crate::{AKS, EKS};

pub(super) const MANIFESTS: &str = include_str!("clients.yaml");

/// The address of the trusted proxy.
pub(super) const PROXY: &str = "127.11.9.1";

/// A running clusterset.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) clusterset: Clusterset,
    /// The listener for plain HTTP.
    pub(super) edge: SocketAddr,
    /// The backend of `/live`, which the test plays itself.
    live: TcpListener,
    _nginx: Running,
}

impl Site {
    /// `settings` are further lines of `[edge]`.
    pub(super) fn start(settings: &str) -> Self {
        Self::start_with(settings, MANIFESTS)
    }

    /// The same with other manifests.
    pub(super) fn start_with(settings: &str, manifests: &str) -> Self {
        let mut clusterset = Clusterset::prepared();
        for cluster in [AKS, EKS] {
            let config = clusterset.clusters().join(cluster).join("cluster.toml");
            let text = fs::read_to_string(&config).expect("readable");
            let section = format!("\n[edge]\ntrusted_proxies = ['{PROXY}/32']\n{settings}\n");
            fs::write(config, text.replace("\n[edge]\n", &section)).expect("written");
        }
        for host in ["www.example", "backend.example"] {
            clusterset.apply(AKS, host, &secret(&clusterset, host).to_string());
        }
        clusterset.apply(AKS, "site", manifests);
        let nginx = nginx(&clusterset);
        let live = TcpListener::bind("127.11.1.40:8099").expect("a free port");
        live.set_nonblocking(true).expect("an option");
        clusterset.up();
        let edge = address(&clusterset, AKS, "site", "http");
        wait_for(200, edge, "/", &[]);
        Self {
            clusterset,
            edge,
            live,
            _nginx: nginx,
        }
    }

    pub(super) fn apply(&self, manifests: &str) {
        self.clusterset.apply(AKS, "site", manifests);
    }

    /// A request that the trusted proxy forwards for `client`.
    pub(super) fn call(&self, client: &str, path: &str, options: &[&str]) -> Response {
        let forwarded = format!("X-Forwarded-For: {client}");
        let own = ["--path-as-is", "--interface", PROXY, "-H", &forwarded];
        curl(self.edge, path, &[&own, options].concat())
    }

    /// The next connection to the backend of `/live`, after the head of its request.
    pub(super) fn accept(&self) -> TcpStream {
        self.accept_with_head().0
    }

    /// The same, with that head.
    pub(super) fn accept_with_head(&self) -> (TcpStream, String) {
        let ((stream, _), _) = within(LIMIT, "the edge connects", || self.live.accept());
        let head = read_until(&stream, "\r\n\r\n");
        (stream, head)
    }
}

/// Reads up to the end of `text`, and no further.
pub(super) fn read_until(stream: &TcpStream, text: &str) -> String {
    stream.set_read_timeout(Some(LIMIT)).expect("an option");
    read_from(BufReader::with_capacity(1, stream), text)
}

pub(super) fn read_from(reader: impl BufRead, text: &str) -> String {
    let mut bytes = Read::bytes(reader);
    let mut read = Vec::new();
    while !read.ends_with(text.as_bytes()) {
        match bytes.next() {
            Some(Ok(byte)) => read.push(byte),
            end => panic!("{end:?} before {text:?}: {}", read.escape_ascii()),
        }
    }
    String::from_utf8_lossy(&read).into_owned()
}
