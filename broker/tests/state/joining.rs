//! Joining, and the removal of members.

use super::*;

#[test]
fn joining_is_refused_with_a_reason() {
    let mut log = Log::busy();
    log.done(create(9, "south"));
    log.done(create(10, "west"));
    log.done(create(11, "old"));
    let with = |change: fn(&mut Description)| {
        let mut command = join(9, "south");
        if let Command::Join(join) = &mut command {
            change(&mut join.description);
        }
        command
    };
    let mut wrong_secret = join(9, "south");
    if let Command::Join(join) = &mut wrong_secret {
        join.hash[0] ^= 1;
    }
    let mut other_key = join(1, "west");
    if let Command::Join(join) = &mut other_key {
        join.issued = issued(77, 1);
    }
    let create_with = |ttl_ms| Command::CreateToken {
        id: token(50),
        hash: hash(50),
        cluster: cluster("x"),
        ttl_ms,
        creator: None,
    };
    let table = [
        (join(99, "south"), "is unknown to this clusterset"),
        (wrong_secret, "does not match: its secret is wrong"),
        (join(9, "other"), "was made for cluster south, not for other"),
        (other_key, "has been used; a token joins once"),
        (join(10, "west"), "cluster west is a member already"),
        (
            with(|d| d.unix_ms -= 1_201_000),
            "1201 s behind the broker's; set it by NTP",
        ),
        (with(|d| d.unix_ms += 1_201_000), "1201 s ahead of the broker's"),
        (
            with(|d| d.gateways = vec![([127, 0, 0, 1], 1).into(); 17]),
            "advertises 17 gateways",
        ),
        (create_with(0), "a join token lives 1 s to 604800 s, not 0 ms"),
        (create_with(u64::MAX), "a join token lives 1 s to 604800 s"),
        (
            Command::CreateToken {
                id: token(9),
                hash: hash(8),
                cluster: cluster("x"),
                ttl_ms: 5_000,
                creator: None,
            },
            "exists already with another secret",
        ),
        (
            Command::RevokeToken { id: token(98) },
            "is unknown to this clusterset",
        ),
        (
            Command::Evict {
                cluster: cluster("nobody"),
            },
            "cluster nobody is not a member",
        ),
        (
            Command::Renew {
                cluster: cluster("nobody"),
                joined: 0,
                issued: issued(5, 1),
            },
            "cluster nobody is not a member",
        ),
        (open("nobody", 0), "cluster nobody is not a member"),
    ];
    for (command, reason) in table {
        let refusal = log.refused(command).to_string();
        assert!(
            refusal.contains(reason),
            "{refusal:?} does not contain {reason:?}"
        );
    }
    log.now += 60_500;
    let expired = log.refused(join(11, "old")).to_string();
    assert!(expired.contains("expired 0 s ago"), "{expired}");
    assert!(
        Log::empty()
            .decide(Command::Tick)
            .unwrap_err()
            .to_string()
            .contains("does not exist yet")
    );
    let again = Command::CreateClusterset {
        clusterset: Label::parse("demo").unwrap(),
        trust_domain: TrustDomain::parse("demo-aaaa2222").unwrap(),
        root: root(1),
        broker: 1,
        addresses: addresses(1),
    };
    assert_eq!(log.refused(again), Refusal::ClustersetExists);
}

#[test]
fn commands_over_a_limit_are_refused() {
    let mut log = Log::with_clusterset();
    for at in 0..limits::TOKENS_MAX {
        let id = TokenId::from_bytes((at as u64).to_be_bytes());
        log.done(Command::CreateToken {
            id,
            hash: [0; 32],
            cluster: cluster("x"),
            ttl_ms: 60_000,
            creator: None,
        });
    }
    assert_eq!(log.refused(create(250, "y")), Refusal::TooManyTokens);
    log.now += 60_000;
    log.done(create(250, "y"));

    let mut log = Log::busy();
    let reserve = |clusters: &[&str]| Command::Reserve {
        namespace: Namespace::parse("x").unwrap(),
        clusters: Some(clusters.iter().map(|id| cluster(id)).collect()),
    };
    assert!(matches!(log.refused(reserve(&[])), Refusal::EmptyReservation(_)));
    let many = Command::Upsert {
        epoch: 1,
        export: Box::new(export("west", "shop/big", 1_000)),
    };
    log.done(many);
    assert_eq!(log.state.endpoints, 1_003);
    let mut huge = export("west", "shop/huge", 1);
    huge.spec
        .annotations
        .insert("a".to_owned(), "x".repeat(limits::EXPORT_MAX_BYTES));
    let refusal = log.refused(Command::Upsert {
        epoch: 1,
        export: Box::new(huge),
    });
    assert!(matches!(refusal, Refusal::ExportTooLarge { .. }));
    log.state.endpoints = limits::ENDPOINTS_MAX;
    let refusal = log.refused(upsert("west", "shop/more", 1));
    assert!(refusal.to_string().contains("to 250001 endpoints"), "{refusal}");
    log.state.endpoints = 0;
    log.state.bytes = limits::EXPORTS_MAX_BYTES;
    let refusal = log.refused(upsert("west", "shop/more", 1));
    assert!(matches!(refusal, Refusal::TooManyBytes { .. }), "{refusal}");
    for byte in 10..=limits::KEYS_MAX as u8 + 8 {
        log.done(Command::Renew {
            cluster: cluster("west"),
            joined: 0,
            issued: issued(byte, 1),
        });
    }
    let refusal = log
        .decide(Command::Renew {
            cluster: cluster("west"),
            joined: 0,
            issued: issued(200, 1),
        })
        .unwrap_err();
    assert!(matches!(refusal, Refusal::TooManyKeys(_)), "{refusal}");
}

#[test]
fn a_replaced_member_cannot_renew_its_certificate() {
    let mut log = Log::busy();
    let joined = log.state.members[&cluster("west")].joined;
    let renew = |byte, joined| Command::Renew {
        cluster: cluster("west"),
        joined,
        issued: issued(byte, 1),
    };
    log.done(renew(40, joined));
    log.done(create(60, "west"));
    log.done(replace(join(60, "west")));
    // A renewal that was requested before the new member joined is applied afterwards.
    assert_eq!(
        log.refused(renew(41, joined)),
        Refusal::NotAMember(cluster("west"))
    );
    log.done(renew(41, log.state.members[&cluster("west")].joined));
}

#[test]
fn members_are_accepted_after_a_leaders_clock_was_ahead() {
    let mut log = Log::busy();
    log.now += 2 * 3_600_000;
    log.done(Command::Tick);
    log.now -= 2 * 3_600_000;
    log.done(open("west", 0));
}

#[test]
fn an_expired_token_stays_expired_when_the_clock_is_corrected() {
    let mut log = Log::with_clusterset();
    log.done(create(1, "west"));
    log.now = log.state.next_expiry_ms().unwrap();
    log.done(create(2, "east"));

    log.now = NOW;
    log.done(Command::CorrectClock { to_ms: NOW });
    assert_eq!(log.state.clock_ms, NOW);
    assert!(matches!(log.refused(join(1, "west")), Refusal::TokenExpired(..)));
    log.done(join(2, "east"));
}

#[test]
fn a_removed_member_loses_its_exports_and_its_keys_are_denied() {
    let mut log = Log::busy();
    log.done(Command::SetGrant {
        key: service("shop/cart"),
        exporter: cluster("west"),
        importers: Some([cluster("east")].into()),
    });
    log.done(Command::Renew {
        cluster: cluster("west"),
        joined: 0,
        issued: issued(30, 1),
    });
    assert_eq!(
        log.done(Command::Evict {
            cluster: cluster("west")
        }),
        Reply::Removed { exports: 1 }
    );
    let denied: Vec<_> = log
        .state
        .trust
        .as_ref()
        .unwrap()
        .denied
        .iter()
        .map(|d| d.key.as_bytes()[0])
        .collect();
    assert_eq!(denied, [1, 30]);
    assert_eq!(log.state.trust.as_ref().unwrap().revision, log.index);
    let grant = (service("shop/cart"), cluster("west"));
    assert_eq!(
        log.state.grants.by_export.get(&grant),
        Some(&[cluster("east")].into()),
        "a cluster that joins again keeps its restrictions"
    );
    log.done(Command::SetGrant {
        key: grant.0,
        exporter: grant.1,
        importers: None,
    });
    assert!(log.state.grants.by_export.is_empty(), "it can be cleared");
    log.done(create(60, "west"));
    let mut same_key = join(60, "west");
    if let Command::Join(join) = &mut same_key {
        join.issued = issued(30, 1);
    }
    assert_eq!(log.refused(same_key), Refusal::KeyDenied);
    log.done(replace(join(60, "west")));
    log.now += MONTH + CLOCK_SKEW_MAX.as_millis() as u64 - 1;
    log.done(Command::Tick);
    assert_eq!(
        log.state.trust.as_ref().unwrap().denied.len(),
        2,
        "a verifier with a slow clock still accepts them"
    );
    log.now += 1;
    log.done(Command::Tick);
    assert!(
        log.state.trust.as_ref().unwrap().denied.is_empty(),
        "expired intermediates need no denial"
    );
}

#[test]
fn a_replaced_member_is_superseded_and_its_keys_are_denied() {
    let mut log = Log::busy();
    log.done(create(61, "west"));
    log.done(replace(join(61, "west")));
    assert!(matches!(
        log.refused(upsert("west", "shop/cart", 1)),
        Refusal::Superseded { .. }
    ));
    assert_eq!(log.state.trust.as_ref().unwrap().denied.len(), 1);
    assert!(
        log.state
            .export(&service("shop/cart"), &cluster("west"))
            .is_some(),
        "its exports are kept until it publishes a new full state"
    );
    assert_eq!(log.done(open("west", 0)), Reply::Granted { epoch: 3 });
}
