//! A clusterset of `tombolo up` on the loopback interface of a sandbox, with the manifests of a [`Plan`].

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::plan::{Breakage, Caller, Place, Plan, Restriction};
use crate::binaries::Binaries;
use crate::command;

pub(crate) const PORT: u16 = 9000;

/// Time limit of a start, and of a change on its way to all processes.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);

const POLL_EVERY: Duration = Duration::from_millis(100);

/// The files and the program. The sandbox ends the processes.
#[derive(Debug)]
pub struct Lab {
    folder: PathBuf,
    program: PathBuf,
}

/// The end of a command.
#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) code: i32,
    pub(super) text: String,
    /// When it printed its first line of progress to standard error.
    pub(super) announced: Option<Instant>,
}

impl Lab {
    /// A lab in `folder`, which is also its data directory.
    ///
    /// # Errors
    /// If the loopback interface cannot be brought up.
    pub fn new(folder: &Path, binaries: &Binaries) -> Result<Self> {
        command::run("ip", &["link", "set", "lo", "up"])?;

        Ok(Self {
            folder: folder.to_owned(),
            program: binaries.current().to_owned(),
        })
    }

    /// Starts the clusters of `plan`, and makes west the cheapest.
    pub(super) async fn start(&self, plan: &Plan) -> Result<()> {
        for place in plan.places() {
            self.configure(place, &cluster_toml(place, plan.is_distant, plan.is_meshed))?;

            let mut objects = vec![object(
                "v1",
                "Service",
                "idle",
                json!({"ports": [{"port": 8999}]}),
            )];
            objects.extend(
                (place != Place::Home)
                    .then(|| export(place, plan))
                    .into_iter()
                    .flatten(),
            );
            objects.extend(
                (plan.restriction == Some(Restriction::Canary))
                    .then(canary)
                    .into_iter()
                    .flatten(),
            );
            self.apply(place, "web", &objects)?;
        }

        self.must("up --clusters sites --brokers 1 --detach").await?;
        self.must("cluster set west --cost 1").await?;
        if plan.restriction == Some(Restriction::Grant) {
            self.must("grant set shop/web --exporter east --nobody").await?;
        }
        Ok(())
    }

    /// Adds a near cluster whose servers have no sidecars.
    pub(crate) fn add_cluster(&self, place: Place) -> Result<()> {
        self.configure(place, &cluster_toml(place, false, false))
    }

    fn configure(&self, place: Place, toml: &str) -> Result<()> {
        std::fs::create_dir_all(self.manifests(place))?;
        Ok(std::fs::write(
            self.manifests(place).with_file_name("cluster.toml"),
            toml,
        )?)
    }

    /// Applies the policy of a breakage that a sidecar causes.
    pub(super) fn apply_policy(&self, place: Place, breakage: Breakage) -> Result<()> {
        let (kind, field, value) = match breakage {
            Breakage::Denial => (
                "AccessPolicy",
                "rules",
                json!([{"from": [{"namespace": "nobody"}]}]),
            ),
            _ => (
                "TrafficPolicy",
                "rateLimits",
                json!([{"requests": 1, "per": "60s"}]),
            ),
        };
        self.apply(place, "breakage", &[policy(kind, "breakage", field, value)])
    }

    /// Where `caller` reaches the service.
    pub(super) async fn address(&self, caller: Caller) -> Result<SocketAddr> {
        self.address_in(caller.place, caller.has_sidecar).await
    }

    pub(crate) async fn address_in(&self, place: Place, has_sidecar: bool) -> Result<SocketAddr> {
        let command = format!("get imports --cluster {} -o json", place.name());
        let ip = until("the import has an address", async || {
            let imports: Value = serde_json::from_str(&self.must(&command).await?)?;
            let ip = imports["items"][0]["ips"][0].as_str().context("no address")?;
            Ok(ip.parse::<Ipv4Addr>()?)
        });

        let [a, b, c, d] = ip.await?.octets();
        Ok(([a, b, c + 16 * u8::from(has_sidecar), d], PORT).into())
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) async fn must(&self, words: &str) -> Result<String> {
        let output = self.command(words).output().await?;
        ensure!(
            output.status.success(),
            "`{words}` failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs a command with any exit code.
    pub(super) async fn run(&self, words: &str) -> Result<Report> {
        let mut child = self
            .command(words)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(child.stderr.take().context("no pipe")?).lines();
        let mut text = String::new();
        let mut announced = None;

        while let Some(line) = lines.next_line().await? {
            announced.get_or_insert_with(Instant::now);
            text.extend([&line, "\n"]);
        }

        let output = child.wait_with_output().await?;
        Ok(Report {
            code: output.status.code().context("the command was killed")?,
            text: text + &String::from_utf8(output.stdout)?,
            announced,
        })
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["--data-dir", "."]).args(words.split(' '));
        command.current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    fn manifests(&self, place: Place) -> PathBuf {
        self.folder.join("sites").join(place.name()).join("manifests")
    }

    pub(crate) fn apply(&self, place: Place, name: &str, objects: &[Value]) -> Result<()> {
        let new = self.folder.join("new");
        std::fs::write(
            &new,
            json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
        )?;
        Ok(std::fs::rename(
            new,
            self.manifests(place).join(format!("{name}.json")),
        )?)
    }
}

/// The first result of `attempt`. The error has the last failure.
pub(crate) async fn until<T>(what: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + SETTLE_LIMIT;

    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(POLL_EVERY).await,
            result => return result.with_context(|| format!("waited until {what}")),
        }
    }
}

/// Where the application of `place` listens.
pub(super) fn server_address(place: Place) -> SocketAddr {
    ([127, network(place), 1, 1], PORT).into()
}

/// Where the gateway of `place` listens, and where a relay makes it distant.
pub(super) fn gateway_addresses(place: Place) -> [SocketAddr; 2] {
    [2, 20].map(|host| ([127, network(place), 0, host], 7443).into())
}

pub(crate) fn network(place: Place) -> u8 {
    11 + place as u8
}

fn cluster_toml(place: Place, is_distant: bool, is_meshed: bool) -> String {
    let name = place.name();
    let net = format!("127.{}", network(place));
    let [gateway, relay] = gateway_addresses(place);
    let distance = match is_distant {
        true => format!(r#", advertise = ["{relay}"], transport = "h2""#),
        false => String::new(),
    };

    let client = format!(
        r#"cluster = "{name}"
region = "{name}"
agent = {{ manifests = "manifests", vip_range = "{net}.64.0/20", admin = "{net}.0.1:7412" }}
gateway = {{ listen = "{gateway}", admin = "{net}.0.2:7422"{distance} }}
dns = {{ listen = "{net}.0.10:5353", admin = "{net}.0.10:7432" }}
[[sidecar]]
namespace = "shop"
service_account = "client"
range = "{net}.80.0/20"
admin = "{net}.0.3:7442"
"#
    );
    let server = format!(
        r#"[[sidecar]]
namespace = "shop"
service_account = "server"
range = "{net}.96.0/20"
admin = "{net}.0.4:7442"
interest = {{ namespaces = ["none"] }}
inbound = [{{ listen = "{net}.2.1:{PORT}", target = "{net}.1.1:{PORT}" }}]
"#
    );

    match is_meshed && place != Place::Home {
        true => client + &server,
        false => client,
    }
}

pub(crate) fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    let mut object =
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}});
    object["spec"] = spec;
    object
}

fn policy(kind: &str, name: &str, field: &str, value: Value) -> Value {
    let mut spec = json!({"targetRefs": [{"kind": "Service", "name": "web"}]});
    spec[field] = value;
    object("mesh.tombolo.io/v1alpha1", kind, name, spec)
}

fn export(place: Place, plan: &Plan) -> [Value; 3] {
    let ports = json!([{"name": if plan.is_http { "http" } else { "tcp" }, "port": PORT}]);
    let mut annotations = json!({"tombolo.io/locality": "cheapest"});
    if plan.is_meshed {
        annotations["tombolo.io/mtls"] = "required".into();
    }

    let address = Ipv4Addr::new(127, network(place), 1 + u8::from(plan.is_meshed), 1);
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "web", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": ports,
        "endpoints": [{"addresses": [address]}],
    });
    let export = json!({"exportedAnnotations": annotations});

    [
        object("v1", "Service", "web", json!({"ports": ports})),
        slice,
        object("multicluster.x-k8s.io/v1beta1", "ServiceExport", "web", export),
    ]
}

fn canary() -> [Value; 2] {
    let backend = |subset, weight| json!({"group": "mesh.tombolo.io", "kind": "Subset", "name": format!("web/{subset}"), "weight": weight});
    let route = json!({
        "parentRefs": [{"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "web"}],
        "rules": [{"backendRefs": [backend("any", 70), backend("west", 30)]}],
    });
    let subsets =
        json!([{"name": "any", "clusters": ["west", "east"]}, {"name": "west", "clusters": ["west"]}]);

    [
        object("gateway.networking.k8s.io/v1", "HTTPRoute", "web", route),
        policy("TrafficPolicy", "web", "subsets", subsets),
    ]
}
