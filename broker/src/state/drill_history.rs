//! Keeps the records of past drills.

use tombolo_clusterset::operations::drill::history::{DrillRecord, RecordedResult, are_decisive};
use tombolo_clusterset::{Drill, DrillId};

use super::{Entry, Refusal, State, Verdict};
use crate::command::Reply;
use crate::limits::{DRILL_RECORD_PATH_MAX, DRILL_RECORDS_KEPT};

impl State {
    /// Whether the export that `drill` has tested still exists.
    #[must_use]
    pub fn has_subject_of(&self, drill: &Drill) -> bool {
        let exporters = self.exports.get(&drill.service);
        exporters.is_some_and(|all| drill.can_be_repeated(all.keys()))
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

    /// A drill gets one result. The same one may be repeated.
    pub(super) fn judge_drill(&mut self, id: DrillId, result: RecordedResult) -> Verdict {
        // Ids can repeat after a restore.
        let mut newest_first = self.state.drills.history.iter_mut().rev();
        let record = newest_first.find(|record| record.drill.id == id);
        let record = record.ok_or(Refusal::DrillUnrecorded(id.0))?;

        if record.result.as_ref().is_some_and(|known| *known != result) {
            return Err(Refusal::DrillJudged(id.0));
        }
        record.result = Some(result);
        Ok(Reply::Done)
    }
}
