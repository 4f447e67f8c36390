//! Checks that `docs/reference/configuration.md` lists exactly the configuration keys of the code.

use std::collections::BTreeSet;
use std::fs;

use tombolo_test_support::repository;

/// A heading of the page, the source file, and the struct whose fields are the keys in the table below the heading.
const TABLES: &[(&str, &str, &str)] = &[
    ("## cluster.toml", "cli/src/site.rs", "ClusterToml"),
    ("### [agent]", "discovery/src/config.rs", "Raw"),
    (
        "### [agent.kubernetes]",
        "discovery/src/config.rs",
        "KubernetesSection",
    ),
    ("### [gateway]", "east-west-gateway/src/config.rs", "Section"),
    ("### [dns]", "dns/src/shell/run.rs", "Section"),
    ("### [sidecar]", "sidecar/src/config.rs", "Section"),
    ("### [[sidecar.inbound]]", "sidecar/src/config.rs", "Inbound"),
    (
        "### [sidecar.interest]",
        "sidecar/src/config.rs",
        "InterestSection",
    ),
    ("### [edge]", "edge/src/config.rs", "Section"),
    ("### [mesh]", "mesh/src/run.rs", "Section"),
    ("### [mesh.webhook]", "mesh/src/webhook.rs", "Section"),
    ("## broker.toml", "broker/src/shell/config.rs", "Config"),
];

/// The keys in the first column of the table below `heading`.
fn keys<'p>(page: &'p str, heading: &str) -> BTreeSet<&'p str> {
    let below = page.lines().skip_while(|line| *line != heading).skip(1);
    below
        .take_while(|line| !line.starts_with('#'))
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .collect()
}

/// The fields of the struct `name` in `source`. rustfmt writes each on its own line.
fn fields<'s>(source: &'s str, name: &str) -> BTreeSet<&'s str> {
    let head = format!("struct {name} {{");
    let inside = source.lines().skip_while(|line| !line.ends_with(&head)).skip(1);
    inside
        .take_while(|line| *line != "}")
        .map(|line| line.trim().trim_start_matches("pub "))
        .filter(|line| !line.starts_with("//") && !line.starts_with('#'))
        .filter_map(|line| Some(line.split_once(": ")?.0))
        .collect()
}

#[test]
fn the_page_lists_exactly_the_keys_of_the_code() {
    let page = fs::read_to_string(repository().join("docs/reference/configuration.md"))
        .expect("the page is readable");
    for (heading, path, name) in TABLES {
        let source = fs::read_to_string(repository().join(path)).expect("the source file is readable");
        let fields = fields(&source, name);
        assert!(!fields.is_empty(), "{path} has no struct {name}");
        assert_eq!(keys(&page, heading), fields, "{heading}: {name} in {path}");
    }
}

#[test]
fn keys_and_fields_are_parsed() {
    let source = "struct A {\n    x: u8,\n}\npub struct B {\n    /// One: two.\n    #[serde(default)]\n    \
                  pub y: u8,\n    z: u8,\n}\n";
    assert_eq!(fields(source, "B"), BTreeSet::from(["y", "z"]));
    let page = "## a\n| `x` | `1` |\n## b\n\n| key |\n|---|\n| `y` | `2` |\n| | |\n| `z` | |\n";
    assert_eq!(keys(page, "## b"), BTreeSet::from(["y", "z"]));
}
