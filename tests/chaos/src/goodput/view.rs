//! The shares that the callers of one simulated cluster follow.

use std::net::SocketAddr;
use std::sync::Arc;

use rand::Rng;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::failback::{Failback, Observation};
use tombolo_clusterset::overflow::Place;
use tombolo_clusterset::policy::is_adaptive;
use tombolo_clusterset::select::{self, SHARE_ALL, Signals};
use tombolo_clusterset::{Import, Locality, Readiness, ServicePort, Snapshot};
use tombolo_test_support::fixtures::{self, add_service, cluster, key, service_port};

use super::plan::{NAMES, PRIMARY, Plan, STANDBY};

pub(super) struct View {
    plan: Plan,
    own: usize,
    failback: Failback,
    /// The ready pods of the primary and the progress of its failback, from which the next fields were computed.
    inputs: Option<(usize, Option<u8>)>,
    places: Vec<Place<usize>>,
    first_share: u32,
}

impl View {
    pub(super) fn new(plan: &Plan, own: usize) -> Self {
        Self {
            plan: plan.clone(),
            own,
            failback: Failback::new(0).next(observation(plan, plan.pods[PRIMARY], 0.0)),
            inputs: None,
            places: Vec::new(),
            first_share: 0,
        }
    }

    /// The clusters at `time`, and the one that a call draws.
    pub(super) fn draw(&mut self, time: f64, rng: &mut impl Rng) -> (&[Place<usize>], usize) {
        let seen = observation(&self.plan, self.plan.pods_at(PRIMARY, time).0, time);
        self.failback = self.failback.next(seen);

        let inputs = (seen.ready, self.failback.percent(seen.now_ms));
        if self.inputs.replace(inputs) != Some(inputs) {
            self.compute(time, inputs.1);
        }

        (
            &self.places,
            usize::from(rng.random_range(0..SHARE_ALL) >= self.first_share),
        )
    }

    fn compute(&mut self, time: f64, returned_percent: Option<u8>) {
        let port = ServicePort {
            app_protocol: self.plan.protocol().to_owned(),
            ..service_port(80, Protocol::Tcp)
        };
        let pods = [PRIMARY, STANDBY].map(|at| {
            let addresses = (1..).map(|host| SocketAddr::from(([10, 0, 0, host], 80)));
            addresses.take(self.plan.pods_at(at, time).1).collect::<Vec<_>>()
        });

        let mut snapshot = Snapshot::empty(cluster(NAMES[self.own]));
        snapshot
            .clusters
            .extend(NAMES.map(|name| (cluster(name), fixtures::view(name, &[]))));
        add_service(
            &mut snapshot,
            "shop/web",
            "10.1.0.1",
            &port,
            &[PRIMARY, STANDBY].map(|at| (NAMES[at], &pods[at][..])),
        );

        let primary = cluster(NAMES[PRIMARY]);
        let mut import = Import::clone(&snapshot.imports[&key("shop/web")]);
        let slices = import
            .clusters
            .get_mut(&primary)
            .into_iter()
            .flat_map(|one| &mut one.slices);
        for slice in slices.skip(self.plan.pods_at(PRIMARY, time).0) {
            slice.endpoints = slice
                .endpoints
                .iter()
                .map(|one| tombolo_clusterset::Endpoint {
                    readiness: Readiness::NotReady,
                    ..one.clone()
                })
                .collect();
        }
        Arc::make_mut(&mut import.history)
            .returning
            .extend(returned_percent.map(|percent| (primary, percent)));

        let from = Locality::default();
        let signals = Signals {
            usually_ready: Some(self.plan.pods[self.own]),
            ..Signals::default()
        };
        let shares = select::plan(&snapshot, &import, &port, None, &from, &signals);
        let places = select::places(&snapshot, &import, &shares, &from, &signals);

        self.first_share = shares.share_of(&places[0].cluster);
        let usable = if is_adaptive(&import.spec, &port) {
            places.len()
        } else {
            1
        };
        self.places = (places.iter().take(usable))
            .map(|place| Place {
                cluster: usize::from(place.cluster.as_str() == NAMES[STANDBY]),
                ready: place.ready,
                is_preferred: place.is_preferred,
                is_on_trial: place.is_on_trial,
            })
            .collect();
    }
}

fn observation(plan: &Plan, ready: usize, time: f64) -> Observation {
    Observation {
        ready,
        ready_elsewhere: plan.pods[STANDBY],
        is_overloaded: false,
        now_ms: (time * 1e3) as u64,
    }
}
