//! The pods of exports that have vanished without a drain, as at `leave` or `evict`.

use std::time::{Duration, Instant};

/// For so long they are covered like lost pods. The usual rules then decide whether the floor returns.
const COVER_FOR: Duration = Duration::from_secs(300);

/// What the other exports of one service were at the last look.
#[derive(Debug, Default)]
pub(super) struct Departures {
    exports: usize,
    pods: u32,
    part: Option<(u32, Instant)>,
}

impl Departures {
    /// Takes the other `exports` and their usual `pods`. Returns the part of this cluster; all that remain get the same.
    pub(super) fn observe(
        &mut self,
        exports: usize,
        pods: u32,
        is_covering: bool,
        now: Instant,
    ) -> Option<u32> {
        if exports < self.exports && pods < self.pods && !is_covering {
            self.part = Some(((self.pods - pods).div_ceil(exports as u32 + 1), now + COVER_FOR));
        }
        self.part
            .take_if(|(_, until)| now >= *until || exports > self.exports);
        self.exports = exports;
        self.pods = pods;

        self.part.map(|(pods, _)| pods)
    }
}
