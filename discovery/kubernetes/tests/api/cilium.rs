//! Cilium's own service logic reads the agent's EndpointSlices.

use std::fs::{self, File};
use std::io::{PipeWriter, Write, pipe};
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use tombolo_bed::{Options, Program};
use tombolo_kubernetes::api::well_known::{SERVICE_NAME, derived_service};
use tombolo_kubernetes::peers::SILENT_REASON;
use tombolo_test_support::{Running, within};

use super::member::{Member, SHOP, SOON, SYSTEM};
use super::objects::key;
use super::replica::Replica;
use super::{Outside, Stage};

const CHECKOUT: &str = "shop/checkout";
const SLICES: &str = "discovery.k8s.io/v1";

#[test]
#[ignore = "needs an API server; `make cilium` runs it"]
fn cilium_keeps_the_gateway_when_one_of_two_exporting_clusters_goes() {
    let stage = Stage::set(Options::default());
    let east = &stage.east;
    let north = Outside::join(&stage.clusterset, "north", "wan");
    let mut cilium = Cilium::start(east);
    let derived = derived_service(&key(CHECKOUT));

    // The control is a Service whose two slices name one address.
    east.service("shop/control", &json!({"ports": [{"name": "http", "port": 80}]}));
    for name in ["control-1", "control-2"] {
        east.apply(&json!({
            "apiVersion": SLICES, "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": name, "namespace": SHOP, "labels": {SERVICE_NAME: "control"}},
            "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": ["192.0.2.251"]}],
        }));
    }

    for outside in [&stage.far, &north] {
        outside.export(CHECKOUT, 80, &["10.7.0.1"]);
    }
    east.until("both clusters have a slice", &[1, 1], |east| {
        ["far", "north"].map(|cluster| east.addresses(CHECKOUT, cluster).len().min(1))
    });
    let gateway = east.addresses(CHECKOUT, "north").remove(0);
    east.until("Cilium knows the gateway", &true, |_| {
        cilium.backends(&derived).contains(&gateway) && cilium.backends("control").contains("192.0.2.251")
    });

    stage.far.unexport(CHECKOUT);
    east.until("one cluster has no slice", &true, |east| {
        east.slices(CHECKOUT, "far").is_empty()
    });

    // Cilium reads slices in order. When the control has lost its backend, it has seen the agent's writes too.
    east.delete(SLICES, "EndpointSlice", Some(SHOP), "control-1");
    east.until("the control loses its backend", &false, |_| {
        cilium.backends("control").contains("192.0.2.251")
    });
    let backends = cilium.backends(&derived);
    assert!(backends.contains(&gateway), "{gateway} is not in '{backends}'");
}

#[test]
#[ignore = "needs an API server; `make cilium` runs it"]
fn cilium_keeps_a_stopping_gateway_but_no_silent_one() {
    let stage = Stage::set(Options::default());
    let east = &stage.east;
    let [stopping, silent] = ["tombolo-2", "tombolo-3"].map(|pod| east.replica(pod));
    let mut cilium = Cilium::start(east);
    let mut is_backend = |replica: &Replica| cilium.knows(&format!("{}:", replica.pod_ip));

    stage.far.export(CHECKOUT, 80, &["10.7.0.1"]);
    east.until("Cilium knows the gateways", &[true, true], |_| {
        [&stopping, &silent].map(&mut is_backend)
    });

    east.terminate(&stopping);
    east.until("two gateways get new connections", &2, |east| {
        east.addresses(CHECKOUT, "far").len()
    });

    // Cilium reads slices in order. When the silent gateway is gone, it has seen the closed slice too.
    let mut silent = silent;
    silent.kill_agent();
    let mark = json!({"conditions": [{"type": "Ready", "status": "False", "reason": SILENT_REASON}]});
    east.status("v1", "Pod", Some(SYSTEM), "tombolo-3", &mark);
    east.until("the silent gateway goes", &false, |_| is_backend(&silent));
    assert!(is_backend(&stopping));
}

/// The shell of Cilium's load balancer.
struct Cilium {
    commands: PipeWriter,
    table: PathBuf,
    _process: Running,
}

impl Cilium {
    fn start(member: &Member) -> Self {
        let (input, mut commands) = pipe().unwrap();
        let log = File::create(member.folder.join("cilium.log")).unwrap();

        // As root, Cilium would create maps in the kernel.
        let mut command = Command::new("unshare");
        command.arg("--user").arg(Program::Cilium.path().unwrap());
        command
            .arg("--k8s-kubeconfig-path")
            .arg(member.plane.kubeconfig());
        let process = Running::start(command.stdin(input).stdout(log));

        write!(commands, "hive/start\r").unwrap();
        Self {
            commands,
            table: member.folder.join("frontends"),
            _process: process,
        }
    }

    /// The rows of a Service in Cilium's table of frontends.
    fn backends(&mut self, service: &str) -> String {
        let name = format!("{SHOP}/{service} ");
        let rows = self.show("--columns=ServiceName,Backends", "frontends");
        rows.lines().filter(|row| row.starts_with(&name)).collect()
    }

    /// Whether Cilium has a backend at `address` in any state. It keeps the open connections of such a backend.
    fn knows(&mut self, address: &str) -> bool {
        self.show("--columns=Address", "backends").contains(address)
    }

    fn show(&mut self, columns: &str, name: &str) -> String {
        let table = self.table.display();
        write!(
            self.commands,
            "db/show {columns} --out={table}.part {name}\rmv {table}.part {table}\r"
        )
        .unwrap();

        let (text, _) = within(SOON, "Cilium writes its table", || {
            fs::read_to_string(&self.table)
        });
        fs::remove_file(&self.table).unwrap();
        text
    }
}
