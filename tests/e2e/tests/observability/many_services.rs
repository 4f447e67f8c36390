//! The dashboard's graph with 60 services in five clusters. Their reports are made up.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use serde_json::{Map, Value, json};
use tombolo_dashboard::{Answer, Clusterset, Page, ProofItem, ProofState, Readiness, RiskItem};
use tombolo_observability::report::Report;

use super::browser::Browser;

const CLUSTERS: [&str; 5] = [
    "aks-westeurope",
    "eks-us-east-1",
    "eks-us-west-2",
    "gke-asia-east1",
    "gke-us-central1",
];
const NAMESPACES: [&str; 4] = ["shop", "payments", "catalogue", "logistics"];
const SERVICES: usize = 60;

/// This service has no ready pod in the first cluster.
const UNREADY: usize = 7;

/// This service fails a fifth of its calls.
const FAILING: usize = 22;

const LONG_REASON: &str = "the other clusters can replace only 2 of its 14 pods, because a ResourceQuota or an admission policy refuses more \
                           in gke-us-central1, and no node has room for more in eks-us-east-1";

#[derive(Debug)]
struct MadeUp(Instant);

fn name(service: usize) -> String {
    format!("{}/service-{service}", NAMESPACES[service % NAMESPACES.len()])
}

/// A tree with four children for each service. Some calls skip a level, one closes a cycle, and one service calls itself.
fn calls() -> impl Iterator<Item = (usize, usize)> {
    let tree = (1..SERVICES).map(|service| ((service - 1) / 4, service));
    tree.chain([(0, 9), (1, 30), (2, 5), (6, 59), (13, 59), (21, 1), (3, 3)])
}

/// Every tenth service runs only in the last cluster.
fn runs_in(service: usize, cluster: usize) -> bool {
    service % 10 != 9 || cluster == CLUSTERS.len() - 1
}

fn is_ready(service: usize, cluster: usize) -> bool {
    runs_in(service, cluster) && (service, cluster) != (UNREADY, 0)
}

impl MadeUp {
    fn report(&self, from: usize) -> Report {
        let edge = |(caller, service): (usize, usize)| {
            let to = if is_ready(service, from) {
                from
            } else {
                CLUSTERS.len() - 1
            };
            let requests = (self.0.elapsed().as_secs_f64() * 600.0 / service as f64) as u64;
            json!([
                { "service": name(service), "from": CLUSTERS[from], "to": CLUSTERS[to], "caller": name(caller), "version": "v1", "route": "", "subset": "", "security": "mtls" },
                { "requests": requests, "errors": if service == FAILING { requests / 5 } else { 0 } },
            ])
        };
        let endpoints = |service: usize| {
            let ready = if is_ready(service, from) { 3 } else { 0 };
            (
                name(service),
                json!({ CLUSTERS[from]: { "ready": ready, "all": 3 } }),
            )
        };

        let edges: Value = calls()
            .filter(|(caller, _)| runs_in(*caller, from))
            .map(edge)
            .collect();
        let services: Map<_, _> = (0..SERVICES)
            .filter(|service| runs_in(*service, from))
            .map(endpoints)
            .collect();
        let report = json!({ "cluster": CLUSTERS[from], "edges": edges, "services": services });
        serde_json::from_value(report).expect("a valid report")
    }
}

const MARKUP: &str = "<img src=x onerror=alert(1)>";

fn proof(at: usize, cluster: &str) -> ProofItem {
    let (state, why) = match at {
        FAILING if cluster == CLUSTERS[0] => (
            ProofState::Failed,
            format!("failed on 2027-03-02 09:00 UTC: {MARKUP}"),
        ),
        UNREADY => (ProofState::Overdue, "no drill for 41d".to_owned()),
        _ => (ProofState::Proven, String::new()),
    };

    ProofItem {
        service: name(at),
        cluster: cluster.to_owned(),
        state,
        why,
        proven_at: Some("2027-02-18 09:00 UTC".to_owned()),
        kind: Some("service-down"),
        failover_ms: Some(20),
        real_calls: Some(8_900),
    }
}

impl Clusterset for MadeUp {
    fn reports(&self) -> BoxFuture<'_, Vec<Answer>> {
        let answers = (0..CLUSTERS.len()).map(|from| Answer {
            source: CLUSTERS[from].to_owned(),
            report: Ok(self.report(from)),
        });
        Box::pin(std::future::ready(answers.collect()))
    }

    fn readiness(&self) -> BoxFuture<'_, Readiness> {
        let item = RiskItem {
            cluster: CLUSTERS[0].to_owned(),
            service: name(0),
            risk: "too few pods",
            why: LONG_REASON.to_owned(),
        };
        let proofs = (0..SERVICES).flat_map(|at| CLUSTERS[..2].iter().map(move |cluster| proof(at, cluster)));

        Box::pin(std::future::ready(Readiness {
            risks: Ok(vec![item]),
            proofs: Ok(proofs.collect()),
        }))
    }

    fn window(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn command(&self) -> Result<Vec<OsString>, String> {
        Err("These clusters do not exist.".to_owned())
    }
}

#[test]
#[ignore = "needs Chromium; `make integrations` runs it"]
fn the_graph_has_one_edge_for_each_caller_and_service() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let page = Page::bind("127.0.0.1:0", Box::new(MadeUp(Instant::now())));
    let page = runtime.block_on(page).expect("a free port");
    let url = page.url();
    runtime.spawn(page.serve());

    let browser = Browser::open(&url);
    browser.wait_for(".node.failing", &format!("service-{FAILING}"));
    browser.wait_for(
        "#departures",
        &format!("No pod is ready in {}. {}", CLUSTERS[0], name(UNREADY)),
    );
    browser.wait_for("#risks", LONG_REASON);
    browser.wait_for("#proofs tbody tr:first-child", MARKUP);
    let counts =
        browser.run("return ['.node', '.edge'].map((kind) => document.querySelectorAll(kind).length)");
    assert_eq!(counts, json!([SERVICES, calls().count()]));
    browser.looks_right("sixty-services");

    browser.click(&format!(".node[title='{}']", name(UNREADY)));
    let moved = [&name(1), CLUSTERS[0], &name(UNREADY), CLUSTERS[4]];
    browser.wait_for("#opened tbody", &moved.join("\t"));
    browser.wait_for("#departures tbody tr", "100 %");
    browser.looks_right("sixty-services-opened");

    browser.run("document.querySelector('#calls').style.display = 'none'");
    browser.save("sixty-services-proofs", "#proofs");
    assert_eq!(browser.errors(), json!([]));
}
