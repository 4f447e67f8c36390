//! `tombolo bug-report`: collects versions, findings, states and logs of one cluster. What cannot be read is listed in the archive.
//!
//! It leaves out all that can contain a key, a token or a header: Secrets, the specifications of pods, the content of policies, and the
//! logs of sidecars that serve requests.

mod archive;

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::json;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::{MESH_ADMIN_PORT, SIDECAR_ADMIN_PORT};
use tombolo_install::meshed::State;
use tombolo_install::objects::{RULES, SIDECAR, node_agent_namespace};
use tombolo_install::shell::admin::{AGENT_PORT, DNS_ADMIN_PORT, GATEWAY_PORT};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::diagnostics::{self, Container};
use tombolo_install::shell::meshed::{self, Scope};

use self::archive::Archive;
use super::check::findings_of_mesh;
use super::get::{Clusters, Exports, Imports, Links};
use super::kubernetes::meshed::MeshedItem;
use crate::args::BugReport;
use crate::operator::admin::Admin;
use crate::operator::counting::ClusterAccess;
use crate::operator::lagging::mark_lagging;
use crate::operator::pods::query_cluster;
use crate::operator::view::now_unix_ms;
use crate::output::{print_line, warn};

/// Most sidecars that are asked, of those that are not ready or lag.
const SIDECARS_MAX: usize = 20;

pub(crate) async fn run(args: BugReport) -> Result<()> {
    let BugReport { kube, out } = args;
    let cluster = Cluster::connect(&kube.context, kube.kubeconfig.as_deref()).await?;
    let system = kube.tombolo_namespace;
    // Without the pods there is nothing to report.
    let (pods, containers) = diagnostics::pods(&cluster, &system).await?;
    let file = std::fs::File::create_new(&out);
    let file =
        file.with_context(|| format!("cannot create {}; name a new file with --out", out.display()))?;
    let mut report = Report {
        cluster,
        system,
        archive: Archive::new(now_unix_ms() / 1_000),
        missing: Vec::new(),
    };
    report.add_json("pods.json", Ok(pods));
    report.add_installation().await;
    for container in &containers {
        report.add_container(container).await;
    }
    if containers.iter().any(|container| container.name == "mesh") {
        report.add_mesh().await;
        report.add_node_agents().await;
    }
    let Report {
        mut archive, missing, ..
    } = report;
    if !missing.is_empty() {
        warn(&format!(
            "{} files could not be read; missing.txt in the archive says why",
            missing.len()
        ));
        archive.add("missing.txt", &(missing.join("\n") + "\n"));
    }
    archive
        .write(file)
        .with_context(|| format!("cannot write {}", out.display()))?;
    print_line(&format!(
        "wrote {}; it names the services, pods and addresses of the clusterset",
        out.display()
    ))
}

struct Report {
    cluster: Cluster,
    system: Namespace,
    archive: Archive,
    /// The files that could not be read, each with the reason.
    missing: Vec<String>,
}

impl Report {
    async fn add_installation(&mut self) {
        let versions = diagnostics::versions(&self.cluster).await;
        let versions =
            versions.map(|cluster| json!({ "command": tombolo_install::VERSION, "cluster": cluster }));
        self.add_json("versions.json", versions.map_err(Into::into));
        let configuration = diagnostics::configuration(&self.cluster, &self.system).await;
        self.add("cluster.toml", configuration.map_err(Into::into));
        let view = query_cluster(&self.cluster, &self.system).await.map(|observed| {
            let problems = observed.inspect.problems.iter().map(|problem| &problem.message);
            let observed = std::slice::from_ref(&observed);
            json!({
                "problems": problems.collect::<Vec<_>>(),
                "clusters": Clusters::of(observed).items, "exports": Exports::of(observed).items,
                "imports": Imports::of(observed).items, "links": Links::of(observed).items,
            })
        });
        self.add_json("clusterset.json", view);
    }

    async fn add_container(&mut self, container: &Container) {
        let Container {
            pod,
            name,
            has_restarted,
        } = container;
        let port = match name.as_str() {
            "agent" => AGENT_PORT,
            "gateway" => GATEWAY_PORT,
            "dns" => DNS_ADMIN_PORT,
            "mesh" => MESH_ADMIN_PORT,
            // It is not Tombolo's, so its log may contain anything.
            _ => return,
        };
        let folder = format!("{pod}/{name}");
        let system = self.system.clone();
        for (file, previous) in [("log.txt", false), ("previous-log.txt", true)] {
            if *has_restarted || !previous {
                let log = diagnostics::log(&self.cluster, &system, pod, name, previous).await;
                self.add(&format!("{folder}/{file}"), log.map_err(Into::into));
            }
        }
        let admin = Admin::pod(&self.cluster, &system, pod, port);
        for (file, path) in [
            ("state.json", "/state"),
            ("ready.txt", "/readyz"),
            ("metrics.txt", "/metrics"),
        ] {
            self.add(&format!("{folder}/{file}"), text_at(&admin, path).await);
        }
    }

    async fn add_mesh(&mut self) {
        let reached = ClusterAccess::Kubernetes(self.cluster.clone(), self.system.clone());
        self.add_json("findings.json", findings_of_mesh(&reached).await);
        let scope = Scope {
            namespace: None,
            system_namespace: self.system.clone(),
        };
        let mut pods = match meshed::list(&self.cluster, &scope).await {
            Ok(listed) => listed.pods,
            Err(error) => return self.add("meshed.json", Err(error.into())),
        };
        if let Err(error) = mark_lagging(&self.cluster, &self.system, &mut pods).await {
            self.missing.push(format!("meshed.json: {error:#}"));
        }
        let troubled = pods
            .iter()
            .filter(|pod| matches!(pod.state, State::Starting | State::Lagging));
        for (number, pod) in troubled.take(SIDECARS_MAX).enumerate() {
            let folder = format!("sidecars/{number}");
            self.add(
                &format!("{folder}/pod.txt"),
                Ok(format!("{}/{}\n", pod.namespace, pod.pod)),
            );
            let admin = Admin::pod(&self.cluster, &pod.namespace, &pod.pod, SIDECAR_ADMIN_PORT);
            self.add(&format!("{folder}/state.json"), text_at(&admin, "/state").await);
            if pod.state == State::Starting && !pod.is_in_node_mode {
                for (file, container) in [("rules-log.txt", RULES), ("log.txt", SIDECAR)] {
                    let log =
                        diagnostics::log(&self.cluster, &pod.namespace, &pod.pod, container, false).await;
                    self.add(&format!("{folder}/{file}"), log.map_err(Into::into));
                }
            }
        }
        self.add_json(
            "meshed.json",
            Ok(pods.into_iter().map(MeshedItem::from).collect::<Vec<_>>()),
        );
    }

    /// The status of all node agents, and the logs of some. Those that have restarted come first.
    async fn add_node_agents(&mut self) {
        const FILE: &str = "node-agents/pods.json";
        let read = async {
            let namespace = Namespace::parse(&node_agent_namespace(self.system.as_str()))?;
            anyhow::Ok((diagnostics::pods(&self.cluster, &namespace).await?, namespace))
        };
        let ((pods, mut containers), namespace) = match read.await {
            Ok(((pods, _), _)) if pods.is_empty() => return,
            Ok(read) => read,
            Err(error) => return self.add(FILE, Err(error)),
        };
        self.add_json(FILE, Ok(pods));
        containers.retain(|container| container.name == "node-agent");
        containers.sort_by_key(|container| !container.has_restarted);
        for Container { pod, name, .. } in containers.iter().take(SIDECARS_MAX) {
            let log = diagnostics::log(&self.cluster, &namespace, pod, name, false).await;
            // The lines of proxies begin with their pod in brackets, and may contain headers.
            let log = log.map(|log| {
                log.split_inclusive('\n')
                    .filter(|line| !line.starts_with('['))
                    .collect()
            });
            self.add(&format!("node-agents/{pod}/log.txt"), log.map_err(Into::into));
        }
    }

    fn add_json(&mut self, file: &str, content: Result<impl Serialize>) {
        self.add(
            file,
            content.and_then(|content| Ok(serde_json::to_string_pretty(&content)?)),
        );
    }

    fn add(&mut self, file: &str, content: Result<String>) {
        match content {
            Ok(text) => self.archive.add(file, &text),
            Err(error) => self.missing.push(format!("{file}: {error:#}")),
        }
    }
}

async fn text_at(admin: &Admin, path: &str) -> Result<String> {
    let (_, body) = admin.answer(path).await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
