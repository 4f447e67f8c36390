//! The conformance suite of Gateway API, for service meshes and for Gateways: a Go module. `gateway-api/go.mod` pins its version.
//!
//! The suite's report omits tests that belong to no profile. Therefore the output of the test binary is evaluated.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tombolo_bed::{Cluster, program_image};
use tombolo_test_support::go::{Source, module};

use crate::verdict::{ExpectedFailure, TestResult, Verdict};

/// A part of the suite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The tests for meshes.
    Meshes,
    /// The tests of the five profiles for Gateways, and those that belong to no profile.
    Gateways,
    /// The core of the profile GATEWAY-HTTP. The suite skips the other tests.
    HttpCore,
}

impl Part {
    /// A run with fewer tests is incomplete.
    const fn tests(self) -> usize {
        match self {
            Self::Meshes => 23,
            Self::Gateways => 147,
            Self::HttpCore => 40,
        }
    }

    fn arguments(self) -> &'static [&'static str] {
        match self {
            // The tests for Gateways need this feature. All others run.
            Self::Meshes => &[
                "--conformance-profiles=MESH-HTTP,MESH-GRPC",
                "--all-features",
                "--exempt-features=Gateway",
            ],
            Self::Gateways => &[
                "--conformance-profiles=GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP",
                "--all-features",
                "--exempt-features=Mesh",
            ],
            Self::HttpCore => &[
                "--conformance-profiles=GATEWAY-HTTP",
                "--supported-features=Gateway,HTTPRoute,ReferenceGrant",
            ],
        }
    }
}

/// The backends of the tests for Gateways. All tags get the program of the suite's version.
const BASIC_IMAGE: &str = "registry.k8s.io/gateway-api/conformance/echo-basic";
const BASIC_TAGS: [&str; 2] = ["v0.1.0", "v0.2.0"];

/// The image in the suite's manifests for meshes.
const ECHO_IMAGE: &str = "registry.k8s.io/gateway-api/conformance/echo-advanced:v0.1.0";

/// The tests for Gateways whose optional features the edge refuses.
const UNSUPPORTED: [ExpectedFailure; 2] = [
    ExpectedFailure {
        description: "BackendTLSPolicyTLSRouteTerminate",
        reason: "the edge applies a BackendTLSPolicy only to HTTP",
    },
    ExpectedFailure {
        description: "HTTPRouteBackendURLRewrite",
        reason: "the filters of a backend can only change headers",
    },
];

/// Number of lines of the output that explain why the suite did not start.
const LAST_LINES: usize = 20;

/// The compiled suite, its echo application, and the definitions of Gateway API.
#[derive(Debug)]
pub struct GatewayApiSuite {
    tests: PathBuf,
    echo: PathBuf,
    definitions: PathBuf,
}

impl GatewayApiSuite {
    /// Builds and caches the pinned version.
    ///
    /// # Errors
    /// If it cannot be built.
    pub fn get() -> Result<Self> {
        let source = |name, is_test| source(name, ".", is_test);
        Ok(Self {
            tests: source("gateway-api-conformance.test", true).binary()?,
            echo: source("client", false).binary()?,
            definitions: module(&folder(), "sigs.k8s.io/gateway-api")?.join("config/crd"),
        })
    }

    /// Adds the definitions of Gateway API and the image of the suite's pods to a cluster.
    ///
    /// # Errors
    /// If the cluster refuses one of them.
    pub fn prepare(&self, cluster: &Cluster) -> Result<()> {
        self.define(cluster, "standard")?;
        cluster.load_image(&program_image(ECHO_IMAGE, &self.echo, &["server"])?)
    }

    /// The same for the tests of Gateways. Some need the experimental definitions.
    ///
    /// # Errors
    /// If the cluster refuses one of them.
    pub fn prepare_for_gateways(&self, cluster: &Cluster) -> Result<()> {
        self.define(cluster, "experimental")?;
        let echo = source(
            "echo-basic",
            "sigs.k8s.io/gateway-api-conformance-images/echo-basic",
            false,
        )
        .binary()?;
        for tag in BASIC_TAGS {
            cluster.load_image(&program_image(&format!("{BASIC_IMAGE}:{tag}"), &echo, &[])?)?;
        }

        Ok(())
    }

    fn define(&self, cluster: &Cluster, channel: &str) -> Result<()> {
        let mut apply = vec!["apply".to_owned(), "--server-side".to_owned()];
        for entry in fs::read_dir(self.definitions.join(channel))? {
            let file = entry?.path();
            if !file.ends_with("kustomization.yaml") {
                apply.push(format!("--filename={}", file.display()));
            }
        }
        cluster.plane().run_kubectl(&apply).map(drop)
    }

    /// Runs a part of the tests for Gateways of the class `tombolo` in `cluster`, which is the current context of `kubeconfig`.
    ///
    /// # Errors
    /// If the suite cannot be started.
    pub fn run_for_gateways(
        &self,
        part: Part,
        cluster: &Cluster,
        kubeconfig: &Path,
        version: &str,
        folder: &Path,
    ) -> Result<Verdict> {
        let usable = cluster
            .spare_address()
            .context("the cluster has no load balancers")?;
        let arguments = [
            "--gateway-class=tombolo",
            &format!("--usable-address={usable}"),
            "--unusable-address=192.0.2.1",
            // The cluster has 16 addresses for Gateways.
            "--disable-parallel-tests",
        ];
        Ok(evaluate(
            &self.run(
                kubeconfig,
                &[part.arguments(), &arguments].concat(),
                version,
                folder,
            )?,
            part,
            &UNSUPPORTED,
        ))
    }

    /// Runs all tests for meshes in the current context of `kubeconfig`. Pods of namespaces with `label` must get a sidecar.
    /// The report and the output are written to `folder`. The tests in `expected` may fail.
    ///
    /// # Errors
    /// If the suite cannot be started.
    pub fn run_for_meshes(
        &self,
        kubeconfig: &Path,
        label: &str,
        version: &str,
        folder: &Path,
        expected: &[ExpectedFailure],
    ) -> Result<Verdict> {
        let part = Part::Meshes;
        let arguments = ["--gateway-class=", &format!("--namespace-labels={label}")];
        Ok(evaluate(
            &self.run(
                kubeconfig,
                &[part.arguments(), &arguments].concat(),
                version,
                folder,
            )?,
            part,
            expected,
        ))
    }

    /// Returns the output of the suite.
    fn run(&self, kubeconfig: &Path, arguments: &[&str], version: &str, folder: &Path) -> Result<String> {
        fs::create_dir_all(folder)?;
        let output = folder.join("output.txt");
        let file = File::create(&output)?;
        Command::new(&self.tests)
            .env("KUBECONFIG", kubeconfig)
            .args(["-test.v", "-test.run=TestConformance", "-test.timeout=30m"])
            .args(arguments)
            .arg(format!(
                "--report-output={}",
                folder.join("report.yaml").display()
            ))
            // The report must have all of these.
            .args([
                "--organization=Tombolo",
                "--project=Tombolo",
                "--url=https://tombolo.invalid",
                "--contact=none",
            ])
            .arg(format!("--version={}", version.trim()))
            .stdout(file.try_clone()?)
            .stderr(file)
            .status()
            .context("starting the suite")?;
        fs::read_to_string(&output).with_context(|| format!("reading {}", output.display()))
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("gateway-api")
}

fn source(name: &'static str, package: &str, is_test: bool) -> Source {
    Source {
        name,
        folder: folder(),
        package: package.to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test,
    }
}

/// Evaluates the output of the test binary. It has a line such as `--- PASS: TestConformance/MeshBasic (0.51s)` for each test.
fn evaluate(output: &str, part: Part, expected: &[ExpectedFailure]) -> Verdict {
    let mut verdict = Verdict::new(part.tests());
    let results = output.lines().filter_map(|line| {
        let (outcome, rest) = line.trim_start().strip_prefix("--- ")?.split_once(": ")?;
        let (test, took) = rest.strip_prefix("TestConformance/")?.split_once(' ')?;
        let outcome = match outcome {
            "PASS" => TestResult::Passed,
            "SKIP" => TestResult::Skipped,
            _ => TestResult::Failed,
        };
        // Parts of tests have a further slash in their names.
        let belongs = test.starts_with("Mesh") == (part == Part::Meshes)
            && (part, outcome) != (Part::HttpCore, TestResult::Skipped);
        (belongs && !test.contains('/')).then_some((test, outcome, took))
    });
    let mut started = false;
    for (test, outcome, took) in results {
        started = true;
        verdict.add(test, outcome, format!("{test} {took}"), expected);
    }
    if !started {
        let lines: Vec<&str> = output.lines().collect();
        verdict.suite_failure = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
    }
    verdict
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;

    fn output(outcomes: &[&str]) -> String {
        let mut text = "=== RUN   TestConformance\n".to_owned();
        for (at, outcome) in outcomes.iter().enumerate() {
            write!(
                text,
                "    --- {outcome}: TestConformance/Mesh{at} (1.50s)\n        --- FAIL: TestConformance/Mesh{at}/part (0.10s)\n"
            )
            .unwrap();
        }
        text + "    --- SKIP: TestConformance/GatewayModify (0.00s)\n--- PASS: TestConformance (60.00s)\n"
    }

    #[test]
    fn all_tests_for_meshes_must_pass() {
        let mut outcomes = vec!["PASS"; Part::Meshes.tests()];
        assert!(evaluate(&output(&outcomes), Part::Meshes, &[]).is_good());
        assert!(!evaluate(&output(&outcomes[1..]), Part::Meshes, &[]).is_good());
        outcomes[3] = "SKIP";
        assert!(!evaluate(&output(&outcomes), Part::Meshes, &[]).is_good());
        outcomes[3] = "FAIL";
        let verdict = evaluate(&output(&outcomes), Part::Meshes, &[]);
        assert!(!verdict.is_good());
        assert!(verdict.to_string().contains("failed: Mesh3 (1.50s)"), "{verdict}");
        let expected = ExpectedFailure {
            description: "Mesh3",
            reason: "reason",
        };
        assert!(evaluate(&output(&outcomes), Part::Meshes, &[expected]).is_good());
    }

    #[test]
    fn a_suite_that_does_not_start_tells_why() {
        let verdict = evaluate("panic: no API server\n", Part::Meshes, &[]);
        assert!(!verdict.is_good());
        assert!(verdict.to_string().contains("no API server"), "{verdict}");
    }
}
