//! What members run on.

use super::*;

fn state_platform(log: &mut Log, name: &str, platform: Platform) -> Option<Platform> {
    log.done(Command::SetPlatform {
        cluster: cluster(name),
        joined: log.state.members[&cluster(name)].joined,
        platform,
    });
    log.state.members[&cluster(name)].view.platform
}

#[test]
fn a_machine_stays_one_until_it_joins_again() {
    use Platform::{Kubernetes, Machine};
    let mut log = Log::busy();
    assert_eq!(log.format(), 12);

    let recorded = [Kubernetes, Machine, Kubernetes].map(|stated| state_platform(&mut log, "west", stated));
    assert_eq!(recorded, [Kubernetes, Machine, Machine].map(Some));
    assert_eq!(log.format(), 13);

    let late = Command::SetPlatform {
        cluster: cluster("west"),
        joined: log.state.members[&cluster("west")].joined,
        platform: Machine,
    };
    let mut rejoin = replace(join(9, "west"));
    assert_eq!(format_of(&rejoin), 12);
    if let Command::Join(join) = &mut rejoin {
        join.platform = Some(Kubernetes);
    }
    assert_eq!([format_of(&rejoin), format_of(&late)], [13; 2]);

    log.done(create(9, "west"));
    log.done(rejoin);
    assert_eq!(log.refused(late), Refusal::NotAMember(cluster("west")));
    assert_eq!(
        log.state.members[&cluster("west")].view.platform,
        Some(Kubernetes)
    );
}

#[test]
fn a_resumed_watch_gets_the_platforms_that_its_cache_may_lack() {
    let mut log = Log::busy();
    state_platform(&mut log, "west", Platform::Machine);

    let changes = WatchLog::new(8, log.index);
    let missed = |is_new_stream| missed_changes(&log.state, &changes, log.index, is_new_stream);
    assert_eq!(
        missed(true),
        CatchUp::Changes([EntryKey::Member(cluster("west"))].into())
    );
    assert_eq!(missed(false), CatchUp::Changes([].into()));
}
