//! Joining and leaving, leaf certificates and root rotation.

use super::*;

#[tokio::test]
async fn leaf_certificates_are_issued_only_for_this_cluster() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| snapshot.fresh).await;
    let (key, csr) = tombolo_trust::new_key_and_csr().unwrap();
    let request_leaf = |subject: &str| {
        let request = v1::IssueLeafRequest {
            subject: subject.to_owned(),
            csr: csr.to_vec().into(),
            token: String::new(),
        };
        let mut client = site.client();
        async move { client.issue_leaf(request).await.map(tonic::Response::into_inner) }
    };
    for subject in ["role/gateway", "role/dns", "role/sidecar", "ns/shop/sa/client"] {
        let reply = request_leaf(subject).await.unwrap();
        let chain: Vec<_> = reply
            .chain
            .iter()
            .map(|cert| tombolo_trust::CertificateDer::from(cert.to_vec()))
            .collect();
        let identity = tombolo_trust::Identity::new(chain, &key).unwrap();
        assert!(
            identity
                .id()
                .to_string()
                .ends_with(&format!("/cluster/west/{subject}")),
            "{}",
            identity.id()
        );
        assert_eq!(reply.trust.unwrap().roots.len(), 1);
    }
    for subject in [
        "role/agent",
        "role/king",
        "",
        "../east/role/gateway",
        "role/gateway/../../east",
        "broker/1",
        "ns/shop",
    ] {
        let status = request_leaf(subject).await.unwrap_err();
        assert!(
            matches!(
                status.code(),
                tonic::Code::InvalidArgument | tonic::Code::PermissionDenied
            ),
            "{subject}: {status}"
        );
    }
    let mut client = site.client();
    let invalid = v1::IssueLeafRequest {
        subject: "role/dns".into(),
        csr: vec![7; 99].into(),
        token: String::new(),
    };
    assert!(
        client
            .issue_leaf(invalid)
            .await
            .unwrap_err()
            .message()
            .contains("signing request")
    );
    site.stop().await;
}

#[tokio::test]
async fn failed_join_explains_why_and_writes_nothing() {
    let broker = FakeBroker::start();
    let other = FakeBroker::start();
    let site = Site::new("west");
    let token = broker.token("west", 1);
    let unreachable: SocketAddr = "127.0.0.1:1".parse().unwrap();
    let text = |result: Result<tombolo_discovery::JoinResult, JoinError>| result.unwrap_err().to_string();

    assert!(text(site.join("tmb1.nonsense", broker.address()).await).starts_with("the token cannot be used"));
    let foreign = text(site.join(&broker.token("east", 2), broker.address()).await);
    assert!(
        foreign.contains("the token is for cluster east, but the configuration says west"),
        "{foreign}"
    );
    let unreached = text(site.join(&token, unreachable).await);
    assert!(
        unreached.contains("no broker could be reached:\n  127.0.0.1:1: cannot connect"),
        "{unreached}"
    );
    let elsewhere = text(site.join(&token, other.address()).await);
    assert!(
        elsewhere.contains("does not belong to the clusterset of this token")
            && elsewhere.contains("check the broker's address and the token"),
        "{elsewhere}"
    );
    assert!(
        !site.config.site.data_dir.join("identity").exists(),
        "nothing was written"
    );

    let joined = site.join(&token, broker.address()).await.unwrap();
    assert_eq!(joined.brokers, [broker.address().to_string()]);
    assert!(matches!(
        site.join(&token, broker.address()).await,
        Err(JoinError::AlreadyJoined { .. })
    ));
    let again = Site::new("west");
    let used = again.join(&token, broker.address()).await;
    assert!(matches!(used, Err(JoinError::TokenRefused { .. })), "{used:?}");
    assert!(!again.dir.path().join("data/identity/cert.pem").exists());

    tombolo_discovery::leave(&site.config, &Seams::host())
        .await
        .unwrap();
    assert!(!Path::new(&joined.identity).join("key.pem").exists());
}

#[tokio::test]
async fn join_reports_a_duplicate_id_and_a_wrong_clock() {
    let broker = FakeBroker::start();
    let taken = Site::new("taken");
    let duplicate = taken.join(&broker.token("taken", 1), broker.address()).await;
    assert!(
        matches!(&duplicate, Err(JoinError::DuplicateId { .. })),
        "{duplicate:?}"
    );
    let file = |name: &str| taken.config.site.data_dir.join("identity").join(name);
    let first = std::fs::read_to_string(file("asked.pem")).unwrap();
    let duplicate = taken.join(&broker.token("taken", 2), broker.address()).await;
    assert!(duplicate.is_err(), "{duplicate:?}");
    let asked = std::fs::read_to_string(file("asked.pem")).unwrap();
    let key = |asked: &str| asked.split_once('\n').unwrap().1.to_owned();
    assert_ne!(key(&first), key(&asked), "each token needs its own key");
    let replacing = JoinArgs {
        replace: true,
        ..taken.args(&broker.token("taken", 2), broker.address())
    };
    assert_eq!(
        join(replacing, &Seams::host()).await.unwrap().cluster,
        cluster("taken")
    );

    assert_eq!(
        std::fs::read_to_string(file("key.pem")).unwrap(),
        key(&asked),
        "a second attempt with the same token uses the same key"
    );
    assert!(!file("asked.pem").exists());

    let late = Site::new("late");
    let clock = ManualClock::new(Instant::now(), SystemTime::now() - Duration::from_secs(3_600));
    let seams = Seams {
        clock: Arc::new(clock),
        ..Seams::host()
    };
    let skewed = join(late.args(&broker.token("late", 3), broker.address()), &seams).await;
    assert!(matches!(&skewed, Err(JoinError::ClockSkew { .. })), "{skewed:?}");
}

#[tokio::test]
async fn root_rotation_waits_for_certificates_of_the_old_root() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| snapshot.fresh).await;
    let issue = || {
        let (_, csr) = tombolo_trust::new_key_and_csr().unwrap();
        let request = v1::IssueLeafRequest {
            subject: "role/gateway".to_owned(),
            csr: csr.to_vec().into(),
            token: String::new(),
        };
        let mut client = site.client();
        async move { client.issue_leaf(request).await.unwrap().into_inner() }
    };
    let before = issue().await;
    eventually("the first bundle is acknowledged", || {
        broker.core.last_ack() == (1, String::new())
    })
    .await;
    broker.core.refuse_renewals(2);
    broker.core.rotate();
    eventually("the gateway still uses a certificate of the old root", || {
        let (revision, lagging) = broker.core.last_ack();
        revision == 2 && lagging.contains("still used by") && lagging.contains("role/gateway")
    })
    .await;
    let requests = broker.core.renew_requests();
    assert_eq!(requests.len(), 3, "two were refused");
    assert!(
        requests.iter().all(|request| *request == requests[0]),
        "all attempts of one renewal use the same key"
    );
    let after = issue().await;
    assert_ne!(before.chain[1], after.chain[1], "a new intermediate");
    assert_eq!(after.trust.unwrap().roots.len(), 2);
    eventually("no certificate of the old root is in use", || {
        broker.core.last_ack() == (2, String::new())
    })
    .await;
    site.stop().await;
    site.start();
    wait_for_snapshot(
        &site.feed(),
        "the renewed identity is used after a restart",
        |snapshot| snapshot.roots.len() == 2,
    )
    .await;
    site.stop().await;
}

#[tokio::test]
async fn a_clone_of_a_machine_neither_starts_nor_leaves() {
    let broker = FakeBroker::start();
    let site = Site::joined("west", &broker).await;
    let tie = site.config.site.data_dir.join("identity/machine-id");

    let own_id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    if own_id.trim().len() != 32 {
        assert!(!tie.exists(), "a machine without an id ties nothing");
        return;
    }
    assert_eq!(std::fs::read_to_string(&tie).unwrap().trim(), own_id.trim());
    std::fs::write(&tie, "0123456789abcdef0123456789abcdef").unwrap();

    let shutdown = Shutdown::new(Duration::ZERO);
    let agent = tombolo_discovery::run(site.config.clone(), site.source(), Seams::host(), shutdown);
    let started = timeout(WAIT, agent).await.expect("the agent ends");
    let left = tombolo_discovery::leave(&site.config, &Seams::host()).await;

    for refusal in [started.unwrap_err().to_string(), left.unwrap_err().to_string()] {
        assert!(refusal.contains("another /etc/machine-id"), "{refusal}");
    }
}
