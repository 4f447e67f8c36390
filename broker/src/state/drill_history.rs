//! Keeps the records of past drills.

use std::collections::BTreeMap;

use tombolo_clusterset::operations::drill::history::{
    DrillRecord, RecordedResult, are_decisive, mark_repairs,
};
use tombolo_clusterset::{Drill, DrillId};

use super::{Entry, Refusal, State, Verdict};
use crate::command::Reply;
use crate::limits::{DRILL_RECORD_PATH_MAX, DRILL_RECORDS_KEPT};

impl State {
    /// Whether the export that `drill` has tested still exists.
    #[must_use]
    pub fn has_subject_of(&self, drill: &Drill) -> bool {
        let has_export =
            |all: &BTreeMap<_, _>| all.contains_key(&drill.target) || !drill.takes_away(&drill.service);
        self.exports.get(&drill.service).is_some_and(has_export)
    }
}

impl Entry<'_> {
    /// Adds `record` with the present time. The oldest record that decides nothing makes room. Otherwise endless skips would push
    /// out the failure that causes them.
    pub(super) fn record_drill(&mut self, mut record: DrillRecord) {
        record.unix_ms = self.state.clock_ms;
        if let Some(path) = &mut record.drill.http_get {
            path.truncate(path.floor_char_boundary(DRILL_RECORD_PATH_MAX));
        }
        self.state.drills.history.push(record);

        let history = &self.state.drills.history;
        if history.len() > DRILL_RECORDS_KEPT {
            let mut all = history.iter().zip(are_decisive(history)).take(DRILL_RECORDS_KEPT);
            let spare =
                all.position(|(old, is_decisive)| !is_decisive || !self.state.has_subject_of(&old.drill));

            self.state.drills.history.remove(spare.unwrap_or(0));
        }
    }

    /// A drill gets one outcome. Its figures may follow later.
    pub(super) fn judge_drill(&mut self, id: DrillId, result: RecordedResult) -> Verdict {
        let history = &mut self.state.drills.history;
        // Ids can repeat after a restore.
        let at = history.iter().rposition(|record| record.drill.id == id);
        let (earlier, rest) = history.split_at_mut(at.ok_or(Refusal::DrillUnrecorded(id.0))?);
        let record = &mut rest[0];

        if record.outcome().is_some_and(|known| known != result.outcome) {
            return Err(Refusal::DrillJudged(id.0));
        }
        record.result = Some(result);
        mark_repairs(earlier, record);
        Ok(Reply::Done)
    }
}
