//! Follows "Fail over an existing application", and compares drills and drains with the real failure.

use std::cell::Cell;

use tombolo_bed::{Cluster, Installation, Testbed};
use tombolo_test_support::within;

use crate::walkthrough::{follow, spec};
use crate::{TIMEOUT, run, start_joined};

const SERVICES: [&str; 5] = ["frontend", "catalog", "prices", "reviews", "cart"];

const CONTEXTS: &str = "--context east --context west";

/// Pages in a row that must be served.
const PAGES: usize = 10;

#[test]
#[ignore = "needs real clusters; `make existing-application` runs it"]
fn without_the_mesh() {
    Stage::after_the_page(false).check();
}

#[test]
#[ignore = "needs real clusters; `make existing-application` runs it"]
fn with_the_mesh() {
    Stage::after_the_page(true).check();
}

/// The state of `reviews` in `west`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standby {
    Healthy,
    /// Its pod is ready, and answers 503.
    Broken,
    /// It has no pod.
    Missing,
}

struct Stage {
    testbed: Testbed,
    installation: Installation,
    has_mesh: bool,
    last_visit: Cell<u64>,
}

impl Stage {
    fn after_the_page(has_mesh: bool) -> Self {
        let options = if has_mesh { "--mesh" } else { "" };
        let (testbed, installation) = start_joined(&[spec(1, "east"), spec(2, "west")], options);
        for cluster in testbed.clusters().iter().filter(|_| has_mesh) {
            kubectl(cluster, "create namespace books");
            kubectl(cluster, "label namespace books tombolo.io/mesh=enabled");
        }

        let home = tempfile::tempdir().expect("a folder");
        let page = ["page", "fail-over-an-application"];
        follow(&testbed, home.path(), &page, Some(&installation));

        Self {
            testbed,
            installation,
            has_mesh,
            last_visit: Cell::new(0),
        }
    }

    fn check(&self) {
        let (_, status) = self.tombolo("check");
        assert!(!status.contains("would not fail over"), "{status}");
        assert!(
            !status.contains("books/prices:8080"),
            "a gRPC probe is no call: {status}"
        );

        for service in SERVICES {
            assert!(self.survives_without(service), "{service}");
        }
        if self.has_mesh {
            self.local_first_stays_in_a_drain();
        }
        for standby in [Standby::Healthy, Standby::Broken, Standby::Missing] {
            self.compare_verdicts(standby);
        }
    }

    fn local_first_stays_in_a_drain(&self) {
        let east = self.testbed.cluster("east");
        let annotate = |value: &str| {
            let patch = format!(r#"{{"spec":{{"exportedAnnotations":{{"tombolo.io/locality":{value}}}}}}}"#);
            kubectl(
                east,
                &format!("patch serviceexport frontend --type=merge --patch={patch}"),
            );
        };

        annotate(r#""local-first""#);
        let (code, drain) = self.tombolo("drain east --force --steps 0 --step-duration 4s");
        assert!(code == 0 && drain.contains("callers in east stay with books/frontend, books/store"));
        let page = self.page().expect("a page");
        assert!(
            page.contains("frontend from east") && page.contains("reviews from west"),
            "{page}"
        );

        annotate("null");
        self.await_page_from("west", "frontend");
        self.installation
            .run(&["undrain", "east", "--now"])
            .expect("the calls return");
        self.await_page_from("east", "frontend");
    }

    fn compare_verdicts(&self, standby: Standby) {
        println!("the standby is {standby:?}");
        self.set_standby(standby);

        let (drill_code, drill) = self
            .tombolo("drill run --kind service-down --target east --service books/reviews --rate 20 --yes");
        self.await_page_from("east", "reviews");

        // The store stays in `east`.
        let (drain_code, drain) = self.tombolo("drain east --force --steps 0 --step-duration 8s");
        self.installation
            .run(&["undrain", "east", "--now"])
            .expect("the calls return");
        self.await_page_from("east", "reviews");

        let survives = self.survives_without("reviews");
        assert_eq!(survives, standby == Standby::Healthy);

        let has_passed = drill_code == 0;
        let has_moved = drain_code == 0 && !stays(&drain, "it still gets calls to");
        assert!(!drain.contains("you can switch"));
        if self.has_mesh {
            assert_eq!((has_passed, has_moved), (survives, survives));
            assert!(!drain.contains("inconclusive") && !stays(&drain, "callers in east stay") || !survives);
        } else {
            let said = if standby == Standby::Missing {
                "have no healthy endpoint"
            } else {
                "inconclusive: the drill has moved no real call"
            };
            assert!(!has_passed && drill.contains(said));
            assert!(drain.contains("inconclusive") && stays(&drain, "callers in east stay"));
        }
    }

    fn set_standby(&self, standby: Standby) {
        let west = self.testbed.cluster("west");
        match standby {
            Standby::Healthy => {}
            Standby::Broken => {
                let patch = r#"[{"op":"add","path":"/spec/template/spec/containers/0/args/-","value":"--calls=tcp://localhost:1"}]"#;
                let old = kubectl(west, "get pod --selector=app=reviews -o=name");
                kubectl(
                    west,
                    &format!("patch deployment reviews --type=json --patch={patch}"),
                );
                kubectl(west, &format!("wait {} --for=delete --timeout=120s", old.trim()));
            }
            Standby::Missing => stop(west, "reviews"),
        }
    }

    /// Whether all pages are served while `service` has no pod in `east`. They must show the same store.
    fn survives_without(&self, service: &str) -> bool {
        let east = self.testbed.cluster("east");
        stop(east, service);

        let pages = Vec::from_iter((0..PAGES).map(|_| self.page()));
        let is_served = |page: &Result<String, String>| {
            page.as_ref()
                .is_ok_and(|page| page.contains(&format!("{service} from west")))
        };
        let served = pages.iter().filter(|page| is_served(page)).count();
        println!("without {service}: {served} of {PAGES} pages");
        assert!(served == 0 || served == PAGES, "{pages:#?}");

        kubectl(east, &format!("scale deployment {service} --replicas=1"));
        self.await_page_from("east", service);
        served == PAGES
    }

    fn await_page_from(&self, cluster: &str, service: &str) {
        within(TIMEOUT, &format!("{service} serves in {cluster}"), || {
            let page = self.page()?;
            let is_served = page.contains(&format!("{service} from {cluster}"));
            is_served.then_some(()).ok_or(page)
        });
    }

    /// A page as the visitor in `east` gets it. Its count of visits must be higher than the last one.
    fn page(&self) -> Result<String, String> {
        let call = "--namespace=books exec deploy/visitor -- tombolo sample call http://frontend";
        let page = self
            .testbed
            .cluster("east")
            .plane()
            .run_kubectl(&Vec::from_iter(call.split(' ')));
        let page = page.map_err(|error| error.to_string())?;

        let (_, visit) = page.split_once(": visit ").expect("the page has the count");
        let visit = visit.trim().parse().expect("a number");
        assert!(
            page.contains("store from east") && visit > self.last_visit.replace(visit),
            "{page}"
        );
        Ok(page)
    }

    /// The exit code and all output.
    fn tombolo(&self, line: &str) -> (i32, String) {
        let mut command = self.installation.tombolo();
        command.args(format!("{line} {CONTEXTS}").split(' '));
        let output = command.env("KUBECONFIG", self.testbed.kubeconfig()).output();
        let output = output.expect("the command starts");

        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        println!("$ tombolo {line}\n{text}");
        (output.status.code().expect("an exit code"), text)
    }
}

/// Whether a line of `drain` with this beginning names `reviews`.
fn stays(drain: &str, beginning: &str) -> bool {
    drain
        .lines()
        .any(|line| line.starts_with(beginning) && line.contains("books/reviews"))
}

fn stop(cluster: &Cluster, service: &str) {
    kubectl(cluster, &format!("scale deployment {service} --replicas=0"));
    kubectl(
        cluster,
        &format!("wait pod --selector=app={service} --for=delete --timeout=120s"),
    );
}

fn kubectl(cluster: &Cluster, line: &str) -> String {
    run(
        cluster,
        &Vec::from_iter(format!("--namespace=books {line}").split(' ')),
    )
}
