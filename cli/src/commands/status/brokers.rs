//! The findings about single brokers that answer: their links, disks, clocks and profiles.

use tombolo_broker::Profile;
use tombolo_wire::v1;

use super::Group;
use crate::finding::Finding;
use crate::output::format_duration;

/// A write to the log that has taken this long hangs, milliseconds.
const HANGS_AFTER_MS: u64 = 5_000;

/// A leader corrects the replicated clock at once, unless it cannot write. A smaller difference does no harm, milliseconds.
const CLOCK_AHEAD_MAX_MS: u64 = 5_000;

/// The findings for the `replies` of all brokers that answer.
pub(super) fn findings(group: &Group, replies: &[v1::GroupStatusReply]) -> Vec<Finding> {
    let leader = group.leader.filter(|_| group.quorum);
    let leaders_reply = replies.iter().find(|reply| Some(reply.answered_by) == leader);
    let leaders_health = leaders_reply.and_then(|reply| reply.health.as_ref());

    let mut findings = Vec::from_iter(leaders_health.and_then(clock_ahead));
    for reply in replies {
        let mut warnings = Vec::from_iter(leader.and_then(|leader| lost_leader(reply, leader)));
        if let Some(health) = &reply.health {
            warnings.extend(new_address(health));
            warnings.extend(hanging_disk(health));
            warnings.extend(too_slow(health));
            warnings.extend(leaders_health.and_then(|leaders| other_profile(health, leaders)));
        }

        let about = format!("broker {}", reply.answered_by);
        let finding = |(message, advice): Warning| Finding::warning(about.as_str(), message, advice);
        findings.extend(warnings.into_iter().map(finding));
    }
    findings
}

/// What the work of both brokers may add to a measured round trip.
const CALL_WORK: std::time::Duration = std::time::Duration::from_millis(5);

/// A message and its advice.
type Warning = (String, &'static str);

fn lost_leader(reply: &v1::GroupStatusReply, leader: u64) -> Option<Warning> {
    let health = reply.health.clone().unwrap_or_default();
    let network = "check the network between both brokers, and their peer ports";

    if reply.leader != leader || health.misses_leader {
        Some((format!("does not follow the leader, broker {leader}"), network))
    } else if health.cannot_dial_leader {
        Some((format!("cannot connect to the leader, broker {leader}"), network))
    } else if health.is_behind {
        Some((
            "is behind the leader's log".to_owned(),
            "stop no other broker until it has caught up",
        ))
    } else {
        None
    }
}

fn new_address(health: &v1::BrokerHealth) -> Option<Warning> {
    let api = &health.unrecorded_api_address;
    (!api.is_empty()).then(|| {
        (
            format!("has moved to {api}, but members look for it at its old address"),
            "give it the old address again, or run `tombolo broker set-address`; a member that reaches no broker also needs the new one in its `brokers`",
        )
    })
}

fn hanging_disk(health: &v1::BrokerHealth) -> Option<Warning> {
    let message = format!(
        "its disk has not finished a write for {}",
        format_duration(health.current_write_ms)
    );
    (health.current_write_ms >= HANGS_AFTER_MS).then_some((message, "check the disk of its data_dir"))
}

/// A round trip may take half a heartbeat, and a write a whole one.
fn too_slow(health: &v1::BrokerHealth) -> Vec<Warning> {
    let profiles = [
        (
            Profile::Lan,
            "set `profile = \"wan\"` on all brokers, in Kubernetes with `tombolo install broker --profile wan`",
        ),
        (Profile::Wan, "give the brokers a faster network or faster disks"),
    ];
    let Some((profile, advice)) = profiles
        .into_iter()
        .find(|(profile, _)| profile.as_str() == health.profile)
    else {
        return Vec::new();
    };

    let timing = profile.timing();
    let round_trip = timing.round_trip + CALL_WORK;
    let times = [
        ("a round trip to the leader", health.round_trip_ms, round_trip),
        ("a write to its disk", health.write_ms, timing.heartbeat),
    ];
    let slow = times
        .into_iter()
        .filter(|(_, ms, most)| u128::from(*ms) > most.as_millis());

    slow.map(|(what, ms, _)| {
        let time = format_duration(ms);
        (
            format!(
                "{what} takes {time}, too long for the profile {}",
                profile.as_str()
            ),
            advice,
        )
    })
    .collect()
}

fn other_profile(health: &v1::BrokerHealth, leaders: &v1::BrokerHealth) -> Option<Warning> {
    let message = format!(
        "has the profile {}, but the leader has {}",
        health.profile, leaders.profile
    );
    (health.profile != leaders.profile).then_some((
        message,
        "set the same `profile` in each broker.toml, and restart the broker",
    ))
}

fn clock_ahead(leaders: &v1::BrokerHealth) -> Option<Finding> {
    (leaders.clock_ahead_ms > CLOCK_AHEAD_MAX_MS).then(|| {
        let ahead = format_duration(leaders.clock_ahead_ms);
        Finding::problem(
            "the brokers",
            format!("their replicated clock is {ahead} ahead, so tokens, drains and drills last longer"),
            "the leader corrects it with its next write; see the leader's log",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::group;
    use super::super::tests::reply;
    use super::*;

    /// The findings after `change` of broker `id`, in a group that broker 1 leads.
    fn after(id: usize, change: fn(&mut v1::BrokerHealth)) -> Vec<String> {
        let mut replies = [1, 2, 3].map(|id| reply(id, 1));
        for reply in &mut replies {
            reply.health.get_or_insert_default().profile = "lan".to_owned();
        }
        change(replies[id - 1].health.get_or_insert_default());

        let findings = findings(&group(&replies).0.unwrap(), &replies);
        Vec::from_iter(
            findings
                .iter()
                .map(|finding| format!("{}: {}", finding.about, finding.message)),
        )
    }

    #[test]
    fn each_fault_names_its_broker() {
        assert_eq!(after(2, |health| health.round_trip_ms = 22), [""; 0]);

        let table = [
            (
                after(2, |health| health.misses_leader = true),
                "broker 2: does not follow the leader, broker 1",
            ),
            (
                after(3, |health| health.cannot_dial_leader = true),
                "broker 3: cannot connect to the leader",
            ),
            (after(2, |health| health.is_behind = true), "broker 2: is behind"),
            (
                after(1, |health| health.unrecorded_api_address = "10.0.0.9:7400".into()),
                "broker 1: has moved to 10.0.0.9:7400",
            ),
            (
                after(2, |health| health.round_trip_ms = 110),
                "broker 2: a round trip to the leader takes 110ms",
            ),
            (
                after(1, |health| health.write_ms = 300),
                "broker 1: a write to its disk takes 300ms",
            ),
            (
                after(1, |health| health.current_write_ms = 9_000),
                "broker 1: its disk has not finished",
            ),
            (
                after(3, |health| health.profile = "wan".into()),
                "broker 3: has the profile wan",
            ),
            (
                after(1, |health| health.clock_ahead_ms = 600_000),
                "the brokers: their replicated clock is 10m",
            ),
        ];
        for (found, expected) in table {
            assert!(
                matches!(found.as_slice(), [one] if one.starts_with(expected)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_leader_with_a_quorum_is_believed_before_a_candidate_with_a_higher_term() {
        let candidate = v1::GroupStatusReply {
            term: 9,
            ..reply(2, 0)
        };
        let replies = [reply(1, 1), candidate, reply(3, 1)];
        let group = group(&replies).0.unwrap();

        assert_eq!((group.leader, group.quorum), (Some(1), true));
        assert_eq!(
            Vec::from_iter(
                findings(&group, &replies)
                    .into_iter()
                    .map(|finding| finding.about)
            ),
            ["broker 2"]
        );
    }
}
