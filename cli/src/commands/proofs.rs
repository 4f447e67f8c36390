//! When the failover of each export was last proven, for the report, the dashboard and `status`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::operations::drill::history::{DrillRecord, PROOF_VALID_MS, Standing, standings};
use tombolo_clusterset::operations::drill::schedule::serving_exports;
use tombolo_clusterset::{Drill, Export};
use tombolo_dashboard::{ProofItem, ProofState};

use crate::finding::Finding;
use crate::operator::BrokerRecords;
use crate::output::{format_duration, format_time};

/// One item for each export, by service and cluster. Only drills that move calls count.
pub(super) fn of(state: &BrokerRecords, records: &[DrillRecord], now_ms: u64) -> Vec<ProofItem> {
    let mut by_export: BTreeMap<_, Vec<Standing<'_>>> = BTreeMap::new();
    for ((service, target, _), standing) in
        standings(records.iter().filter(|one| one.drill.kind.moves_calls()))
    {
        by_export.entry((service, target)).or_default().push(standing);
    }

    let exports = Vec::from_iter(state.exports.values().map(|record| &record.export));
    let serving = BTreeSet::from_iter(
        serving_exports(&exports)
            .into_iter()
            .map(|one| (&one.key, &one.cluster)),
    );

    let services = state.services();
    let items = exports.iter().map(|export| {
        let key = (&export.key, &export.cluster);
        let standings = by_export.get(&key).map_or(&[][..], Vec::as_slice);
        let proof = newest(standings.iter().filter_map(|one| one.proof));
        let result = proof.and_then(|proof| proof.result.as_ref());
        let (state, why) = judge(
            standings,
            proof,
            &services[&export.key],
            serving.contains(&key),
            now_ms,
        );

        ProofItem {
            service: export.key.to_string(),
            cluster: export.cluster.to_string(),
            state,
            why,
            proven_at: proof.map(|proof| format_time(proof.unix_ms)),
            kind: proof.map(|proof| proof.drill.kind.as_str()),
            failover_ms: result
                .and_then(|result| result.failover)
                .map(|time| time.as_millis()),
            real_calls: result.map(|result| result.real_calls),
        }
    });
    items.collect()
}

fn judge(
    standings: &[Standing<'_>],
    proof: Option<&DrillRecord>,
    exports: &[&Export],
    is_serving: bool,
    now_ms: u64,
) -> (ProofState, String) {
    let describe =
        |one: &DrillRecord| format!("{} on {}: {}", one.verdict(), format_time(one.unix_ms), one.why());
    if exports.len() == 1 {
        return (ProofState::Unproven, "no other cluster exports it".to_owned());
    }
    let failures = standings.iter().filter_map(|one| one.failure);
    if let Some(failed) = newest(failures.filter(|failed| failed.drill.can_be_repeated(exports))) {
        return (ProofState::Failed, describe(failed));
    }

    let last = newest(standings.iter().map(|one| one.last)).filter(|last| Some(*last) != proof);
    match proof.map(|proof| now_ms.saturating_sub(proof.unix_ms)) {
        Some(age_ms) if age_ms <= PROOF_VALID_MS => (ProofState::Proven, String::new()),
        _ if !is_serving => (
            ProofState::Idle,
            "it has a later priority or no ready pod, so it gets no calls".to_owned(),
        ),
        Some(age_ms) => (
            ProofState::Overdue,
            last.map_or_else(|| format!("no drill for {}", format_duration(age_ms)), describe),
        ),
        None => (
            ProofState::Unproven,
            last.map_or_else(|| "no drill is recorded".to_owned(), describe),
        ),
    }
}

fn newest<'r>(records: impl Iterator<Item = &'r DrillRecord>) -> Option<&'r DrillRecord> {
    records.max_by_key(|record| record.unix_ms)
}

/// A warning for each recent failure that stands.
pub(super) fn findings(state: &BrokerRecords, records: &[DrillRecord], now_ms: u64) -> Vec<Finding> {
    let services = state.services();
    let can_be_repeated = |drill: &Drill| {
        services
            .get(&drill.service)
            .is_some_and(|all| drill.can_be_repeated(all))
    };
    let recent = standings(records)
        .into_values()
        .filter(|one| one.last.is_recent(now_ms));

    recent
        .filter_map(|standing| standing.failure)
        .filter(|failed| can_be_repeated(&failed.drill))
        .map(|failed| Finding::warning(failed.drill.service.to_string(), failure(failed), advice(failed)))
        .collect()
}

/// What has `failed`, and why.
fn failure(failed: &DrillRecord) -> String {
    let Drill { kind, target, .. } = &failed.drill;
    let time = format_time(failed.unix_ms);

    format!(
        "its drill {} of {target} failed on {time}: {}",
        kind.as_str(),
        failed.why()
    )
}

/// How to clear the failure of a drill.
pub(super) fn advice(failed: &DrillRecord) -> String {
    let drill = &failed.drill;
    let mut words = vec![format!(
        "--kind {} --service {}",
        drill.kind.as_str(),
        drill.service
    )];

    words.extend((drill.from != drill.target).then(|| format!("--from {}", drill.from)));
    words.extend(drill.port.map(|port| format!("--port {port}")));
    words.extend(
        drill
            .http_get
            .iter()
            .map(|path| format!("--http-get '{}'", path.replace('\'', "%27"))),
    );
    words.extend(drill.real.then(|| "--real".to_owned()));
    words.push(if drill.kind.properties().is_in_sidecars {
        format!("--from {} …", drill.from)
    } else {
        format!("--target {} --stop-on-harm", drill.target)
    });

    let had_real_calls = failed.result.as_ref().is_some_and(|result| result.real_calls > 0);
    let when = if had_real_calls {
        " while the service gets real calls"
    } else {
        ""
    };
    format!(
        "repair the cause, and pass `tombolo drill run {}`{when}",
        words.join(" ")
    )
}
