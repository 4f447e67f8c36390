//! Clusters join with a secret of their own, once the settings have its hash.

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Secret;
use tombolo_bed::Options;
use tombolo_daemon::Seams;
use tombolo_discovery::config::{JoinSection, KubernetesSection, PlatformSection};
use tombolo_discovery::{Config, JoinArgs, JoinCredential, JoinError, JoinResult, Section, join};
use tombolo_trust::{JoinSecret, PinnedRoot};
use tombolo_wire::local::FileLayout;

use super::clusterset::{Clusterset, site};
use super::member::{Member, SYSTEM};

fn secret(name: &str) -> JoinSecret {
    JoinSecret::new(format!("{name:-<32}").as_bytes()).unwrap()
}

/// Joins as `cluster`. Each `folder` has a key of its own.
async fn try_join(
    clusterset: &Clusterset,
    cluster: &str,
    folder: &str,
    credential: JoinCredential,
) -> Result<JoinResult, JoinError> {
    let config = Config {
        site: site(cluster, cluster, &clusterset.folder(folder)),
        section: Section {
            platform: PlatformSection::Kubernetes(KubernetesSection::default()),
            admin: ([127, 0, 0, 1], 0).into(),
            brokers: Vec::new(),
            mesh_socket: None,
            leaf_ttl_hours: 12,
        },
        gateways: Vec::new(),
        layout: FileLayout::Shared,
        has_health_path: false,
    };
    let args = JoinArgs {
        credential,
        brokers: vec![clusterset.broker.into()],
        config,
        replace: false,
    };
    join(args, &Seams::host()).await
}

#[test]
fn only_the_secret_of_a_new_hash_admits_a_cluster() {
    let clusterset = Clusterset::start();
    let root = clusterset.root();
    let outcome = |cluster: &str, folder: &str, secret: JoinSecret| {
        let joining = try_join(
            &clusterset,
            cluster,
            folder,
            JoinCredential::Secret(secret, root.clone()),
        );
        clusterset
            .runtime
            .block_on(joining)
            .map_or_else(|error| error.to_string(), |_| "joined".to_owned())
    };
    let hash = secret("first").hash();
    clusterset.apply_hashes([("east", hash)]);

    for public in [hash.to_string().as_bytes(), &hash.0] {
        assert!(
            outcome("east", "reader", JoinSecret::new(public).unwrap()).contains("do not have this joinHash")
        );
    }
    assert!(outcome("west", "other", secret("first")).contains("do not have this joinHash"));
    assert_eq!(outcome("east", "original", secret("first")), "joined");

    clusterset.apply_hashes([("east", secret("second").hash())]);
    assert!(outcome("east", "rebuilt", secret("second")).contains("`join.replace`"));

    clusterset.evict("east");
    clusterset.apply_hashes([("east", hash)]);
    for name in ["first", "second"] {
        assert!(
            outcome("east", name, secret(name)).contains("give the cluster a new secret"),
            "{name}"
        );
    }
}

#[test]
fn thirty_waiting_clusters_behind_one_address_lock_nobody_out() {
    let clusterset = Clusterset::start();
    let root = clusterset.root();
    let names = Vec::from_iter((0..30).map(|number| format!("c{number}")));
    let round = |root: &PinnedRoot| {
        let mut outcomes = Vec::new();
        // The broker limits the connections that one address has open at once.
        for names in names.chunks(10) {
            let joins = names.iter().map(|name| {
                try_join(
                    &clusterset,
                    name,
                    name,
                    JoinCredential::Secret(secret(name), root.clone()),
                )
            });
            outcomes.extend(clusterset.runtime.block_on(join_all(joins)));
        }
        outcomes
    };

    for outcome in round(&root) {
        assert!(
            matches!(outcome, Err(JoinError::HashUnknown { .. })),
            "{outcome:?}"
        );
    }
    let token = JoinCredential::Token(clusterset.token("by-token"));
    clusterset
        .runtime
        .block_on(try_join(&clusterset, "by-token", "by-token", token))
        .unwrap();

    clusterset.apply_hashes(names.iter().map(|name| (name.as_str(), secret(name).hash())));
    for outcome in round(&root) {
        outcome.unwrap();
    }
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn an_agent_creates_its_secret_shows_the_hash_and_joins_when_that_is_applied() {
    let clusterset = Clusterset::start();
    let east = Member::start(&clusterset, "east", "lan", Options::default());
    east.plane
        .run_kubectl(&["delete", "secret", "tombolo-join", "--namespace", SYSTEM])
        .unwrap();

    let mut replica = east.stopped_replica("tombolo-1");
    replica.config.section.platform = PlatformSection::Kubernetes(KubernetesSection {
        join: Some(JoinSection {
            root: clusterset.root(),
            brokers: vec![clusterset.broker.into()],
            replace: false,
        }),
        ..KubernetesSection::default()
    });
    assert!(
        replica
            .config
            .section
            .configured_brokers()
            .contains(&clusterset.broker.into()),
        "the agent also tries these brokers after its join"
    );
    replica.launch_agent();
    east.until("the agent waits", &true, |_| {
        replica.readiness().contains("run `tombolo apply`")
    });

    let created: Secret = east.get(SYSTEM, "tombolo-join").unwrap();
    let hash = JoinSecret::new(&created.data.unwrap()["secret"].0)
        .unwrap()
        .hash();
    assert!(replica.readiness().contains(&format!("joinHash {hash}")));

    clusterset.apply_hashes([("east", hash)]);
    east.until("the agent has joined", &true, |east| {
        east.get::<Secret>(SYSTEM, "tombolo-identity").is_some()
    });
}
