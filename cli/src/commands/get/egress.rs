//! `tombolo get egress`: lists the calls to servers outside the clusterset, as the sidecars count them.

use anyhow::{Context, Result};
use serde::Serialize;
use tombolo_clusterset::mesh::calls::CallsAnswer;
use tombolo_clusterset::mesh::egress::{EgressCalls, EgressCount, EgressDecision, OTHER_HOSTS};
use tombolo_traffic_tools::proposal::{Proposal, propose};

use super::text_or_dash;
use crate::args::{Counted, Format, GlobalOptions};
use crate::operator::counting::clusters;
use crate::output::{Tone, eprint_line, paint, print, print_line, relative_time, table, warn};

/// The calls of a longer time. `increase` would miss a Job that calls once, because its counter begins at 1.
const QUERY: &str = r#"sum by (namespace, host, port, protocol) (max_over_time(tombolo_sidecar_egress_calls_total{outcome!="listed"}[30d]))"#;

/// One kind of call.
#[derive(Debug, Serialize)]
struct EgressItem {
    /// The cluster of the caller.
    cluster: String,
    #[serde(flatten)]
    row: EgressCount,
}

pub(crate) async fn run(target: &GlobalOptions, args: Counted, as_entries: bool) -> Result<()> {
    let wanted = args.namespace.as_ref().map(|namespace| namespace.as_str());
    let mut items = Vec::new();
    for cluster in clusters(target, &args.clusters).await? {
        let mut sum = EgressCalls::new(usize::MAX);
        let answers = cluster.answers::<CallsAnswer>("/calls").await?;
        eprint_line(&completeness(cluster.name(), &answers));

        let rows = answers.into_iter().flat_map(|answer| answer.egress);
        rows.filter(|row| {
            wanted
                .zip(row.call.namespace())
                .is_none_or(|(wanted, own)| wanted == own)
        })
        .for_each(|row| sum.add(row));
        items.extend(sum.take().into_iter().map(|row| EgressItem {
            cluster: cluster.name().to_owned(),
            row,
        }));
    }
    eprint_line(&format!("for a longer time, ask Prometheus: {QUERY}"));

    if items.is_empty() {
        eprint_line(
            "no call has been counted since then. Sidecars count while an AccessPolicy sets `egress: Audit`, and report every 10 seconds",
        );
    }
    if items.iter().any(|item| item.row.call.host == OTHER_HOSTS) {
        warn("a table was full; the host * stands for the calls that had no place in it");
    }

    let Proposal { entries, moves } = propose(items.iter().map(|item| &item.row));
    for (entry, namespace) in moves {
        warn(&format!(
            "{} gives calls their TLS, their gateway or their servers, but `Registered` would not count it; move it and its DestinationRule to {namespace}",
            entry.escape_debug()
        ));
    }

    if !as_entries {
        return print(target.output, "egress", &items, |items| as_table(items));
    }
    if target.output == Format::Json {
        return print(target.output, "service-entries", &entries, |_| String::new());
    }
    let texts = entries
        .iter()
        .map(serde_saphyr::to_string)
        .collect::<Result<Vec<_>, _>>();
    print_line(texts.context("cannot write YAML")?.join("---\n").trim_end())
}

/// A process that restarts loses its counts, so the youngest one decides.
fn completeness(cluster: &str, answers: &[CallsAnswer]) -> String {
    let since = match answers.iter().map(|answer| answer.egress_since_unix).max() {
        None | Some(0) => String::new(),
        Some(unix) => format!(", {}", relative_time(unix.saturating_mul(1_000))),
    };
    format!("the counts of {cluster} are complete since the last restart of Tombolo{since}")
}

fn as_table(items: &[EgressItem]) -> String {
    let rows = items.iter().map(|EgressItem { cluster, row }| {
        let tone = match row.call.outcome {
            EgressDecision::Listed => Tone::Good,
            EgressDecision::Unlisted => Tone::Warn,
            EgressDecision::Refused => Tone::Bad,
        };
        [
            cluster.clone(),
            text_or_dash(&row.call.caller),
            row.call.host.clone(),
            format!("{}/{}", row.call.port, row.call.protocol.as_str()),
            paint(tone, row.call.outcome.as_str()),
            row.calls.to_string(),
            relative_time(row.last_unix.saturating_mul(1_000)),
        ]
    });
    table(
        ["CLUSTER", "CALLER", "HOST", "PORT", "OUTCOME", "CALLS", "LAST"],
        rows,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_are_complete_since_the_last_start() {
        let text = |starts: &[u64]| {
            let answer = |start: &u64| CallsAnswer {
                egress_since_unix: *start,
                ..CallsAnswer::default()
            };
            completeness("east", &starts.iter().map(answer).collect::<Vec<_>>())
        };

        assert!(text(&[0]).ends_with("since the last restart of Tombolo"));
        assert!(text(&[1_700_000_000, 0, 1]).ends_with(&relative_time(1_700_000_000_000)));
    }
}
