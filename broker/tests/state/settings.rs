//! Settings from a file: grants for all exporters, declared clusters, and join hashes.

use tombolo_broker::settings_plan::SettingsPlan;
use tombolo_broker::watch_events::{EntryValue, all_keys};
use tombolo_clusterset::model::settings::{JoinHash, Setting, Settings};
use tombolo_trust::OperatorName;

use super::*;

fn ids(names: &[&str]) -> BTreeSet<ClusterId> {
    names.iter().map(|name| cluster(name)).collect()
}

fn shop() -> Namespace {
    Namespace::parse("shop").unwrap()
}

fn grant(key: &str, importers: &[&str]) -> Setting {
    Setting::Importers(service(key), Some(ids(importers)))
}

fn label(name: &str, value: &str) -> Setting {
    Setting::Labels(cluster(name), [("law".to_owned(), value.to_owned())].into())
}

fn command<const N: usize>(settings: [Setting; N]) -> Command {
    Command::Apply(settings.into_iter().collect())
}

/// The grants that one member has got from its watch.
struct Watcher {
    member: ClusterId,
    grants: BTreeSet<(String, String, Vec<String>)>,
}

impl Watcher {
    fn new(log: &Log, member: &str) -> Self {
        let mut watcher = Self {
            member: cluster(member),
            grants: BTreeSet::new(),
        };
        watcher.take(&log.state, all_keys(&log.state));
        watcher
    }

    fn take(&mut self, state: &State, keys: impl IntoIterator<Item = EntryKey>) {
        for key in keys {
            let (name, exporter) = match &key {
                EntryKey::Grant(name, exporter) => (name.to_string(), exporter.to_string()),
                EntryKey::ServiceGrant(name) => (name.to_string(), self.member.to_string()),
                _ => continue,
            };
            self.grants
                .retain(|known| (&known.0, &known.1) != (&name, &exporter));

            if let Some(EntryValue::Other(entry)) = EntryValue::of(state, &key, Some(&self.member))
                && let Entry::Grant(grant) = *entry
            {
                self.grants.insert((name, grant.exporter, grant.importers));
            }
        }
    }

    /// Stores, reads and applies `command`. The changes must lead to what a new watcher gets.
    fn follow(&mut self, log: &mut Log, command: Command) {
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

        self.take(&log.state, result.changed);
        assert_eq!(
            self.grants,
            Self::new(log, self.member.as_str()).grants,
            "{batch:?}"
        );
    }

    fn importers(&self, key: &str, exporter: &str) -> String {
        let found = self
            .grants
            .iter()
            .find(|known| known.0 == key && known.1 == exporter);
        found.map_or("all".to_owned(), |known| known.2.join(","))
    }
}

#[test]
fn a_grant_for_all_exporters_reaches_each_export_in_its_batch() {
    let mut log = Log::busy();
    let mut west = Watcher::new(&log, "west");
    let of_east = |importers: Option<&[&str]>| Command::SetGrant {
        key: service("shop/new"),
        exporter: cluster("east"),
        importers: importers.map(ids),
    };
    let withdraw = Command::Delete {
        cluster: cluster("west"),
        epoch: 1,
        key: service("shop/new"),
    };
    let confine = |label: Option<&str>| Setting::ConfineBy(shop(), label.map(str::to_owned));

    // The command; what west then knows of its own export, and of that of east.
    for (command, expected) in [
        (
            command([grant("shop/new", &["east", "north"])]),
            ["east,north", "all"],
        ),
        (upsert("east", "shop/new", 1), ["east,north", "east,north"]),
        (of_east(Some(&["north", "west"])), ["east,north", "north"]),
        (of_east(None), ["east,north", "east,north"]),
        (
            command([label("west", "eu"), label("east", "eu"), confine(Some("law"))]),
            ["", ""],
        ),
        (upsert("west", "shop/new", 1), ["east", ""]),
        (command([label("north", "eu")]), ["east,north", "north"]),
        (withdraw, ["", "north"]),
        (command([confine(None)]), ["east,north", "east,north"]),
        (
            command([Setting::Importers(service("shop/new"), None)]),
            ["all", "all"],
        ),
    ] {
        let text = format!("{command:?}");
        west.follow(&mut log, command);
        assert_eq!(
            ["west", "east"].map(|by| west.importers("shop/new", by)),
            expected,
            "{text}"
        );
    }
}

#[test]
fn a_declared_cluster_has_its_settings_from_its_join_on_and_after_an_eviction() {
    let mut log = Log::busy();
    let mut west = Watcher::new(&log, "west");
    let settings = [
        label("west", "eu"),
        label("south", "eu"),
        Setting::Weight(cluster("south"), 7),
        Setting::ConfineBy(shop(), Some("law".to_owned())),
    ];
    west.follow(&mut log, command(settings));

    let evict = || Command::Evict {
        cluster: cluster("south"),
    };
    for byte in [4, 5] {
        west.follow(&mut log, create(byte, "south"));
        west.follow(&mut log, join(byte, "south"));
        assert_eq!(log.state.members[&cluster("south")].view.steering.weight, 7);
        assert_eq!(west.importers("shop/cart", "west"), "south");

        west.follow(&mut log, evict());
    }

    west.follow(&mut log, evict());
    assert!(!log.state.settings().has_cluster(&cluster("south")));
    assert_eq!(log.refused(evict()), Refusal::NotAMember(cluster("south")));
}

#[test]
fn one_refused_setting_changes_nothing() {
    let mut log = Log::busy();
    let empty = Setting::Exporters(shop(), Some(BTreeSet::new()));
    let many = (0..=limits::SERVICE_GRANTS_MAX).map(|number| grant(&format!("shop/s{number}"), &[]));

    assert_eq!(
        log.refused(command([label("west", "eu"), empty])),
        Refusal::EmptyReservation(shop())
    );
    assert_eq!(
        log.refused(Command::Apply(many.chain([label("west", "eu")]).collect())),
        Refusal::TooManyServiceGrants
    );
}

#[test]
fn a_hash_admits_one_cluster_once() {
    let south = cluster("south");
    let set = |byte: u8| command([Setting::JoinHash(south.clone(), Some(JoinHash([byte; 32])))]);
    let is_open = |log: &Log, byte: u8| {
        log.state
            .is_join_hash_open(&south, &JoinHash([byte; 32]), log.now)
    };
    let join_with = |byte: u8, key: u8| {
        let Command::Join(mut request) = join(key, "south") else {
            unreachable!()
        };
        request.token = TokenId::of_hash(&JoinHash([byte; 32]));
        request.hash = [byte; 32];
        Command::Join(request)
    };
    let evict = Command::Evict {
        cluster: south.clone(),
    };
    let mut log = Log::busy();

    log.done(set(11));
    log.done(set(12));
    assert!(!is_open(&log, 11), "a new hash revokes an unused one");
    log.done(join_with(12, 21));

    log.done(set(13));
    log.done(evict);
    assert!(!is_open(&log, 13), "an eviction revokes an unused one");

    // The records of tokens go after eight days.
    for days in [0, 9] {
        log.now += days * 24 * 3600 * 1000;
        for byte in [11, 12, 13] {
            log.done(set(byte));
            assert_eq!(log.refused(join_with(byte, 22)).class(), Class::Unauthenticated);
        }
    }

    log.done(set(14));
    assert!(is_open(&log, 14));
    log.now += 7 * 24 * 3600 * 1000;
    assert!(!is_open(&log, 14));
}

#[test]
fn only_an_unused_hash_moves_to_another_cluster() {
    let hash = |name: &str, byte: u8| Setting::JoinHash(cluster(name), Some(JoinHash([byte; 32])));
    let is_open = |log: &Log, name: &str, byte: u8| {
        log.state
            .is_join_hash_open(&cluster(name), &JoinHash([byte; 32]), log.now)
    };
    let mut log = Log::busy();

    log.done(command([
        hash("a", 12),
        hash("b", 11),
        hash("misspelt", 13),
        hash("west", 14),
    ]));
    log.done(command([hash("a", 11), hash("b", 12), hash("c", 13)]));
    assert!(is_open(&log, "a", 11) && is_open(&log, "b", 12) && is_open(&log, "c", 13));
    assert!(
        !log.state
            .settings()
            .iter()
            .any(|setting| *setting == hash("misspelt", 13))
    );

    log.done(Command::Evict {
        cluster: cluster("west"),
    });
    log.done(command([hash("d", 14)]));
    assert!(!is_open(&log, "d", 14), "its cluster is evicted");

    log.now += 9 * 24 * 3600 * 1000;
    log.done(command([hash("e", 13)]));
    assert!(!is_open(&log, "e", 13), "it has expired");
}

#[test]
fn a_plan_warns_of_a_new_restriction_that_no_export_has() {
    let mut log = Log::busy();
    let wanted = [grant("shop/cart", &[]), grant("shop/crat", &[])];
    let warnings = |log: &Log| {
        let plan = SettingsPlan::new(&log.state, &Settings::from_iter(wanted.clone()), log.now);
        plan.unwrap().reply.warnings
    };

    assert_eq!(
        warnings(&log),
        ["no cluster exports shop/crat yet; check the spelling"]
    );
    log.done(command(wanted.clone()));
    assert!(warnings(&log).is_empty());
}

#[test]
fn a_plan_names_what_ends_and_is_empty_the_second_time() {
    let mut log = Log::busy();
    let wanted = Settings::from_iter([
        Setting::Cluster(cluster("west")),
        Setting::Exporters(shop(), Some(ids(&["west", "east"]))),
        grant("shop/cart", &["east"]),
    ]);

    let plan = SettingsPlan::new(&log.state, &wanted, log.now).unwrap();
    let ended = plan.reply.ended_imports.iter().map(|ended| {
        let exporter = &ended.export.as_ref().unwrap().cluster;
        format!(
            "{exporter}: {} {}",
            ended.importers_count,
            ended.importers.join(",")
        )
    });
    assert_eq!(Vec::from_iter(ended), ["east: 2 north,west", "west: 1 north"]);
    assert_eq!(plan.reply.ended_exports_count, 1);
    assert_eq!(plan.reply.ended_exports[0].cluster, "north");

    log.done(Command::Apply(plan.to_write));
    assert!(
        log.state
            .export(&service("shop/cart"), &cluster("north"))
            .is_none()
    );
    for same in [wanted, Settings::default()] {
        assert!(
            SettingsPlan::new(&log.state, &same, log.now)
                .unwrap()
                .to_write
                .is_empty()
        );
    }
}

#[test]
fn two_plans_for_one_state_end_with_the_settings_of_the_second() {
    let file = |west: u16, importer: &str| {
        Settings::from_iter([
            Setting::Weight(cluster("west"), west),
            grant("shop/cart", &[importer]),
        ])
    };
    let mut log = Log::busy();
    log.done(Command::Apply(file(100, "east")));

    let files = [file(20, "east"), file(100, "north")];
    let plans = files
        .each_ref()
        .map(|file| SettingsPlan::new(&log.state, file, log.now).unwrap());
    for plan in plans {
        log.done(Command::Apply(plan.to_write));
    }

    assert_eq!(files[1].changes(&log.state.settings()), []);
}

#[test]
fn members_notice_only_the_settings_that_change() {
    let file = |weight| {
        command([
            label("west", "eu"),
            Setting::Weight(cluster("east"), weight),
            Setting::Exporters(shop(), Some(ids(&["west", "east", "north"]))),
            Setting::ConfineBy(shop(), Some("law".to_owned())),
            grant("shop/cart", &["east"]),
        ])
    };
    let mut log = Log::busy();
    log.done(file(1));
    let resync = log.state.members[&cluster("west")].resync;

    let batch = Batch {
        unix_ms: log.now,
        commands: vec![file(2)],
    };
    let result = apply(&mut log.state, log.index + 1, batch);

    assert_eq!(result.changed, [EntryKey::Member(cluster("east"))]);
    assert_eq!(log.state.members[&cluster("west")].resync, resync);
}

#[test]
fn settings_cannot_grow_beyond_their_limit_but_can_always_shrink() {
    let importers: BTreeSet<_> = (0..200).map(|number| cluster(&format!("{number:060}"))).collect();
    let grants = |numbers: std::ops::Range<usize>| -> Settings {
        let keys = numbers.map(|number| service(&format!("shop/s{number}")));
        keys.map(|key| Setting::Importers(key, Some(importers.clone())))
            .collect()
    };
    let plan = |log: &Log, wanted: &Settings| SettingsPlan::new(&log.state, wanted, log.now).map(drop);
    let mut log = Log::busy();
    log.done(Command::Apply(grants(0..600)));

    assert_eq!(plan(&log, &grants(600..650)), Ok(()));
    assert!(matches!(
        plan(&log, &grants(600..700)),
        Err(Refusal::SettingsTooLarge { .. })
    ));

    log.done(Command::Apply(grants(600..700)));
    let lifted = Settings::from_iter([Setting::Importers(service("shop/s0"), None)]);
    assert_eq!(plan(&log, &lifted), Ok(()));
}

#[test]
fn the_operator_of_a_broker_ends_with_that_broker() {
    let mut log = Log::with_clusterset();
    log.done(Command::AddBroker {
        id: 2,
        addresses: addresses(2),
    });
    let revoked = |log: &Log| [1, 2].map(|id| log.state.is_revoked(&OperatorName::of_broker(id)));
    assert_eq!(revoked(&log), [false, false]);

    log.done(Command::RemoveBroker { id: 2 });
    assert_eq!(revoked(&log), [false, true]);
}
