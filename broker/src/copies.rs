//! Second holders of a member's identity, for `tombolo status`. They come from a restored back-up of the member, or from a copy
//! of its data directory. Each broker keeps only those that call it, and only in memory.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;
use tombolo_wire::v1;
use tombolo_wire::v1::copy_report::Kind;

/// A report counts for this long. Agents repeat it twice in that time.
const REPORT_TTL: Duration = Duration::from_secs(35);

/// The known copies, by member.
#[derive(Debug, Default)]
pub struct Copies {
    reports: BTreeMap<(ClusterId, Kind), Instant>,
}

impl Copies {
    /// Records the report of an agent.
    pub fn report(&mut self, member: ClusterId, kind: Kind, now: Instant) {
        self.reports.retain(|_, at| now < *at + REPORT_TTL);
        self.reports.insert((member, kind), now);
    }

    /// A problem for each copy.
    #[must_use]
    pub fn problems(&self, now: Instant) -> Vec<v1::MemberProblems> {
        let reported = self.reports.iter().filter(|(_, at)| now < **at + REPORT_TTL);
        reported
            .map(|((member, kind), _)| problem(member, *kind))
            .collect()
    }
}

fn problem(member: &ClusterId, kind: Kind) -> v1::MemberProblems {
    let problem = match kind {
        Kind::Waiting => v1::ClusterProblem {
            message: "a copy of it runs in another Kubernetes cluster, and serves nothing".to_owned(),
            advice: format!(
                "remove Tombolo from the copy with `tombolo leave --context COPY`. If the copy replaces {member}, run \
                 `TOMBOLO_TOKEN=$(tombolo token create --cluster {member}) tombolo join --context COPY --replace`"
            ),
            is_warning: true,
        },
        Kind::Superseded => v1::ClusterProblem {
            message: "two agents have its identity, so a copy may get its calls".to_owned(),
            advice: "stop the copy; the other agent then publishes again. Clean it with `tombolo leave --context COPY --evicted`, or delete its folder `data/identity`. A plain `leave` in the copy would remove the member"
                .to_owned(),
            is_warning: false,
        },
    };

    v1::MemberProblems {
        cluster: member.to_string(),
        problems: vec![problem],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn west() -> ClusterId {
        ClusterId::parse("west").unwrap()
    }

    #[test]
    fn a_report_counts_until_it_is_not_repeated() {
        let now = Instant::now();
        let mut copies = Copies::default();
        copies.report(west(), Kind::Waiting, now);

        assert_eq!(copies.problems(now), [problem(&west(), Kind::Waiting)]);
        assert_eq!(copies.problems(now + REPORT_TTL), []);
    }
}
