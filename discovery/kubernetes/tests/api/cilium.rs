//! Cilium's own service logic reads the agent's EndpointSlices.

use std::fs::{self, File};
use std::io::{PipeWriter, Write, pipe};
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use tombolo_bed::{Options, Program};
use tombolo_kubernetes::api::well_known::{SERVICE_NAME, derived_service};
use tombolo_test_support::{Running, within};

use super::member::{Member, SHOP, SOON};
use super::objects::key;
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
        let table = self.table.display();
        write!(
            self.commands,
            "db/show --columns=ServiceName,Backends --out={table}.part frontends\rmv {table}.part {table}\r"
        )
        .unwrap();

        let (text, _) = within(SOON, "Cilium writes its table", || {
            fs::read_to_string(&self.table)
        });
        fs::remove_file(&self.table).unwrap();

        let name = format!("{SHOP}/{service} ");
        text.lines().filter(|row| row.starts_with(&name)).collect()
    }
}
