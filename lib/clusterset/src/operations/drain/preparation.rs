//! A drain moves no call before the pods for it are ready. The agents start them; the brokers only wait.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::cover::{Exporters, Site, pods_for};
use super::{Drain, End, millis};
use crate::model::capacity::Constraint;
use crate::model::name::{ClusterId, ServiceKey};
use crate::model::policy::follows_drains;
use crate::model::steering::ALL_PERCENT;
use crate::shortened_list;

/// How long a drain waits for pods. A node autoscaler needs a few minutes.
pub const PREPARATION_MAX: Duration = Duration::from_secs(600);

/// Most waits that a drain names.
pub const WAITS_MAX: usize = 50;

/// Most waits or limits in one message.
const NAMED_MAX: usize = 3;

/// What the baseline of a drain waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preparation {
    /// Services that had too little room when the operator forced the drain. It waits only for the pods that fit.
    pub excused: BTreeSet<ServiceKey>,
    /// Empty when all pods are ready.
    pub waits: Vec<Wait>,
}

/// The pods of one service in one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    /// The service.
    pub service: ServiceKey,
    /// The receiver.
    pub cluster: ClusterId,
    /// Its ready pods.
    pub ready: u32,
    /// The pods that it needs.
    pub wanted: u32,
}

/// What one service needs before the share of a cluster changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Requirement {
    /// The pods for which there is room, ready or not.
    pub pods: Vec<Wait>,
    /// The pods for which there is none.
    pub shortage: Option<Shortage>,
}

/// Pods that fit into no receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The limits and their causes, for operators.
    pub text: String,
    service: ServiceKey,
    /// A receiver that may still get room. None: waiting cannot help.
    hope: Option<Wait>,
}

impl Wait {
    fn of(site: &Site<'_>, wanted: u32) -> Self {
        Self {
            service: site.export.key.clone(),
            cluster: site.export.cluster.clone(),
            ready: site.export.ready_replicas(),
            wanted,
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} in {} has {} of {} pods ready",
            self.service, self.cluster, self.ready, self.wanted
        )
    }
}

impl Requirement {
    /// For a drain or undrain that takes `cluster` to `percent`.
    pub fn of_drain<F: Fn(&ClusterId, &ClusterId) -> bool>(
        exporters: Exporters<'_, F>,
        cluster: &ClusterId,
        percent: u8,
    ) -> Self {
        match exporters
            .site(cluster)
            .filter(|site| follows_drains(&site.export.spec))
        {
            None => Self::default(),
            Some(site) if percent > site.steering.accepted_percent => Self::of_return(site, percent),
            Some(_) => Self::of_loss(exporters, cluster, ALL_PERCENT.saturating_sub(percent)),
        }
    }

    /// For `cluster` losing `percent` of its calls. Nothing is required unless Tombolo scales a receiver.
    pub fn of_loss<F: Fn(&ClusterId, &ClusterId) -> bool>(
        mut exporters: Exporters<'_, F>,
        cluster: &ClusterId,
        percent: u8,
    ) -> Self {
        exporters.set_leaving(cluster, percent);
        let cover = exporters.cover();

        let alternatives = exporters
            .site(cluster)
            .into_iter()
            .flat_map(|source| exporters.receivers(source));
        let receivers: Vec<&Site<'_>> = alternatives.filter(|site| site.capacity.is_some()).collect();
        let pods = receivers
            .iter()
            .filter_map(|site| Some(Wait::of(site, *cover.wanted.get(&site.export.cluster)?)));

        // The order of the division decides whose pods are left over, so those of all clusters with these receivers count.
        let competes = |source: &&Site<'_>| {
            let mut alternatives = exporters.receivers(source);
            alternatives.any(|site| {
                receivers
                    .iter()
                    .any(|one| one.export.cluster == site.export.cluster)
            })
        };
        let missing = cover
            .missing
            .iter()
            .filter_map(|(id, pods)| exporters.site(id).filter(competes).map(|_| pods));

        Self {
            pods: pods.collect(),
            shortage: Shortage::of(missing.sum(), &receivers),
        }
    }

    fn of_return(site: &Site<'_>, percent: u8) -> Self {
        let Some(capacity) = site.capacity else {
            return Self::default();
        };
        let wanted = pods_for(percent, capacity.usual);

        // The user may run more pods than Tombolo may ask for.
        let missing = match capacity.constraint {
            Constraint::Range => 0,
            _ => wanted.saturating_sub(capacity.limit),
        };
        Self {
            pods: vec![Wait::of(site, wanted.min(capacity.limit))],
            shortage: Shortage::of(missing, &[site]),
        }
    }
}

impl Shortage {
    fn of(missing: u32, receivers: &[&Site<'_>]) -> Option<Self> {
        let service = receivers.first().filter(|_| missing > 0)?.export.key.clone();
        let mut limits = Vec::new();
        let mut hope = None;

        for site in receivers {
            let capacity = site.capacity?;
            let cluster = &site.export.cluster;
            if capacity.is_failing {
                limits.push(format!("the pods in {cluster} fail"));
                hope = Some(Wait::of(site, capacity.usual + missing));
                continue;
            }

            limits.push(format!(
                "{cluster} can run {} ({})",
                capacity.limit,
                capacity.constraint.text()
            ));
            if capacity.constraint == Constraint::Nodes {
                hope = Some(Wait::of(site, capacity.limit + missing));
            }
        }

        let text = format!(
            "{service} lacks room for {missing} of its pods: {}",
            shortened_list(&limits, NAMED_MAX)
        );
        Some(Self { text, service, hope })
    }
}

impl Preparation {
    /// The preparation of a drain that begins with these `requirements`.
    #[must_use]
    pub fn new(requirements: Vec<Requirement>, is_forced: bool) -> Self {
        let shortages = requirements.into_iter().filter_map(|one| one.shortage);
        Self {
            excused: shortages.filter(|_| is_forced).map(|one| one.service).collect(),
            waits: Vec::new(),
        }
    }
}

impl Drain {
    /// Whether the baseline must go on, because pods are not ready.
    #[must_use]
    pub fn awaits_pods(&self) -> bool {
        self.preparation.as_ref().is_some_and(|one| !one.waits.is_empty())
    }

    /// When it stops waiting for pods, milliseconds since the Unix epoch.
    #[must_use]
    pub fn preparation_ends_ms(&self) -> u64 {
        self.step_ends_ms()
            .max(self.step_began_ms.saturating_add(millis(PREPARATION_MAX)))
    }

    /// Notes the pods that are not ready. Rolls back if they cannot come, or have not come in time.
    pub fn prepare(&mut self, requirements: Vec<Requirement>, now_ms: u64) {
        let is_late = now_ms >= self.preparation_ends_ms();
        let way_out = if self.lowers_share() { "--force" } else { "--now" };
        let Some(preparation) = &mut self.preparation else {
            return;
        };
        preparation.waits.clear();

        for Requirement { mut pods, shortage } in requirements {
            pods.retain(|wait| wait.ready < wait.wanted);
            if let Some(shortage) = shortage.filter(|one| !preparation.excused.contains(&one.service)) {
                let Some(hope) = shortage.hope.filter(|_| !is_late) else {
                    let reason = format!(
                        "{}. No call has moved; make room, or pass {way_out}",
                        shortage.text
                    );
                    return self.finish(End::RolledBack(reason));
                };
                pods.retain(|wait| wait.cluster != hope.cluster);
                pods.push(hope);
            }
            preparation.waits.extend(pods);
        }

        if is_late && !preparation.waits.is_empty() {
            let waits: Vec<String> = preparation.waits.iter().map(Wait::to_string).collect();
            let waits = shortened_list(&waits, NAMED_MAX);
            return self.finish(End::RolledBack(format!(
                "pods did not get ready in time: {waits}. No call has moved"
            )));
        }
        preparation.waits.truncate(WAITS_MAX);
    }
}
