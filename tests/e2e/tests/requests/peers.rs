//! Real servers and clients: nginx, gRPC, WebSocket, and a server that speaks first.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tombolo_test_support::go::Source;
use tombolo_test_support::{Clusterset, Running, eventually, repository};

/// Where the servers listen. The manifests in `manifests.rs` contain the same addresses.
pub(super) const WEBSOCKET: &str = "127.11.1.23:8092";
pub(super) const GREETING: &str = "127.11.1.24:8093";
/// The gRPC servers of AKS and GKE, behind their sidecars.
pub(super) const GRPC: [&str; 2] = ["127.11.1.25:18094", "127.13.1.25:18094"];
/// Accepts connections and never answers.
const SILENT: &str = "127.11.1.22:8090";

/// The Go programs, built once.
#[derive(Debug)]
pub(crate) struct Programs {
    pub(crate) peers: PathBuf,
    pub(crate) grpc_client: PathBuf,
    pub(crate) h2spec: PathBuf,
}

impl Programs {
    pub(crate) fn get() -> Self {
        Self {
            peers: program("peers", "."),
            grpc_client: program("grpc-client", "google.golang.org/grpc/interop/client"),
            h2spec: program("h2spec", "github.com/summerwind/h2spec/cmd/h2spec"),
        }
    }

    /// Runs a client until it ends.
    pub(super) fn client(&self, args: &[&str]) -> Output {
        Command::new(&self.peers)
            .args(args)
            .output()
            .expect("the client starts")
    }
}

/// Builds a `package` of the module `programs`, unless it is cached.
pub(crate) fn program(name: &'static str, package: &str) -> PathBuf {
    let source = Source {
        name,
        folder: repository().join("tests/e2e/programs"),
        package: package.to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };

    source
        .binary()
        .unwrap_or_else(|error| panic!("{name}: {error:#}"))
}

/// The running servers. They end on drop.
#[derive(Debug)]
pub(super) struct Servers {
    folder: PathBuf,
    _running: Vec<Running>,
    _silent: TcpListener,
}

impl Servers {
    /// Starts all servers and waits until they listen.
    pub(super) fn start(clusterset: &Clusterset, programs: &Programs) -> Self {
        let folder = clusterset.path("nginx");
        fs::create_dir(&folder).expect("created");
        let config = include_str!("nginx.conf").replace("FOLDER", &folder.to_string_lossy());
        let path = folder.join("nginx.conf");
        fs::write(&path, config).expect("written");
        let silent = TcpListener::bind(SILENT).expect("the address is free");

        let mut nginx = Command::new("/usr/sbin/nginx");
        nginx
            .arg("-c")
            .arg(&path)
            .arg("-e")
            .arg(folder.join("nginx-errors.log"));
        let mut running = vec![Running::start(&mut nginx)];
        let mut start = |kind: &str, address: &str| {
            let mut server = Command::new(&programs.peers);
            running.push(Running::start(server.args([kind, address]).stderr(Stdio::null())));
        };
        start("websocket-server", WEBSOCKET);
        start("greeting-server", GREETING);
        for address in GRPC {
            start("grpc-server", address);
        }
        for address in ["127.11.1.20:8090", WEBSOCKET, GREETING, GRPC[0], GRPC[1]] {
            eventually(Duration::from_secs(20), &format!("{address} listens"), || {
                std::net::TcpStream::connect(address).is_ok()
            });
        }
        Self {
            folder,
            _running: running,
            _silent: silent,
        }
    }

    /// The requests that nginx answered: address of the server, method, path.
    pub(super) fn requests(&self) -> String {
        fs::read_to_string(self.folder.join("access.log")).expect("nginx writes it")
    }

    /// The folder of nginx. Files that clients store are in `stored`.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }
}
