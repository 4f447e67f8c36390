//! What the loss of one cluster would mean for one service.

use super::cover::Exporters;
use super::outlook::{Obstacle, future_ports, outlook_by};
use crate::model::export::Export;
use crate::model::name::ClusterId;
use crate::model::snapshot::ClusterView;
use crate::model::steering::ALL_PERCENT;

/// Why a service would suffer, even after Tombolo has added all pods that it may.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Risk {
    /// Some callers could go nowhere.
    NoOtherPlace(Obstacle),
    /// The other clusters are too small.
    TooFewPods {
        /// The pods that would be lost.
        lost: u32,
        /// How many of them the others can replace.
        replaced: u32,
    },
}

/// The risk for the service with these `exports` if `cluster` fails. `may_import` takes an exporter and an importer.
#[must_use]
pub fn risk(
    cluster: &ClusterId,
    members: &[&ClusterView],
    exports: &[&Export],
    may_import: impl Fn(&ClusterId, &ClusterId) -> bool,
) -> Option<Risk> {
    if let Some(obstacle) = outlook_by(cluster, members, exports, &may_import, future_ports)?.obstacle {
        return Some(Risk::NoOtherPlace(obstacle));
    }

    let mut exporters = Exporters::new(members, exports, may_import);
    exporters.set_leaving(cluster, ALL_PERCENT);
    let missing = *exporters.cover().missing.get(cluster)?;
    let lost = exporters.site(cluster)?.usual();

    Some(Risk::TooFewPods {
        lost,
        replaced: lost - missing,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, id, sized};
    use crate::model::endpoint::Protocol;

    #[test]
    fn a_standby_counts_with_the_pods_that_it_may_get() {
        let world = World::new().member("east", "us");
        let members: Vec<_> = world.snapshot.clusters.values().collect();

        for (pods, limit, expected) in [
            (6, None, None),
            (0, Some(6), None),
            (1, None, Some(Risk::TooFewPods { lost: 6, replaced: 1 })),
            (1, Some(4), Some(Risk::TooFewPods { lost: 6, replaced: 3 })),
            (
                0,
                None,
                Some(Risk::NoOtherPlace(Obstacle::NoReadyEndpoint(Protocol::Tcp, 80))),
            ),
        ] {
            let exports = [&sized("home", 6, None).export, &sized("east", pods, limit).export];
            assert_eq!(risk(&id("home"), &members, &exports, |_, _| true), expected);
        }
    }
}
