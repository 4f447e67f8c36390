//! The demo with three more services, which nginx serves: `front` in EKS and `back` in GKE with sidecars, `bare` in GKE without one.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use tombolo_test_support::go::Source;
use tombolo_test_support::{Clusterset, Running, eventually, repository};

use crate::client::LIMIT;
use crate::requests::manifests::exported;
use crate::{EKS, GKE};

/// The endpoint of `bare`. It also serves the file `keys.json` of the test's folder.
pub(crate) const BARE: &str = "127.13.1.31:8095";

/// Third octet of the range in which the sidecars of `front` and `back` listen for their applications.
pub(crate) const RANGE: u8 = 112;

/// A running clusterset with these services.
#[derive(Debug)]
pub(crate) struct Shop {
    pub(crate) clusterset: Clusterset,
    _nginx: Running,
}

impl Shop {
    pub(crate) fn start() -> Self {
        Self::start_with(|_| ())
    }

    /// `prepare` changes the clusterset before it starts.
    pub(crate) fn start_with(prepare: impl FnOnce(&mut Clusterset)) -> Self {
        let mut clusterset = Clusterset::prepared();
        let with_sidecar = "spec: {exportedAnnotations: {tombolo.io/mtls: required}}\n";
        for (cluster, block, name) in [(EKS, 12, "front"), (GKE, 13, "back")] {
            let endpoint = format!("127.{block}.1.30");
            let manifests = exported(name, 8095, &[(&endpoint, "v1")]);
            let manifests = manifests.replace(
                "kind: ServiceExport\n",
                &format!("kind: ServiceExport\n{with_sidecar}"),
            );
            clusterset.apply(cluster, name, &manifests);
            let config = clusterset.clusters().join(cluster).join("cluster.toml");
            let text = fs::read_to_string(&config)
                .expect("readable")
                .replace("\n[sidecar]", "\n[[sidecar]]");
            let sidecar = format!(
                r#"
[[sidecar]]
namespace = "shop"
service_account = "{name}"
range = "127.{block}.{RANGE}.0/20"
admin = "127.{block}.0.5:7442"
inbound = [{{ listen = "{endpoint}:8095", target = "{endpoint}:18095" }}]
"#
            );
            fs::write(config, text + &sidecar).expect("written");
        }
        clusterset.apply(GKE, "bare", &exported("bare", 8095, &[("127.13.1.31", "v1")]));

        let config = clusterset.path("nginx.conf");
        let folder = clusterset.path("");
        fs::write(
            &config,
            include_str!("shop.conf").replace("FOLDER", &folder.to_string_lossy()),
        )
        .expect("written");
        let nginx = Running::start(
            Command::new("/usr/sbin/nginx")
                .args(["-e", "stderr", "-c"])
                .arg(config),
        );
        eventually(LIMIT, "nginx listens", || TcpStream::connect(BARE).is_ok());
        prepare(&mut clusterset);
        clusterset.up();
        Self {
            clusterset,
            _nginx: nginx,
        }
    }

    /// Adds or replaces an object of `mesh.tombolo.io` in the namespace `shop`.
    pub(crate) fn policy(&self, cluster: &str, kind: &str, spec: &str) {
        self.clusterset.apply(cluster, kind, &policy(kind, spec));
    }

    /// What the sidecars of a cluster have printed.
    pub(crate) fn sidecar_logs(&self, cluster: &str) -> String {
        let files = fs::read_dir(self.clusterset.data_dir().join("logs")).expect("a folder");
        let paths = files.map(|file| file.expect("readable").path());
        let own = paths.filter(|path| {
            [cluster, "sidecar"]
                .iter()
                .all(|part| path.to_string_lossy().contains(part))
        });
        own.map(|path| fs::read_to_string(path).expect("readable"))
            .collect()
    }
}

/// An object of `mesh.tombolo.io` with the name `shop/test`.
pub(crate) fn policy(kind: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: mesh.tombolo.io/v1alpha1, kind: {kind}, metadata: {{name: test, namespace: shop}}, spec: {spec}}}\n"
    )
}

/// The program with OPA and the OpenTelemetry collector. Its first build takes minutes.
pub(crate) fn servers() -> Command {
    let source = Source {
        name: "servers",
        folder: repository().join("tests/e2e/servers"),
        package: ".".to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };
    Command::new(source.binary().expect("Go builds the servers"))
}
