//! `tombolo verify`: tries the calls between Kubernetes clusters with its own servers and clients.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::{LinkState, Namespace};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::verify::{Site, Verification};
use tombolo_install::verify::causes::{Circumstances, likely_cause};
use tombolo_install::verify::trials::{Check, Figures, Row};

use super::progress::ProgressLines;
use crate::args::{Clusters, GlobalOptions};
use crate::operator::pods::query_cluster;
use crate::output::{Tone, paint, print, print_error, table, warn};

/// One check in the format of `-o json`.
#[derive(Debug, Serialize)]
struct Item {
    from: String,
    /// Null for a failover, which any other cluster may take.
    to: Option<String>,
    check: Check,
    passed: bool,
    #[serde(flatten)]
    figures: Figures,
    error: Option<String>,
    cause: Option<String>,
}

pub(crate) async fn run(
    target: &GlobalOptions,
    args: &Clusters,
    namespace: Option<&Namespace>,
) -> Result<ExitCode> {
    if args.contexts.len() < 2 {
        bail!("name at least two members: tombolo verify --context east --context west");
    }
    let connect = |context| Cluster::connect(context, args.kubeconfig.as_deref());
    let clusters = try_join_all(args.contexts.iter().map(String::as_str).map(connect)).await?;
    let existing = namespace.map(|namespace| namespace.as_str());
    let mut verification = Verification::new(clusters, args.tombolo_namespace.as_str(), existing).await?;
    for site in &mut verification.sites {
        note_drain(site, args).await;
    }

    // The handlers exist before the first object does.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut progress = ProgressLines { dry_run: false };
    let checked = tokio::select! {
        items = check(&verification, args, &mut progress) => items,
        _ = interrupt.recv() => Err(anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow!("interrupted")),
        _ = hangup.recv() => Err(anyhow!("interrupted")),
    };

    let removed = verification.remove(&mut progress).await;
    let is_removed = removed.map_err(|error| print_error(&error.into())).is_ok();
    let items = checked?;
    print(target.output, "verify", &items, |items| text(items))?;

    let has_passed = is_removed && items.iter().all(|item| item.passed);
    Ok(if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Asks the agent of `site` whether its cluster is drained.
async fn note_drain(site: &mut Site, args: &Clusters) {
    let id = &site.member.id;
    let observed = match query_cluster(&site.cluster, &args.tombolo_namespace).await {
        Ok(observed) => observed,
        Err(error) => return warn(&format!("it is unknown whether {id} is drained: {error:#}")),
    };

    let own = observed.snapshot.clusters.get(&observed.cluster);
    site.member.is_drained = own.is_some_and(|own| own.steering.accepted_percent < ALL_PERCENT);
    if site.member.is_drained {
        warn(&format!(
            "{id} is drained, so its calls go to other clusters already, and its failover is not checked"
        ));
    }
}

/// Runs the checks, and finds the causes of those that fail.
async fn check(
    verification: &Verification,
    args: &Clusters,
    progress: &mut ProgressLines,
) -> Result<Vec<Item>> {
    let rows = verification.run(progress).await?;

    let mut items = Vec::new();
    for from in &verification.sites {
        let own: Vec<&Row> = rows.iter().filter(|row| row.from == from.member.number).collect();
        let mut links = BTreeMap::new();
        if own.iter().any(|row| row.outcome.is_err()) {
            links = link_failures(from, args).await;
        }

        for row in &own {
            let passed = own.iter().filter(|other| {
                let is_same_way = row.to.is_none_or(|to| other.to == Some(to));
                is_same_way && other.outcome.is_ok()
            });
            let passed: Vec<Check> = passed.map(|other| other.check).collect();
            items.push(item(verification, row, &links, &passed).await?);
        }
    }
    Ok(items)
}

async fn item(
    verification: &Verification,
    row: &Row,
    link_failures: &BTreeMap<String, String>,
    passed: &[Check],
) -> Result<Item> {
    let from = &verification.sites[row.from];
    let to = row.to.map(|number| &verification.sites[number]);
    let mut item = Item {
        from: from.member.id.clone(),
        to: to.map(|site| site.member.id.clone()),
        check: row.check,
        passed: row.outcome.is_ok(),
        figures: row.outcome.clone().unwrap_or_default(),
        error: None,
        cause: None,
    };
    let Err(failure) = &row.outcome else {
        return Ok(item);
    };

    let sites = verification.sites.iter();
    let involved: Vec<&Site> = to.map_or_else(|| sites.collect(), |to| vec![from, to]);
    let policies = try_join_all(involved.iter().map(|site| verification.network_policies(site))).await?;
    let mut policies = policies.concat();
    policies.sort();

    let link_failure = involved
        .iter()
        .find_map(|site| link_failures.get(&site.member.id));
    let circumstances = Circumstances {
        context: from.cluster.context(),
        link_failure: link_failure.map(String::as_str),
        network_policies: &policies,
        tcp_works: passed.contains(&Check::Tcp),
        name_works: passed.contains(&Check::Name),
    };

    item.error = Some(failure.message.clone());
    item.cause = Some(likely_cause(row.check, failure.symptom, circumstances));
    Ok(item)
}

/// The clusters to which the gateway of `site` has no tunnel, with the reason.
async fn link_failures(site: &Site, args: &Clusters) -> BTreeMap<String, String> {
    match query_cluster(&site.cluster, &args.tombolo_namespace).await {
        Ok(observed) => {
            let down = observed
                .links
                .iter()
                .filter(|(_, report)| report.state != LinkState::Up);
            down.map(|(id, report)| (id.to_string(), report.reason.clone()))
                .collect()
        }
        Err(error) => {
            warn(&format!(
                "the causes do not consider the tunnels of {}: {error:#}",
                site.member.id
            ));
            BTreeMap::new()
        }
    }
}

fn text(items: &[Item]) -> String {
    let rows = items.iter().map(|item| {
        let result = if item.passed {
            paint(Tone::Good, "ok")
        } else {
            paint(Tone::Bad, "failed")
        };
        let detail = item.error.clone().unwrap_or_else(|| describe(item.figures));
        let to = item.to.clone().unwrap_or_else(|| "another".to_owned());
        [item.from.clone(), to, item.check.to_string(), result, detail]
    });
    let mut lines = vec![table(["FROM", "TO", "CHECK", "RESULT", "DETAIL"], rows)];

    for item in items {
        let line = item
            .cause
            .as_ref()
            .map(|cause| format!("likely cause in {}: {cause}", item.from));
        lines.extend(line.filter(|line| !lines.contains(line)));
    }

    lines.push(match items.iter().filter(|item| !item.passed).count() {
        0 => format!("all {} checks passed", items.len()),
        failed => format!("{failed} of {} checks failed", items.len()),
    });
    lines.join("\n")
}

fn describe(figures: Figures) -> String {
    let Figures {
        round_trip_us,
        bytes_per_second,
        failover_ms,
        failed_calls,
    } = figures;

    let parts = [
        round_trip_us.map(|us| format!("round trip {}.{} ms", us / 1000, us % 1000 / 100)),
        bytes_per_second.map(|bytes| format!("{} Mbit/s each way", bytes / 125_000)),
        failover_ms.map(|ms| format!("after {ms} ms")),
        failed_calls.map(|count| format!("{count} calls failed")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
