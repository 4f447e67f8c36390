mod deployment;
mod simulation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;
use crate::fixtures::{World, id, sized};
use crate::model::capacity::{Capacity, Constraint};
use crate::model::steering::{Cost, DrainStep};
use crate::{LinkState, Snapshot, Steering};

/// The standby `home`, and `east` with six pods.
struct Stage {
    floor: Floor,
    range: Range,
    workload: Workload,
    service: ScaledService,
    snapshot: Snapshot,
    link: LinkState,
    losses: Losses,
    now: Instant,
    quota: u32,
    ready_max: u32,
    canaries: u32,
    writes_fail: bool,
}

const HPA: Option<Autoscaler> = Some(Autoscaler {
    min: 1,
    max: 50,
    is_of_keda: false,
});

impl Stage {
    fn new(replicas: u32, autoscaler: Option<Autoscaler>) -> Self {
        let now = Instant::now();
        let range = Range { min: 0, max: 30 };
        let mut stage = Self {
            floor: Floor::new(Memory::default(), now),
            range,
            workload: Workload {
                replicas,
                created: replicas,
                unscheduled: 0,
                autoscaler,
            },
            service: ScaledService {
                request: Ok(Request {
                    target: ScaleTarget::Hpa("checkout".to_owned()),
                    range,
                }),
                own: Arc::new(sized("home", replicas, None).export),
                others: vec![Arc::new(sized("east", 6, Some(30)))],
                importers: BTreeMap::new(),
            },
            snapshot: World::new().member("east", "us").snapshot,
            link: LinkState::Up,
            losses: Losses::default(),
            now,
            quota: u32::MAX,
            ready_max: u32::MAX,
            canaries: 0,
            writes_fail: false,
        };
        assert_eq!(stage.run(1), []);
        stage
    }

    fn covering(replicas: u32, autoscaler: Option<Autoscaler>) -> Self {
        let mut stage = Self::new(replicas, autoscaler);
        stage.link = LinkState::Down;
        stage.run(15);
        stage
    }

    /// Returns the writes.
    fn run(&mut self, seconds: u32) -> Vec<Write> {
        (0..seconds).filter_map(|_| self.step()).collect()
    }

    fn step(&mut self) -> Option<Write> {
        self.now += Duration::from_secs(1);
        self.workload.created = self.workload.replicas.min(self.quota);
        let ready = self.workload.created.min(self.ready_max) + self.canaries;
        Arc::make_mut(&mut self.service.own).slices = sized("home", ready, None).export.slices;
        self.losses
            .observe(&self.snapshot, &[(id("east"), self.link)].into(), self.now);

        let situation = Situation {
            snapshot: &self.snapshot,
            losses: &self.losses,
            stopping: None,
            now: self.now,
        };
        let write = self
            .floor
            .step(self.range, &self.workload, &self.service, &situation)?;
        if !self.writes_fail {
            self.apply(write);
        }
        Some(write)
    }

    fn apply(&mut self, write: Write) {
        match write {
            Write::Replicas(count) => self.workload.replicas = count,
            Write::Minimum(count) => self.workload.autoscaler.as_mut().unwrap().min = count,
        }
        if self.workload.replicas > 0 {
            self.workload.replicas = self.workload.replicas.max(self.workload.minimum());
        }
        self.floor.confirm();
    }

    /// Returns the pods that are left.
    fn release(mut self) -> u32 {
        while let Some(write) = self.floor.release(&self.workload) {
            self.apply(write);
        }
        assert!(!self.floor.has_added());
        self.workload.replicas
    }

    fn steering(&mut self, cluster: &str) -> &mut Steering {
        &mut self.snapshot.clusters.get_mut(&id(cluster)).unwrap().steering
    }

    fn capacity(&self) -> Capacity {
        self.floor.memory.capacity.unwrap()
    }
}

#[test]
fn a_loss_raises_the_floor_until_five_confirmed_minutes_after_it() {
    use Write::{Minimum, Replicas};
    let keda = HPA.map(|hpa| Autoscaler {
        is_of_keda: true,
        ..hpa
    });

    for (replicas, autoscaler, up, down) in [
        (1, HPA, &[Minimum(7)][..], &[Minimum(1)][..]),
        (0, HPA, &[Minimum(6), Replicas(6)], &[Minimum(1), Replicas(0)]),
        (1, None, &[Replicas(7)], &[Replicas(1)]),
        (0, None, &[Replicas(6)], &[Replicas(0)]),
        (1, keda, &[], &[]),
    ] {
        let mut stage = Stage::new(replicas, autoscaler);
        stage.link = LinkState::Down;
        stage.snapshot.fresh = false;
        assert_eq!(stage.run(10), []);
        assert_eq!(stage.run(2), up);
        assert_eq!(stage.floor.memory.floor, replicas + 6);

        stage.floor = Floor::new(stage.floor.memory, stage.now);
        stage.link = LinkState::Up;
        assert_eq!(stage.run(1_000), []);
        stage.snapshot.fresh = true;
        assert_eq!(stage.run(299), []);
        assert_eq!(stage.run(800), down);
        assert_eq!(stage.capacity().usual, replicas);
        assert!(!stage.floor.has_added());
    }
}

#[test]
fn the_usual_size_is_the_peak_of_ten_minutes() {
    let mut stage = Stage::new(8, HPA);
    stage.workload.replicas = 2;
    stage.run(599);
    assert_eq!((stage.capacity().usual, stage.capacity().is_failing), (8, false));
    stage.run(1);
    assert_eq!(stage.capacity().usual, 2);
}

#[test]
fn pods_fail_only_after_they_were_ready() {
    let mut stage = Stage::new(2, HPA);
    stage.workload.replicas = 20;
    for (ready, is_failing) in [(2, false), (20, false), (10, false), (9, true), (0, true)] {
        stage.ready_max = ready;
        stage.run(1);
        assert_eq!(stage.capacity().is_failing, is_failing, "{ready}");
    }
}

#[test]
fn a_quota_lowers_the_limit_but_not_the_floor() {
    let mut stage = Stage::new(1, HPA);
    stage.quota = 3;
    stage.steering("east").accepted_percent = 0;
    assert_eq!(stage.run(60), [Write::Minimum(7)]);
    assert_eq!(stage.capacity().limit, 30);

    assert_eq!(stage.run(600), []);
    assert_eq!(
        (stage.capacity().limit, stage.capacity().constraint),
        (3, Constraint::Quota)
    );
}

#[test]
fn a_needed_floor_is_written_again_and_returns_to_the_other_writer_s_value() {
    use Write::Replicas;

    for (written, again, back) in [
        (1, &[Replicas(7)][..], &[Replicas(1)][..]),
        (3, &[Replicas(7)], &[Replicas(3)]),
        (9, &[], &[]),
    ] {
        let mut stage = Stage::covering(1, None);
        stage.workload.replicas = written;
        assert_eq!(stage.run(100), again);

        stage.link = LinkState::Up;
        assert_eq!(stage.run(400), back);
    }
}

#[test]
fn a_short_gap_in_a_small_standby_is_no_failure() {
    // Its pods, those of the other cluster, and the seconds until it fails.
    for (pods, elsewhere, seconds) in [(1, 6, 60), (2, 2, 60), (3, 6, 1), (1, 0, 1)] {
        let mut stage = Stage::new(pods, None);
        stage.service.others = vec![Arc::new(sized("east", elsewhere, Some(30)))];
        stage.ready_max = 0;

        stage.run(seconds - 1);
        assert!(!stage.capacity().is_failing);
        stage.run(1);
        assert!(stage.capacity().is_failing, "{pods} beside {elsewhere}");
    }
}

#[test]
fn a_failed_write_is_repeated() {
    let mut stage = Stage::new(1, None);
    stage.writes_fail = true;
    stage.steering("east").accepted_percent = 0;
    assert_eq!(stage.run(2), [Write::Replicas(7); 2]);

    // Only its answer was lost.
    stage.workload.replicas = 7;
    assert_eq!(stage.floor.release(&stage.workload), Some(Write::Replicas(1)));
}

#[test]
fn a_release_leaves_the_pods_that_the_user_wants() {
    let left = |autoscaler, change: fn(&mut Stage)| {
        let mut stage = Stage::covering(0, autoscaler);
        change(&mut stage);
        stage.run(2);
        stage.release()
    };

    assert_eq!(left(HPA, |_| {}), 0);
    assert_eq!(left(None, |stage| stage.range.min = 4), 4);
    assert_eq!(left(None, |stage| stage.service.others.clear()), 6);
    assert_eq!(left(HPA, |stage| stage.range.min = 1), 6);
    assert_eq!(left(HPA, |stage| stage.workload.replicas = 8), 8);
    assert_eq!(
        left(HPA, |stage| stage.workload.autoscaler.as_mut().unwrap().min = 8),
        6
    );
}

#[test]
fn the_primary_publishes_its_growth_while_it_covers_the_standby() {
    let mut stage = Stage::new(6, HPA);
    stage.service.others = vec![Arc::new(sized("east", 1, Some(30)))];
    stage.link = LinkState::Down;
    assert_eq!(stage.run(15), [Write::Minimum(7)]);

    for (replicas, usual) in [(20, 19), (7, 6), (12, 11)] {
        stage.workload.replicas = replicas;
        assert_eq!(stage.run(2), []);
        assert_eq!(stage.capacity().usual, usual);
    }

    stage.link = LinkState::Up;
    stage.steering("home").accepted_percent = 0;
    stage.workload.replicas = 7;
    stage.run(2);
    assert_eq!(stage.capacity().usual, 11);
}

#[test]
fn the_cover_outlasts_the_idle_pods_of_a_cluster_without_a_capacity() {
    let mut stage = Stage::new(4, None);
    stage.steering("east").accepted_percent = 0;
    for pods in [6, 2] {
        stage.service.others = vec![Arc::new(sized("east", pods, None))];
        stage.run(1_000);
        assert_eq!(stage.workload.replicas, 10);
    }
}

#[test]
fn pods_that_never_start_fail_after_a_minute() {
    let mut stage = Stage::new(0, None);
    stage.ready_max = 0;
    stage.workload.replicas = 1;
    for is_failing in [false, true] {
        stage.run(59);
        assert_eq!(stage.capacity().is_failing, is_failing);
    }
}

#[test]
fn pods_that_wait_for_a_node_have_not_failed() {
    let mut stage = Stage::new(0, None);
    stage.ready_max = 0;
    stage.workload.replicas = 1;
    stage.workload.unscheduled = 1;
    stage.run(300);
    assert!(!stage.capacity().is_failing);
}

#[test]
fn a_standby_that_no_other_cluster_may_call_adds_no_pod() {
    let mut stage = Stage::new(1, HPA);
    stage.service.importers = [(id("home"), [].into())].into();
    stage.link = LinkState::Down;
    assert_eq!(stage.run(60), []);
}

#[test]
fn the_cover_stays_until_the_other_pods_are_ready() {
    let mut stage = Stage::covering(0, None);
    stage.link = LinkState::Up;
    Arc::make_mut(&mut stage.service.others[0]).export.slices.clear();
    assert_eq!(stage.run(1_000), []);
}

#[test]
fn a_drained_workload_may_stop_below_its_range() {
    let mut stage = Stage::new(1, None);
    stage.range.min = 2;
    assert_eq!(stage.run(2), [Write::Replicas(2)]);

    stage.steering("home").accepted_percent = 0;
    stage.workload.replicas = 0;
    assert_eq!(stage.run(60), []);
    *stage.steering("home") = Steering::default();
    assert_eq!(stage.run(2), [Write::Replicas(2)]);
}

#[test]
fn a_standby_wakes_for_failed_pods_that_tombolo_does_not_scale_but_not_for_a_first_rollout() {
    // The pods that were ready before, and the seconds until the standby wakes.
    for (ready, seconds) in [(3, 1), (0, 60)] {
        let mut stage = Stage::new(0, None);
        stage.service.others = vec![Arc::new(sized("east", ready, None))];
        stage.run(1);

        let mut east = sized("east", 3, None);
        for pod in &mut east.export.slices[0].endpoints {
            pod.readiness = crate::Readiness::NotReady;
        }
        stage.service.others = vec![Arc::new(east)];

        assert_eq!(stage.run(seconds - 1), []);
        assert_eq!(stage.run(1), [Write::Replicas(3)]);
    }
}

#[test]
fn an_evicted_cluster_is_covered() {
    let mut stage = Stage::new(0, None);
    stage.service.others.clear();
    stage.snapshot.clusters.remove(&id("east"));
    assert_eq!(stage.run(2_000), [Write::Replicas(6)]);
}

#[test]
fn others_must_cover_canaries_too() {
    let mut stage = Stage::new(1, None);
    stage.canaries = 3;
    stage.link = LinkState::Down;
    assert_eq!(stage.run(15), [Write::Replicas(7)]);
    assert_eq!(stage.capacity().usual, 4);
}

#[test]
fn the_pods_stay_if_the_covered_cluster_leaves_for_good() {
    let mut stage = Stage::covering(0, None);
    stage.service.others.clear();
    assert_eq!(stage.run(2_000), []);

    stage.range.min = 4;
    assert_eq!(stage.run(301), [Write::Replicas(4)]);
}

#[test]
fn an_undrain_brings_back_a_stopped_workload_for_good() {
    for autoscaler in [None, HPA] {
        let mut stage = Stage::new(6, autoscaler);
        stage.service.others = vec![Arc::new(sized("east", 1, Some(30)))];
        stage.steering("home").accepted_percent = 0;
        stage.workload.replicas = 0;
        assert_eq!(stage.run(1_000), []);

        stage.steering("home").step = Some(DrainStep {
            drain: 1,
            number: 0,
            report_every: Duration::ZERO,
        });
        assert_eq!(stage.run(5).last(), Some(&Write::Replicas(6)));
        *stage.steering("home") = Steering::default();
        assert_eq!(stage.run(1_000), []);
    }
}

#[test]
fn no_pod_is_added_across_a_confinement() {
    let mut stage = Stage::new(1, HPA);
    stage.service.importers = ["home", "east"].map(|name| (id(name), [id(name)].into())).into();
    stage.link = LinkState::Down;
    assert_eq!(stage.run(60), []);
}

#[test]
fn the_cheapest_cluster_wakes_and_sleeps_only_after_its_autoscaler_has_shrunk_it() {
    let mut stage = Stage::new(0, HPA);
    let annotations = &mut Arc::make_mut(&mut stage.service.own).spec.annotations;
    annotations.insert("tombolo.io/locality".to_owned(), "cheapest".to_owned());
    assert_eq!(stage.run(5), []);

    stage.steering("home").cost = Some(Cost(2));
    assert_eq!(stage.run(5), [Write::Minimum(6), Write::Replicas(6)]);
    stage.steering("east").cost = Some(Cost(1));
    assert_eq!(stage.run(5), [Write::Minimum(1)]);
    stage.workload.replicas = 1;
    assert_eq!(stage.run(5), [Write::Replicas(0)]);
}

#[test]
fn a_cheap_standby_starts_no_pods_for_its_price() {
    let mut stage = Stage::new(0, HPA);
    let own = Arc::make_mut(&mut stage.service.own);
    own.spec
        .annotations
        .insert("tombolo.io/locality".to_owned(), "cheapest".to_owned());
    own.priority = "1".parse().unwrap();

    stage.steering("home").cost = Some(Cost(2));

    assert_eq!(stage.run(5), []);
}

#[test]
fn calls_wait_for_the_pods_of_a_cheaper_cluster_only_among_equal_priorities() {
    let records = [&sized("home", 1, Some(30)), &sized("east", 6, Some(30))];

    for (number, expected) in [(0, vec![id("home")]), (1, Vec::new())] {
        let world = World::new().serves("home", Vec::new()).serves("east", Vec::new());
        let mut import = world.priority("east", number).import;
        import
            .spec
            .annotations
            .insert("tombolo.io/locality".to_owned(), "cheapest".to_owned());
        import.clusters.get_mut("home").unwrap().steering.cost = Some(Cost(1));

        assert_eq!(Vec::from_iter(ramps(&import, &records).into_keys()), expected);
    }
}

#[test]
fn wrong_annotations_are_refused() {
    let annotations = |target: &str, range: &str| {
        let both = [("tombolo.io/scale", target), ("tombolo.io/replicas", range)];
        BTreeMap::from(both.map(|(name, value)| (name.to_owned(), value.to_owned())))
    };
    let none = BTreeMap::new();
    let read = |target, range| Request::read(&annotations(target, range), &none).unwrap();

    assert_eq!(
        read("Deployment/a.b", "0-1").unwrap().target.to_string(),
        "deployment/a.b"
    );
    for target in [
        "",
        "a",
        "hpa/",
        "hpa/..",
        "hpa/a/status",
        "hpa/a?b",
        "statefulset/a",
    ] {
        assert!(
            matches!(read(target, "1-2"), Err(RequestError::Target(_))),
            "{target}"
        );
    }
    for range in ["", "3", "3-2", "0-0", "-1-2", "1-10001"] {
        assert!(
            matches!(read("hpa/a", range), Err(RequestError::Range(_))),
            "{range}"
        );
    }
    assert_eq!(
        Request::read(&none, &annotations("hpa/a", "1-2")),
        Some(Err(RequestError::Exported))
    );
    assert_eq!(Request::read(&none, &none), None);
}
