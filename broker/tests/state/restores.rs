//! The decisions of operators after a restore.

use super::*;

fn grants(numbers: std::ops::Range<usize>) -> BTreeSet<Restriction> {
    let grant = |number| Restriction::ServiceGrant(service(&format!("shop/s{number}")));
    numbers.map(grant).collect()
}

#[test]
fn a_decision_counts_until_the_next_restore() {
    let mut log = Log::busy();
    assert_eq!(
        log.state.unsettled(grants(0..2)),
        [].into(),
        "nothing was restored"
    );

    log.state.begin_incarnation(7, 2, addresses(2));
    let backup = log.state.last_restore.backup.unwrap();
    assert_eq!((backup.incarnation, backup.revision), (1, log.index));

    let settle = Command::Settle(grants(0..1));
    assert_eq!(format_of(&settle), 13);
    log.done(settle);
    assert_eq!(log.state.unsettled(grants(0..2)), grants(1..2));
    assert_eq!(log.format(), 13);

    log.state.begin_incarnation(8, 3, addresses(3));
    assert_eq!(log.state.unsettled(grants(0..2)), grants(0..2));
}

#[test]
fn the_oldest_decision_makes_room() {
    let mut log = Log::busy();
    log.state.begin_incarnation(7, 2, addresses(2));

    log.done(Command::Settle(grants(0..1)));
    log.done(Command::Settle(grants(1..limits::SETTLED_MAX + 1)));
    assert_eq!(
        log.state.unsettled(grants(0..limits::SETTLED_MAX + 1)),
        grants(0..1)
    );
}
