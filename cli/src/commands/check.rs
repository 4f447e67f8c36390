//! `tombolo check`: checks configuration, manifests, certificates, clocks and connectivity of clusters.

mod backends;
mod gateways;
mod identity;
mod istio;
mod label;
mod manifests;
mod mesh;
mod network;
mod policies;
mod ports;
mod reach;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, bail};
use serde::Serialize;
use tombolo_install::application::Application;

use self::label::LabelItem;
use super::status;
use super::status::findings::unencrypted;
use super::survival::Survival;
use crate::args::{Counted, GlobalOptions};
use crate::finding::Finding;
use crate::layout::{ClusterAddresses, Layout};
use crate::operator::applications;
use crate::operator::counting::{ClusterAccess, clusters};
use crate::output::{Tone, paint, print, quantity};
use crate::policies::read_together;
use crate::site::Site;

/// The result. JSON kind `check`.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct CheckResult {
    /// False if a finding is a problem.
    healthy: bool,
    /// The performed checks, in order.
    checked: Vec<String>,
    findings: Vec<Finding>,
    /// With `--istio-kinds`: the objects that would apply without a finding.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    applying: Vec<String>,
    /// With `--context`: what happens to the callers of own names.
    #[serde(skip_serializing_if = "Survival::is_empty")]
    own_names: Survival,
    /// With `--namespace`: what the label for failover would export.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    label_preview: Vec<LabelItem>,
}

/// The performed checks and their findings.
#[derive(Debug, Default)]
struct Findings {
    checked: Vec<String>,
    found: Vec<Finding>,
    applying: Vec<String>,
    own_names: Survival,
    label_preview: Vec<LabelItem>,
}

impl Findings {
    fn missing_permissions(&mut self, context: &str, gaps: impl IntoIterator<Item = String>) {
        for gap in gaps {
            self.warning(context, gap, "ask for the permission");
        }
    }

    fn record_check(&mut self, what: impl Into<String>) {
        self.checked.push(what.into());
    }

    fn problem(&mut self, about: impl Into<String>, message: impl Into<String>, advice: impl Into<String>) {
        self.found.push(Finding::problem(about, message, advice));
    }

    /// A problem that replaces an earlier finding of the same cause.
    fn restate(&mut self, about: String, message: String, advice: String) {
        self.found
            .retain(|known| known.about != about || known.message != message);
        self.problem(about, message, advice);
    }

    fn warning(&mut self, about: impl Into<String>, message: impl Into<String>, advice: impl Into<String>) {
        self.found.push(Finding::warning(about, message, advice));
    }
}

pub(crate) async fn run(target: &GlobalOptions, config: Option<PathBuf>) -> Result<ExitCode> {
    let mut findings = Findings::default();
    let sites = sites(target, config.as_deref(), &mut findings)?;
    for site in &sites {
        addresses(site, &mut findings);
        if let Some(directory) = site.agent.directory() {
            let folder = &directory.manifests;
            if let Some(read) =
                manifests::check(&site.site.cluster, folder, site.edge.is_some(), &mut findings)
            {
                backends::check(folder, &read, &backends::imports(site).await, &mut findings);
            }
        }
        identity::check(site, &mut findings);
        reach::roles(site, &mut findings).await;
        reach::peers(site, &mut findings).await;
    }
    reach::brokers(target, &sites, &mut findings).await;
    findings.found.extend(unencrypted(
        sites
            .iter()
            .map(|site| (site.site.network.as_str(), site.site.cluster.as_str())),
    ));
    report(target, findings)
}

/// Checks only manifests.
pub(crate) fn run_files(target: &GlobalOptions, files: &[PathBuf]) -> Result<ExitCode> {
    report(target, findings_of_files(files)?)
}

fn findings_of_files(files: &[PathBuf]) -> Result<Findings> {
    let mut findings = Findings::default();
    for path in files {
        findings.record_check(format!("manifests in {}", path.display()));
    }
    for read in read_together(files)? {
        manifests::check_documents(&read.folder, &read.manifests, &mut findings);
        backends::check(
            &read.folder,
            &read.manifests,
            &backends::Imports::new(),
            &mut findings,
        );
    }
    Ok(findings)
}

/// Checks the status and the service mesh of Kubernetes clusters.
pub(crate) async fn run_mesh(target: &GlobalOptions, args: Counted) -> Result<ExitCode> {
    let mut findings = Findings::default();
    for cluster in clusters(target, &args.clusters).await? {
        mesh::check(&cluster, args.namespace.as_ref(), &mut findings).await?;
        if let Some((cluster, scope)) = cluster.in_kubernetes(args.namespace.as_ref()) {
            ports::check(cluster, &scope, &mut findings).await?;
        }
    }

    findings.record_check("own names");
    let mut read = applications::in_contexts(&args.clusters, args.namespace.as_ref()).await;
    for (context, found) in read.iter_mut().filter(|_| args.namespace.is_some()) {
        if let Ok(found) = found {
            findings
                .label_preview
                .extend(found.iter().flat_map(|one| label::preview(context, one)));
            // The preview says more than the note.
            found.retain(Application::has_opted_in);
        }
    }
    findings.own_names = Survival::of(&read);
    findings.found.extend(findings.own_names.finding());

    // The owner of one namespace may not ask the pods of Tombolo.
    if args.namespace.is_none() {
        network::check(target, &args.clusters, &mut findings).await;
        findings.record_check("status");
        findings
            .found
            .extend(status::findings_in(target, &args.clusters).await);
    }
    report(target, findings)
}

/// What [`run_mesh`] finds about sidecars in all namespaces of one cluster.
pub(super) async fn findings_of_mesh(cluster: &ClusterAccess) -> Result<Vec<Finding>> {
    let mut findings = Findings::default();
    mesh::check(cluster, None, &mut findings).await?;
    Ok(findings.found)
}

/// Checks the objects of Istio in Kubernetes clusters, which need not have joined.
pub(crate) async fn run_istio(target: &GlobalOptions, args: Counted) -> Result<ExitCode> {
    let mut findings = Findings::default();
    for cluster in clusters(target, &args.clusters).await? {
        istio::check(&cluster, args.namespace.as_ref(), &mut findings).await?;
    }
    report(target, findings)
}

fn report(target: &GlobalOptions, findings: Findings) -> Result<ExitCode> {
    let Findings {
        checked,
        found,
        applying,
        own_names,
        label_preview,
    } = findings;
    let outcome = CheckResult {
        healthy: !found.iter().any(Finding::is_problem),
        checked,
        findings: found,
        applying,
        own_names,
        label_preview,
    };
    print(target.output, "check", &outcome, text)?;
    Ok(if outcome.healthy {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn text(outcome: &CheckResult) -> String {
    let applying = outcome
        .applying
        .iter()
        .map(|object| format!("{}: {object}", paint(Tone::Good, "applies")));
    let mut lines: Vec<String> = applying
        .chain(label::text(&outcome.label_preview))
        .chain(outcome.own_names.text())
        .chain(outcome.findings.iter().map(Finding::line))
        .collect();
    let summary = format!(
        "{}, {}",
        quantity(outcome.checked.len(), "check"),
        quantity(outcome.findings.len(), "finding")
    );
    lines.push(paint(
        if outcome.healthy { Tone::Good } else { Tone::Bad },
        &summary,
    ));
    lines.join("\n")
}

/// The configurations to check: the given file, or all clusters in the data directory.
fn sites(target: &GlobalOptions, config: Option<&Path>, findings: &mut Findings) -> Result<Vec<Site>> {
    let mut loaded = Vec::new();
    if let Some(config) = config {
        // If the file belongs to a cluster started by `up`, use that cluster's data directory.
        let file = std::path::absolute(config)?;
        let clusters = Layout::new(&target.data_dir).clusters().into_iter();
        let own = clusters.map(|(_, folder)| folder).find(|folder| {
            ClusterAddresses::load(folder)
                .is_some_and(|addresses| Some(addresses.config) == file.canonicalize().ok())
        });
        loaded.extend(load(config, own, findings));
        return Ok(loaded);
    }
    let clusters = Layout::new(&target.data_dir).clusters();
    if clusters.is_empty() {
        bail!(
            "there is no clusterset in {}; pass the right --data-dir, a cluster.toml with --config, or a Kubernetes cluster with --context",
            target.data_dir.display()
        );
    }
    for (name, folder) in clusters {
        match ClusterAddresses::load(&folder) {
            Some(addresses) => loaded.extend(load(&addresses.config, Some(folder), findings)),
            None => findings.warning(
                name,
                format!("the cluster.toml of {} is unknown", folder.display()),
                "start the cluster with `tombolo up`, or pass its cluster.toml with --config",
            ),
        }
    }
    Ok(loaded)
}

fn load(file: &Path, data_dir: Option<PathBuf>, findings: &mut Findings) -> Option<Site> {
    findings.record_check(format!("configuration {}", file.display()));
    let site = match data_dir {
        Some(data_dir) => Site::load_with_data_dir(file, Some(data_dir)),
        None => Site::load(file),
    };
    match site {
        Ok(site) => Some(site),
        Err(error) => {
            findings.problem(
                file.display().to_string(),
                format!("{error:#}"),
                "correct the file",
            );
            None
        }
    }
}

/// Checks that this machine has the configured addresses and that none is used twice.
fn addresses(site: &Site, findings: &mut Findings) {
    let cluster = site.site.cluster.as_str();
    findings.record_check(format!("addresses of {cluster}"));
    let mut listeners = vec![
        ("agent.admin", site.agent.admin),
        ("gateway.listen", site.gateway.listen),
        ("gateway.admin", site.gateway.admin),
        ("dns.listen", site.dns.listen),
        ("dns.admin", site.dns.admin),
    ];
    listeners.extend(
        site.sidecars
            .iter()
            .map(|sidecar| ("sidecar.admin", sidecar.admin)),
    );
    listeners.extend(site.edge.iter().map(|edge| ("edge.admin", edge.admin)));
    let about = site.file.display().to_string();
    for (at, (key, address)) in listeners.iter().enumerate() {
        if let Some((other_key, _)) = listeners[..at].iter().find(|(_, other)| other == address) {
            findings.problem(
                &about,
                format!("{key} and {other_key} are both {address}"),
                "use different addresses or ports",
            );
        }
        // Bind to port 0, because the configured port may be in use by the running role.
        if let Err(error) = std::net::UdpSocket::bind((address.ip(), 0)) {
            let message = format!("{key} is {address}, but this machine cannot use that address ({error})");
            findings.problem(&about, message, "use an address of this machine");
        }
    }
    if site.gateway.advertised().is_empty() {
        let message = "its gateway accepts no connections from other clusters, so it cannot connect to another cluster like this";
        findings.warning(
            cluster,
            message,
            "set gateway.advertise to an address that other clusters can reach",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_checked_together_unless_they_define_the_same_object() {
        let folder = tempfile::tempdir().expect("a folder");
        let write = |file: &str, name: &str, mode: &str| {
            let text = format!(
                "{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: {name}}}, spec: {{mtls: {{mode: {mode}}}}}}}"
            );
            std::fs::write(folder.path().join(file), text).expect("written");
            folder.path().join(file)
        };
        let lines = |files: &[PathBuf]| -> Vec<String> {
            let findings = findings_of_files(files).expect("readable");
            findings.found.iter().map(Finding::line).collect()
        };
        let strict = write("a.yaml", "a", "STRICT");
        let found = lines(&[strict.clone(), write("b.yaml", "b", "PERMISSIVE")]);
        assert!(
            found.len() == 1
                && found[0].contains("/b.yaml:1: PeerAuthentication/default/b sets another mTLS mode"),
            "{found:?}"
        );
        assert_eq!(lines(&[strict, write("c.yaml", "a", "PERMISSIVE")]), [""; 0]);
    }

    #[test]
    fn a_restated_problem_is_listed_once_with_its_last_advice() {
        let mut findings = Findings::default();
        findings.problem("staff", "no issuer", "correct the object");
        findings.problem("guests", "no issuer", "correct the object");
        findings.restate("staff".into(), "no issuer".into(), "it denies".into());

        let advice: Vec<&str> = findings.found.iter().map(|one| one.advice.as_str()).collect();
        assert_eq!(advice, ["correct the object", "it denies"]);
    }

    #[test]
    fn text_lists_findings_before_the_summary() {
        let mut findings = Findings::default();
        findings.record_check("manifests of west");
        findings.warning("west", "its clock is 2 s ahead", "set it");
        let Findings { checked, found, .. } = findings;
        let mut outcome = CheckResult {
            healthy: true,
            checked,
            findings: found,
            applying: Vec::new(),
            own_names: Survival::default(),
            label_preview: Vec::new(),
        };
        assert_eq!(
            text(&outcome),
            "warning: west: its clock is 2 s ahead; set it\n1 check, 1 finding"
        );
        outcome.findings.clear();
        assert_eq!(
            serde_json::to_value(&outcome).expect("json"),
            serde_json::json!({"healthy": true, "checked": ["manifests of west"], "findings": []})
        );
    }
}
