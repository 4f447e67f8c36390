//! Checks the dependencies between crates, and between their modules: see ARCHITECTURE.md.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use tombolo_test_support::repository;

/// The workspace crates that each product crate may depend on. `cli` may use all.
const MAY_USE: &[(&str, &str)] = &[
    ("lib/clusterset", ""),
    ("lib/daemon", ""),
    ("lib/trust", "clusterset"),
    ("lib/wire", "clusterset daemon trust"),
    ("lib/tunnel", "clusterset daemon trust wire"),
    ("lib/pool", "clusterset daemon wire tunnel"),
    ("lib/traffic", "clusterset"),
    ("lib/traffic/api", "clusterset traffic"),
    ("lib/traffic/tools", "clusterset trust traffic traffic-api"),
    ("lib/edge-rules", "clusterset traffic traffic-api"),
    ("lib/observability", "clusterset traffic traffic-api"),
    ("lib/observability/dashboard", "clusterset daemon observability"),
    (
        "lib/proxy",
        "clusterset daemon trust wire tunnel pool traffic traffic-api edge-rules observability",
    ),
    (
        "lib/sidecar-core",
        "clusterset daemon trust wire tunnel pool traffic observability proxy",
    ),
    ("broker", "clusterset daemon trust wire"),
    (
        "discovery",
        "clusterset daemon trust wire traffic traffic-api edge-rules",
    ),
    (
        "discovery/kubernetes",
        "clusterset daemon trust traffic traffic-api traffic-tools discovery injection",
    ),
    ("dns", "clusterset daemon wire"),
    (
        "east-west-gateway",
        "clusterset daemon wire tunnel pool observability proxy",
    ),
    (
        "sidecar",
        "clusterset daemon trust wire tunnel traffic-api observability proxy sidecar-core",
    ),
    ("sidecar/capture", "clusterset"),
    (
        "mesh",
        "clusterset daemon trust wire tunnel traffic-api observability injection",
    ),
    ("mesh/injection", "clusterset"),
    ("mesh/node-agent", "clusterset daemon trust wire capture"),
    (
        "edge",
        "clusterset daemon wire tunnel traffic traffic-api edge-rules observability proxy sidecar-core",
    ),
    (
        "edge/controller",
        "clusterset daemon traffic edge-rules injection kubernetes",
    ),
    ("clusters/image", ""),
    (
        "clusters/install",
        "clusterset daemon trust traffic traffic-api traffic-tools edge-rules injection kubernetes",
    ),
];

/// Registry crates that only these folders may use.
const ONLY_IN: &[(&str, &[&str])] = &[
    ("openraft", &["broker"]),
    ("quinn", &["lib/tunnel"]),
    ("h2", &["lib/tunnel", "lib/proxy", "tests/bench"]),
    // The CLI, node agents and tests send DNS queries, and the fuzz tests parse DNS answers.
    (
        "hickory-proto",
        &[
            "dns",
            "cli",
            "mesh/node-agent",
            "tests/support",
            "tests/support/lab",
            "tests/fuzz",
        ],
    ),
    (
        "kube",
        &["discovery/kubernetes", "clusters/install", "edge/controller"],
    ),
    (
        "clap",
        &[
            "cli",
            "clusters/image",
            "tests/chaos",
            "tests/kubernetes",
            "tests/conformance",
            "tests/bench",
        ],
    ),
    (
        "anyhow",
        &[
            "cli",
            "clusters/image",
            "tests/support",
            "tests/support/lab",
            "tests/chaos",
            "tests/kubernetes",
            "tests/conformance",
            "tests/bench",
        ],
    ),
];

/// Crates without I/O and without a runtime.
const PURE: &[(&str, &[&str])] = &[
    ("lib/clusterset", IMPURE),
    ("lib/traffic", IMPURE),
    ("lib/traffic/api", IMPURE),
    ("lib/traffic/tools", IMPURE),
    ("lib/edge-rules", IMPURE),
    ("mesh/injection", IMPURE),
];

const IMPURE: &[&str] = &["tokio", "tonic", "notify", "socket2", "nix", "rustix", "tracing"];

#[test]
fn dependencies_point_one_way() {
    let crates = crates();
    for folder in product_folders().filter(|folder| folder != "cli") {
        let listed = MAY_USE.iter().find(|(name, _)| *name == folder);
        let (_, allowed) = listed.unwrap_or_else(|| panic!("add {folder} to MAY_USE"));

        let own: BTreeSet<&str> = crates[&folder]
            .iter()
            .filter_map(|name| name.strip_prefix("tombolo-"))
            .collect();
        let allowed: BTreeSet<&str> = allowed.split(' ').collect();
        let excess: Vec<_> = own.difference(&allowed).collect();
        assert!(excess.is_empty(), "{folder} may not depend on {excess:?}");
    }
}

#[test]
fn restricted_crates_are_used_only_where_allowed() {
    for (name, homes) in ONLY_IN {
        for (folder, dependencies) in crates() {
            assert!(
                !dependencies.contains(*name) || homes.contains(&folder.as_str()),
                "{folder} may not depend on {name}"
            );
        }
    }
}

#[test]
fn pure_crates_do_no_io() {
    for (folder, banned) in PURE {
        for name in *banned {
            assert!(
                !crates()[*folder].contains(*name),
                "{folder} does no I/O; it may not depend on {name}"
            );
        }
    }
}

/// The modules of the proxy. Each may only import those after it.
const PROXY: &[&str] = &[
    "drill",
    "edge",
    "inbound",
    "admission",
    "outbound",
    "gateway",
    "listen",
    "http",
    "flow",
    "upstream",
    "access",
    "telemetry",
    "faults",
    "failover",
    "moves",
    "receivers",
    "transport",
    "codec",
    "stream",
    "keyed_semaphore",
    "process",
    "changes",
    "generators",
    "outdated_keys",
    "policies",
    "callee",
];

#[test]
fn the_modules_of_each_crate_import_in_one_direction() {
    let mut checked = 0;
    for folder in product_folders() {
        let imports = imports::between_siblings(&repository().join(&folder).join("src"));
        checked += imports.len();

        let cycles = imports::in_cycles(imports);
        assert!(
            cycles.is_empty(),
            "these imports of {folder} form a cycle: {cycles:?}"
        );
    }
    assert!(checked > 500, "only {checked} imports were found");
}

#[test]
fn the_modules_of_the_proxy_keep_their_layers() {
    let imports = imports::between_siblings(&repository().join("lib/proxy/src"));
    assert!(imports.len() > 100, "the imports were found: {imports:?}");

    let layer = |module: &str| PROXY.iter().position(|name| *name == module).expect("listed");
    for (from, to) in imports.iter().filter(|(from, _)| from.len() == 1) {
        assert!(layer(&from[0]) < layer(&to[0]), "{from:?} may not import {to:?}");
    }
}

fn product_folders() -> impl Iterator<Item = String> {
    crates()
        .into_keys()
        .filter(|folder| !folder.starts_with("tests/"))
}

/// The `[dependencies]` of each workspace member, by folder.
fn crates() -> BTreeMap<String, BTreeSet<String>> {
    let root = repository();
    let workspace = manifest(&root.join("Cargo.toml"));
    let members = workspace["workspace"]["members"].as_array().expect("members");
    let folders = members
        .iter()
        .map(|member| member.as_str().expect("the path is valid").to_owned());
    folders
        .map(|folder| {
            let manifest = manifest(&root.join(&folder).join("Cargo.toml"));
            let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
            (
                folder,
                dependencies
                    .into_iter()
                    .flat_map(|table| table.keys().cloned())
                    .collect(),
            )
        })
        .collect()
}

fn manifest(path: &Path) -> toml::Table {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.parse()
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
