//! Trust beyond the clusterset.

use tombolo_broker::command::{BundleEndpoint, ExternalChange};
use tombolo_broker::state::{ExternalRefusal, ExternalTrust};
use tombolo_broker::watch_events::bundle;

use super::*;

fn install(byte: u8) -> Command {
    Command::External(ExternalChange::InstallChain {
        root: root(byte).key,
        chain: vec![Bytes::from(vec![byte])],
    })
}

fn external(log: &Log) -> &ExternalTrust {
    &log.state.trust.as_ref().unwrap().external
}

/// Applies a command, and checks that it and the resulting state can be stored.
fn apply_stored(log: &mut Log, command: Command) {
    let batch = Batch {
        unix_ms: 1,
        commands: vec![command.clone()],
    };
    assert_eq!(decode_batch(encode_batch(&batch)).unwrap(), batch);
    log.done(command);
    assert_eq!(decode_state(encode_state(&log.state).into()).unwrap(), log.state);
}

#[test]
fn members_never_get_a_chain() {
    let mut log = Log::with_clusterset();
    let before = bundle(log.state.trust.as_ref().unwrap());
    apply_stored(&mut log, install(1));
    assert_eq!(external(&log).chains.len(), 1);
    assert_eq!(bundle(log.state.trust.as_ref().unwrap()), before);
    apply_stored(&mut log, Command::External(ExternalChange::UninstallChains));
    assert!(external(&log).is_empty());
}

#[test]
fn a_new_root_needs_its_chain_before_it_signs() {
    let mut log = Log::with_clusterset();
    let rotate = |step, force| Command::Rotate { step, force };
    log.done(install(1));
    log.done(rotate(RotationStep::Stage(root(2)), false));
    assert_eq!(
        log.refused(rotate(RotationStep::Switch, false)),
        ExternalRefusal::ChainMissing.into()
    );
    log.done(install(2));
    log.done(rotate(RotationStep::Switch, false));
    log.done(rotate(RotationStep::Drop, false));
    assert_eq!(external(&log).chains.keys().collect::<Vec<_>>(), [&root(2).key]);
    assert_eq!(log.refused(install(1)), ExternalRefusal::RootDropped.into());
    log.done(rotate(RotationStep::Stage(root(3)), false));
    log.done(rotate(RotationStep::Switch, true));
}

fn add(domain: &str) -> Command {
    Command::External(ExternalChange::AddDomain {
        domain: domain.parse().unwrap(),
        roots: vec![Bytes::from("first")],
        endpoint: Some(BundleEndpoint {
            url: "https://example.org/".to_owned(),
            id: "spiffe://example.org/server".parse().ok(),
        }),
    })
}

#[test]
fn a_late_or_failed_fetch_changes_no_bundle() {
    let mut log = Log::with_clusterset();
    let domain = || "example.org".parse().unwrap();
    let refresh = |based_on, fetched: Result<&'static str, &str>| {
        let fetched = fetched.map(|root| vec![root.into()]).map_err(str::to_owned);
        Command::External(ExternalChange::RefreshDomain {
            domain: domain(),
            based_on,
            fetched,
        })
    };
    let roots = |log: &Log| {
        let foreign = bundle(log.state.trust.as_ref().unwrap()).foreign;
        foreign
            .into_iter()
            .flat_map(|bundle| bundle.roots)
            .collect::<Vec<_>>()
    };
    apply_stored(&mut log, add("example.org"));
    let added = log.index;
    apply_stored(&mut log, refresh(added, Err("no answer")));
    assert_eq!(external(&log).domains[&domain()].failure, "no answer");
    assert_eq!(roots(&log), ["first"]);
    apply_stored(&mut log, refresh(added + 1, Ok("second")));
    apply_stored(&mut log, refresh(added, Ok("late")));
    assert_eq!(roots(&log), ["second"]);
    apply_stored(
        &mut log,
        Command::External(ExternalChange::RemoveDomain(domain())),
    );
    apply_stored(&mut log, refresh(added + 2, Ok("late")));
    assert!(external(&log).is_empty());
}

#[test]
fn domains_are_foreign_and_limited() {
    let mut log = Log::with_clusterset();
    assert_eq!(log.refused(add("demo-aaaa2222")).class(), Class::Invalid);
    for number in 0..limits::FOREIGN_DOMAINS_MAX {
        log.done(add(&format!("{number}.example")));
    }
    assert_eq!(
        log.refused(add("example.org")),
        ExternalRefusal::TooManyDomains.into()
    );
    log.done(add("0.example"));
}
