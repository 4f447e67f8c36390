//! Two Tombolo clusters: `near` with the clients, and `far`, which exports `shop/backend` and also has a sidecar.
//!
//! Only the gateways or the sidecar run on the measured core. The broker and the agents are needed for the snapshots.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::runtime::Runtime;
use tombolo_test_support::try_within;

use super::contender::Contender;
use super::{BACKEND, GRPC, GUARDED, load};
use crate::admin::get;
use crate::bed::{Bed, LOAD_CORE, SERVER_CORE};
use crate::process::{Process, pinned};

const BROKER: &str = "127.20.0.1:7400";
const BROKER_ADMIN: &str = "127.20.0.1:7402";

/// Number of services that `far` exports, for a sidecar with many imports.
const SERVICES: usize = 100;

/// The services that are called, and their endpoints. `guarded` is the backend behind its own sidecar.
const CALLED: [(&str, SocketAddr); 3] = [("backend", BACKEND), ("guarded", GUARDED), ("grpc", GRPC)];

/// The third octet of the ranges of clusterset IPs, and of those of the two sidecars.
const VIP_RANGE: u8 = 64;
const CLIENT_RANGE: u8 = 80;
const GUARD_RANGE: u8 = 96;

/// One cluster on a block of loopback addresses, 127.x.0.0/16, as in `clusters/local`.
#[derive(Debug, Clone, Copy)]
struct Cluster {
    name: &'static str,
    block: u8,
}

const NEAR: Cluster = Cluster {
    name: "near",
    block: 21,
};
const FAR: Cluster = Cluster {
    name: "far",
    block: 22,
};

/// The running clusterset.
#[derive(Debug)]
pub(crate) struct Clusterset {
    folder: PathBuf,
    broker: Process,
    /// The agents of [`NEAR`] and [`FAR`].
    agents: [Process; 2],
    /// Measured processes that start from now on have so many workers, and both cores.
    pub(super) workers: Option<u8>,
}

impl Clusterset {
    /// Creates the clusterset, joins both clusters and starts their agents.
    pub(crate) fn start(bed: &Bed) -> Result<Clusterset> {
        Self::start_on(bed, "clusterset", None)
    }

    /// The same with both clusters on one network. The other clusterset must have ended.
    pub(super) fn start_on_shared_network(bed: &Bed) -> Result<Clusterset> {
        Self::start_on(bed, "shared-network", Some("shared"))
    }

    fn start_on(bed: &Bed, name: &str, network: Option<&str>) -> Result<Clusterset> {
        let folder = bed.folder(name)?;
        fs::write(folder.join("broker.toml"), broker_toml())?;
        let broker = start_broker(bed, &folder, LOAD_CORE)?;
        let join = |cluster: Cluster| {
            let config = cluster.write(&folder, network.unwrap_or(cluster.name))?;
            let operator = |arguments: &[&str]| operator(bed, &folder, arguments);
            let token = operator(&["token", "create", "--cluster", cluster.name])?;
            let token = token.trim();
            let config = text(&config)?;
            operator(&["join", "--token", token, "--broker", BROKER, "--config", config])?;
            start_role(bed, &folder, LOAD_CORE, "agent", cluster, &[])
        };
        let agents = [join(NEAR)?, join(FAR)?];
        Ok(Clusterset {
            folder,
            broker,
            agents,
            workers: None,
        })
    }

    /// Starts `role` on the measured core, after killing a running one. Returns the time until it is ready.
    pub(crate) fn start_time(&mut self, bed: &Bed, role: &str) -> Result<Duration> {
        let mut old = match role {
            "broker" => Some(&mut self.broker),
            "agent" => Some(&mut self.agents[1]),
            _ => None,
        };
        if let Some(old) = &mut old {
            old.end()?;
        }
        let begun = Instant::now();
        let new = match role {
            "broker" => start_broker(bed, &self.folder, SERVER_CORE)?,
            _ => start_role(bed, &self.folder, SERVER_CORE, role, FAR, &[])?,
        };
        let took = begun.elapsed();
        if let Some(old) = old {
            *old = new;
        }
        Ok(took)
    }

    /// Starts the pair of gateways on `cores`, with the default transport.
    pub(super) fn gateways(&self, bed: &Bed, cores: impl ToString) -> Result<Contender> {
        self.gateways_over(bed, cores, None)
    }

    /// The same with QUIC, which all later gateways use too.
    pub(super) fn gateways_over_quic(&self, bed: &Bed, cores: impl ToString) -> Result<Contender> {
        for cluster in [NEAR, FAR] {
            let file = self.folder.join(cluster.name).join("cluster.toml");
            let config = fs::read_to_string(&file)?;
            fs::write(
                file,
                config.replace("[gateway]\n", "[gateway]\ntransport = 'quic'\n"),
            )?;
        }

        self.gateways_over(bed, cores, Some("quic"))
    }

    fn gateways_over(&self, bed: &Bed, cores: impl ToString, transport: Option<&str>) -> Result<Contender> {
        let start = |cluster| self.start_measured(bed, cores.to_string(), "gateway", cluster);
        let far = start(FAR)?;
        let mut near = start(NEAR)?;
        let entry = near.until("it has a link and an address for shop/backend", || {
            let state: Value = serde_json::from_str(&get(NEAR.admin("gateway"), "/state")?)?;
            let link = &state["links"][0];
            ensure!(
                link["state"] == "up" && transport.is_none_or(|name| link["transport"] == name),
                "{link}"
            );
            listener(&state)
        })?;
        Ok(Contender {
            name: "Tombolo",
            processes: vec![near, far],
            entry,
        })
    }

    /// The pair of gateways on the way to `shop/web`, whose requests the first one balances. Both clusters export it
    /// from now on, and only `far` has a pod. `runtime` runs the backend.
    pub(super) fn gateways_for_requests(&self, bed: &Bed, runtime: &Runtime) -> Result<Contender> {
        for cluster in [NEAR, FAR] {
            let manifest = service_manifest("web", BACKEND)
                .replace("name: calls", "name: http")
                .replace("ready: true", &format!("ready: {}", cluster.name == FAR.name));
            let unfinished = self.folder.join("web.yaml");
            fs::write(&unfinished, manifest)?;
            fs::rename(
                unfinished,
                self.folder.join(cluster.name).join("manifests/web.yaml"),
            )?;
        }

        let mut gateways = self.gateways(bed, SERVER_CORE)?;
        gateways.entry = gateways.processes[0].until("it reads the requests to shop/web", || {
            let entry = self.listener(NEAR, VIP_RANGE, "web", BACKEND.port())?;
            runtime.block_on(load::calls(entry, 1, Duration::from_millis(50)))?;
            let report: Value = serde_json::from_str(&get(NEAR.admin("gateway"), "/traffic")?)?;
            let edges = report["edges"].as_array().context("no edges in /traffic")?;
            ensure!(
                edges.iter().any(|edge| edge[1]["requests"].as_u64() > Some(0)),
                "{edges:?}"
            );
            Ok(entry)
        })?;
        Ok(gateways)
    }

    /// Starts the sidecar of a workload in `far` that calls `service`.
    pub(super) fn sidecar(&self, bed: &Bed, service: &str) -> Result<Contender> {
        self.sidecar_in(bed, FAR, service)
    }

    fn sidecar_in(&self, bed: &Bed, cluster: Cluster, service: &str) -> Result<Contender> {
        let mut sidecar = self.start_measured(bed, SERVER_CORE, "sidecar", cluster)?;
        let imports = sidecar.until("it knows all services", || {
            let state: Value = serde_json::from_str(&get(cluster.admin("sidecar"), "/state")?)?;
            let imports = state["snapshot"]["imports"].as_u64();
            ensure!(imports == Some(SERVICES as u64), "{imports:?} of {SERVICES}");
            Ok(())
        });
        imports?;
        let called = CALLED.iter().find(|(name, _)| *name == service);
        let (_, endpoint) = called.context("the service is not called")?;
        Ok(Contender {
            name: "Tombolo",
            processes: vec![sidecar],
            entry: self.listener(cluster, CLIENT_RANGE, service, endpoint.port())?,
        })
    }

    /// Starts the sidecars of a caller and of the backend, with mTLS between them.
    pub(super) fn sidecars(&self, bed: &Bed) -> Result<Contender> {
        self.sidecars_from(bed, FAR)
    }

    /// The same with the caller in `near`, and with both gateways. On a flat network, these carry no request.
    pub(super) fn sidecars_in_two_clusters(&self, bed: &Bed) -> Result<Contender> {
        let gateways = self.gateways(bed, SERVER_CORE)?;
        let mut caller = self.sidecars_from(bed, NEAR)?;
        caller.processes.extend(gateways.processes);
        Ok(caller)
    }

    fn sidecars_from(&self, bed: &Bed, cluster: Cluster) -> Result<Contender> {
        let options = ["--workload", "shop/guarded"];
        let guard = start_role(bed, &self.folder, SERVER_CORE, "guard", FAR, &options)?;
        let mut caller = self.sidecar_in(bed, cluster, "guarded")?;
        caller.processes.push(guard);
        Ok(caller)
    }

    /// Starts the edge of `far`. The first Gateway in `manifests` must listen at the port 8443.
    pub(super) fn edge(&self, bed: &Bed, manifests: &str) -> Result<Contender> {
        let folder = self.folder.join(FAR.name);
        fs::write(folder.join("manifests/edge.yaml"), manifests)?;
        let config = fs::read_to_string(folder.join("cluster.toml"))?;
        let block = FAR.block;
        let admin = FAR.admin("edge");
        let section = format!("[edge]\nrange = '127.{block}.48.0/24'\nadmin = '{admin}'\n");
        fs::write(
            folder.join("cluster.toml"),
            config.replace(&section, "") + &section,
        )?;
        Ok(Contender {
            name: "Tombolo",
            processes: vec![self.start_measured(bed, SERVER_CORE, "edge", FAR)?],
            entry: SocketAddr::from(([127, FAR.block, 48, 1], 8443)),
        })
    }

    fn start_measured(
        &self,
        bed: &Bed,
        cores: impl ToString,
        role: &str,
        cluster: Cluster,
    ) -> Result<Process> {
        let Some(workers) = self.workers else {
            return start_role(bed, &self.folder, cores, role, cluster, &[]);
        };

        let both = format!("{SERVER_CORE},{LOAD_CORE}");
        start_role(
            bed,
            &self.folder,
            both,
            role,
            cluster,
            &["--workers", &workers.to_string()],
        )
    }

    /// The certificate files of a gateway: (chain, key, roots).
    pub(super) fn certificate(&self, near: bool) -> [PathBuf; 3] {
        let cluster = if near { NEAR } else { FAR };
        let folder = self.folder.join(cluster.name).join("data/leaf/gateway");
        ["cert.pem", "key.pem", "roots.pem"].map(|file| folder.join(file))
    }

    /// Replaces the policies of the last call, and waits until the sidecars of [`Self::sidecars`] use the new ones.
    pub(super) fn apply(&self, name: &str, policies: &str) -> Result<()> {
        // Changes are atomic, so this answer comes with the policies.
        let marker = format!(
            "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: marker, namespace: shop}}, \
             spec: {{hosts: [other-99], http: [{{directResponse: {{status: 200, body: {{string: '{name}'}}}}}}]}}}}"
        );
        let unfinished = self.folder.join("policies.yaml");
        fs::write(&unfinished, format!("{policies}---\n{marker}\n"))?;
        fs::rename(
            unfinished,
            self.folder.join(FAR.name).join("manifests/policies.yaml"),
        )?;
        // The caller's sidecar is asked last, so that waiting costs it little.
        for range in [GUARD_RANGE, CLIENT_RANGE] {
            let listener = self.listener(FAR, range, "other-99", BACKEND.port())?;
            let applied = try_within(Duration::from_secs(30), "the policies apply", || {
                match get(listener, "/") {
                    Ok(answer) if answer == name => Ok(()),
                    other => Err(other),
                }
            });
            applied.map_err(anyhow::Error::msg)?;
        }
        Ok(())
    }

    /// Where the sidecar with `range` listens for a service: at the offset of its clusterset IP.
    fn listener(&self, cluster: Cluster, range: u8, service: &str, port: u16) -> Result<SocketAddr> {
        let file = self.folder.join(cluster.name).join("data/vips.json");
        let vips: Value = serde_json::from_str(&fs::read_to_string(file)?)?;
        let held = vips["held"].as_array().context("vips.json has no addresses")?;
        let ours = held
            .iter()
            .find(|held| held[0]["import"]["service"] == format!("shop/{service}"));
        let address = ours.and_then(|held| held[1].as_str());
        let address: Ipv4Addr = address.context("the service has no address")?.parse()?;
        let [a, b, c, d] = address.octets();
        Ok(SocketAddr::from(([a, b, c - VIP_RANGE + range, d], port)))
    }
}

fn start_broker(bed: &Bed, folder: &Path, core: usize) -> Result<Process> {
    let config = folder.join("broker.toml");
    start(
        bed,
        core,
        "broker",
        &["broker", "--config", text(&config)?],
        BROKER_ADMIN.parse()?,
    )
}

fn start_role(
    bed: &Bed,
    folder: &Path,
    cores: impl ToString,
    role: &str,
    cluster: Cluster,
    options: &[&str],
) -> Result<Process> {
    let config = folder.join(cluster.name).join("cluster.toml");
    let name = format!("{role}-{}", cluster.name);
    let command = if role == "guard" { "sidecar" } else { role };
    let arguments = [&[command, "--config", text(&config)?], options].concat();
    start(bed, cores, &name, &arguments, cluster.admin(role))
}

/// Starts a role and waits until it is ready.
fn start(
    bed: &Bed,
    cores: impl ToString,
    name: &str,
    arguments: &[&str],
    admin: SocketAddr,
) -> Result<Process> {
    let mut command = pinned(cores, &bed.tombolo);
    command.args(arguments);
    let mut process = Process::start(name, command, &bed.logs)?;
    process.until("it is ready", || get(admin, "/readyz"))?;
    Ok(process)
}

impl Cluster {
    fn admin(self, role: &str) -> SocketAddr {
        let (host, port) = match role {
            "agent" => (1, 7412),
            "gateway" => (2, 7422),
            "sidecar" => (3, 7442),
            "guard" => (4, 7442),
            "edge" => (9, 7462),
            _ => (10, 7432),
        };
        SocketAddr::from(([127, self.block, 0, host], port))
    }

    /// Writes the configuration and manifests. Returns the path of the configuration.
    fn write(self, folder: &Path, network: &str) -> Result<PathBuf> {
        let Cluster { name, block } = self;
        let [agent, gateway, dns, sidecar, guard] =
            ["agent", "gateway", "dns", "sidecar", "guard"].map(|role| self.admin(role));
        let folder = folder.join(name);
        fs::create_dir_all(folder.join("manifests"))?;
        if name == FAR.name {
            fs::write(folder.join("manifests/services.yaml"), manifests())?;
        } else {
            let route = include_str!("route.yaml")
                .replace("NAME", "guarded")
                .replace("PORT", &GUARDED.port().to_string());
            let route = route.replace(
                r#"group: "", kind: Service"#,
                "group: multicluster.x-k8s.io, kind: ServiceImport",
            );
            fs::write(folder.join("manifests/route.yaml"), route)?;
        }
        let config = folder.join("cluster.toml");
        let toml = format!(
            r#"
cluster = "{name}"
network = "{network}"

[agent]
manifests = "manifests"
vip_range = "127.{block}.{VIP_RANGE}.0/20"
admin = "{agent}"

[gateway]
listen = "127.{block}.0.2:7443"
admin = "{gateway}"

[dns]
listen = "127.{block}.0.10:5353"
admin = "{dns}"

[[sidecar]]
namespace = "shop"
service_account = "client"
range = "127.{block}.{CLIENT_RANGE}.0/20"
admin = "{sidecar}"

[[sidecar]]
namespace = "shop"
service_account = "guarded"
range = "127.{block}.{GUARD_RANGE}.0/20"
admin = "{guard}"

[[sidecar.inbound]]
listen = "{GUARDED}"
target = "{BACKEND}"
mode = "strict"
"#
        );
        fs::write(&config, toml)?;
        Ok(config)
    }
}

fn broker_toml() -> String {
    format!(
        r#"
id = 1
clusterset = "bench"
bootstrap = true
api = "{BROKER}"
peer = "127.20.0.1:7401"
admin = "{BROKER_ADMIN}"
data_dir = "broker"
"#
    )
}

/// The manifests of the called services, with a route for each, and of other services that are not called.
fn manifests() -> String {
    let others = (CALLED.len()..SERVICES).map(|number| (format!("other-{number}"), BACKEND));
    let called = CALLED.map(|(name, endpoint)| (name.to_owned(), endpoint));
    let routes = CALLED.map(|(name, endpoint)| {
        include_str!("route.yaml")
            .replace("NAME", name)
            .replace("PORT", &endpoint.port().to_string())
    });
    let services = called
        .into_iter()
        .chain(others)
        .map(|(name, endpoint)| service_manifest(&name, endpoint));
    services.chain(routes).collect()
}

fn service_manifest(name: &str, endpoint: SocketAddr) -> String {
    include_str!("service.yaml")
        .replace("NAME", name)
        .replace(
            "SIDECAR",
            if endpoint == GUARDED {
                concat!(", tombolo.io/sidecar: ", env!("CARGO_PKG_VERSION"))
            } else {
                ""
            },
        )
        .replace("HOST", &endpoint.ip().to_string())
        .replace("PORT", &endpoint.port().to_string())
        .replace(
            "MTLS",
            if endpoint == GUARDED {
                "tombolo.io/mtls: required"
            } else {
                ""
            },
        )
}

/// The address of a gateway's listener for `shop/backend`.
fn listener(state: &Value) -> Result<SocketAddr> {
    let listeners = state["listeners"].as_array().context("no listeners in /state")?;
    let wanted = listeners
        .iter()
        .find(|listener| listener["service"] == "shop/backend" && listener["failure"].is_null());
    let address = wanted.and_then(|listener| listener["address"].as_str());
    Ok(address.context("no listener for shop/backend")?.parse()?)
}

/// Runs an operator's command and returns its output.
fn operator(bed: &Bed, folder: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(&bed.tombolo);
    command
        .args(arguments)
        .env("TOMBOLO_BROKER", BROKER)
        .env("TOMBOLO_IDENTITY", folder.join("broker/operator"));
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str()
        .with_context(|| format!("{} is not text", path.display()))
}
