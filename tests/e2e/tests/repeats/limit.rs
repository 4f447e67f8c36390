//! The cap for the calls of other clusters. `west` is the primary, and `north` its standby.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tombolo_test_support::{HANG_LIMIT, eventually, within};

use super::client::{Connection, Version, next_number, request};
use super::store::{CLOSES_ONE_IN, CLUSTER_HEADER, HANG_HEADER, WORK};
use super::{PORT, Stage, at_sidecar, clusterset_ip};

/// One client with its connection.
struct Caller<'s> {
    stage: &'s Stage,
    connection: Connection,
    version: Version,
}

/// What has become of a request.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    status: u16,
    cluster: Option<String>,
    processed: u32,
}

impl Stage {
    /// Sets the caps of `west` and `north`.
    fn limit(&self, caps: [&str; 2]) {
        for (number, (cluster, cap)) in ["west", "north"].into_iter().zip(caps).enumerate() {
            let annotations =
                json!({ "tombolo.io/priority": number.to_string(), "tombolo.io/remote-calls-per-pod": cap });
            super::export_all(&self.clusterset, cluster, &annotations);
        }
    }

    /// A new client for each way and version.
    fn callers(&self) -> Vec<Caller<'_>> {
        let ways = self.addresses().into_iter();
        let all = ways.flat_map(|address| [Version::Http1, Version::Http2].map(|version| (address, version)));

        all.map(|(address, version)| Caller::new(self, address, version))
            .collect()
    }

    /// Waits until 20 POSTs in a row of each new client end so.
    fn await_outcome(&self, expected: &Outcome) {
        within(HANG_LIMIT, &format!("all POSTs end as {expected:?}"), || {
            for mut caller in self.callers() {
                let mut outcomes = (0..20).map(|_| caller.post(100));
                if let Some(other) = outcomes.find(|outcome| outcome.as_ref().ok() != Some(expected)) {
                    return Err(other);
                }
            }
            Ok(())
        });
    }

    fn await_output(&self, command: &str, text: &str) {
        within(HANG_LIMIT, &format!("`{command}` says `{text}`"), || {
            for mut caller in self.callers() {
                caller.post(100).expect("an answer");
            }

            let output = self
                .clusterset
                .tombolo(&Vec::from_iter(command.split(' ')))
                .stdout;
            output.contains(text).then_some(()).ok_or(output)
        });
    }
}

impl<'s> Caller<'s> {
    fn new(stage: &'s Stage, address: SocketAddr, version: Version) -> Self {
        let open = || stage.runtime.block_on(Connection::open(address, version));
        let (connection, _) = within(HANG_LIMIT, "the proxy listens", open);

        Self {
            stage,
            connection,
            version,
        }
    }

    fn post(&mut self, size: usize) -> anyhow::Result<Outcome> {
        let number = next_number();
        let sent = self
            .connection
            .exchange(request(self.version, "POST", number, size)?);
        let head = self.stage.runtime.block_on(sent)?;
        assert!(!head.headers.contains_key("x-tombolo-unprocessed"), "{head:?}");

        let cluster = head.headers.get(CLUSTER_HEADER).map(|name| name.to_str());
        Ok(Outcome {
            status: head.status.as_u16(),
            cluster: cluster.transpose()?.map(str::to_owned),
            processed: self.stage.store.times_processed(number),
        })
    }
}

fn served_in(cluster: &str) -> Outcome {
    Outcome {
        status: 200,
        cluster: Some(cluster.to_owned()),
        processed: 1,
    }
}

const REFUSED: Outcome = Outcome {
    status: 503,
    cluster: None,
    processed: 0,
};

#[test]
fn a_read_that_loses_its_pod_behind_a_reading_gateway_is_repeated() {
    let stage = Stage::without_clients();
    stage.limit(["100", "100"]);
    stage.await_outcome(&served_in("west"));

    for address in &stage.addresses()[..2] {
        // Only a read on a reused connection is repeated. So the client first uses those to all pods.
        stage.store.set_closing(false);
        let mut caller = Caller::new(&stage, *address, Version::Http2);
        for _ in 0..20 {
            assert_eq!(caller.post(0).expect("an answer"), served_in("west"));
        }

        stage.store.set_closing(true);
        let mut numbers = std::iter::repeat_with(next_number);
        let number = numbers.find(|number| number.is_multiple_of(CLOSES_ONE_IN));
        let number = number.expect("the numbers do not end");
        let read = request(Version::Http2, "GET", number, 0).expect("a valid request");
        let end = stage.runtime.block_on(caller.connection.exchange(read));

        assert_eq!(stage.store.times_processed(number), 2, "{address}: {end:?}");
    }
}

/// Calls a slow route, and gives up a little later than the store answers others. A queue looks the same.
async fn give_up_again_and_again(address: SocketAddr) {
    let mut kept = None;

    loop {
        let call = async {
            let connection = match &mut kept {
                Some(connection) => connection,
                None => kept.insert(Connection::open(address, Version::Http2).await?),
            };
            let mut slow = request(Version::Http2, "GET", next_number(), 0)?;
            slow.headers_mut().insert(HANG_HEADER, 1.into());
            connection.exchange(slow).await
        };

        // The call ends early only while the gateway restarts.
        if timeout(3 * WORK, call).await.is_ok() {
            kept = None;
            sleep(WORK).await;
        }
    }
}

#[test]
fn without_a_cap_no_call_is_refused_whatever_other_callers_do() {
    let stage = Stage::without_clients();
    super::export_all(&stage.clusterset, "north", &json!({ "tombolo.io/priority": "1" }));
    stage.await_outcome(&served_in("west"));

    // The callers in `north` prefer `west` too, and share no gateway with those in `home`.
    let [plain, meshed] =
        ["plain", "meshed"].map(|service| clusterset_ip(&stage.clusterset, "north", service));
    let bystander = |address| {
        let new = || Caller::new(&stage, (address, PORT).into(), Version::Http2);
        within(HANG_LIMIT, "`north` calls `west`", || {
            let mut caller = new();
            let outcome = caller.post(100).ok();
            (outcome == Some(served_in("west")))
                .then_some(caller)
                .ok_or(outcome)
        })
        .0
    };
    let mut bystanders = [plain, at_sidecar(meshed)].map(bystander);

    for address in stage.addresses().repeat(8) {
        stage.runtime.spawn(give_up_again_and_again(address));
    }
    for round in 0..60 {
        if round == 40 {
            stage.clusterset.kill("home", Some("gateway"), Duration::ZERO);
        }
        for caller in &mut bystanders {
            assert_eq!(caller.post(100).expect("an answer").status, 200, "round {round}");
        }
    }

    assert_eq!(["west", "north"].map(|cluster| stage.refusals(cluster)), [0, 0]);
}

#[test]
fn a_new_cap_reaches_the_connections_that_callers_keep() {
    let stage = Stage::without_clients();
    stage.limit(["unlimited", "unlimited"]);
    stage.await_outcome(&served_in("west"));

    let mut callers = stage.callers();
    for caller in &mut callers {
        assert_eq!(caller.post(100).expect("an answer"), served_in("west"));
    }

    stage.limit(["0", "unlimited"]);
    within(HANG_LIMIT, "all calls move", || {
        let outcomes = Vec::from_iter(
            callers
                .iter_mut()
                .map(|caller| caller.post(100).expect("an answer")),
        );
        outcomes
            .iter()
            .all(|one| *one == served_in("north"))
            .then_some(())
            .ok_or(outcomes)
    });
}

#[test]
fn a_cap_counts_the_tls_connections_at_an_http_port() {
    /// The start of a ClientHello. The store answers it with 400.
    const TLS: &[u8] = b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00";

    let stage = Stage::without_clients();
    let is_answered = |address| {
        let answer = tombolo_test_support::tcp_bytes(address, TLS, HANG_LIMIT);
        answer.is_ok_and(|answer| answer.starts_with(b"HTTP/1.1 400"))
    };

    for (cap, expected) in [("100", true), ("0", false)] {
        stage.limit([cap, cap]);
        within(HANG_LIMIT, &format!("a cap of {cap} holds"), || {
            let answered = stage.addresses().map(is_answered);
            (answered == [expected; 3]).then_some(()).ok_or(answered)
        });
    }
}

#[test]
fn a_refused_post_reaches_no_application_and_is_served_once_elsewhere() {
    let stage = Stage::without_clients();

    println!("the store forges a refusal in each answer, also for the callers of its own cluster");
    stage.limit(["unlimited", "unlimited"]);
    stage.await_outcome(&served_in("west"));
    let at_home = SocketAddr::from((clusterset_ip(&stage.clusterset, "west", "plain"), PORT));
    let mut own_caller = Caller::new(&stage, at_home, Version::Http1);
    assert_eq!(own_caller.post(100).expect("an answer"), served_in("west"));

    println!("the primary is full, but not for its own callers");
    stage.limit(["0", "100"]);
    stage.await_outcome(&served_in("north"));
    assert_eq!(own_caller.post(100).expect("an answer"), served_in("west"));

    for mut caller in stage.callers() {
        let long = caller.post(300_000).ok();
        assert!(
            long.is_none() || [Some(REFUSED), Some(served_in("north"))].contains(&long),
            "{long:?}"
        );
    }
    stage.await_output("status", "% of other clusters' calls to shop/plain at its limit");
    stage.await_output("status", "% of other clusters' calls to shop/meshed at its limit");
    stage.await_output(
        "explain shop/plain --from home",
        "west refuses 100% of home's calls",
    );

    for page in ["127.12.0.2:7422", "127.12.0.3:7442"] {
        let metrics = stage.metrics(page);
        let value = |name: &str| {
            let mut lines = metrics.lines().filter(|line| line.starts_with(name));
            lines.next()?.rsplit(' ').next()?.parse::<f64>().ok()
        };
        assert_eq!(value("tombolo_remote_calls_limit{"), Some(0.0), "{metrics}");
        assert!(
            value("tombolo_remote_calls_refused_total{") >= Some(40.0),
            "{metrics}"
        );
    }

    println!("no cluster has room, and refusals open no connections to the pods");
    stage.limit(["0", "0"]);
    stage.await_outcome(&REFUSED);
    for mut caller in stage.callers() {
        let before = stage.store.connections();
        for _ in 0..100 {
            assert_eq!(caller.post(0).expect("an answer"), REFUSED);
        }

        let opened = stage.store.connections() - before;
        assert!(opened < 25, "{opened} connections for 200 refusals");
    }

    stage.limit(["unlimited", "0"]);
    stage.await_outcome(&served_in("west"));
    assert_eq!(stage.store.excess(), [""; 0]);
}

#[test]
fn a_cap_counts_the_connections_of_a_database_and_moves_none() {
    let stage = Stage::without_clients();
    stage.limit(["1", "unlimited"]);

    let address = SocketAddr::from((clusterset_ip(&stage.clusterset, "home", "db"), PORT));
    let connect = || -> std::io::Result<(TcpStream, String)> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(HANG_LIMIT))?;
        write!(stream, "GET /{} HTTP/1.1\r\nHost: db\r\n\r\n", next_number())?;

        let mut answer = [0; 1024];
        let length = stream.read(&mut answer)?;
        Ok((stream, String::from_utf8_lossy(&answer[..length]).into_owned()))
    };
    let in_west = || connect().ok().filter(|(_, answer)| answer.contains("west"));

    // Each of the two pods takes one.
    let (mut open, _) = within(HANG_LIMIT, "two connections fill the primary", || {
        let open = [in_west(), in_west()];
        let third = connect().map(|(_, answer)| answer);
        (open.iter().all(Option::is_some) && third.is_err())
            .then_some(open)
            .ok_or(third)
    });

    open[0] = None;
    eventually(HANG_LIMIT, "the free place is used", || in_west().is_some());
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn a_drill_and_a_drain_say_that_they_overload_the_standby() {
    let stage = Stage::start(&mut StdRng::seed_from_u64(1));
    stage.limit(["unlimited", "0.5"]);
    stage.await_outcome(&served_in("west"));

    for command in [
        "drain west --steps=0 --step-duration=5s",
        "drill run --kind=service-down --target=west --from=home --service=shop/plain --baseline=3s --duration=5s --recovery=3s",
    ] {
        let finished = stage.clusterset.tombolo(&Vec::from_iter(command.split(' ')));
        assert_eq!(finished.code, 1, "{finished:?}");
        for text in [
            "north refuses",
            "replica floor",
            "tombolo.io/remote-calls-per-pod",
        ] {
            assert!(finished.stdout.contains(text), "{text}: {finished:?}");
        }

        eventually(HANG_LIMIT, "the warning ends", || {
            !stage
                .clusterset
                .tombolo(&["status"])
                .stdout
                .contains("north refuses")
        });
    }
}
