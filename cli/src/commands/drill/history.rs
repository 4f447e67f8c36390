//! `tombolo drill history`: the records of past drills.

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::operations::drill::history::DrillRecord;

use super::audit_report::Audit;
use super::html_report::write_report;
use crate::args::{DrillHistory, GlobalOptions};
use crate::commands::proofs;
use crate::operator::BrokerConnector;
use crate::operator::drill_history::{self, Records};
use crate::operator::view::{from_brokers, now_unix_ms};
use crate::output::{format_time, print, table};

/// One record. A list of them is the JSON kind `drill-history`.
#[derive(Debug, Serialize)]
struct Item {
    /// Null if it was skipped.
    id: Option<u64>,
    started_unix_ms: u64,
    service: String,
    drill_kind: &'static str,
    target: String,
    from: String,
    /// The path of its requests; null if it only connected.
    http_get: Option<String>,
    /// The planned length of the failure.
    duration_ms: u128,
    verdict: &'static str,
    /// Empty if it has passed.
    why: String,
    failover_ms: Option<u128>,
    real_calls: u64,
    /// Those that failed or got no answer.
    real_failures: u64,
    scheduled: bool,
    operator: String,
}

pub(super) async fn run(target: &GlobalOptions, args: &DrillHistory) -> Result<()> {
    let connector = BrokerConnector::from_target(target)?;
    let (broker, mut state) = from_brokers(&connector).await?;
    let mut records =
        drill_history::read(&mut connector.for_broker(broker).connect().await?, Records::All).await?;

    let is_wanted = |key: &ServiceKey| {
        args.service.as_ref().is_none_or(|service| service == key)
            && args
                .namespace
                .as_ref()
                .is_none_or(|namespace| *namespace == key.namespace)
    };
    records.retain(|record| is_wanted(&record.drill.service));
    state.exports.retain(|(key, _), _| is_wanted(key));

    let now_ms = now_unix_ms();
    let period_ms = args.since.and_then(|since| u64::try_from(since.as_millis()).ok());
    let since_ms = period_ms.map(|period_ms| now_ms.saturating_sub(period_ms));

    if let Some(path) = &args.report {
        let audit = Audit {
            proofs: &proofs::of(&state, &records, now_ms),
            records: &records,
            since_ms: since_ms
                .or(records.first().map(|first| first.unix_ms))
                .unwrap_or(now_ms),
            now_ms,
        };
        write_report(path, &audit.html())?;
    }

    let listed = records
        .iter()
        .rev()
        .filter(|record| Some(record.unix_ms) >= since_ms);
    let items = Vec::from_iter(listed.map(Item::of));
    print(target.output, "drill-history", &items, |items| text(items))
}

impl Item {
    fn of(record: &DrillRecord) -> Self {
        let DrillRecord { drill, starter, .. } = record;
        let result = record.result.as_ref();

        Self {
            id: Some(drill.id.0).filter(|id| *id > 0),
            started_unix_ms: record.unix_ms,
            service: drill.service.to_string(),
            drill_kind: drill.kind.as_str(),
            target: drill.target.to_string(),
            from: drill.from.to_string(),
            http_get: drill.http_get.clone(),
            duration_ms: drill.duration.as_millis(),
            verdict: record.verdict(),
            why: record.why().to_owned(),
            failover_ms: result
                .and_then(|result| result.failover)
                .map(|time| time.as_millis()),
            real_calls: result.map_or(0, |result| result.real_calls),
            real_failures: result.map_or(0, |result| result.real_failures),
            scheduled: starter.is_scheduled,
            operator: starter.operator.clone(),
        }
    }
}

fn text(items: &[Item]) -> String {
    if items.is_empty() {
        return "no such drill is recorded".to_owned();
    }

    let row = |item: &Item| {
        [
            format_time(item.started_unix_ms),
            item.service.clone(),
            item.drill_kind.to_owned(),
            item.target.clone(),
            item.verdict.to_owned(),
            item.failover_ms
                .map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms")),
            match item.real_calls {
                0 => "-".to_owned(),
                calls => format!("{calls}, {} failed", item.real_failures),
            },
            if item.scheduled {
                "schedule"
            } else {
                &item.operator
            }
            .to_owned(),
            item.why.clone(),
        ]
    };
    let head = [
        "TIME",
        "SERVICE",
        "KIND",
        "TARGET",
        "VERDICT",
        "FAILOVER",
        "REAL CALLS",
        "BY",
        "WHY",
    ];
    table(head, items.iter().map(row))
}
