//! The membership of a cluster: `join`, `upgrade` and `leave`, with an account that has only the documented permissions.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use tombolo_bed::{Cluster, Installation, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tombolo_image};

use crate::replicas::await_replicas;
use crate::traffic::Client;
use crate::{binary, get, get_by_label, until};
use tombolo_test_support::isolated;

/// A broker, and an installer's kubeconfig for each cluster.
#[derive(Debug)]
pub(crate) struct Membership<'a> {
    testbed: &'a Testbed,
    pub(crate) installation: Installation,
    /// One kubeconfig per cluster, with one context each.
    kubeconfigs: BTreeMap<String, PathBuf>,
}

impl<'a> Membership<'a> {
    /// Creates a clusterset, which all clusters join.
    pub(crate) fn of_all(testbed: &'a Testbed) -> Self {
        let archive = tombolo_image(&binary()).expect("the image is built");
        let membership = Self {
            testbed,
            installation: Installation::without_members(testbed, &binary()).expect("the broker starts"),
            kubeconfigs: testbed.clusters().iter().map(create_account).collect(),
        };
        let join = |cluster: &Cluster| {
            cluster.load_image(&archive)?;
            membership.join(cluster);
            Ok(())
        };
        testbed.in_each(join).expect("the image is loaded");
        membership
    }

    /// Waits until both clusters have a tunnel. Before that, neither uses the pods of the other.
    pub(crate) fn await_links(&self) {
        until("the links are up", || {
            let mut command = self.installation.tombolo();
            command.args(["get", "links", "--context=c1", "--context=c2", "-o=json"]);
            match tombolo_bed::run(command.env("KUBECONFIG", self.testbed.kubeconfig())) {
                Ok(links) => (links.matches(r#""up""#).count() != 2).then_some(links),
                Err(error) => Some(format!("{error:#}")),
            }
        });
    }

    /// Joins with a new token.
    fn join(&self, cluster: &Cluster) {
        let output = self
            .installation
            .join(cluster, &self.kubeconfig(), &[])
            .expect("the cluster joins");
        assert!(
            output.contains("dns-version.clusterset.local resolves from a pod"),
            "{output}"
        );
    }

    /// Upgrades a cluster. Running traffic must not fail.
    pub(crate) fn upgrade(&self, name: &str, traffic: &[&Client<'_>]) {
        let cluster = self.testbed.cluster(name);
        let counts: Vec<usize> = traffic.iter().map(|client| client.request_count()).collect();
        let upgrade = ["upgrade", "--context", name, "--image", TOMBOLO_NEXT_IMAGE];
        let plan = self.run_with_progress(&[&upgrade[..], &["--dry-run"]].concat());
        assert!(plan.contains("Deployment"), "the plan lists the changes: {plan}");
        assert_eq!(image(cluster), TOMBOLO_IMAGE, "a plan changes nothing");
        self.run(&upgrade);
        assert_eq!(image(cluster), TOMBOLO_NEXT_IMAGE);
        await_replicas(cluster);
        for (client, count) in traffic.iter().zip(counts) {
            client.await_answers();
            let results = client.since(count);
            println!(
                "upgraded: {} requests answered during the upgrade",
                results.answered
            );
            assert!(
                results.failed.is_empty() && results.answered > 0,
                "upgraded: {results:?}"
            );
        }
    }

    /// c2 exports a service, leaves, and joins again. Its exports must return.
    pub(crate) fn leave_and_rejoin(&mut self, local: &Client<'_>) {
        let testbed = self.testbed;
        let one = testbed.cluster("c1");
        let two = testbed.cluster("c2");
        two.plane()
            .apply(include_str!("workloads.yaml"))
            .expect("the service is applied");
        two.plane()
            .apply(&crate::export("shop", "echo"))
            .expect("the export is applied");
        self.await_exporters(&["c1", "c2"]);

        let before = local.request_count();
        let output = self.run_with_progress(&["leave", "--context", "c2", "--peer-context", "c1", "--yes"]);
        self.await_exporters(&["c1"]);
        let results = local.since(before);
        assert!(
            results.failed.is_empty(),
            "a cluster left in good order: {results:?}"
        );
        assert!(
            !get(two, "shop", "serviceexport", "echo").is_null(),
            "the user's export is kept: {output}"
        );
        for (kind, label) in [
            ("services", "tombolo.io/import"),
            (
                "endpointslices",
                "endpointslice.kubernetes.io/managed-by=agent.tombolo.io",
            ),
        ] {
            let left = get_by_label(two, "shop", kind, label);
            assert!(left.is_empty(), "{kind} of Tombolo are left: {left:?}");
        }
        assert!(get(two, "shop", "serviceimport", "echo").is_null());
        let corefile = get(two, "kube-system", "configmap", "coredns")["data"]["Corefile"].to_string();
        assert!(!corefile.contains("clusterset.local"), "{corefile}");
        let members = self.run(&["get", "clusters", "-o", "json"]);
        assert!(!members.contains("\"c2\""), "{members}");

        self.kubeconfigs.extend([create_account(two)]);
        self.join(two);
        self.await_exporters(&["c1", "c2"]);
        local.await_answers();
        let one_left = get_by_label(one, "shop", "services", "tombolo.io/import=echo");
        assert_eq!(one_left.len(), 1);
    }

    fn await_exporters(&self, wanted: &[&str]) {
        let one = self.testbed.cluster("c1");
        until(&format!("c1 imports shop/echo from {wanted:?}"), || {
            let import = get(one, "shop", "serviceimport", "echo");
            let mut found: Vec<&str> = import["status"]["clusters"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|cluster| cluster["cluster"].as_str())
                .collect();
            found.sort_unstable();
            (found != wanted).then(|| import["status"].to_string())
        });
    }

    /// Returns standard output. Progress goes to standard error, see [`Self::run_with_progress`].
    fn run(&self, words: &[&str]) -> String {
        run(&mut self.command(words)).0
    }

    fn run_with_progress(&self, words: &[&str]) -> String {
        let (printed, progress) = run(&mut self.command(words));
        progress + &printed
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.installation.tombolo();
        command.env("KUBECONFIG", self.kubeconfig()).args(words);
        command
    }

    /// All kubeconfig files, as a value for KUBECONFIG.
    fn kubeconfig(&self) -> OsString {
        env::join_paths(self.kubeconfigs.values()).expect("the paths contain no colons")
    }
}

/// Creates the installer's account, as an administrator does. Returns the name of the cluster and the account's kubeconfig.
fn create_account(cluster: &Cluster) -> (String, PathBuf) {
    let account = run(isolated(binary()).args(["install", "--print-installer"])).0;
    let plane = cluster.plane();
    plane.apply(&account).expect("the installer's account is created");
    let kubeconfig = plane
        .service_account_kubeconfig("tombolo-system", "tombolo-installer")
        .expect("the kubeconfig is written");
    (cluster.name().to_owned(), kubeconfig)
}

fn image(cluster: &Cluster) -> String {
    let deployment = get(cluster, "tombolo-system", "deployment", "tombolo");
    deployment["spec"]["template"]["spec"]["containers"][0]["image"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// Runs a command that must succeed. Returns standard output and standard error.
fn run(command: &mut Command) -> (String, String) {
    let output = command.output().expect("the binary starts");
    let [printed, progress] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{command:?}: {printed}{progress}");
    (printed, progress)
}
