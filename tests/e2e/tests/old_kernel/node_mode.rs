//! The node agent gives a running pod a proxy. Both run in containers, with the privileges of the chart. `mesh` is real, and the
//! agent of the cluster is simulated.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use data_encoding::BASE64;
use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::mesh::node_mode::{NodePod, NodePods, ProxyStatus};
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{Label, Snapshot};
use tombolo_lab::signer::Signer;
use tombolo_lab::simulated_agent;
use tombolo_test_support::{HANG_LIMIT, Running, binary, fixtures, isolated, within};

use crate::node::{NODE, Node, PROFILE, mount, shell, succeeded, try_shell};

const POD_UID: &str = "0f1e2d3c-4b5a-6978-8796-a5b4c3d2e1f0";
const POD: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 2);
const NODE_AGENT: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 3);

/// Two ClusterIPs. The node has no kube-proxy, so only a proxy can serve them. Nothing listens behind the second one.
const WEB: &str = "10.96.0.1";
const CLOSED: &str = "10.96.0.2";

/// The exit code of curl for a connection that was not accepted.
const CURL_NOT_CONNECTED: i32 = 7;

/// The default capabilities of containerd that the node agent lacks.
const DROPPED: &str =
    "CHOWN FSETID FOWNER MKNOD NET_RAW SETFCAP SETPCAP NET_BIND_SERVICE SYS_CHROOT AUDIT_WRITE";

#[test]
#[ignore = "needs QEMU; `make old-kernel` runs it"]
fn a_confined_pod_gets_a_proxy_that_serves_and_refuses() {
    crate::assert_in_guest();
    let node = Node::start();
    node.add_network("web", POD);
    node.add_network("agent", NODE_AGENT);

    let pods = Arc::new(Mutex::new(NodePods::from([(POD_UID.to_owned(), pod())])));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _mesh = runtime.block_on(start_mesh(Arc::clone(&pods)));

    let confined = format!("--apparmor-default-profile {PROFILE}");
    let cgroup = format!("/kubepods/besteffort/pod{POD_UID}/web");
    let _web = node.run(
        "web",
        "web",
        &format!("{confined} --cgroup {cgroup}"),
        "sleep infinity",
    );
    assert_eq!(
        node.process_file("web", "attr/current"),
        format!("{PROFILE} (enforce)\n")
    );
    assert_eq!(node.process_file("web", "cgroup"), format!("0::{cgroup}\n"));
    let call = |address: &str| node.exec("web", &format!("curl --silent --max-time 5 http://{address}/"));
    assert!(!call(WEB).status.success());

    // Without node mode, the agent has the default profile. It listens in the pod after a trial of its rules.
    let _rules_only = start_node_agent(&node, "rules-only", &confined, 7483);
    within(HANG_LIMIT, "the agent listens in the pod", || {
        succeeded(try_shell(
            "ip netns exec web ss --unix --listening | grep tombolo-node-agent",
        ))
    });
    node.kill("rules-only");

    let _agent = start_node_agent(&node, "agent", &node_mode_options(), 7482);
    within(HANG_LIMIT, "the pod has joined", || {
        match pods.lock()[POD_UID].status.clone() {
            Some(ProxyStatus::Joined { problem: None, .. }) => Ok(()),
            other => Err(other),
        }
    });

    assert_eq!(succeeded(call(WEB)).as_deref(), Ok("hello"));
    within(HANG_LIMIT, "the kernel refuses for the proxy", || {
        let tried = call(CLOSED);
        (tried.status.code() == Some(CURL_NOT_CONNECTED))
            .then_some(())
            .ok_or(tried)
    });
    assert_eq!(succeeded(call(WEB)).as_deref(), Ok("hello"));
}

fn pod() -> NodePod {
    NodePod {
        uid: POD_UID.to_owned(),
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
        account: "web".to_owned(),
        ips: vec![POD.into()],
        is_requested: true,
        ticket: "ticket".to_owned(),
        ..NodePod::default()
    }
}

/// Returns when the agent is ready.
fn start_node_agent(node: &Node, name: &str, options: &str, admin_port: u16) -> Running {
    let dropped = DROPPED.split(' ').map(|name| format!("--cap-drop CAP_{name} "));
    let options = format!(
        "{options} {} --cap-add CAP_SYS_ADMIN --cap-add CAP_NET_ADMIN {}",
        String::from_iter(dropped),
        mount("/run/netns", "/run/netns", "ro:rslave"),
    );
    let admin = SocketAddr::from((NODE_AGENT, admin_port));
    let command = format!("/tombolo node-agent --namespaces /run/netns --admin {admin}");

    let agent = node.run(name, "agent", &options, &command);
    within(HANG_LIMIT, "the node agent is ready", || {
        succeeded(try_shell(&format!("curl --silent --fail http://{admin}/readyz")))
    });
    agent
}

fn node_mode_options() -> String {
    shell("mkdir -p /run/tombolo-node /run/token; echo token > /run/token/token");

    [
        "--env TOMBOLO_PROXIES_OF_NODE=node-1 --cap-add CAP_SYS_PTRACE".to_owned(),
        mount("/proc", "/host/proc", "ro"),
        mount("/run/tombolo-node", "/var/lib/tombolo-node", "rw"),
        mount("/run/token", "/run/secrets/tombolo.io", "ro"),
        mount("/run/settings", "/etc/tombolo", "ro"),
    ]
    .join(" ")
}

/// Starts `mesh` and its agent, and writes the settings for node agents.
async fn start_mesh(pods: Arc<Mutex<NodePods>>) -> Running {
    let signer = Arc::new(Signer::new(&fixtures::cluster("home")).expect("a root"));
    let settings = SidecarSettings {
        cluster: signer.cluster().clone(),
        network: Label::parse("home").expect("a label"),
        region: String::new(),
        mesh: vec![(NODE, 7450).into()],
        mesh_service: None,
        trust_domain: signer.trust_domain().to_string(),
        roots: vec![BASE64.encode(signer.root())],
    };
    shell("mkdir -p /run/settings /run/mesh");
    fs::write(
        "/run/settings/settings.json",
        serde_json::json!(settings).to_string(),
    )
    .expect("written");

    let (snapshots, newest) = watch::channel(Some(Arc::new(snapshot(&signer))));
    tokio::spawn(async move { snapshots.closed().await });
    let served = simulated_agent::serve(Path::new("/run/mesh/mesh.sock"), newest, Some(signer), pods);
    served.await.expect("the agent listens");

    let config = format!(
        "cluster = 'home'\n\
         agent = {{ manifests = 'manifests', mesh_socket = '/run/mesh/mesh.sock', vip_range = '127.72.0.0/16', admin = '{NODE}:7412' }}\n\
         gateway = {{ listen = '{NODE}:7443', admin = '{NODE}:7422' }}\n\
         dns = {{ listen = '{NODE}:5353', admin = '{NODE}:7432' }}\n\
         mesh = {{ listen = '{NODE}:7450', admin = '{NODE}:7452' }}\n"
    );
    fs::write("/run/mesh/cluster.toml", config).expect("written");
    Running::start(isolated(binary()).args(["mesh", "--config", "/run/mesh/cluster.toml"]))
}

fn snapshot(signer: &Signer) -> Snapshot {
    let mut snapshot = Snapshot::empty(signer.cluster().clone());
    snapshot.fresh = true;
    snapshot.trust_domain = signer.trust_domain().to_string();
    snapshot.roots = vec![signer.root().to_vec()];

    let mut port = fixtures::service_port(80, Protocol::Tcp);
    port.app_protocol = "tcp".to_owned();
    fixtures::add_service(
        &mut snapshot,
        "shop/web",
        WEB,
        &port,
        &[("home", &[start_server()])],
    );
    fixtures::add_service(
        &mut snapshot,
        "shop/closed",
        CLOSED,
        &port,
        &[("home", &[(NODE, 1).into()])],
    );

    snapshot.services = std::mem::take(&mut snapshot.imports);
    snapshot.exports = Default::default();
    snapshot
}

/// Answers each connection with `hello`, until the test ends.
fn start_server() -> SocketAddr {
    let listener = TcpListener::bind((NODE, 0)).expect("a free port");
    let address = listener.local_addr().expect("an address");

    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            if client.read(&mut [0; 1024]).is_ok_and(|read| read > 0) {
                let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello";
                client.write_all(answer).expect("the proxy reads");
            }
        }
    });
    address
}
