//! One replica of Tombolo in a member cluster: agent and gateway, with the pod that a kubelet would report.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use serde_json::json;
use tombolo_daemon::Seams;
use tombolo_discovery::config::{KubernetesSection, PlatformSection};
use tombolo_discovery::{Config, Section, Source};
use tombolo_kubernetes::api::well_known::LEASE;
use tombolo_kubernetes::desired::OwnPod;
use tombolo_kubernetes::{Kubernetes, Tunnels};
use tombolo_test_seams::FaultyNetwork;
use tombolo_test_support::within;
use tombolo_wire::local::{FileLayout, Interest, SnapshotFeed};

use super::clusterset::{Clusterset, Part, address, free, gateway, site};
use super::member::{Member, NODE, SOON, SYSTEM, client};

/// How long an admin server may take to answer.
const ADMIN_TIME: Duration = Duration::from_secs(5);

/// One replica.
pub(crate) struct Replica {
    pub(crate) pod: String,
    /// The address of the gateway in slices. An API server takes none of loopback there, where the gateway really listens: it is
    /// one that nobody has (RFC 5737).
    pub(crate) pod_ip: IpAddr,
    agent: Option<Part>,
    gateway: Option<Part>,
    kubeconfig: PathBuf,
    pub(crate) config: Config,
    listen: SocketAddr,
    /// A broker that an agent started from now on does not reach.
    pub(crate) deaf_to: Option<SocketAddr>,
}

impl Member {
    /// Starts agent and gateway of the pod `pod`, with the rights that an installation gives them.
    pub(crate) fn replica(&self, pod: &str) -> Replica {
        let mut replica = self.stopped_replica(pod);
        replica.start_agent();
        replica.start_gateway();
        self.pod(&replica, true);
        replica
    }

    /// The same with nothing running yet.
    pub(crate) fn stopped_replica(&self, pod: &str) -> Replica {
        let ip = address();
        let listen = free(ip);
        let data_dir = self.folder.join(pod);
        let number: u32 = pod.bytes().map(u32::from).sum();
        Replica {
            pod: pod.to_owned(),
            pod_ip: format!("192.0.2.{}", 1 + number % 250).parse().unwrap(),
            agent: None,
            gateway: None,
            kubeconfig: self.account.clone(),
            config: Config {
                site: site(&self.name, &self.network, &data_dir),
                section: Section {
                    platform: PlatformSection::Kubernetes(KubernetesSection::default()),
                    admin: free(ip),
                    brokers: Vec::new(),
                    mesh_socket: None,
                    leaf_ttl_hours: 12,
                },
                gateways: vec![listen.into()],
                layout: FileLayout::Shared,
                has_health_path: false,
            },
            listen,
            deaf_to: None,
        }
    }

    /// Reports the pod of `replica` as a kubelet would.
    pub(crate) fn pod(&self, replica: &Replica, ready: bool) {
        let mut pod = self.pod.clone();
        pod["apiVersion"] = json!("v1");
        pod["kind"] = json!("Pod");
        pod["metadata"]["name"] = json!(replica.pod);
        pod["metadata"]["namespace"] = json!(SYSTEM);
        pod["spec"]["nodeName"] = json!(NODE);
        self.apply(&pod);
        let of = |name: &str| json!({"name": name, "ready": ready, "image": "", "imageID": "", "restartCount": 0, "state": {"running": {}}});
        let status = if ready { "True" } else { "False" };
        let ip = replica.listen.ip();
        let status = json!({
            "phase": "Running", "conditions": [{"type": "Ready", "status": status}],
            "podIP": ip, "podIPs": [{"ip": ip}], "containerStatuses": [of("agent"), of("gateway"), of("dns")],
        });
        self.status("v1", "Pod", Some(SYSTEM), &replica.pod, &status);
    }

    /// Deletes the pod of `replica`. It stays, because there is no kubelet.
    pub(crate) fn terminate(&self, replica: &Replica) {
        self.delete("v1", "Pod", Some(SYSTEM), &replica.pod);
    }

    /// Removes the pod of `replica`, as a kubelet does when its containers have ended.
    pub(crate) fn remove(&self, replica: &Replica) {
        let words = ["delete", "pod", &replica.pod, "--namespace", SYSTEM, "--force"];
        self.plane.run_kubectl(&words).unwrap();
    }

    /// The pod that holds the Lease; empty when nobody does.
    pub(crate) fn leader(&self) -> String {
        let lease: Option<Lease> = self.get(SYSTEM, LEASE);
        let holder = lease.and_then(|lease| lease.spec?.holder_identity);
        let holder = holder.unwrap_or_default();
        holder.rsplit_once('_').map_or("", |(pod, _)| pod).to_owned()
    }
}

impl Replica {
    /// Starts the agent, with the files that one before it left, and waits until it serves its socket.
    pub(crate) fn start_agent(&mut self) {
        self.launch_agent();
        let socket = self.config.site.data_dir.join("agent.sock");
        within(SOON, "the agent's socket", || match &mut self.agent {
            Some(agent) if agent.has_ended() => Ok(Err(agent.outcome())),
            _ if socket.exists() => Ok(Ok(())),
            _ => Err(http(self.config.section.admin, "/readyz")),
        })
        .0
        .unwrap();
    }

    /// Starts the agent and waits for nothing.
    pub(crate) fn launch_agent(&mut self) {
        let socket = self.config.site.data_dir.join("agent.sock");
        // One that was just killed may take it away itself.
        match std::fs::remove_file(socket) {
            Err(error) if error.kind() != ErrorKind::NotFound => panic!("{error}"),
            _ => {}
        }
        self.config.section.admin = free(self.listen.ip());
        let config = self.config.clone();
        let kubeconfig = self.kubeconfig.clone();
        let tunnels = Tunnels {
            port: Some(self.listen.port()),
        };
        let pod = OwnPod {
            name: self.pod.clone(),
            ips: vec![self.pod_ip],
            node: NODE.to_owned(),
            zone: String::new(),
        };
        let deaf_to = self.deaf_to;
        let part = Part::start(move |mut seams, shutdown| async move {
            if let Some(broker) = deaf_to {
                seams.network = Arc::new(FaultyNetwork::dialling(move |peer| {
                    let refused = async { Err(ErrorKind::ConnectionRefused.into()) };
                    (peer == broker).then(|| Box::pin(refused) as _)
                }));
            }
            let client = client(kubeconfig).await?;
            let platform = Kubernetes::prepare(client, pod, &config, tunnels, &seams, &shutdown)
                .await
                .map_err(|error| error.to_string())?;
            let source = Source::Platform(Box::new(platform));
            tombolo_discovery::run(config, source, seams, shutdown)
                .await
                .map_err(|error| error.to_string())
        });
        self.agent = Some(part);
    }

    pub(crate) fn start_gateway(&mut self) {
        self.gateway = Some(gateway(self.config.site.clone(), self.listen, true));
    }

    /// Ends the agent in the middle of whatever it does.
    pub(crate) fn kill_agent(&mut self) {
        if let Some(agent) = self.agent.take() {
            agent.kill();
        }
    }

    /// Ends the gateway likewise.
    pub(crate) fn kill_gateway(&mut self) {
        if let Some(gateway) = self.gateway.take() {
            gateway.kill();
        }
    }

    /// Ends the agent as SIGTERM does, and waits for that.
    pub(crate) fn stop_agent(&mut self) {
        if let Some(agent) = self.agent.take() {
            agent.stop();
        }
    }

    /// What sidecars in pods receive from the agent.
    pub(crate) fn snapshots(&self, clusterset: &Clusterset) -> SnapshotFeed {
        let interest = Interest {
            policies: true,
            cluster_services: true,
            ..Interest::default()
        };
        let _inside = clusterset.runtime.enter();
        let site = &self.config.site;
        SnapshotFeed::start(
            &site.agent(&Seams::host()),
            site.cluster.clone(),
            interest,
            Seams::host(),
        )
    }

    /// What the agent's readiness probe says.
    pub(crate) fn readiness(&self) -> String {
        http(self.config.section.admin, "/readyz")
    }

    /// The sum of a metric of the agent over the label values that `wanted` picks.
    pub(crate) fn metric(&self, name: &str, wanted: &str) -> f64 {
        let text = http(self.config.section.admin, "/metrics");
        let lines = text
            .lines()
            .filter(|line| line.starts_with(name) && line.contains(wanted));
        lines
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .sum()
    }
}

/// Status line and body, or why there is none.
fn http(admin: SocketAddr, path: &str) -> String {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&admin, ADMIN_TIME)?;
        stream.set_read_timeout(Some(ADMIN_TIME))?;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: admin\r\nConnection: close\r\n\r\n"
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    ask().unwrap_or_else(|error| error.to_string())
}
