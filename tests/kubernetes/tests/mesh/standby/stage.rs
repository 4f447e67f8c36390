//! The clusters, and what a user does in them.

use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed, program_image};
use tombolo_conformance::GatewayApiSuite;
use tombolo_test_support::within;

use super::load;
use crate::{TIMEOUT, apply, run, start_joined};

pub(super) const PAGE: &str = include_str!("../../../../../docs/tasks/run-a-standby-cluster.md");

const PLAIN_EXPORT: &str = "---\n{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: checkout, namespace: shop}}";

pub(super) struct Stage {
    pub(super) testbed: Testbed,
    pub(super) installation: Installation,
}

impl Stage {
    /// Nothing has opted in yet.
    pub(super) fn start(options: &str) -> Self {
        Self::with_pods(&[6, 1], options)
    }

    /// Like [`Self::start`], with a cluster for each number of `pods`.
    pub(super) fn with_pods(pods: &[u32], options: &str) -> Self {
        let image =
            program_image("docker.io/library/queue:test", &load::program(), &[]).expect("the image is built");
        let stage = Self::with_clusters(pods.len(), options);

        for (number, &pods) in (1..).zip(pods) {
            let cluster = stage.testbed.cluster(&format!("c{number}"));
            cluster.load_image(&image).expect("the image is loaded");
            deploy(cluster);
            apply(cluster, PLAIN_EXPORT);
            scale(cluster, pods);
        }
        stage
    }

    pub(super) fn without_application(options: &str) -> Self {
        Self::with_clusters(2, options)
    }

    fn with_clusters(count: usize, options: &str) -> Self {
        let specs = (1..).map(|number| ClusterSpec::numbered(number).quick_dns().apart());
        let specs: Vec<ClusterSpec> = specs.take(count).collect();
        let (testbed, installation) = start_joined(&specs, options);
        Self {
            testbed,
            installation,
        }
    }

    pub(super) fn clusters(&self) -> [&Cluster; 2] {
        ["c1", "c2"].map(|name| self.testbed.cluster(name))
    }

    /// The exit code and all output.
    pub(super) fn tombolo(&self, line: &str) -> (i32, String) {
        let mut command = self.installation.tombolo();
        command
            .args(line.split(' '))
            .env("KUBECONFIG", self.testbed.kubeconfig());
        let output = command.output().expect("the command starts");

        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        (output.status.code().expect("an exit code"), text)
    }

    #[track_caller]
    pub(super) fn expect(&self, line: &str, code: i32, contained: &str) {
        let (found, text) = self.tombolo(line);
        println!("$ tombolo {line}\n{text}");
        assert!(
            found == code && text.contains(contained),
            "exit code {found}; expected {code} and '{contained}'"
        );
    }

    pub(super) fn await_output(&self, line: &str, contained: &str) {
        let (text, _) = within(TIMEOUT, contained, || {
            let (_, text) = self.tombolo(line);
            if text.contains(contained) {
                Ok(text)
            } else {
                Err(text)
            }
        });
        println!("$ tombolo {line}\n{text}");
    }

    /// Gives `c2` this usual size, and waits until the brokers know.
    pub(super) fn reset_standby(&self, pods: u32) {
        let two = self.testbed.cluster("c2");
        apply(two, PLAIN_EXPORT);
        await_field(two, "hpa", ".spec.minReplicas", "1");
        await_field(
            two,
            "serviceexport",
            ".status.conditions[?(@.type==\"Scalable\")].type",
            "",
        );

        scale(two, pods);
        apply(
            two,
            &manifest(PAGE, "ServiceExport").replace("1-30", &format!("{pods}-30")),
        );
        self.await_output("drain c1 --dry-run", &format!("c2 ({pods}, needs {})", pods + 6));
    }
}

/// The block of a page that has an object of this kind.
pub(super) fn manifest<'a>(page: &'a str, kind: &str) -> &'a str {
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
    blocks
        .find(|block| block.contains(&format!("\nkind: {kind}\n")))
        .expect("the page has it")
}

pub(super) fn deploy(cluster: &Cluster) {
    apply(
        cluster,
        &include_str!("checkout.yaml").replace("@CLUSTER@", cluster.name()),
    );
}

/// Returns the address of the Gateway.
pub(super) fn open_gateway(cluster: &Cluster) -> String {
    let suite = GatewayApiSuite::get().expect("the suite is built");
    suite.prepare(cluster).expect("the cluster accepts Gateway API");
    kubectl(cluster, "wait crd --all --for=condition=Established");
    apply(cluster, manifest(PAGE, "Gateway"));

    kubectl(
        cluster,
        "wait gateway/public --for=condition=Programmed --timeout=120s",
    );
    kubectl(cluster, "rollout status deployment/public-tombolo --timeout=120s");
    format!(
        "{}:80",
        kubectl(
            cluster,
            "get gateway/public -o=jsonpath={.status.addresses[0].value}"
        )
    )
}

pub(super) fn kubectl(cluster: &Cluster, line: &str) -> String {
    let words: Vec<&str> = ["--namespace=shop"].into_iter().chain(line.split(' ')).collect();
    run(cluster, &words).trim().to_owned()
}

pub(super) fn annotate(cluster: &Cluster, annotation: &str) {
    kubectl(
        cluster,
        &format!("annotate --overwrite serviceexport/checkout tombolo.io/{annotation}"),
    );
}

fn scale(cluster: &Cluster, pods: u32) {
    kubectl(cluster, &format!("scale deployment/checkout --replicas={pods}"));
    kubectl(cluster, "rollout status deployment/checkout --timeout=120s");
}

/// A field of the object `checkout`.
pub(super) fn field(cluster: &Cluster, kind: &str, path: &str) -> String {
    kubectl(cluster, &format!("get {kind}/checkout -o=jsonpath={{{path}}}"))
}

pub(super) fn await_field(cluster: &Cluster, kind: &str, path: &str, value: &str) {
    within(TIMEOUT, &format!("{kind} {path} is '{value}'"), || {
        let found = field(cluster, kind, path);
        (found == value).then_some(()).ok_or(found)
    });
}

/// Waits until the condition `Scalable` contains `text`.
pub(super) fn await_condition(cluster: &Cluster, text: &str) {
    let (found, _) = within(TIMEOUT, text, || {
        let found = field(
            cluster,
            "serviceexport",
            ".status.conditions[?(@.type==\"Scalable\")]",
        );
        if found.contains(text) {
            Ok(found)
        } else {
            Err(found)
        }
    });
    println!("{}: {found}", cluster.name());
}
