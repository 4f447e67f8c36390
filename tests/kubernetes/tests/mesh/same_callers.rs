//! Compares each call through gateways with the same call made directly, which kube-router and the server's sidecar decide.
//!
//! Both clusters have the same pods, ranges and policies. Each server has three Services, so that all states exist at once:
//!
//! | Service | pods in c1 | use |
//! |---|---|---|
//! | `SERVER-direct` | yes, not exported | the reference |
//! | `SERVER` | yes | health, the gateway's port, and a drain |
//! | `SERVER-away` | none | a failover |
//!
//! A sidecar keeps its connections, and network plugins judge only new ones. So each case has a port of its own.

mod cases;
mod stage;
mod upgrade;

use std::ops::Range;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_test_support::binary;

use self::cases::Case;
use self::stage::{CALLERS, Caller, SERVERS, Stage};

/// The numbers of the cases in healthy clusters, and in a drain.
const HEALTHY: Range<u16> = 0..10;
const DRAINED: Range<u16> = 10..14;

/// Far longer than addresses prove accounts without an agent.
const WITHOUT_AGENT: Duration = Duration::from_secs(600);

/// A drain of one half sends some of so many calls to each cluster.
const CALLS_IN_DRAIN: usize = 6;

#[test]
#[ignore = "takes minutes; `make same-callers` runs it"]
fn gateways_serve_exactly_the_calls_that_are_served_directly() {
    let seed =
        std::env::var("TOMBOLO_SEED").map_or(1, |text| text.parse().expect("TOMBOLO_SEED is a number"));
    let mut rng = StdRng::seed_from_u64(seed);
    let stage = Stage::start(&binary(), true);
    let mut tally = Tally::default();

    for number in HEALTHY {
        let case = Case::generate(number, &stage, &mut rng);
        stage.apply_case(&case);
        tally.compare_all(&stage, &case, |server| stage.healthy_ways(server, case.port));
        tally.compare_first_call(&stage, &case);
    }

    stage.begin_drain();
    for number in DRAINED {
        let case = Case::generate(number, &stage, &mut rng);
        stage.apply_case(&case);
        tally.compare_all(&stage, &case, |server| {
            vec![stage::clusterset_url(server, case.port); CALLS_IN_DRAIN]
        });
    }
    tally.assert_equal(&format!("seed {seed}"));
}

#[test]
#[ignore = "takes minutes; `make same-callers` runs it"]
fn the_policies_stay_in_force_without_an_agent() {
    let stage = Stage::start(&binary(), true);
    let mut tally = Tally::default();
    let case = Case::only_frontend(0);
    stage.apply_case(&case);

    // DNS answers for the clusterset only in ready pods.
    let ways = SERVERS.map(|server| (server, stage.ways_without_dns(server, case.port)));
    let ways = |server: &str| {
        ways.iter()
            .find(|(name, _)| *name == server)
            .expect("a server")
            .1
            .clone()
    };
    tally.compare_all(&stage, &case, ways);
    tally.assert_equal("with agents");

    stage.stop_agents();
    let began = Instant::now();
    while began.elapsed() < WITHOUT_AGENT && tally.differences.is_empty() {
        tally.compare_all(&stage, &case, ways);
        #[expect(
            clippy::disallowed_methods,
            reason = "the time without an agent is under test"
        )]
        std::thread::sleep(WITHOUT_AGENT / 20);
    }
    tally.compare_all(&stage, &case, ways);
    tally.assert_equal("without agents");
}

#[test]
#[ignore = "takes minutes; `make same-callers` runs it"]
fn denied_callers_fail_no_drain_and_no_drill() {
    let stage = Stage::start(&binary(), true);
    let case = Case::only_frontend(0);
    stage.apply_case(&case);

    let url = stage::clusterset_url("plain", case.port);
    let callers = [CALLERS[1], CALLERS[2], CALLERS[4]];
    for caller in callers {
        stage.keep_calling(caller, &url);
    }
    let succeed = |command: &str| {
        let output = stage.tombolo(&Vec::from_iter(command.split(' ')));
        assert!(output.status.success(), "{command}: {output:?}");
    };

    succeed("drain c1 --force --steps=50,0 --step-duration=15s");
    let statuses = callers.map(|caller| stage.call(caller, std::slice::from_ref(&url)).concat());
    assert_eq!(statuses, ["200", "000", "503"]);

    succeed("undrain c1");
    succeed(
        "drill run --kind=service-down --target=c1 --service=shop/plain --port=8100 --rate=20 --stop-on-harm --yes",
    );
}

/// The results of all compared calls.
#[derive(Debug, Default)]
struct Tally {
    served: usize,
    refused: usize,
    differences: Vec<String>,
}

impl Tally {
    /// Calls each server directly and in its `ways`, from each caller.
    fn compare_all(&mut self, stage: &Stage, case: &Case, ways: impl Fn(&str) -> Vec<String>) {
        for server in SERVERS {
            let ways = ways(server);
            let urls = [&[stage::direct_url(server, case.port)], &ways[..]].concat();

            for caller in CALLERS {
                let statuses = stage.call(caller, &urls);
                for (url, status) in ways.iter().zip(&statuses[1..]) {
                    // A sidecar knows no server behind a bare address, and calls it in plain text. So it is not the caller that
                    // access rules have allowed directly.
                    let is_plain = caller.has_sidecar && server == "meshed" && !url.contains(".svc.");
                    if !(is_plain && statuses[0] == "200" && status == "403" && case.needs_identity()) {
                        self.compare(case, caller, url, &statuses[0], status);
                    }
                }
            }
        }
    }

    /// A new pod calls at once. It must fare like an old pod with its labels.
    fn compare_first_call(&mut self, stage: &Stage, case: &Case) {
        let caller = CALLERS[usize::from(case.port) % CALLERS.len()];
        let url = stage::clusterset_url("plain-away", case.port);

        let first = stage.call_from_new_pod(caller, case.port, &url);
        let direct = stage.call(caller, &[stage::direct_url("plain", case.port)]);
        self.compare(case, caller, &format!("{url} from a new pod"), &direct[0], &first);
    }

    fn compare(&mut self, case: &Case, caller: Caller, way: &str, direct: &str, status: &str) {
        let is_expected = direct == "200" && !case.lacks_grant(way);
        *if is_expected {
            &mut self.served
        } else {
            &mut self.refused
        } += 1;

        if is_expected != (status == "200") {
            let difference = format!("{} gets {status} at {way}, and {direct} directly", caller.name);
            println!("{difference}");
            self.differences.push(difference);
        }
    }

    fn assert_equal(&self, what: &str) {
        let Self {
            served,
            refused,
            differences,
        } = self;
        println!("{what}: {served} calls must be served, and {refused} refused");

        assert!(differences.is_empty(), "{what}: {differences:#?}");
        assert!(
            served.min(refused) * 10 > served + refused,
            "{what}: only one side is tested"
        );
    }
}
