//! Namespaces that are confined by a label.

use tombolo_broker::command::ClusterChange;

use super::*;

fn label(name: &str, value: &str) -> Command {
    Command::SetCluster {
        cluster: cluster(name),
        change: ClusterChange {
            labels: [("law".to_owned(), value.to_owned())].into(),
            ..ClusterChange::default()
        },
    }
}

fn confine(label: Option<&str>) -> Command {
    Command::Confine {
        namespace: Namespace::parse("shop").unwrap(),
        label: label.map(str::to_owned),
    }
}

/// Stores, reads and applies `command`. Returns west's grant for `key`, or None if watchers get no update of it.
fn announced(log: &mut Log, command: Command, key: &str) -> Option<String> {
    log.index += 1;
    let batch = Batch {
        unix_ms: log.now,
        commands: vec![command],
    };
    let result = apply(
        &mut log.state,
        log.index,
        decode_batch(encode_batch(&batch)).unwrap(),
    );
    assert!(result.verdicts[0].is_ok(), "{result:?}");
    assert_eq!(decode_state(encode_state(&log.state).into()).unwrap(), log.state);
    let grant = log.state.importers(&service(key), &cluster("west"));
    let names = grant.map(|all| all.iter().map(ClusterId::as_str).collect::<Vec<_>>().join(","));
    let is_announced = result
        .changed
        .contains(&EntryKey::Grant(service(key), cluster("west")));
    is_announced.then(|| names.unwrap_or_else(|| "all".to_owned()))
}

#[test]
fn watchers_get_a_grant_in_the_batch_that_changes_it() {
    let mut log = Log::busy();
    assert_eq!(
        log.refused(confine(Some("law"))),
        Refusal::LabelUnused("law".to_owned())
    );
    let explicit = |importers: Option<&str>| Command::SetGrant {
        key: service("shop/cart"),
        exporter: cluster("west"),
        importers: importers.map(|name| [cluster(name)].into()),
    };
    for (command, key, expected) in [
        (label("east", "eu"), "shop/cart", None),
        (confine(Some("law")), "shop/cart", Some("")),
        (label("west", "eu"), "shop/cart", Some("east")),
        (label("north", "us"), "shop/cart", Some("east")),
        (upsert("west", "shop/new", 1), "shop/new", Some("east")),
        (upsert("west", "news/page", 1), "news/page", None),
        (explicit(Some("north")), "shop/cart", Some("")),
        (explicit(None), "shop/cart", Some("east")),
        (
            Command::Evict {
                cluster: cluster("east"),
            },
            "shop/cart",
            Some(""),
        ),
        (confine(None), "shop/cart", Some("all")),
    ] {
        let text = format!("{command:?}");
        assert_eq!(announced(&mut log, command, key).as_deref(), expected, "{text}");
    }
}
