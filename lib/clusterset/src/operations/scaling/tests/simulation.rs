//! Three floors beside a second writer, through partitions, drains, restarts, lost writes and late exports. The simulation of the whole
//! clusterset has them too, but needs a hundred times as long for a seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::prelude::{ProptestConfig, any, proptest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::fixtures::{World, id, sized};
use crate::model::steering::ALL_PERCENT;
use crate::{ExportRecord, LinkState, Snapshot};

/// The first one is the primary.
const NAMES: [&str; 3] = ["home", "east", "west"];

#[derive(Debug)]
struct Cluster {
    floor: Floor,
    range: Range,
    /// What Git has.
    original: Workload,
    workload: Workload,
    ready: u32,
    published: Arc<ExportRecord>,
    losses: Losses,
    is_cut_off: bool,
}

struct Run {
    clusters: [Cluster; 3],
    snapshot: Snapshot,
    now: Instant,
    rng: StdRng,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        let clusters = NAMES.map(|name| {
            let own = rng.random_range(if name == NAMES[0] { 4..10 } else { 0..3 });
            let range = Range {
                min: rng.random_range(0..=own),
                max: own + rng.random_range(1..20),
            };
            let autoscaler = Autoscaler {
                min: rng.random_range(range.min..=own).max(1),
                max: 50,
                is_of_keda: false,
            };
            let workload = Workload {
                replicas: own,
                created: own,
                unscheduled: 0,
                autoscaler: rng.random_bool(0.5).then_some(autoscaler),
            };

            Cluster {
                floor: Floor::new(Memory::default(), now),
                range,
                original: workload,
                workload,
                ready: own,
                published: Arc::new(sized(name, own, Some(range.max))),
                losses: Losses::default(),
                is_cut_off: false,
            }
        });

        let snapshot = World::new().member("east", "us").member("west", "us").snapshot;
        Self {
            clusters,
            snapshot,
            now,
            rng,
        }
    }

    /// Steady Deployments without autoscalers, each with its pods and the end of its range.
    fn of_deployments(sizes: [(u32, u32); 3]) -> Self {
        let mut run = Self::new(0);
        for ((one, name), (pods, max)) in run.clusters.iter_mut().zip(NAMES).zip(sizes) {
            one.workload.replicas = pods;
            one.workload.autoscaler = None;
            one.original = one.workload;
            one.ready = pods;
            one.range = Range { min: 0, max };
            one.published = Arc::new(sized(name, pods, Some(max)));
        }

        run.pass(10, 0.0);
        run
    }

    /// With `chance` in each second and cluster, a tool applies the unchanged manifests.
    fn pass(&mut self, seconds: u64, chance: f64) {
        let total = self.clusters.iter().map(|one| one.original.replicas).sum();

        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for number in 0..NAMES.len() {
                let one = &mut self.clusters[number];
                if self.rng.random_bool(chance) {
                    one.workload.autoscaler = one.original.autoscaler;
                    if one.original.autoscaler.is_none() || self.rng.random_bool(0.5) {
                        one.workload.replicas = one.original.replicas;
                    }
                }
                self.step(number);

                // More pods than all users want would be the cover of a cover.
                let one = &self.clusters[number];
                let bounds = one.original.replicas..=one.range.max.min(total);
                assert!(bounds.contains(&one.workload.replicas), "{one:?}");
            }
        }
    }

    fn step(&mut self, number: usize) {
        let name = NAMES[number];
        let others = self
            .clusters
            .iter()
            .filter(|one| one.published.export.cluster != id(name));
        let link = |one: &Cluster| match one.is_cut_off || self.clusters[number].is_cut_off {
            true => (one.published.export.cluster.clone(), LinkState::Down),
            false => (one.published.export.cluster.clone(), LinkState::Up),
        };
        let links: BTreeMap<_, _> = others.clone().map(link).collect();
        let others = others.map(|one| Arc::clone(&one.published)).collect();

        // The autoscaler acts, unless there are no pods, and one more pod gets ready.
        let one = &mut self.clusters[number];
        if let Some(autoscaler) = one.workload.autoscaler.filter(|_| one.workload.replicas > 0) {
            one.workload.replicas = one.original.replicas.max(autoscaler.min);
        }
        one.workload.created = one.workload.replicas;
        one.ready = (one.ready + 1).min(one.workload.replicas);

        let mut record = sized(name, one.ready, None);
        let service = ScaledService {
            request: Ok(Request {
                target: ScaleTarget::Deployment(name.to_owned()),
                range: one.range,
            }),
            own: Arc::new(record.export.clone()),
            lacks_capacity: false,
            others,
            importers: BTreeMap::new(),
        };
        self.snapshot.cluster = id(name);
        self.snapshot.fresh = !one.is_cut_off;
        one.losses.observe(&self.snapshot, &links, self.now);
        let situation = Situation {
            snapshot: &self.snapshot,
            losses: &one.losses,
            stopping: None,
            now: self.now,
        };
        let write = one.floor.step(one.range, &one.workload, &service, &situation);

        if !one.is_cut_off && self.rng.random_bool(0.5) {
            record.export.capacity = one.floor.memory.capacity;
            one.published = Arc::new(record);
        }

        // Some writes are lost, and some of their answers.
        match (
            write.filter(|_| self.rng.random_bool(0.8)),
            &mut one.workload.autoscaler,
        ) {
            (Some(Write::Minimum(count)), Some(autoscaler)) => autoscaler.min = count,
            (Some(Write::Replicas(count)), _) => one.workload.replicas = count,
            _ => return,
        }
        if self.rng.random_bool(0.8) {
            one.floor.confirm();
        }
    }

    fn disturb(&mut self) {
        let number = self.rng.random_range(0..NAMES.len());
        let one = &mut self.clusters[number];

        match self.rng.random_range(0..3) {
            0 => one.is_cut_off = !one.is_cut_off,
            1 => one.floor = Floor::new(one.floor.memory, self.now),
            _ => {
                let view = self.snapshot.clusters.get_mut(&id(NAMES[number])).unwrap();
                view.steering.accepted_percent = ALL_PERCENT - view.steering.accepted_percent;
            }
        }
    }

    fn heal(&mut self) {
        self.clusters.iter_mut().for_each(|one| one.is_cut_off = false);
        for view in self.snapshot.clusters.values_mut() {
            view.steering.accepted_percent = ALL_PERCENT;
        }
    }
}

#[test]
fn the_others_divide_the_pods_of_a_lost_cluster_as_the_manual_says() {
    // The pods and the end of the range in each cluster, and then the pods of the two that are left.
    for (sizes, expected) in [
        ([(8, 30), (3, 30), (1, 30)], [9, 3]),
        ([(8, 30), (3, 6), (1, 30)], [6, 6]),
        ([(9, 30), (2, 30), (1, 30)], [8, 4]),
        ([(10, 30), (3, 5), (2, 30)], [5, 10]),
    ] {
        let mut run = Run::of_deployments(sizes);
        run.clusters[0].is_cut_off = true;
        run.pass(60, 0.0);

        assert_eq!([1, 2].map(|at| run.clusters[at].workload.replicas), expected);
    }
}

#[test]
fn nobody_covers_a_workload_that_its_user_has_stopped() {
    let mut run = Run::of_deployments([(6, 30), (2, 30), (0, 30)]);
    run.clusters[0].original.replicas = 0;
    run.clusters[0].workload.replicas = 0;
    run.pass(120, 0.0);

    assert_eq!(run.clusters.map(|one| one.workload.replicas), [0, 2, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(16) })]

    #[test]
    fn floors_outlast_a_second_writer_and_return(seed in any::<u64>()) {
        let mut run = Run::new(seed);
        run.pass(10, 0.0);

        run.clusters[0].is_cut_off = true;
        run.pass(30, 0.2);
        run.pass(15, 0.0);
        let [primary, east, west] = &run.clusters;
        let total = primary.original.replicas + east.original.replicas + west.original.replicas;
        let covered = east.workload.replicas + west.workload.replicas;
        assert_eq!(covered, total.min(east.range.max + west.range.max), "{east:?} {west:?}");

        for _ in 0..12 {
            run.disturb();
            run.pass(10, 0.05);
        }
        run.heal();
        run.pass(RELEASE_AFTER.as_secs() + 30, 0.002);
        for one in &run.clusters {
            assert!(one.workload == one.original && one.floor.memory.floor == one.range.min, "{one:?}");
        }
    }
}
