//! Measures how much processor time other processes used during a story. Times are only reliable if that was little.

use std::fs;

use anyhow::{Context, Result};

/// Above this share of the processor time, other processes may have caused the failure of a story: a third of one of
/// two processors.
const BUSY: f64 = 0.15;

/// Processor time since the boot, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticks {
    /// Total time of all processors, including idle time.
    all: u64,
    /// Time in which processors were busy, or taken by the hypervisor. Processes with a lowered priority do not count: `make test`
    /// builds Kubernetes in such processes, and must not repeat failed stories because of them.
    busy: u64,
    /// Time of this process and its ended children.
    own: u64,
}

impl Ticks {
    /// Reads the current values.
    ///
    /// # Errors
    /// The files in `/proc` cannot be read.
    pub fn now() -> Result<Self> {
        let [machine, own] = ["/proc/stat", "/proc/self/stat"]
            .map(|path| fs::read_to_string(path).with_context(|| format!("cannot read {path}")));
        Self::parse(&machine?, &own?).context("/proc/stat and /proc/self/stat are not as in proc(5)")
    }

    fn parse(machine: &str, own: &str) -> Option<Self> {
        let processors = machine.lines().next()?.strip_prefix("cpu ")?;
        // user, nice, system, idle, iowait, irq, softirq, steal. Guest time is included in user time.
        let ticks = numbers(processors.split_whitespace().take(8))?;
        let all = ticks.iter().sum();
        // The name may contain spaces and brackets. After it, utime is the 12th field, followed by stime, cutime and
        // cstime.
        let (_, behind_name) = own.rsplit_once(')')?;
        let own = numbers(behind_name.split_whitespace().skip(11).take(4))?;
        (ticks.len() == 8 && own.len() == 4).then(|| Self {
            all,
            busy: all - ticks[1] - ticks[3] - ticks[4],
            own: own.iter().sum(),
        })
    }

    /// Share of the processor time that other processes used since `before`, 0 to 1.
    #[must_use]
    pub fn others_since(&self, before: &Self) -> f64 {
        let busy = self.busy.saturating_sub(before.busy);
        let others = busy.saturating_sub(self.own.saturating_sub(before.own));
        others as f64 / self.all.saturating_sub(before.all).max(1) as f64
    }
}

/// Whether the machine was so busy that a missed time limit proves nothing.
#[must_use]
pub fn were_busy(part: f64) -> bool {
    part > BUSY
}

fn numbers<'a>(words: impl Iterator<Item = &'a str>) -> Option<Vec<u64>> {
    words.map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks(machine: [u64; 8], own: [u64; 4]) -> Ticks {
        let text = |numbers: &[u64]| numbers.iter().map(|n| format!(" {n}")).collect::<String>();
        let machine = format!("cpu {} 7 0\ncpu0 1 2 3\n", text(&machine));
        let own = format!("42 (a) (b) c) S 1 2 3 4 -1 6 7 8 9 10{} 20 0\n", text(&own));
        Ticks::parse(&machine, &own).unwrap()
    }

    #[test]
    fn time_of_other_processes_excludes_idle_low_priority_and_own_time() {
        let before = ticks([100, 0, 50, 1_000, 10, 1, 1, 0], [10, 10, 5, 5]);
        // 400 ticks later: 240 are busy, 140 of them by this process. 40 of the rest were stolen. 100 more had a low priority.
        let after = ticks([250, 100, 90, 1_040, 30, 1, 11, 40], [20, 10, 105, 35]);
        assert!((after.others_since(&before) - 0.25).abs() < 1e-9);
        assert!(were_busy(0.25) && !were_busy(0.05));
        assert!(after.others_since(&after) < 1e-9);
    }

    #[test]
    fn the_values_of_this_kernel_can_be_read() {
        let now = Ticks::now().unwrap();
        assert!(now.all > now.busy && now.all >= now.own);
    }
}
