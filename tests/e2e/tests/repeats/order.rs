//! No write that a failover has reset is applied after a later write of its client.
//!
//! `home` only dials out, so all its calls to an exporter pass that exporter's [`Link`]. `db` carries the requests as plain TCP.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::runtime::Runtime;
use tombolo_test_support::{HANG_LIMIT, eventually};

use super::link::{Link, Loses};
use super::{EXPORTERS, HOME, PORT, Stage, at_sidecar, clusterset_ip, configured, export_all};

/// The cluster that serves all calls while it can.
const PRIMARY: &str = "west";

#[derive(Debug, Clone, Copy)]
enum Failure {
    Gap(Loses),
    /// A cluster and the role of its process.
    Frozen(&'static str, &'static str),
    Drill(&'static str),
    /// The primary is drained, and its open connections are closed.
    Drain,
}

#[derive(Debug, Clone, Copy)]
enum Length {
    UntilAllHaveMoved,
    Seconds(u64),
}

struct Run {
    links: BTreeMap<&'static str, Link>,
    stage: Stage,
    seed: u64,
    rng: StdRng,
}

#[test]
fn no_write_is_late_over_quic() {
    Run::start("quic").play_quickly();
}

#[test]
fn no_write_is_late_over_tcp() {
    Run::start("h2").play_quickly();
}

#[test]
#[ignore = "takes minutes; `make late-writes` runs it"]
fn no_write_is_late_in_any_failure_over_quic() {
    Run::start("quic").play_all();
}

#[test]
#[ignore = "takes minutes; `make late-writes` runs it"]
fn no_write_is_late_in_any_failure_over_tcp() {
    Run::start("h2").play_all();
}

impl Run {
    fn start(transport: &str) -> Self {
        let seed = super::seed();
        let mut rng = StdRng::seed_from_u64(seed);
        let runtime = Runtime::new().expect("the runtime starts");
        let clusterset = configured(|cluster @ (_, net)| match cluster {
            HOME => format!(", transport = '{transport}', outbound_only = true"),
            _ => format!(", transport = '{transport}', advertise = ['127.{net}.0.4:7443']"),
        });

        let links = BTreeMap::from(EXPORTERS.map(|(cluster, net)| {
            let [front, gateway] = [4, 2].map(|host| clusterset.address(&format!("127.{net}.0.{host}:7443")));
            let link = runtime.block_on(Link::start(front, gateway));
            (cluster, link.expect("the address is free"))
        }));

        let mut stage = Stage::on(clusterset, runtime);
        for (cluster, _) in EXPORTERS {
            let priority = if cluster == PRIMARY { "0" } else { "1" };
            export_all(
                &stage.clusterset,
                cluster,
                &json!({ "tombolo.io/priority": priority }),
            );
        }

        let db = clusterset_ip(&stage.clusterset, HOME.0, "db");
        let of_tcp = [db, at_sidecar(db)].map(|address| (address, PORT).into());
        for address in stage.addresses().into_iter().chain(of_tcp) {
            stage.add_clients(address, &mut rng);
        }

        Self {
            links,
            stage,
            seed,
            rng,
        }
    }

    /// The failures end on a condition, so the result depends on no time.
    fn play_quickly(mut self) {
        for failure in [
            Failure::Gap(Loses::Everything),
            Failure::Frozen(PRIMARY, "gateway"),
        ] {
            self.play(failure, Length::UntilAllHaveMoved);
        }
    }

    fn play_all(mut self) {
        let mut failures = [
            Failure::Gap(Loses::Everything),
            Failure::Gap(Loses::Everything),
            Failure::Gap(Loses::Requests),
            Failure::Gap(Loses::Requests),
            Failure::Gap(Loses::Answers),
            Failure::Frozen(PRIMARY, "gateway"),
            Failure::Frozen(PRIMARY, "sidecar"),
            Failure::Frozen(HOME.0, "gateway"),
            Failure::Frozen(HOME.0, "sidecar"),
            Failure::Drill("link-cut"),
            Failure::Drill("service-down"),
            Failure::Drain,
        ];
        failures.shuffle(&mut self.rng);

        for failure in failures {
            // The races are near the time of the reset.
            let most = *[6, 30].choose(&mut self.rng).expect("there are two");
            let seconds = self.rng.random_range(1..=most);
            self.play(failure, Length::Seconds(seconds));
        }
    }

    fn play(&mut self, failure: Failure, length: Length) {
        self.return_to_primary();

        match failure {
            Failure::Gap(loses) => {
                self.links[PRIMARY].set(loses);
                self.last(length);
                self.links[PRIMARY].set(Loses::Nothing);
            }
            Failure::Frozen(cluster, role) => {
                let _pause = self.stage.pause(cluster, role);
                self.last(length);
            }
            Failure::Drill(kind) => self.tombolo(&format!(
                "drill run --kind {kind} --target {PRIMARY} --from {} --service shop/db --rate 5 --duration 6s",
                HOME.0
            )),
            Failure::Drain => {
                let steps = "--steps 0 --step-duration 5s --close-after 1s --error-budget 100%";
                self.tombolo(&format!("drain {PRIMARY} --force {steps}"));
                self.tombolo(&format!("undrain {PRIMARY}"));
            }
        }

        // The old bytes are ahead of these calls.
        self.return_to_primary();
        let late = self.stage.store.late_writes();
        assert!(
            late.is_empty(),
            "seed {}, {failure:?}, {length:?}: {late:?}",
            self.seed
        );
    }

    #[expect(clippy::disallowed_methods, reason = "the pause is the failure")]
    fn last(&self, length: Length) {
        match length {
            Length::Seconds(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
            Length::UntilAllHaveMoved => {
                eventually(HANG_LIMIT, "all clients have written elsewhere", || {
                    self.stage
                        .clients
                        .iter()
                        .all(|client| client.last_write().is_some_and(|cluster| cluster != PRIMARY))
                });
            }
        }
    }

    /// Open TCP connections never fail back, so the clients close theirs.
    fn return_to_primary(&self) {
        eventually(HANG_LIMIT, "all clients write in the primary", || {
            let is_elsewhere = |client: &&super::Client| client.last_write().as_deref() != Some(PRIMARY);
            let elsewhere = Vec::from_iter(self.stage.clients.iter().filter(is_elsewhere));

            for client in &elsewhere {
                client.reconnect_after_write();
            }
            elsewhere.is_empty()
        });
        self.stage.until_all_are_served(|_| true);
    }

    /// A verdict may be bad, because the failure resets real calls.
    fn tombolo(&self, command: &str) {
        let finished = self.stage.clusterset.tombolo(&Vec::from_iter(command.split(' ')));
        assert!(
            finished.code <= 1 && !finished.stdout.is_empty(),
            "{command}: {finished:?}"
        );
    }
}
