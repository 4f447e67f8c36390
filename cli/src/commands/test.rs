//! `tombolo test`: checks that requests are routed as expected.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tombolo_clusterset::{ClusterId, ServiceKey};

use super::explain::request::explained;
use crate::args::{Clusters, GlobalOptions};
use crate::operator::view::{View, now_unix_ms};
use crate::output::{Tone, paint, print};
use crate::policies::edge::EdgeQuery;
use crate::policies::files::Files;
use crate::policies::request::{Caller, RequestDescription};
use crate::policies::verdict::ExplainedRequest;

/// Largest test file, bytes: tens of thousands of requests.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Shares may differ by this much from the expected ones.
const SHARE_TOLERANCE: f64 = 0.005;

/// One request and what is expected of it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    /// Method and URL.
    request: String,
    from: Option<String>,
    /// The Gateway that a client outside calls.
    gateway: Option<ServiceKey>,
    /// The address of that client.
    client: Option<IpAddr>,
    #[serde(rename = "as")]
    caller: Option<String>,
    /// The labels of the calling pod.
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Fields of `explain request -o json`.
    expect: BTreeMap<String, Value>,
}

/// The results. JSON kind `test`.
#[derive(Debug, Serialize)]
struct TestResults {
    passed: usize,
    failed: usize,
    results: Vec<CaseResult>,
}

#[derive(Debug, Serialize)]
struct CaseResult {
    file: String,
    request: String,
    /// What differs. Empty if the test passed.
    differences: Vec<String>,
}

pub(crate) async fn run(
    target: &GlobalOptions,
    tests: &[PathBuf],
    files: &[PathBuf],
    clusters: &Clusters,
) -> Result<ExitCode> {
    let world = if files.is_empty() {
        let view = View::gather_in(target, clusters).await?;
        World::Running {
            default_from: view.first_context(clusters),
            view: Box::new(view),
        }
    } else {
        World::Files(Files::read(files)?)
    };
    let mut results = Vec::new();
    for file in tests {
        for case in read(file)? {
            let about = || format!("{}: {}", file.display(), case.request);
            let differences = world.run(&case).with_context(about)?;
            results.push(CaseResult {
                file: file.display().to_string(),
                request: case.request,
                differences,
            });
        }
    }
    let failed = results
        .iter()
        .filter(|result| !result.differences.is_empty())
        .count();
    let outcome = TestResults {
        passed: results.len() - failed,
        failed,
        results,
    };
    print(target.output, "test", &outcome, text)?;
    Ok(match failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

fn read(file: &Path) -> Result<Vec<Case>> {
    let unreadable = || format!("cannot read {}", file.display());
    let size = std::fs::metadata(file).with_context(unreadable)?.len();
    if size > FILE_BYTES_MAX {
        bail!(
            "{} has {size} bytes; a test file may have at most {FILE_BYTES_MAX}",
            file.display()
        );
    }
    let text = std::fs::read_to_string(file).with_context(unreadable)?;
    let cases: Vec<Case> = serde_saphyr::from_str(&text).map_err(|error| {
        // YAML does not count this character as a space, so the parser complains about something else.
        let is_misread = |line: &str| {
            line.contains(":\u{a0}") || line.trim_start_matches([' ', '-']).starts_with('\u{a0}')
        };
        match text.lines().position(is_misread) {
            Some(at) => anyhow!(
                "{}:{}: the line has a no-break space (U+00A0); write an ordinary space",
                file.display(),
                at + 1
            ),
            None => anyhow!("{}: {error}", file.display()),
        }
    })?;
    if cases.is_empty() {
        bail!("{} contains no test", file.display());
    }
    Ok(cases)
}

/// What requests are tested against.
enum World {
    Files(Files),
    Running {
        view: Box<View>,
        /// The calling cluster of requests that name none.
        default_from: Option<ClusterId>,
    },
}

impl World {
    fn explain(&self, case: &Case) -> Result<ExplainedRequest> {
        let (method, url) = case
            .request
            .split_once(' ')
            .context("`request` needs a method and a URL, for example GET http://checkout.shop:8080/cart")?;
        let caller: Option<Caller> = case
            .caller
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|error| anyhow!("as: {error}"))?;
        if let Some(gateway) = &case.gateway {
            let Self::Files(files) = self else {
                bail!("`gateway` needs the manifests of the Gateway; add them with -f");
            };
            let query = EdgeQuery {
                files,
                gateway,
                request: &RequestDescription::to_gateway(method, url.trim(), &case.headers)?,
                client: case.client,
                from: &ClusterId::parse(case.from.as_deref().unwrap_or("unknown"))?,
                identity: caller,
                now_unix: now_unix_ms() / 1_000,
            };
            return query.explain();
        }
        if case.client.is_some() {
            bail!("`client` needs `gateway`");
        }
        let caller = Caller {
            labels: case.labels.clone(),
            ..caller.unwrap_or_default()
        };
        let request = RequestDescription::new(method, url.trim(), &case.headers, &caller)?;
        match (self, case.from.as_deref()) {
            // Only access rules for single clusters depend on it.
            (Self::Files(files), from) => {
                let from = ClusterId::parse(from.unwrap_or("unknown"))?;
                explained(None, &[], Some(files), &from, &caller, &request)
            }
            (Self::Running { view, default_from }, from) => {
                let from = from.or(default_from.as_ref().map(ClusterId::as_str));
                let from = ClusterId::parse(from.context("`from` is missing: the calling cluster")?)?;
                explained(Some(view), &[], None, &from, &caller, &request)
            }
        }
    }

    /// What differs from the expectation.
    fn run(&self, case: &Case) -> Result<Vec<String>> {
        let found = serde_json::to_value(self.explain(case)?)?;
        let mut differences = Vec::new();
        for (name, expected) in &case.expect {
            match found.get(name) {
                None => {
                    bail!("`{name}` cannot be expected; `tombolo explain request -o json` shows all names")
                }
                Some(found) if !fits(expected, found) => {
                    differences.push(format!("{name} is {found}, not {expected}"));
                }
                Some(_) => {}
            }
        }
        Ok(differences)
    }
}

/// Whether `found` has everything that is expected. Lists fit in any order, and must have the same length.
fn fits(expected: &Value, found: &Value) -> bool {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => expected
            .iter()
            .all(|(name, expected)| found.get(name).is_some_and(|found| fits(expected, found))),
        (Value::Array(expected), Value::Array(found)) => {
            let mut left: Vec<&Value> = found.iter().collect();
            let all_found = expected.iter().all(|expected| {
                let at = left.iter().position(|found| fits(expected, found));
                at.map(|at| left.remove(at)).is_some()
            });
            all_found && left.is_empty()
        }
        (Value::Number(expected), Value::Number(found)) => match (expected.as_f64(), found.as_f64()) {
            (Some(expected), Some(found)) => (expected - found).abs() <= SHARE_TOLERANCE,
            _ => false,
        },
        (expected, found) => expected == found,
    }
}

fn text(outcome: &TestResults) -> String {
    let mut lines = Vec::new();
    for result in outcome
        .results
        .iter()
        .filter(|result| !result.differences.is_empty())
    {
        lines.push(format!(
            "{} {}: {}",
            paint(Tone::Bad, "failed"),
            result.file,
            result.request
        ));
        lines.extend(
            result
                .differences
                .iter()
                .map(|difference| format!("  {difference}")),
        );
    }
    let tone = if outcome.failed == 0 {
        Tone::Good
    } else {
        Tone::Bad
    };
    let summary = format!("{} passed, {} failed", outcome.passed, outcome.failed);
    lines.push(paint(tone, &summary));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_expectation_names_only_what_matters() {
        let found =
            json!([{ "subset": "v2", "share": 0.1, "cluster": null }, { "subset": "v1", "share": 0.9 }]);
        assert!(fits(&json!([{ "share": 0.9 }, { "subset": "v2" }]), &found));
        assert!(!fits(&json!([{ "subset": "v2" }]), &found));
        assert!(!fits(&json!([{ "subset": "v2" }, { "subset": "v2" }]), &found));
        assert!(!fits(&json!([{ "subset": "v2", "share": 0.2 }, {}]), &found));
    }

    #[test]
    fn requests_to_hosts_outside_the_clusterset_are_tested() {
        let folder = tempfile::tempdir().expect("a folder");
        let istio = "apiVersion: networking.istio.io/v1\n";
        let policies = format!(
            "{istio}kind: ServiceEntry\nmetadata: {{name: api, namespace: egress}}\n\
             spec: {{hosts: [api.payments.example], ports: [{{number: 80, name: http, protocol: HTTP}}]}}\n---\n\
             {istio}kind: VirtualService\nmetadata: {{name: api, namespace: egress}}\n\
             spec: {{hosts: [api.payments.example], http: [{{timeout: 3s, route: [{{destination: {{host: api.payments.example}}}}]}}]}}\n"
        );
        let tests = "- request: GET http://api.payments.example/v1\n\
             \x20 expect: { verdict: routed, backends: [{ service: egress/api.payments.example, share: 1 }], timeout_ms: 3000 }\n\
             - request: GET http://other.payments.example/\n  expect: { verdict: passed, backends: [] }\n";
        let write = |name: &str, text: &str| {
            let file = folder.path().join(name);
            std::fs::write(&file, text).expect("written");
            file
        };
        let world = World::Files(Files::read(&[write("api.yaml", &policies)]).expect("valid"));
        for case in read(&write("tests.yaml", tests)).expect("valid") {
            assert_eq!(world.run(&case).expect("valid"), [""; 0], "{}", case.request);
        }
    }

    #[test]
    fn injected_errors_and_preflight_requests_are_answers_of_the_sidecar() {
        let folder = tempfile::tempdir().expect("a folder");
        let policies = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web, namespace: shop}
spec:
  hosts: [web]
  http:
    - {match: [{uri: {exact: /all}}], fault: {abort: {httpStatus: 403, percentage: {value: 100}}}, route: [{destination: {host: web}}]}
    - {fault: {delay: {fixedDelay: 2s, percentage: {value: 10}}}, route: [{destination: {host: web}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api, namespace: shop}
spec:
  parentRefs: [{group: '', kind: Service, name: api}]
  rules: [{filters: [{type: CORS, cors: {allowOrigins: ['https://good.example']}}], backendRefs: [{name: api, port: 80}]}]
";
        let tests = "
- {request: 'GET http://web.shop/all', expect: {verdict: answered, status: 403, backends: []}}
- {request: 'GET http://web.shop/', expect: {verdict: routed, faults: [The rule injects a delay of 2000 ms into 10.0 % of the requests.]}}
- request: OPTIONS http://api.shop/
  headers: {origin: 'https://bad.example', access-control-request-method: DELETE}
  expect: {verdict: answered, status: 204}
- {request: 'OPTIONS http://api.shop/', expect: {verdict: routed}}
";
        let [policies, tests] = [("web.yaml", policies), ("tests.yaml", tests)].map(|(name, text)| {
            let file = folder.path().join(name);
            std::fs::write(&file, text).expect("written");
            file
        });
        let world = World::Files(Files::read(&[policies]).expect("valid"));
        for case in read(&tests).expect("valid") {
            assert_eq!(world.run(&case).expect("valid"), [""; 0], "{}", case.request);
        }
    }

    #[test]
    fn a_no_break_space_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("tests.yaml");
        for text in [
            "- request:\u{a0}GET http://a/\n  expect: {}\n",
            "-\u{a0}request: GET http://a/\n  expect: {}\n",
        ] {
            std::fs::write(&file, text).expect("written");
            let error = read(&file).expect_err("invalid").to_string();
            assert!(
                error.contains("tests.yaml:1: the line has a no-break space"),
                "{error}"
            );
        }
    }

    #[test]
    fn the_files_decide_or_the_verdict_depends() {
        let document = |version: &str, kind: &str, spec: &str| {
            format!(
                "---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: web, namespace: shop}}, spec: {spec}}}\n"
            )
        };
        let service = document(
            "v1",
            "Service",
            "{selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}",
        );
        let pods = |labels: &str| {
            document(
                "apps/v1",
                "Deployment",
                &format!("{{template: {{metadata: {{labels: {labels}}}}}}}"),
            )
        };
        let gold = pods("{app: web, tier: gold}");
        let plain = pods("{app: web}");
        let istio = |spec: &str| document("security.istio.io/v1", "AuthorizationPolicy", spec);
        let for_pay = |labels: &str| {
            istio(&format!(
                "{{selector: {{matchLabels: {labels}}}, rules: [{{from: [{{source: {{namespaces: [pay]}}}}]}}]}}"
            ))
        };
        let by_app = for_pay("{app: web}");
        let by_other = for_pay("{app: db}");
        let by_tier = for_pay("{tier: gold}");
        let by_port = istio("{action: DENY, rules: [{to: [{operation: {ports: ['8080']}}]}]}");
        let by_address = istio("{rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]}");
        let by_address_and_method = istio(
            "{action: DENY, rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}], to: [{operation: {methods: [PUT]}}]}]}",
        );
        let named_target = service.replace("8080", "web");
        let own = document(
            "mesh.tombolo.io/v1alpha1",
            "AccessPolicy",
            "{targetRefs: [{name: web, sectionName: http}], rules: []}",
        );
        let route = "{parentRefs: [{group: '', kind: Service, name: web, sectionName: http}], rules: [{backendRefs: [{name: a, port: 80}]}]}";
        let route = document("gateway.networking.k8s.io/v1", "HTTPRoute", route);
        let by_caller =
            "{hosts: [web], http: [{match: [{sourceLabels: {app: cart}}], directResponse: {status: 418}}]}";
        let by_caller = document("networking.istio.io/v1", "VirtualService", by_caller);
        let table: [(&[&str], &str, &str); 18] = [
            (&[&service, &by_app], "as: other/a", "denied"),
            (&[&service, &by_app], "as: pay/a", "passed"),
            (&[&service, &by_other], "as: other/a", "passed"),
            (&[&by_app], "as: other/a", "depends"),
            (&[&by_app], "as: pay/a", "passed"),
            (&[&service, &by_tier], "as: other/a", "depends"),
            (&[&service, &by_tier, &gold], "as: other/a", "denied"),
            (&[&service, &by_tier, &plain], "as: other/a", "passed"),
            (&[&service, &by_port], "as: other/a", "denied"),
            (&[&by_port], "as: other/a", "depends"),
            (&[&named_target, &by_port], "as: other/a", "depends"),
            (&[&service, &by_address], "as: other/a", "depends"),
            (&[&service, &by_address_and_method], "as: other/a", "passed"),
            (&[&service, &own], "as: other/a", "denied"),
            (&[&own], "as: other/a", "depends"),
            (&[&service, &route], "as: other/a", "routed"),
            (&[&route], "as: other/a", "depends"),
            (&[&by_caller], "labels: {app: cart}", "answered"),
        ];
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("a.yaml");
        for (documents, caller, verdict) in table {
            std::fs::write(&file, documents.concat()).expect("written");
            let world = World::Files(Files::read(std::slice::from_ref(&file)).expect("valid"));
            let case =
                format!("{{request: 'GET http://web.shop/', {caller}, expect: {{verdict: {verdict}}}}}");
            let differences = world.run(&serde_saphyr::from_str(&case).expect("valid"));
            assert_eq!(differences.expect("valid"), [""; 0], "{caller} {documents:#?}");
        }
    }

    #[test]
    fn requests_are_tested_against_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let write = |name: &str, text: &str| {
            let file = folder.path().join(name);
            std::fs::write(&file, text).expect("written");
            file
        };
        let policies = write(
            "canary.yaml",
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: canary, namespace: shop}\n\
             spec:\n  parentRefs: [{group: '', kind: Service, name: checkout}]\n  rules:\n\
             \x20 - matches: [{headers: [{name: x-canary, value: 'true'}]}]\n\
             \x20   backendRefs: [{name: checkout-v2, port: 8080}]\n\
             \x20   timeouts: {request: 2s}\n",
        );
        let tests = write(
            "tests.yaml",
            "- request: GET http://checkout.shop:8080/cart\n  headers: { X-Canary: 'true' }\n\
             \x20 expect: { verdict: routed, backends: [{ service: shop/checkout-v2, share: 1 }], timeout_ms: 2000 }\n\
             - request: GET http://checkout.shop:8080/cart\n  expect: { verdict: answered, status: 404 }\n\
             - request: GET http://other.shop/\n  expect: { verdict: routed }\n",
        );
        let world = World::Files(Files::read(&[policies]).expect("valid"));
        let differences: Vec<_> = read(&tests)
            .expect("valid")
            .iter()
            .map(|case| world.run(case).expect("valid"))
            .collect();
        assert_eq!(differences[..2], [Vec::<String>::new(), Vec::new()]);
        assert_eq!(differences[2], [r#"verdict is "passed", not "routed""#]);
    }
}
