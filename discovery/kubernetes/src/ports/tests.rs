use proptest::prelude::*;

use super::*;

const MINUTE_MS: u64 = 60_000;

fn service(name: usize) -> ServiceKey {
    ServiceKey::parse(&format!("shop/s{name}")).unwrap()
}

fn port(number: u16) -> GatewayPort {
    GatewayPort {
        protocol: Protocol::Tcp,
        port: number,
        endpoint: None,
    }
}

fn empty() -> PortAllocator {
    PortAllocator::load(RANGE, [], &Record::new(), [], 0)
}

fn store(allocator: &mut PortAllocator, now: u64) -> Option<Record> {
    let (count, record) = allocator.next_record(now)?;
    allocator.record_stored(count);
    Some(record)
}

#[test]
fn number_stays_allocated_until_its_release_is_stored() {
    let mut allocator = empty();
    let number = allocator.allocate(&service(1), &port(80), 0).unwrap();
    assert_eq!(
        allocator.allocate(&service(1), &port(80), 0),
        Ok(number),
        "already allocated"
    );
    assert_eq!(
        allocator.next_record(0),
        None,
        "allocated numbers are recorded on the Service"
    );

    assert_eq!(allocator.release(&service(1), &port(80), 1_000), Release::Storing);
    let (count, record) = allocator.next_record(1_000).unwrap();
    assert_eq!(record, Record::from([("TCP".into(), format!("{number}:1"))]));
    assert_eq!(
        allocator.release(&service(1), &port(80), 1_000),
        Release::Storing,
        "not stored yet"
    );
    allocator.record_stored(count);
    assert_eq!(allocator.release(&service(1), &port(80), 2_000), Release::Stored);
    allocator.removed_from_service(&service(1), &port(80));
    assert_eq!(
        (allocator.number_of(&service(1), &port(80)), allocator.counts()),
        (None, (0, 1))
    );
}

#[test]
fn failed_record_is_created_again() {
    let mut allocator = empty();
    allocator.allocate(&service(1), &port(80), 0).unwrap();
    allocator.release(&service(1), &port(80), 0);
    assert!(allocator.next_record(0).is_some());
    allocator.record_failed();
    assert_eq!(allocator.release(&service(1), &port(80), 0), Release::Storing);
    assert!(store(&mut allocator, 0).is_some());
    assert_eq!(allocator.release(&service(1), &port(80), 0), Release::Stored);
}

#[test]
fn cancelled_release_keeps_the_number() {
    let mut allocator = empty();
    let number = allocator.allocate(&service(1), &port(80), 0).unwrap();
    allocator.release(&service(1), &port(80), 0);
    allocator.cancel_release(&service(1), &port(80));
    assert_eq!(allocator.number_of(&service(1), &port(80)), Some(number));
    assert_eq!(store(&mut allocator, 0), Some(Record::new()));
}

#[test]
fn exhausted_range_explains_what_to_do() {
    let free = RANGE.filter(|number| *number != WEBHOOK_PORT);
    let allocated = free.map(|number| (service(usize::from(number)), port(80), number));
    let mut allocator = PortAllocator::load(RANGE, allocated, &Record::new(), [], 0);
    let error = allocator.allocate(&service(1), &port(80), 0).unwrap_err();
    assert_eq!(
        error.to_string(),
        "no gateway port is left for TCP: of 22767, 22767 are in use and 0 rest for up to 10 minutes; import less, or join the clusters to one network"
    );
    let udp = GatewayPort {
        protocol: Protocol::Udp,
        ..port(80)
    };
    assert!(
        allocator.allocate(&service(1), &udp, 0).is_ok(),
        "each protocol has its own range"
    );
}

#[test]
fn numbers_of_a_lost_service_are_quarantined() {
    let listed = [(Protocol::Tcp, 20_000)];
    let mut allocator = PortAllocator::load(RANGE, [], &Record::new(), listed, MINUTE_MS);
    assert_eq!(allocator.counts(), (0, 1));
    let record = store(&mut allocator, MINUTE_MS).unwrap();
    assert_eq!(record["TCP"], "20000:60");
}

#[test]
fn first_of_two_services_keeps_a_duplicate_number() {
    let allocated = [(service(1), port(80), 20_000), (service(2), port(80), 20_000)];
    let mut allocator = PortAllocator::load(RANGE, allocated, &Record::new(), [], 0);
    assert_eq!(allocator.number_of(&service(1), &port(80)), Some(20_000));
    assert_ne!(allocator.allocate(&service(2), &port(80), 0), Ok(20_000));
}

#[test]
fn invalid_entries_of_a_record_are_ignored() {
    let record = Record::from([
        ("TCP".into(), "20000:0 x y:z 20001:99999999999999".into()),
        ("X".into(), "1:1".into()),
    ]);
    let allocator = PortAllocator::load(RANGE, [], &record, [], MINUTE_MS);
    assert_eq!(
        allocator.quarantined.len(),
        2,
        "20000, and 20001 with the current time"
    );
}

#[test]
fn guard_blocks_reassignment_within_the_quarantine() {
    let mut guard = PortGuard::default();
    let begin = Instant::now();
    let one = [(port(80), 20_000)];
    assert_eq!(guard.admit(&service(1), one.clone(), begin).len(), 1);
    assert_eq!(guard.admit(&service(2), one.clone(), begin).len(), 0);
    assert_eq!(guard.admit(&service(1), one.clone(), begin).len(), 1);
    let used_by = |used: usize| BTreeSet::from([((Protocol::Tcp, 20_000), service(used))]);
    let half = begin + QUARANTINE / 2;
    guard.refresh(&used_by(1), half);
    assert_eq!(guard.admit(&service(2), one.clone(), begin + QUARANTINE).len(), 0);
    guard.refresh(&used_by(2), begin + QUARANTINE);
    assert_eq!(
        guard.admit(&service(2), one, half + QUARANTINE).len(),
        1,
        "waiting for the number does not renew its entry"
    );
}

#[derive(Debug, Clone)]
enum Step {
    Allocate(usize, u16),
    Release(usize, u16),
    Store {
        succeeds: bool,
    },
    Wait(u64),
    /// A new leader loads the records.
    NewLeader,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..40usize, 1..4u16).prop_map(|(name, port)| Step::Allocate(name, port)),
        4 => (0..40usize, 1..4u16).prop_map(|(name, port)| Step::Release(name, port)),
        2 => any::<bool>().prop_map(|succeeds| Step::Store { succeeds }),
        2 => (0..4 * MINUTE_MS).prop_map(Step::Wait),
        1 => Just(Step::NewLeader),
    ];
    prop::collection::vec(step, 1..300)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Within the quarantine, no number is used by two services, even if the leader changes. The range is small, so that
    /// numbers run out.
    #[test]
    fn number_is_never_reassigned_within_the_quarantine(steps in steps()) {
        const FEW: RangeInclusive<u16> = 10_000..=10_049;
        let mut on_services: BTreeMap<(usize, u16), u16> = BTreeMap::new();
        let mut stored = Record::new();
        let mut allocator = PortAllocator::load(FEW, [], &stored, [], 0);
        let mut now = 0;
        // The last service of each number, and until when slices could list it.
        let mut last_service: BTreeMap<u16, (usize, u64)> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Allocate(name, port_number) => {
                    allocator.cancel_release(&service(name), &port(port_number));
                    if let Ok(number) = allocator.allocate(&service(name), &port(port_number), now) {
                        if let Some((other, until)) = last_service.insert(number, (name, u64::MAX)) {
                            let quarantine = u64::try_from(QUARANTINE.as_millis()).unwrap();
                            // Records store whole seconds.
                            prop_assert!(other == name || now >= until + quarantine - 1_000, "{number} of {other} went to {name}");
                        }
                        on_services.insert((name, port_number), number);
                    }
                }
                Step::Release(name, port_number) => {
                    let Some(number) = on_services.get(&(name, port_number)).copied() else { continue };
                    if let Some((_, until)) = last_service.get_mut(&number) {
                        *until = (*until).min(now);
                    }
                    if allocator.release(&service(name), &port(port_number), now) == Release::Stored {
                        on_services.remove(&(name, port_number));
                        allocator.removed_from_service(&service(name), &port(port_number));
                    }
                }
                Step::Store { succeeds } => match allocator.next_record(now) {
                    Some((count, record)) if succeeds => { allocator.record_stored(count); stored = record; }
                    Some(_) => allocator.record_failed(),
                    None => {}
                },
                Step::Wait(ms) => now += ms,
                Step::NewLeader => {
                    let allocated = on_services.iter().map(|((name, port_number), number)| (service(*name), port(*port_number), *number));
                    allocator = PortAllocator::load(FEW, allocated, &stored, [], now);
                }
            }
        }
    }
}
