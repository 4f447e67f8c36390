//! The printable page of `drill history --report`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use tombolo_clusterset::operations::drill::history::{DrillRecord, Outcome, PROOF_VALID_MS};
use tombolo_dashboard::{ProofItem, ProofState};

use super::html_report::{PAGE_END, escape, page_start};
use crate::output::{format_duration, format_time, quantity};

const STYLE: &str = "
table{width:100%;border-collapse:collapse;font-size:13px}th{text-align:left;color:var(--soft);font-weight:500}
th,td{padding:5px 8px;border-bottom:1px solid var(--line);vertical-align:top}tr{break-inside:avoid}
td{overflow-wrap:anywhere}td:nth-child(n+3){white-space:nowrap}tr.gap td{padding:0 8px 6px 24px;color:var(--soft)}
tr:has(+.gap){break-after:avoid}tr:has(+.gap) td{border:0}dl{grid-template-columns:repeat(5,1fr);margin-bottom:18px}
td.proven{color:var(--good)}td.failed{color:var(--bad);font-weight:600}td.overdue,td.unproven{color:var(--warn);font-weight:600}
@media print{:root{--bg:#fff}main{padding:0}body,dt{font-size:10px}table{font-size:9px}th,td{padding:2px 5px}}
";

const STATES: [(ProofState, &str); 5] = [
    (ProofState::Failed, "failed"),
    (ProofState::Overdue, "overdue"),
    (ProofState::Unproven, "unproven"),
    (ProofState::Proven, "proven"),
    (ProofState::Idle, "idle"),
];

const HEAD: [&str; 8] = [
    "Service",
    "Cluster",
    "State",
    "Last proof",
    "Drill",
    "Failover",
    "Real calls",
    "Longest gap",
];

/// The exports, and their drills in a period that ends now.
pub(super) struct Audit<'a> {
    pub(super) proofs: &'a [ProofItem],
    /// Also those before the period, the oldest first.
    pub(super) records: &'a [DrillRecord],
    pub(super) since_ms: u64,
    pub(super) now_ms: u64,
}

impl Audit<'_> {
    pub(super) fn html(&self) -> String {
        let mut page = page_start("Failover drills", STYLE);
        let attempts = self
            .records
            .iter()
            .filter(|record| record.unix_ms >= self.since_ms);
        let _ = writeln!(
            page,
            "<p class=\"sub\">{} from {} to {}. A drill takes one cluster of a service away. It is a proof if another cluster has \
             answered, and real calls did not get worse. A proof is overdue after {}. The longest gap is the longest time of this period \
             without a proof. These records are a log, and are not signed.</p>\n<dl>",
            quantity(attempts.count(), "attempt"),
            format_time(self.since_ms),
            format_time(self.now_ms),
            format_duration(PROOF_VALID_MS),
        );
        for (state, name) in STATES {
            let count = self.proofs.iter().filter(|item| item.state == state).count();
            let _ = writeln!(page, "<div><dt>{name}</dt><dd>{count}</dd></div>");
        }

        let head = HEAD.map(|name| format!("<th scope=\"col\">{name}</th>")).concat();
        let _ = writeln!(page, "</dl>\n<table>\n<thead><tr>{head}</tr></thead>\n<tbody>");
        let times = self.times_of_proofs();
        for (state, name) in STATES {
            for item in self.proofs.iter().filter(|item| item.state == state) {
                let proofs = times.get(&(item.service.clone(), item.cluster.as_str()));
                page.push_str(&row(
                    item,
                    name,
                    self.longest_gap_ms(proofs.map_or(&[], Vec::as_slice)),
                ));
            }
        }

        page + "</tbody>\n</table>\n" + PAGE_END
    }

    /// The proofs of this period, by service and cluster.
    fn times_of_proofs(&self) -> BTreeMap<(String, &str), Vec<u64>> {
        let mut times: BTreeMap<_, Vec<u64>> = BTreeMap::new();

        for record in self
            .records
            .iter()
            .filter(|record| record.unix_ms >= self.since_ms)
        {
            if record.outcome() == Some(Outcome::Passed) && record.drill.kind.moves_calls() {
                let export = (record.drill.service.to_string(), record.drill.target.as_str());
                times.entry(export).or_default().push(record.unix_ms);
            }
        }
        times
    }

    fn longest_gap_ms(&self, proofs: &[u64]) -> u64 {
        let starts = [&self.since_ms].into_iter().chain(proofs);
        let ends = proofs.iter().chain([&self.now_ms]);

        starts
            .zip(ends)
            .map(|(start, end)| end.saturating_sub(*start))
            .max()
            .unwrap_or(0)
    }
}

fn row(item: &ProofItem, state: &str, longest_gap_ms: u64) -> String {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let figures = [
        item.proven_at.clone().unwrap_or_else(|| "never".to_owned()),
        or_dash(item.kind.map(str::to_owned)),
        or_dash(item.failover_ms.map(|ms| format!("{ms} ms"))),
        or_dash(item.real_calls.map(|calls| calls.to_string())),
        or_dash((item.state != ProofState::Idle).then(|| format_duration(longest_gap_ms))),
    ];

    let mut row = format!(
        "<tr><td>{}</td><td>{}</td><td class=\"{state}\">{state}</td>{}</tr>\n",
        escape(&item.service),
        escape(&item.cluster),
        figures.map(|text| format!("<td>{}</td>", escape(&text))).concat()
    );
    if !item.why.is_empty() {
        let _ = writeln!(
            row,
            "<tr class=\"gap\"><td colspan=\"{}\">{}</td></tr>",
            HEAD.len(),
            escape(&item.why)
        );
    }
    row
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tombolo_clusterset::operations::drill::history::{RecordedResult, Starter};
    use tombolo_clusterset::{Drill, DrillKind, ServiceKey};

    use super::super::plan::tests::drill;
    use super::*;
    use crate::commands::get::fixtures::{id, key, west};
    use crate::commands::proofs;
    use crate::operator::BrokerRecords;

    const DAY_MS: u64 = 86_400_000;
    const START_MS: u64 = 1_767_258_000_000;
    const MARKUP: &str = "<img src=x onerror=alert(1)>";

    fn service(number: u64) -> ServiceKey {
        ServiceKey::parse(&format!("shop/service-{number}")).expect("a name")
    }

    /// Sixty services in two clusters. Service 3 has no ready pod in `west`.
    fn state() -> BrokerRecords {
        let west = west();
        let mut state = BrokerRecords::from_agent(&west.snapshot, &west.inspect.records);
        let model = state.exports[&(key(), id("west"))].clone();

        state.exports.clear();
        for (number, cluster) in (0..60).flat_map(|number| [(number, "east"), (number, "west")]) {
            let mut record = model.clone();
            (record.export.key, record.export.cluster) = (service(number), id(cluster));
            record.export.slices.retain(|_| (number, cluster) != (3, "west"));
            state.exports.insert((service(number), id(cluster)), record);
        }
        state
    }

    /// Ten drills a day for a year. In `east`, service 0 fails in December, 1 is skipped from July on, and 2 only connects.
    fn records() -> Vec<DrillRecord> {
        let record = |turn: u64| {
            let day = turn / 10;
            let number = turn % 60;
            let target = ["east", "west"][usize::from(turn % 120 >= 60)];
            let (outcome, why) = match (number, target, day) {
                (0, "east", 340..) => (Outcome::Failed, MARKUP),
                (1, "east", 181..) => (Outcome::Skipped, "west is drained"),
                (2, "east", _) => (Outcome::Unproven, "it only connected"),
                (3, "west", _) => return None,
                _ => (Outcome::Passed, ""),
            };

            Some(DrillRecord {
                drill: Drill {
                    service: service(number),
                    target: id(target),
                    ..drill(DrillKind::ServiceDown)
                },
                unix_ms: START_MS + day * DAY_MS,
                starter: Starter {
                    operator: "admin".to_owned(),
                    is_scheduled: true,
                },
                result: Some(RecordedResult {
                    failover: Some(Duration::from_millis(20 + number)),
                    real_calls: 890,
                    ..RecordedResult::new(outcome, why.to_owned())
                }),
                is_repaired: false,
            })
        };
        (0..3_650).filter_map(record).collect()
    }

    #[test]
    fn a_year_of_sixty_services_shows_the_gaps_first() {
        let state = state();
        let records = records();
        let now_ms = START_MS + 365 * DAY_MS;
        let audit = Audit {
            proofs: &proofs::of(&state, &records, now_ms),
            records: &records,
            since_ms: START_MS,
            now_ms,
        };
        let page = audit.html();

        let rows = page.lines().filter(|line| line.starts_with("<tr><td>"));
        let cells = |row: &str| {
            Vec::from_iter(row.split(['<', '>']).step_by(2).filter(|text| !text.is_empty())).join("|")
        };
        let rows = Vec::from_iter(rows.map(cells));
        assert_eq!(rows.len(), 120);
        assert_eq!(
            [&rows[..4], &rows[119..]].concat(),
            [
                "shop/service-0|east|failed|2026-12-03 09:00 UTC|service-down|20 ms|890|29d",
                "shop/service-1|east|overdue|2026-06-30 09:00 UTC|service-down|21 ms|890|185d",
                "shop/service-2|east|unproven|never|–|–|–|365d",
                "shop/service-0|west|proven|2026-12-21 09:00 UTC|service-down|20 ms|890|12d",
                "shop/service-3|west|idle|never|–|–|–|–",
            ]
        );
        assert!(page.contains("&lt;img") && !page.contains("<img"));
        assert!(page.contains("skipped on 2026-12-27 09:00 UTC: west is drained"));

        let warnings = |now_ms| proofs::findings(&state, &records, now_ms).len();
        assert_eq!([warnings(now_ms), warnings(now_ms + 90 * DAY_MS)], [1, 0]);
    }
}
