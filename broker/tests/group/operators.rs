//! Operators with their own identities: those that can only read, and revoked ones.

use std::net::SocketAddr;

use tokio::time::timeout;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::{CertificateDer, new_key_and_csr};
use tombolo_wire::v1;
use tombolo_wire::v1::rotate_root_request::Step;
use tombolo_wire::v1::sync_client::SyncClient;
use tonic::{Code, Status};

use crate::harness::{Operator, TIMEOUT, eventually, single};

async fn create(by: &Operator, api: SocketAddr, name: &str) -> Result<Operator, Status> {
    let (key, csr) = new_key_and_csr().unwrap();
    let request = v1::CreateOperatorRequest {
        name: name.to_owned(),
        csr: csr.to_vec().into(),
    };
    let issued = by.at(api).create_operator(request).await?.into_inner();
    Ok(by.with_identity(CertificateDer::from(issued.certificate.to_vec()), &key))
}

/// The code with which a certificate for `subject` is refused.
async fn issue(by: &Operator, api: SocketAddr, subject: &str) -> Option<Code> {
    let request = v1::IssueCertificateRequest {
        subject: subject.to_owned(),
        csr: new_key_and_csr().unwrap().1.to_vec().into(),
    };
    code(by.at(api).issue_certificate(request).await)
}

fn code<T>(answer: Result<T, Status>) -> Option<Code> {
    answer.err().map(|status| status.code())
}

#[tokio::test]
async fn a_read_only_operator_changes_nothing() {
    check_read_only("kim.read-only", [Code::PermissionDenied; 3]).await;
}

#[tokio::test]
async fn an_operator_for_drills_changes_nothing_else() {
    check_read_only(
        "kim.drills.read-only",
        [Code::InvalidArgument, Code::InvalidArgument, Code::NotFound],
    )
    .await;
}

#[tokio::test]
async fn the_operator_for_drills_on_a_brokers_disk_cannot_force_one() {
    let broker = single().await;
    let config = &broker.node.config;
    let folder = IdentityDir::new(config.drill_operator_path());
    let (chain, key) = eventually(|| async { folder.load_chain_and_key().ok() }).await;
    let mut client = broker
        .operator
        .with_identity(chain[0].clone(), &key)
        .at(config.api);

    let mut start = async |force, real| {
        let drill = v1::Drill {
            kind: v1::DrillKind::GatewayKill.into(),
            target: "west".to_owned(),
            from: "east".to_owned(),
            service: Some(v1::ServiceKey {
                namespace: "shop".to_owned(),
                name: "cart".to_owned(),
            }),
            rate_per_second: 10,
            duration_ms: 1_000,
            real,
            ..Default::default()
        };
        let request = v1::StartDrillRequest {
            drill: Some(drill),
            force,
            is_scheduled: true,
        };
        client
            .start_drill(request)
            .await
            .unwrap_err()
            .message()
            .contains("cannot use --force")
    };

    let is_denied = [
        start(false, false).await,
        start(true, false).await,
        start(false, true).await,
    ];
    assert_eq!(is_denied, [false, true, true]);
    broker.node.stop().await;
}

/// `of_drills` are the answers to empty requests that start, record and stop a drill.
async fn check_read_only(name: &str, of_drills: [Code; 3]) {
    let broker = single().await;
    let api = broker.node.config.api;
    let reader = create(&broker.operator, api, name).await.unwrap();
    let mut client = reader.at(api);
    let allowed = [
        code(client.group_status(v1::GroupStatusRequest {}).await),
        code(client.list_tokens(v1::ListTokensRequest {}).await),
        code(client.list_operators(v1::ListOperatorsRequest {}).await),
        code(client.view(v1::ViewRequest::default()).await),
        code(client.rotate_root(v1::RotateRootRequest::default()).await),
        code(client.external_trust(v1::ExternalTrustRequest {}).await),
        issue(&reader, api, &format!("operator/{name}")).await,
        code(client.drill_history(v1::DrillHistoryRequest::default()).await),
        code(client.get_settings(v1::GetSettingsRequest {}).await),
        code(
            client
                .apply(v1::ApplyRequest {
                    dry_run: true,
                    ..Default::default()
                })
                .await,
        ),
    ];
    assert_eq!(allowed, [None; 10]);
    let stage = v1::RotateRootRequest {
        step: Step::Stage.into(),
        force: false,
    };
    let refused = [
        code(client.create_token(v1::CreateTokenRequest::default()).await),
        code(client.revoke_token(v1::RevokeTokenRequest::default()).await),
        code(client.evict(v1::EvictRequest::default()).await),
        code(client.set_grant(v1::SetGrantRequest::default()).await),
        code(client.set_reservation(v1::SetReservationRequest::default()).await),
        code(client.apply(v1::ApplyRequest::default()).await),
        code(client.add_broker(v1::AddBrokerRequest::default()).await),
        code(client.remove_broker(v1::RemoveBrokerRequest::default()).await),
        code(client.backup(v1::BackupRequest::default()).await),
        code(client.rotate_root(stage).await),
        code(client.request_chain(v1::RequestChainRequest {}).await),
        code(client.install_chain(v1::InstallChainRequest::default()).await),
        code(client.uninstall_chains(v1::UninstallChainsRequest {}).await),
        code(client.add_domain(v1::AddDomainRequest::default()).await),
        code(client.remove_domain(v1::RemoveDomainRequest::default()).await),
        code(client.start_drain(v1::StartDrainRequest::default()).await),
        code(client.set_cluster(v1::SetClusterRequest::default()).await),
        code(client.set_confinement(v1::Confinement::default()).await),
        code(client.revoke_operator(v1::RevokeOperatorRequest::default()).await),
        code(create(&reader, api, "kim").await),
        issue(&reader, api, "operator/kim").await,
        issue(&reader, api, "broker/2").await,
    ];
    assert_eq!(refused, [Some(Code::PermissionDenied); 22]);

    let drills = [
        code(client.start_drill(v1::StartDrillRequest::default()).await),
        code(client.record_drill(v1::RecordDrillRequest::default()).await),
        code(client.stop_drill(v1::StopDrillRequest::default()).await),
    ];
    assert_eq!(drills, of_drills.map(Some));
    broker.node.stop().await;
}

#[tokio::test]
async fn a_revoked_operator_is_refused_and_cannot_hide_behind_another_name() {
    let broker = single().await;
    let admin = &broker.operator;
    let api = broker.node.config.api;
    let kim = create(admin, api, "kim").await.unwrap();
    let for_others = [
        issue(&kim, api, "operator/admin").await,
        issue(admin, api, "operator/kim").await,
        issue(admin, api, "operator/second").await,
    ];
    assert_eq!(for_others, [Some(Code::PermissionDenied); 3]);
    create(admin, api, "second").await.unwrap();
    let mut connected = admin.at(api);
    let request = v1::WatchRequest {
        protocol_version: 1,
        ..Default::default()
    };
    let mut watch = SyncClient::new(admin.channel(api))
        .watch(request)
        .await
        .unwrap()
        .into_inner();

    let revoke = || v1::RevokeOperatorRequest {
        name: "admin".to_owned(),
    };
    assert_eq!(
        code(connected.revoke_operator(revoke()).await),
        Some(Code::InvalidArgument)
    );
    kim.at(api).revoke_operator(revoke()).await.unwrap();
    let refused = [
        code(connected.group_status(v1::GroupStatusRequest {}).await),
        issue(admin, api, "operator/admin").await,
    ];
    assert_eq!(refused, [Some(Code::PermissionDenied); 2]);
    let until_it_ends = async {
        loop {
            if let Err(ended) = watch.message().await {
                return ended.code();
            }
        }
    };
    assert_eq!(
        timeout(TIMEOUT, until_it_ends).await.unwrap(),
        Code::PermissionDenied
    );
    let listed = kim
        .at(api)
        .list_operators(v1::ListOperatorsRequest {})
        .await
        .unwrap()
        .into_inner();
    let listed: Vec<_> = listed
        .operators
        .iter()
        .map(|one| (one.name.as_str(), one.revoked))
        .collect();
    assert_eq!(listed, [("admin", true), ("kim", false), ("second", false)]);
    broker.node.stop().await;
}
