//! Gives each Service of type LoadBalancer an address, like a cloud controller. [`BalancerKind`] says where its packets go.

use std::collections::BTreeMap;
use std::io::BufReader;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Deserializer, Value, json};

use crate::binaries::Program;
use crate::control_plane::ControlPlane;
use crate::process::{Place, run, spawn};
use crate::spec::BalancerKind;

/// The host name of a load balancer is that of a headless Service. It ends with this, and begins with `lb-` and the address.
const HOST_SUFFIX: &str = ".kube-system.svc.cluster.local";

/// Pause between two watches. Tests may stop the API server for any time.
const PAUSE: Duration = Duration::from_millis(500);

/// The load balancer controller of one cluster. It stops on drop.
#[derive(Debug)]
pub(super) struct Balancer {
    watch: Arc<Mutex<Option<Child>>>,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Balancer {
    /// Starts a controller that assigns these addresses to Services of `plane`.
    ///
    /// # Errors
    /// If there is no `kubectl`.
    pub(super) fn start(
        plane: &ControlPlane,
        addresses: Vec<Vec<IpAddr>>,
        kind: BalancerKind,
    ) -> Result<Self> {
        let has_host_names = matches!(kind, BalancerKind::Pods { .. });
        if has_host_names {
            let records: Vec<Value> = addresses.iter().flatten().flat_map(dns_record).collect();
            plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": records}).to_string())?;
        }

        let (stop, stopped) = channel();
        let watch = Arc::new(Mutex::new(None));
        let client = Client {
            kubectl: Program::Kubectl.path()?,
            kubeconfig: plane.kubeconfig().to_owned(),
            watch: Arc::clone(&watch),
            kind,
        };
        let mut claims = Claims {
            addresses,
            taken: BTreeMap::new(),
            class: has_host_names.then_some("service.k8s.aws/nlb"),
        };
        let thread = thread::spawn(move || client.serve(&mut claims, &stopped));
        Ok(Self {
            watch,
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        drop(self.stop.take());
        end(&self.watch);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            eprintln!("the load balancers' controller panicked");
        }
    }
}

/// Stops the watch, if it is running.
fn end(watch: &Mutex<Option<Child>>) {
    if let Some(mut child) = watch.lock().unwrap_or_else(PoisonError::into_inner).take() {
        // It may have ended already.
        let _has_ended = child.kill();
        let _status = child.wait();
    }
}

struct Client {
    kubectl: PathBuf,
    kubeconfig: PathBuf,
    watch: Arc<Mutex<Option<Child>>>,
    kind: BalancerKind,
}

impl Client {
    fn serve(&self, claims: &mut Claims, stopped: &Receiver<()>) {
        while matches!(stopped.recv_timeout(PAUSE), Err(RecvTimeoutError::Timeout)) {
            if let Err(error) = self.follow(claims) {
                eprintln!("load balancers: {error:#}");
            }
            end(&self.watch);
        }
    }

    /// Processes one watch until it ends.
    fn follow(&self, claims: &mut Claims) -> Result<()> {
        let mut command = Place::Host.command(&self.kubectl);
        command
            .arg("--kubeconfig")
            .arg(&self.kubeconfig)
            .args([
                "get",
                "services",
                "--all-namespaces",
                "--watch",
                "--output-watch-events",
                "-o",
                "json",
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = spawn(command)?;
        let events = BufReader::new(child.stdout.take().context("a watch without output")?);
        *self.watch.lock().unwrap_or_else(PoisonError::into_inner) = Some(child);
        for event in Deserializer::from_reader(events).into_iter::<Value>() {
            // The watch ended in the middle of an event.
            let Ok(event) = event else { break };
            if let Some(grant) = claims.decide(&event) {
                // The Service may be gone already.
                if let Err(error) = self.write(&grant)
                    && !error.to_string().contains("NotFound")
                {
                    eprintln!("load balancers: {error:#}");
                }
            }
        }
        Ok(())
    }

    fn write(&self, grant: &Grant) -> Result<()> {
        let ingress: Vec<Value> = grant
            .addresses
            .iter()
            .map(|ip| match self.kind {
                BalancerKind::FirstNode => json!({"ip": ip, "ipMode": "VIP"}),
                BalancerKind::Nodes | BalancerKind::ResettingNodes => json!({"ip": ip, "ipMode": "Proxy"}),
                BalancerKind::Pods { .. } => json!({"hostname": record_name(ip) + HOST_SUFFIX}),
            })
            .collect();
        let status = json!({"status": {"loadBalancer": {"ingress": ingress}}}).to_string();
        let patch = [
            "patch",
            "service",
            &grant.name,
            "--namespace",
            &grant.namespace,
            "--subresource=status",
        ];
        run(kubectl(&self.kubectl, &self.kubeconfig)
            .args(patch)
            .args(["--type=merge", "-p", &status]))
        .map(drop)
    }
}

/// The address of the load balancer with this host name.
pub(super) fn address_of_host_name(name: &str) -> Option<IpAddr> {
    let address = name.strip_prefix("lb-")?.strip_suffix(HOST_SUFFIX)?;
    address.replace('-', ".").parse().ok()
}

fn record_name(address: &IpAddr) -> String {
    format!("lb-{}", address.to_string().replace('.', "-"))
}

/// The objects with which the cluster's DNS resolves the host name of `address`.
fn dns_record(address: &IpAddr) -> [Value; 2] {
    let name = record_name(address);
    let metadata =
        json!({"name": name, "namespace": "kube-system", "labels": {"kubernetes.io/service-name": name}});

    [
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"clusterIP": "None"}}),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
            "addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"port": 1}],
        }),
    ]
}

fn kubectl(program: &Path, kubeconfig: &Path) -> std::process::Command {
    let mut command = Place::Host.command(program);
    command.arg("--kubeconfig").arg(kubeconfig);
    command
}

/// Addresses that a Service gets.
#[derive(Debug, PartialEq, Eq)]
struct Grant {
    namespace: String,
    name: String,
    addresses: Vec<IpAddr>,
}

/// The assigned addresses.
#[derive(Debug)]
struct Claims {
    addresses: Vec<Vec<IpAddr>>,
    /// By the UID of the Service. If a Service is deleted while no watch is running, its addresses stay assigned.
    taken: BTreeMap<String, usize>,
    /// The `loadBalancerClass` that is served.
    class: Option<&'static str>,
}

impl Claims {
    /// The change that an event requires.
    fn decide(&mut self, event: &Value) -> Option<Grant> {
        let service = &event["object"];
        let uid = service["metadata"]["uid"].as_str()?.to_owned();
        let is_ours = service["spec"]["type"] == "LoadBalancer"
            && service["spec"]["loadBalancerClass"].as_str() == self.class;
        if event["type"] == "DELETED" || !is_ours {
            self.taken.remove(&uid);
            return None;
        }
        let is_free = |index: &usize| {
            self.taken
                .iter()
                .all(|(other, taken)| taken != index || *other == uid)
        };
        let wanted = service["spec"]["loadBalancerIP"]
            .as_str()
            .and_then(|ip| ip.parse::<IpAddr>().ok());
        let index = match (wanted, self.taken.get(&uid)) {
            (Some(ip), _) => self
                .addresses
                .iter()
                .position(|pair| pair.contains(&ip))
                .filter(is_free)?,
            (None, Some(index)) => *index,
            (None, None) => (0..self.addresses.len()).find(is_free)?,
        };
        let given = service["status"]["loadBalancer"]["ingress"].as_array();
        if given
            .is_some_and(|given| wanted.is_none_or(|ip| given.iter().any(|one| one["ip"] == ip.to_string())))
        {
            return None;
        }
        self.taken.insert(uid, index);
        let families: Vec<&str> = service["spec"]["ipFamilies"]
            .as_array()?
            .iter()
            .filter_map(Value::as_str)
            .collect();
        let has_family = |ip: &&IpAddr| families.contains(&if ip.is_ipv4() { "IPv4" } else { "IPv6" });
        Some(Grant {
            namespace: service["metadata"]["namespace"].as_str()?.to_owned(),
            name: service["metadata"]["name"].as_str()?.to_owned(),
            addresses: self.addresses[index].iter().filter(has_family).copied().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims() -> Claims {
        let addresses = [["198.18.0.128", "fd98::80"], ["198.18.0.129", "fd98::81"]];
        let parse = |pair: [&str; 2]| pair.map(|text| text.parse().unwrap()).to_vec();
        Claims {
            addresses: addresses.map(parse).to_vec(),
            taken: BTreeMap::new(),
            class: None,
        }
    }

    fn event(kind: &str, uid: &str, of_type: &str) -> Value {
        json!({"type": kind, "object": {
            "metadata": {"uid": uid, "namespace": "shop", "name": uid},
            "spec": {"type": of_type, "ipFamilies": ["IPv4"]},
            "status": {"loadBalancer": {}},
        }})
    }

    fn given(grant: Option<Grant>) -> Option<String> {
        grant.map(|grant| {
            grant
                .addresses
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        })
    }

    #[test]
    fn a_service_keeps_one_address_per_family() {
        let mut claims = claims();
        for _ in 0..2 {
            let grant = claims.decide(&event("ADDED", "a", "LoadBalancer"));
            assert_eq!(given(grant).as_deref(), Some("198.18.0.128"));
        }
        assert_eq!(
            given(claims.decide(&event("ADDED", "b", "LoadBalancer"))).as_deref(),
            Some("198.18.0.129")
        );
    }

    #[test]
    fn the_address_of_a_deleted_service_is_free() {
        let mut claims = claims();
        for uid in ["a", "b"] {
            claims.decide(&event("ADDED", uid, "LoadBalancer"));
        }
        assert_eq!(
            claims.decide(&event("ADDED", "c", "LoadBalancer")),
            None,
            "all addresses are in use"
        );
        claims.decide(&event("DELETED", "a", "LoadBalancer"));
        assert_eq!(
            given(claims.decide(&event("MODIFIED", "c", "LoadBalancer"))).as_deref(),
            Some("198.18.0.128")
        );
    }

    #[test]
    fn a_service_gets_only_the_address_that_it_asks_for() {
        for (wanted, expected) in [("198.18.0.129", Some("198.18.0.129")), ("192.0.2.1", None)] {
            let mut asking = event("ADDED", "a", "LoadBalancer");
            asking["object"]["spec"]["loadBalancerIP"] = wanted.into();
            assert_eq!(given(claims().decide(&asking)).as_deref(), expected);
        }
    }

    #[test]
    fn other_services_get_no_address() {
        assert_eq!(claims().decide(&event("ADDED", "a", "ClusterIP")), None);
        let mut of_a_class = event("ADDED", "a", "LoadBalancer");
        of_a_class["object"]["spec"]["loadBalancerClass"] = "example.com/other".into();
        assert_eq!(claims().decide(&of_a_class), None);
    }
}
