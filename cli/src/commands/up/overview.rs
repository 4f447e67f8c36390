//! What `up` says about the clusters when everything is ready.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::peers::reachability::LinkState;

use crate::commands::get::{Clusters, Exports, Imports};
use crate::operator::BrokerRecords;
use crate::operator::local::{ObservedCluster, query_cluster};
use crate::output::{Tone, paint};
use crate::site::Site;

/// Most errors of one cluster that `up` prints.
const ERRORS_SHOWN: usize = 20;

/// The warnings, the time that the start took, and the table of clusters.
pub(super) fn text(observed: &[ObservedCluster], elapsed: Duration) -> String {
    let errors = manifest_errors(observed);
    let ready = format!("Ready after {:.1} s", elapsed.as_secs_f64());
    let ready = match errors.is_empty() {
        true => paint(Tone::Good, &ready),
        false => paint(
            Tone::Warn,
            &format!("{ready}, but manifests have errors; a policy that was never valid may not apply"),
        ),
    };

    let notes = [
        errors,
        Exports::of(observed).notes(),
        Imports::of(observed).notes(),
    ];
    let mut lines: Vec<String> = notes.iter().flatten().map(|note| warning(note)).collect();
    lines.extend([ready, String::new(), Clusters::of(observed).table()]);

    lines.join("\n")
}

/// A line of warning for standard output.
pub(super) fn warning(text: &str) -> String {
    format!("{} {text}", paint(Tone::Warn, "warning:"))
}

/// The links that are not up yet, with the reason, one per line.
pub(super) fn missing_links(sites: &[Site], observed: &[Result<ObservedCluster>]) -> Vec<String> {
    let mut missing = Vec::new();
    for (site, observed) in sites.iter().zip(observed) {
        let here = &site.site.cluster;
        let observed = match observed {
            Ok(observed) => observed,
            Err(error) => {
                missing.push(format!("{error:#}"));
                continue;
            }
        };
        for other in sites
            .iter()
            .map(|site| &site.site.cluster)
            .filter(|other| *other != here)
        {
            let link = observed.links.get(other);
            if !observed.snapshot.clusters.contains_key(other) {
                missing.push(format!("{here} does not know {other} yet"));
            } else if link.is_none_or(|link| link.state != LinkState::Up) {
                let reason = link.map_or("not tried yet", |link| link.reason.as_str());
                missing.push(format!("{here} → {other}: {reason}"));
            }
        }
    }
    missing
}

/// How many exports are pending, or published but not yet known to every cluster.
pub(super) fn exports_on_their_way(observed: &[ObservedCluster]) -> usize {
    let known: Vec<_> = observed
        .iter()
        .map(|one| BrokerRecords::from_agent(&one.snapshot, &one.inspect.records).exports)
        .collect();

    let mut count = 0;
    for exporter in observed {
        for status in &exporter.inspect.exports {
            let Some(Ok(service)) = status.key.as_ref().map(ServiceKey::try_from) else {
                continue;
            };
            let export = (service, exporter.cluster.clone());
            let has_reason = |reason| {
                status
                    .conditions
                    .iter()
                    .any(|condition| condition.reason == reason)
            };

            let is_everywhere = known.iter().all(|exports| exports.contains_key(&export));
            count += usize::from(has_reason("Pending") || (has_reason("Exported") && !is_everywhere));
        }
    }
    count
}

/// The errors in the manifests, each with its cluster and file.
fn manifest_errors(observed: &[ObservedCluster]) -> Vec<String> {
    let mut lines = Vec::new();
    for ObservedCluster { cluster, inspect, .. } in observed {
        for error in inspect.manifest_errors.iter().take(ERRORS_SHOWN) {
            let line = if error.line == 0 {
                String::new()
            } else {
                format!(":{}", error.line)
            };
            let text = format!("{cluster}: {}{line}: {}", error.file, error.reason);
            lines.push(text.replace(char::is_control, " "));
        }
        if inspect.manifest_errors.len() > ERRORS_SHOWN {
            lines.push(format!("{cluster}: `tombolo check` lists further errors"));
        }
    }
    lines
}

/// What each of `sites` reports, in their order.
pub(super) async fn observe_sites(sites: &[Site]) -> Vec<Result<ObservedCluster>> {
    join_all(
        sites
            .iter()
            .map(|site| query_cluster(site.site.cluster.as_str(), &site.site.data_dir)),
    )
    .await
}
