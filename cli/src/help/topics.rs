//! The group, the examples and the effective global options of each command.

use clap::Command;

/// The commands for one task.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) title: &'static str,
    pub(super) names: &'static [&'static str],
}

impl Group {
    pub(super) fn commands<'p>(&self, program: &'p Command) -> impl Iterator<Item = &'p Command> {
        self.names.iter().filter_map(|name| program.find_subcommand(name))
    }
}

/// What the help adds to one command. A command that only holds subcommands needs no topic.
#[derive(Debug)]
pub(super) struct Topic {
    /// The words after `tombolo`.
    pub(super) path: &'static str,
    /// The fields of [`crate::args::GlobalOptions`] that have an effect.
    globals: &'static [&'static str],
    /// The arguments of each example. They follow the path.
    arguments: &'static [&'static str],
}

impl Topic {
    const fn new(
        path: &'static str,
        globals: &'static [&'static str],
        arguments: &'static [&'static str],
    ) -> Self {
        Self {
            path,
            globals,
            arguments,
        }
    }

    fn examples(&self) -> impl Iterator<Item = String> {
        self.arguments
            .iter()
            .map(|arguments| format!("tombolo {} {arguments}", self.path).trim_end().to_owned())
    }
}

/// The examples of a command, then the first one of each subcommand.
pub(super) fn examples(path: &str) -> Vec<String> {
    let own = find(path).into_iter().flat_map(Topic::examples);
    let of_subcommands = find_below(path).filter_map(|topic| topic.examples().next());

    own.chain(of_subcommands).collect()
}

/// Whether the global option `id` has an effect on a command. Without a topic, its subcommands decide.
pub(super) fn uses_global(path: &str, id: &str) -> bool {
    match find(path) {
        Some(topic) => topic.globals.contains(&id),
        None => find_below(path).any(|topic| topic.globals.contains(&id)),
    }
}

fn find(path: &str) -> Option<&'static Topic> {
    TOPICS.iter().find(|topic| topic.path == path)
}

fn find_below(path: &str) -> impl Iterator<Item = &'static Topic> {
    let prefix = format!("{path} ");
    TOPICS.iter().filter(move |topic| topic.path.starts_with(&prefix))
}

pub(super) const GROUPS: &[Group] = &[
    Group {
        title: "Run a clusterset on this machine",
        names: &["up", "down"],
    },
    Group {
        title: "Add and remove clusters",
        names: &["install", "token", "join", "verify", "upgrade", "leave", "evict"],
    },
    Group {
        title: "Observe and troubleshoot",
        names: &[
            "status",
            "get",
            "dashboard",
            "tap",
            "resolve",
            "explain",
            "check",
            "bug-report",
        ],
    },
    Group {
        title: "Rehearse failures and move traffic",
        names: &["drill", "drain", "undrain", "cluster"],
    },
    Group {
        title: "Test and convert policies",
        names: &["test", "access", "convert"],
    },
    Group {
        title: "Manage permissions and certificates",
        names: &["apply", "grant", "operator", "ca", "trust"],
    },
    Group {
        title: "Set up your shell",
        names: &["completions", "version"],
    },
    Group {
        title: "Server roles",
        names: &[
            "broker",
            "agent",
            "gateway",
            "dns",
            "sidecar",
            "edge",
            "edge-controller",
            "mesh",
            "node-agent",
        ],
    },
];

// The sets of global options.
const NONE: &[&str] = &[];
const OUTPUT: &[&str] = &["output"];
const LOCAL: &[&str] = &["data_dir"];
const LOCAL_OUTPUT: &[&str] = &["data_dir", "output"];
const BROKERS: &[&str] = &["data_dir", "broker", "identity"];
const ALL: &[&str] = &["data_dir", "broker", "identity", "output"];

pub(super) const TOPICS: &[Topic] = &[
    Topic::new(
        "up",
        LOCAL,
        &["", "--detach --traffic", "--clusters my-clusters --brokers 1"],
    ),
    Topic::new("down", LOCAL, &[""]),
    Topic::new(
        "install",
        OUTPUT,
        &["--print --cluster east --values values.yaml", "--explain-rbac"],
    ),
    Topic::new(
        "install broker",
        OUTPUT,
        &["--context hub --clusterset prod --image registry.example/tombolo"],
    ),
    Topic::new("install dns", NONE, &["--context east"]),
    Topic::new("token create", ALL, &["--cluster east --ttl 30m"]),
    Topic::new("token list", ALL, &[""]),
    Topic::new("token revoke", BROKERS, &["TOKEN_ID"]),
    Topic::new(
        "join",
        ALL,
        &[
            "--context east --token @east.token --image registry.example/tombolo --mesh",
            "--config cluster.toml --token @east.token --broker 192.0.2.1:7400",
        ],
    ),
    Topic::new("verify", OUTPUT, &["--context east --context west"]),
    Topic::new(
        "upgrade",
        OUTPUT,
        &["--context east --image registry.example/tombolo:new --dry-run"],
    ),
    Topic::new("leave", LOCAL_OUTPUT, &["--context east --peer-context west"]),
    Topic::new("evict", BROKERS, &["east"]),
    Topic::new("status", ALL, &["", "--context east --context west"]),
    Topic::new("get clusters", ALL, &["", "-o json"]),
    Topic::new("get exports", ALL, &[""]),
    Topic::new("get imports", ALL, &["--context west"]),
    Topic::new("get endpoints", ALL, &["--cluster west"]),
    Topic::new("get links", ALL, &["--context east --context west"]),
    Topic::new("get settings", ALL, &["-o yaml"]),
    Topic::new("get meshed", OUTPUT, &["--context east --namespace shop --wait"]),
    Topic::new("get access", LOCAL_OUTPUT, &["--context east --namespace shop"]),
    Topic::new("get egress", LOCAL_OUTPUT, &["--context east --service-entries"]),
    Topic::new("get costs", LOCAL_OUTPUT, &["--context east --context west"]),
    Topic::new("get gateways", LOCAL_OUTPUT, &["--context east"]),
    Topic::new(
        "get networkpolicy",
        ALL,
        &["shop/checkout --exporter east --selector app=checkout \
             --range east=10.1.0.0/16 --range west=10.2.0.0/16"],
    ),
    Topic::new("dashboard", BROKERS, &["", "--context east --context west"]),
    Topic::new("tap", LOCAL_OUTPUT, &["shop/checkout --status 5xx --count 10"]),
    Topic::new(
        "resolve",
        LOCAL_OUTPUT,
        &["checkout.shop.svc.clusterset.local --context west"],
    ),
    Topic::new("explain", ALL, &["shop/checkout --from west"]),
    Topic::new(
        "explain request",
        ALL,
        &["GET http://checkout.shop:8080/ --from west --header x-canary:true"],
    ),
    Topic::new("explain pod", OUTPUT, &["shop/web-7d9f --context east"]),
    Topic::new("check", ALL, &["", "-f manifests/", "--context east"]),
    Topic::new("bug-report", NONE, &["--context east"]),
    Topic::new(
        "drill run",
        ALL,
        &[
            "--kind service-down --target east --service shop/checkout",
            "--kind http-fault --from west --service shop/checkout --status 503",
            "--scheduled --kind service-down --namespace shop --http-get /",
        ],
    ),
    Topic::new("drill show", ALL, &[""]),
    Topic::new("drill stop", BROKERS, &[""]),
    Topic::new(
        "drill history",
        ALL,
        &["--service shop/checkout --since 90d", "--report drills.html"],
    ),
    Topic::new(
        "drain",
        ALL,
        &["east --dry-run", "east --steps 50,0 --step-duration 5m"],
    ),
    Topic::new("undrain", ALL, &["east", "east --now"]),
    Topic::new("cluster set", ALL, &["east --weight 200 --label jurisdiction=eu"]),
    Topic::new("test", ALL, &["tests.yaml -f manifests/"]),
    Topic::new("access preview", LOCAL_OUTPUT, &["-f access.yaml --context east"]),
    Topic::new("convert", NONE, &["-f linkerd/", "-f - -n shop"]),
    Topic::new(
        "apply",
        ALL,
        &["-f clusterset.yaml --dry-run", "-f clusterset.yaml"],
    ),
    Topic::new(
        "grant set",
        BROKERS,
        &[
            "shop/invoices --importers west,north",
            "shop/invoices --exporter east --nobody",
        ],
    ),
    Topic::new(
        "grant clear",
        BROKERS,
        &["shop/invoices", "shop/invoices --exporter east"],
    ),
    Topic::new("grant reserve", BROKERS, &["shop --exporters east,west"]),
    Topic::new("grant release", BROKERS, &["shop"]),
    Topic::new("grant confine", BROKERS, &["shop --by jurisdiction"]),
    Topic::new("grant unconfine", BROKERS, &["shop"]),
    Topic::new("grant list", ALL, &[""]),
    Topic::new("operator create", BROKERS, &["kim --out kim-identity"]),
    Topic::new("operator list", ALL, &[""]),
    Topic::new("operator revoke", BROKERS, &["kim"]),
    Topic::new("ca status", ALL, &[""]),
    Topic::new("ca rotate", ALL, &[""]),
    Topic::new("ca request", ALL, &[""]),
    Topic::new(
        "ca install",
        ALL,
        &[
            "--chain signed.pem root.pem",
            "--issuer corporate --issuer-kind ClusterIssuer --context east",
        ],
    ),
    Topic::new("ca uninstall", ALL, &[""]),
    Topic::new("ca bundle", ALL, &[""]),
    Topic::new("trust add", ALL, &["example.org --bundle roots.pem"]),
    Topic::new("trust list", ALL, &[""]),
    Topic::new("trust remove", ALL, &["example.org"]),
    Topic::new("completions", NONE, &["bash"]),
    Topic::new("version", OUTPUT, &[""]),
    Topic::new("broker", NONE, &["--config broker.toml"]),
    Topic::new(
        "broker add",
        BROKERS,
        &["--id 4 --api 192.0.2.4:7400 --peer 192.0.2.4:7401 --admin 192.0.2.4:7402 --out broker-4"],
    ),
    Topic::new(
        "broker set-address",
        BROKERS,
        &["--id 2 --dns-name broker-2.example.org"],
    ),
    Topic::new("broker remove", BROKERS, &["--id 2"]),
    Topic::new("broker backup", BROKERS, &["--out clusterset.backup"]),
    Topic::new(
        "broker restore",
        NONE,
        &["--from-backup clusterset.backup --config broker.toml"],
    ),
    Topic::new("agent", NONE, &["--config cluster.toml"]),
    Topic::new("gateway", NONE, &["--config cluster.toml"]),
    Topic::new("dns", NONE, &["--config cluster.toml"]),
    Topic::new("sidecar", NONE, &["--config cluster.toml --workload shop/web"]),
    Topic::new("edge", NONE, &["--config cluster.toml"]),
    Topic::new("edge-controller", NONE, &[""]),
    Topic::new("mesh", NONE, &["--config cluster.toml"]),
    Topic::new("node-agent", NONE, &["--namespaces /var/run/netns"]),
];
