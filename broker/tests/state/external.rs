//! Trust beyond the clusterset.

use tombolo_broker::command::ExternalChange;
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

/// Applies a command that older brokers must not get, after it was stored and read again.
fn apply_stored(log: &mut Log, command: Command) {
    assert!(refuse(std::slice::from_ref(&command), 5).is_some());
    let batch = Batch {
        unix_ms: 1,
        commands: vec![command.clone()],
    };
    assert_eq!(decode_batch(encode_batch(&batch)).unwrap(), batch);
    log.done(command);
    assert_eq!(decode_state(encode_state(&log.state).into()).unwrap(), log.state);
    assert_eq!(format_of_state(&log.state) == 6, !external(log).is_empty());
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
