//! The dashboard with more clusters than one machine can run. Their reports are made up.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use serde_json::json;
use tombolo_dashboard::{Answer, Clusterset, Page, Readiness, RiskItem};
use tombolo_observability::report::Report;

use super::browser::Browser;

/// Must stay text.
const MARKUP: &str = "<img src=x>";

/// The first cluster is lost, and the next two drain. Each other one calls itself and a further one.
#[derive(Debug)]
struct MadeUp {
    clusters: u64,
    started: Instant,
}

fn name(number: u64) -> String {
    match number % 7 {
        4 => format!("c{number:02}-a-production-cluster-with-a-very-long-name-in-the-north"),
        _ => format!("c{number:02}-westeurope"),
    }
}

impl MadeUp {
    fn report(&self, from: u64) -> Report {
        let links = (0..self.clusters).filter(|to| *to != from).map(|to| {
            let state = if to == 0 || from == 0 { "down" } else { "up" };
            (name(to), json!({ "state": state, "rtt_ms": 20.0 }))
        });
        let edges = [from, 1 + (from * 7) % (self.clusters - 1)].map(|to| {
            let requests = (self.started.elapsed().as_secs_f64() * (from * from * 3) as f64) as u64;
            let mut durations = [0; 20];
            durations[from as usize % 6] = requests;
            json!([
                { "service": "shop/cart", "from": name(from), "to": name(to), "caller": MARKUP, "version": MARKUP, "route": "", "subset": "", "security": "mtls" },
                { "requests": requests, "errors": if to == 8 { requests / 10 } else { 0 }, "durations": durations },
            ])
        });
        let drained = json!({ name(1): 40, name(2): 0 });
        let report = json!({ "cluster": name(from), "links": serde_json::Map::from_iter(links), "edges": edges, "drained": drained });
        serde_json::from_value(report).expect("a valid report")
    }
}

impl Clusterset for MadeUp {
    fn reports(&self) -> BoxFuture<'_, Vec<Answer>> {
        let answers = (0..self.clusters).map(|from| Answer {
            source: name(from),
            report: Ok(self.report(from)),
        });
        Box::pin(std::future::ready(answers.collect()))
    }

    fn readiness(&self) -> BoxFuture<'_, Readiness> {
        let items = (0..self.clusters).map(|at| RiskItem {
            cluster: name(at),
            service: MARKUP.to_owned(),
            risk: "too few pods",
            why: "the others can replace 1 of its 6 pods".to_owned(),
        });
        Box::pin(std::future::ready(Readiness {
            risks: Ok(items.collect()),
            proofs: Err("The brokers are too old.".to_owned()),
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
fn the_map_shows_losses_and_drains_without_overlaps() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for clusters in [3, 8, 30] {
        let started = Instant::now();
        let page = runtime
            .block_on(Page::bind("127.0.0.1:0", Box::new(MadeUp { clusters, started })))
            .expect("a free port");
        let url = page.url();
        let server = runtime.spawn(page.serve());
        let browser = Browser::open(&url);
        for text in ["unreachable", "draining, accepts 40 %", "drained"] {
            browser.wait_for("#map", text);
        }
        browser.wait_for("#graph", MARKUP);
        browser.click(".edge");
        browser.wait_for("#opened", "req/s");
        browser.wait_for("#opened", MARKUP);
        browser.wait_for("#risks", MARKUP);
        assert_eq!(
            browser.run("return document.querySelectorAll('#map .label').length"),
            clusters
        );
        browser.looks_right(&format!("map-of-{clusters}"));
        assert_eq!(browser.errors(), json!([]));
        server.abort();
    }
}
