//! Three floors beside a second writer, through partitions, drains, restarts, lost writes and late exports. The simulation of the whole
//! clusterset has them too, but needs a hundred times as long for a seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::prelude::{ProptestConfig, any, proptest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::deployment::Deployment;
use super::*;
use crate::fixtures::{World, id, sized};
use crate::model::steering::ALL_PERCENT;
use crate::{ExportRecord, LinkState, Snapshot};

/// The first one is the primary.
const NAMES: [&str; 3] = ["home", "east", "west"];

#[derive(Debug)]
struct Cluster {
    floor: Floor,
    pods: Deployment,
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
            let pods = Deployment::random(name == NAMES[0], &mut rng);

            Cluster {
                floor: Floor::new(Memory::default(), now),
                published: Arc::new(sized(name, pods.ready, Some(pods.range.max))),
                pods,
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
            one.pods.workload.replicas = pods;
            one.pods.workload.autoscaler = None;
            one.pods.original = one.pods.workload;
            one.pods.ready = pods;
            one.pods.range = Range { min: 0, max };
            one.published = Arc::new(sized(name, pods, Some(max)));
        }

        run.pass(10, 0.0);
        run
    }

    /// With `chance` in each second and cluster, a tool applies the unchanged manifests.
    fn pass(&mut self, seconds: u64, chance: f64) {
        let total = self.clusters.iter().map(|one| one.pods.original.replicas).sum();

        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for number in 0..NAMES.len() {
                if self.rng.random_bool(chance) {
                    self.clusters[number].pods.sync(&mut self.rng);
                }
                self.step(number);

                let one = &self.clusters[number];
                assert!(one.pods.is_within_bounds(total), "{one:?}");
            }
        }
    }

    fn step(&mut self, number: usize) {
        let name = NAMES[number];
        let others = self
            .clusters
            .iter()
            .filter(|one| one.published.export.cluster != id(name));
        let link = |one: &Cluster| {
            if one.is_cut_off || self.clusters[number].is_cut_off {
                (one.published.export.cluster.clone(), LinkState::Down)
            } else {
                (one.published.export.cluster.clone(), LinkState::Up)
            }
        };
        let links: BTreeMap<_, _> = others.clone().map(link).collect();
        let others = others.map(|one| Arc::clone(&one.published)).collect();

        let one = &mut self.clusters[number];
        one.pods.run();

        let mut record = sized(name, one.pods.ready, None);
        let service = ScaledService {
            request: Ok(Request {
                target: ScaleTarget::Deployment(name.to_owned()),
                range: one.pods.range,
            }),
            own: Arc::new(record.export.clone()),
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
        let write = one
            .floor
            .step(one.pods.range, &one.pods.workload, &service, &situation);

        if !one.is_cut_off && self.rng.random_bool(0.5) {
            record.export.capacity = one.floor.memory.capacity;
            one.published = Arc::new(record);
        }

        one.pods.apply(write, &mut one.floor, &mut self.rng);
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

        assert_eq!([1, 2].map(|at| run.clusters[at].pods.workload.replicas), expected);
    }
}

#[test]
fn nobody_covers_a_workload_that_its_user_has_stopped() {
    let mut run = Run::of_deployments([(6, 30), (2, 30), (0, 30)]);
    run.clusters[0].pods.original.replicas = 0;
    run.clusters[0].pods.workload.replicas = 0;
    run.pass(120, 0.0);

    assert_eq!(run.clusters.map(|one| one.pods.workload.replicas), [0, 2, 0]);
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
        let total = primary.pods.original.replicas + east.pods.original.replicas + west.pods.original.replicas;
        let covered = east.pods.workload.replicas + west.pods.workload.replicas;
        assert_eq!(covered, total.min(east.pods.range.max + west.pods.range.max), "{east:?} {west:?}");

        for _ in 0..12 {
            run.disturb();
            run.pass(10, 0.05);
        }
        run.heal();
        run.pass(RELEASE_AFTER.as_secs() + 30, 0.002);
        for one in &run.clusters {
            assert!(one.pods.workload == one.pods.original && one.floor.memory.floor == one.pods.range.min, "{one:?}");
        }
    }
}
