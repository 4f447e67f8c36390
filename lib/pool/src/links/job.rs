//! What a tunnel is kept for.

use tombolo_tunnel::health::Condition;

use super::TunnelStatus;

/// A tunnel has one job. Each new status leads to the next one, and the first row that holds counts:
///
/// | job | status | next job |
/// |---|---|---|
/// | for datagrams | outdated or lost | `OldDatagrams` |
/// | for datagrams | | `Datagrams` |
/// | any other | outdated or lost, and this side has dialled it | `Replaced` |
/// | any other | stalled, with flows | `Flows` |
/// | any other | has the probes | `Probes` |
/// | any other | | `Flows` |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    /// It counts towards the size of the pool.
    Flows,
    /// It has the probes of its replica, and gets flows only as a last resort.
    Probes,
    /// It takes flows until a newer tunnel is confirmed.
    Replaced,
    /// It is the QUIC tunnel for the UDP flows of a link that uses TCP.
    Datagrams,
    /// It takes UDP flows until a newer QUIC tunnel has opened.
    OldDatagrams,
}

impl Job {
    /// The job after `status`. Only the side that has dialled a tunnel replaces it.
    pub(super) fn next(self, status: TunnelStatus, is_dialled: bool) -> Self {
        let health = status.health;
        let is_old = is_dialled && (status.is_outdated || health.condition == Condition::Lost);

        match self {
            Self::Datagrams | Self::OldDatagrams if is_old => Self::OldDatagrams,
            Self::Datagrams | Self::OldDatagrams => Self::Datagrams,
            _ if is_old => Self::Replaced,
            // Such a tunnel has the probes only until its lost packet arrives.
            _ if health.is_stalled() && status.flows > 0 => Self::Flows,
            _ if health.has_probes => Self::Probes,
            _ => Self::Flows,
        }
    }

    pub(super) fn is_for_datagrams(self) -> bool {
        matches!(self, Self::Datagrams | Self::OldDatagrams)
    }

    /// Whether this side looks for a successor.
    pub(super) fn is_old(self) -> bool {
        matches!(self, Self::Replaced | Self::OldDatagrams)
    }
}

#[cfg(test)]
mod tests {
    use tombolo_tunnel::health::Health;

    use super::Job::{Datagrams, Flows, OldDatagrams, Probes, Replaced};
    use super::*;

    fn status(condition: Condition, has_probes: bool, flows: usize) -> TunnelStatus {
        let health = Health {
            condition,
            has_probes,
            ..Health::default()
        };

        TunnelStatus {
            health,
            flows,
            is_outdated: false,
        }
    }

    #[test]
    fn each_status_leads_to_one_job() {
        let good = status(Condition::Good, false, 1);
        let lost = status(Condition::Lost, false, 1);
        let outdated = TunnelStatus {
            is_outdated: true,
            ..status(Condition::Good, true, 0)
        };
        // (job, status, whether this side has dialled, next job)
        let table = [
            (Probes, good, true, Flows),
            (Flows, status(Condition::Good, true, 1), true, Probes),
            (Flows, status(Condition::Stalled, true, 0), true, Probes),
            (Flows, status(Condition::Stalled, true, 1), true, Flows),
            (Probes, outdated, true, Replaced),
            (Flows, lost, true, Replaced),
            (Flows, lost, false, Flows),
            (Replaced, good, true, Flows),
            (Datagrams, good, true, Datagrams),
            (Datagrams, lost, true, OldDatagrams),
            (OldDatagrams, good, true, Datagrams),
        ];

        for (job, status, is_dialled, expected) in table {
            assert_eq!(job.next(status, is_dialled), expected, "{job:?} {status:?}");
        }
    }
}
