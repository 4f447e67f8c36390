//! `tombolo leave --context`, and its last step, which runs inside the cluster.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::leave::{LeaveReport, LeaveRequest, check, leave};
use tombolo_install::shell::node_mode;
use tombolo_install::shell::progress::Progress;

use super::progress::ProgressLines;
use crate::args::{GlobalOptions, Leave};
use crate::output::{confirm, print};

/// The result in the format of `-o json`.
#[derive(Debug, Serialize)]
struct LeaveResult {
    cluster: Option<String>,
    context: String,
    dry_run: bool,
    exports_kept: Vec<String>,
    deleted: Vec<String>,
    dns_by_hand: bool,
}

pub(crate) async fn run(target: &GlobalOptions, context: &str, args: &Leave) -> Result<()> {
    ensure!(
        args.peers.iter().all(|peer| peer != context),
        "--peer-context names {context}, which is the cluster that leaves; name another member"
    );

    let kubeconfig = args.location.kubeconfig.as_deref();
    let cluster = Cluster::connect(context, kubeconfig).await?;
    let mut peers = Vec::new();
    for peer in &args.peers {
        peers.push(Cluster::connect(peer, kubeconfig).await?);
    }
    let request = LeaveRequest {
        namespace: args.location.namespace.clone(),
        peers,
        evicted: args.evicted,
        purge: args.purge,
        force: args.force,
        dry_run: args.dry_run,
    };
    let mut progress = ProgressLines {
        dry_run: args.dry_run,
    };

    if !args.yes && !args.dry_run {
        if let Some(warning) = check(&cluster, &request).await?.warning {
            progress.action_required(&warning);
        }
        let what = format!(
            "withdraws the exports of the cluster {context}, ends its clusterset.local names and removes Tombolo from it"
        );
        confirm(context, &what)?;
    }

    let LeaveReport {
        cluster: id,
        exports_kept,
        deleted,
        dns_by_hand,
    } = leave(&cluster, &request, &mut progress).await?;
    let outcome = LeaveResult {
        cluster: id.map(|id| id.to_string()),
        context: context.to_owned(),
        dry_run: args.dry_run,
        exports_kept,
        deleted,
        dns_by_hand,
    };
    print(target.output, "leave", &outcome, |outcome| {
        summary(outcome, args.evicted)
    })
}

fn summary(outcome: &LeaveResult, is_evicted: bool) -> String {
    if outcome.dry_run {
        return "nothing changed".to_owned();
    }
    let kept = match outcome.exports_kept.len() {
        0 => String::new(),
        count => format!("; its {count} ServiceExports still exist"),
    };
    let dns = if outcome.dns_by_hand {
        "; change its DNS configuration as described above"
    } else {
        ""
    };

    let removed = format!("Tombolo is removed from {}{kept}{dns}", outcome.context);
    match &outcome.cluster {
        Some(name) if !is_evicted => format!("{name} has left the clusterset, and {removed}"),
        _ => format!("{removed}. Its membership was not checked: `tombolo get clusters` lists the members"),
    }
}

/// Copies the identity from a mounted Secret to the data directory.
pub(crate) fn copy_identity_files(from: &Path, data_dir: &Path) -> Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    let folder = data_dir.join("identity");
    std::fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    for name in ["key.pem", "cert.pem", "roots.pem", "membership.json"] {
        let bytes = std::fs::read(from.join(name)).with_context(|| {
            format!(
                "cannot read {name} in {}; check that the cluster has joined",
                from.display()
            )
        })?;
        let path = folder.join(name);
        let mut file = std::fs::File::options();
        let file = file
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path);
        file.and_then(|mut file| std::io::Write::write_all(&mut file, &bytes))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Runs in a pod, as a hook of Helm.
pub(crate) async fn release_pods(namespace: &tombolo_clusterset::Namespace, cancel: bool) -> Result<()> {
    let client = tombolo_kubernetes::client().await?;
    let mut progress = ProgressLines { dry_run: false };

    if cancel {
        node_mode::set_release(client, namespace.as_str(), false).await?;
    } else {
        node_mode::release_pods(client, namespace.as_str(), &mut progress).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_claims_no_end_of_a_membership_without_the_brokers() {
        for (cluster, is_evicted, has_left) in [
            (Some("west"), false, true),
            (Some("west"), true, false),
            (None, false, false),
        ] {
            let outcome = LeaveResult {
                cluster: cluster.map(str::to_owned),
                context: "west".to_owned(),
                dry_run: false,
                exports_kept: Vec::new(),
                deleted: Vec::new(),
                dns_by_hand: false,
            };

            let text = summary(&outcome, is_evicted);
            assert_eq!(text.contains("has left"), has_left, "{text}");
        }
    }

    #[test]
    fn identity_is_copied_completely_or_the_missing_file_is_named() {
        let from = tempfile::tempdir().expect("a folder");
        let to = tempfile::tempdir().expect("a folder");
        let names = ["key.pem", "cert.pem", "roots.pem", "membership.json"];
        for name in names {
            std::fs::write(from.path().join(name), name).expect("written");
        }
        copy_identity_files(from.path(), to.path()).expect("adopted");
        for name in names {
            let bytes = std::fs::read(to.path().join("identity").join(name)).expect("read");
            assert_eq!(bytes, name.as_bytes());
        }
        std::fs::remove_file(from.path().join("cert.pem")).expect("removed");
        let error = copy_identity_files(from.path(), to.path()).expect_err("refused");
        assert!(error.to_string().contains("cert.pem"), "{error}");
    }
}
