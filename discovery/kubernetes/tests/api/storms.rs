//! The API server and its store die in the middle of a change, forget where a watch was, and refuse work: what stands in the end
//! is right.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tombolo_bed::{Component, Options};
use tombolo_test_support::within;

use super::Stage;
use super::member::{Member, SOON};
use super::outside::Outside;
use super::replicas::{Standing, assert_ports_are_unique};

/// Own exports and their endpoint, and imports from the far cluster.
#[derive(Default)]
struct Wanted {
    own: BTreeMap<String, String>,
    far: BTreeSet<String>,
}

impl Wanted {
    fn change(&mut self, east: &Member, far: &Outside, round: usize) {
        for n in 0..10 {
            let name = format!("own-{round}-{n}");
            let address = format!("10.1.{round}.{n}");
            east.export(&format!("shop/{name}"), &[&address]);
            self.own.insert(name, address);
        }
        let again = self.own.keys().take(5).cloned().collect::<Vec<_>>();
        for (n, name) in again.into_iter().enumerate() {
            let address = format!("10.1.{}.{n}", 100 + round);
            east.endpoints(&format!("shop/{name}"), &[&address]);
            self.own.insert(name, address);
        }
        if let Some(name) = self.own.keys().next_back().cloned() {
            east.unexport(&format!("shop/{name}"));
            self.own.remove(&name);
        }
        self.change_far(far, round, 10);
    }

    fn change_far(&mut self, far: &Outside, round: usize, count: usize) {
        for n in 0..count {
            let name = format!("far-{round}-{n}");
            far.export(&format!("shop/{name}"), 80, &["10.2.0.1"]);
            self.far.insert(name);
        }
    }

    /// Waits until exactly this stands.
    fn stands(&self, east: &Member, far: &Outside, pod: &str, ip: &str, what: &str) -> Duration {
        let own = self.own.iter().map(|(name, address)| {
            (
                (name.clone(), "east".to_owned(), String::new()),
                vec![address.clone()],
            )
        });
        let imported = self.far.iter().map(|name| {
            (
                (name.clone(), "far".to_owned(), pod.to_owned()),
                vec![ip.to_owned()],
            )
        });
        let expected: BTreeMap<_, _> = own.chain(imported).collect();
        let names: BTreeSet<String> = self.own.keys().chain(&self.far).cloned().collect();
        let took = east.until(what, &(expected, names, true), |east| {
            let Standing {
                imports,
                derived,
                slices,
            } = Standing::of(east);
            let agree = imports == derived;
            (slices, imports.into_keys().collect(), agree)
        });
        assert_ports_are_unique(east);
        for (name, address) in &self.own {
            let seen = |_: &Member| far.sees(&format!("shop/{name}"), "east");
            east.until("what the far cluster sees", &vec![address.clone()], seen);
        }
        took
    }
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn the_death_of_the_api_server_or_its_store_ends_well() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    let pod = replica.pod.clone();
    let ip = replica.pod_ip.to_string();
    let mut wanted = Wanted::default();
    wanted.change(east, far, 0);
    wanted.stands(east, far, &pod, &ip, "before");
    let mut addresses = Standing::of(east).imports;
    let storms = [
        (1, vec![Component::ApiServer]),
        (2, vec![Component::Etcd]),
        (3, vec![Component::Etcd, Component::ApiServer]),
    ];
    for (round, components) in storms {
        wanted.change(east, far, round);
        for component in &components {
            east.plane.kill(*component).unwrap();
        }
        // The clusterset goes on meanwhile.
        wanted.change_far(far, round + 10, 5);
        within(SOON, "an API server that is gone", || {
            match replica.metric("tombolo_agent_kubernetes_watch_failures", "") {
                0.0 => Err("no watch has broken"),
                _ => Ok(()),
            }
        });
        match components.as_slice() {
            [component] => east.plane.restart(*component).unwrap(),
            _ => east.plane.restart_all().unwrap(),
        }
        let took = wanted.stands(
            east,
            far,
            &pod,
            &ip,
            &format!("after the death of {components:?}"),
        );
        println!("{components:?}: everything as it should be {took:?} after it was back");
        let now = Standing::of(east).imports;
        for (name, ips) in &addresses {
            assert!(
                now.get(name).is_none_or(|now| now == ips),
                "{name} has another address"
            );
        }
        addresses = now;
    }
    assert!(replica.metric("tombolo_agent_kubernetes_watch_failures", "") > 0.0);
    replica.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn an_api_server_that_refuses_work_gets_it_later() {
    let mut stage = Stage::set(Options {
        api_server_arguments: vec![
            "--enable-priority-and-fairness=false".to_owned(),
            "--max-mutating-requests-inflight=1".to_owned(),
        ],
        ..Options::default()
    });
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    let pod = replica.pod.clone();
    let ip = replica.pod_ip.to_string();
    let mut wanted = Wanted::default();
    wanted.change_far(far, 0, 60);
    let took = wanted.stands(east, far, &pod, &ip, "60 imports");
    let refused = replica.metric("tombolo_agent_kubernetes_writes", "throttled");
    println!("60 imports {took:?} after they were exported; {refused} writes were refused as too many");
    assert!(refused > 0.0, "nothing was refused, so this shows nothing");
    replica.stop_agent();
}
