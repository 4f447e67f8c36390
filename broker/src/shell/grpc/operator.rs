//! The Operator service, for operators and their tools.

mod chains;
mod domains;
mod drill_history;
mod operators;
mod root;
mod settings;
mod steering;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::operations::drill::history::Starter;
use tombolo_clusterset::{Drill, DrillId, Namespace};
use tombolo_daemon::address::DnsName;
use tombolo_trust::token::MINT_RANDOM_LEN;
use tombolo_trust::{JoinToken, TokenId};
use tombolo_wire::convert::service_key;
use tombolo_wire::v1;
use tombolo_wire::v1::operator_server::Operator;
use tonic::{Request, Response, Status};

use super::watch::full_state;
use super::{Broker, administrator, authority_status, cluster_id, drill_operator, invalid, operator};
use crate::command::{BrokerAddresses, Command, Reply};
use crate::limits::CHUNK_BYTES;
use crate::shell::authority::random;
use crate::shell::restore;
use crate::stored::encode_state;

/// Longest wait for a drill report in one call. Clients that want to wait longer call again.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(15);

/// Back-up chunks that are buffered for the connection.
const CHUNKS_AHEAD: usize = 4;

/// The Operator service.
#[derive(Debug, Clone)]
pub struct OperatorService {
    broker: Arc<Broker>,
}

type Chunks = ReceiverStream<Result<v1::BackupChunk, Status>>;

impl OperatorService {
    /// Uses the data of `broker`.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    async fn catch_up(&self) -> Result<(), Status> {
        self.broker.catch_up().await
    }
}

#[tonic::async_trait]
impl Operator for OperatorService {
    type BackupStream = Chunks;
    type ViewStream = super::watch::Events;

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenReply>, Status> {
        let name = administrator(&self.broker, &request).await?;
        let request = request.into_inner();
        let cluster = cluster_id("cluster", &request.cluster)?;
        let trust = self.broker.trust()?;
        let random = random::<MINT_RANDOM_LEN>().map_err(authority_status)?;
        let token = JoinToken::mint(random, trust.trust_domain, trust.signing.key, cluster.clone());
        let hash = *token.secret_hash().as_bytes();
        let id = token.id();
        let command = |creator| Command::CreateToken {
            id,
            hash,
            cluster: cluster.clone(),
            ttl_ms: request.ttl_ms,
            creator,
        };
        // While the group upgrades, the token is like one that its older brokers would create.
        let created = self
            .broker
            .decide_if_readable(command(Some(name.clone())))
            .await?;
        if created.is_none() {
            self.broker.decide(command(None)).await?;
        }
        tracing::info!(operator = %name, %cluster, token = %id, "join token created");
        let expires_unix_ms = self
            .broker
            .read(|state| state.tokens.get(&id).map_or(0, |token| token.expires_ms));
        Ok(Response::new(v1::CreateTokenReply {
            token: token.to_text(),
            token_id: id.to_string(),
            expires_unix_ms,
        }))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensReply>, Status> {
        operator(&self.broker, &request)?;
        self.catch_up().await?;
        let tokens = self.broker.read(|state| {
            let info = |(id, token): (&TokenId, &crate::state::TokenRecord)| v1::TokenInfo {
                token_id: id.to_string(),
                cluster: token.cluster.to_string(),
                expires_unix_ms: token.expires_ms,
                used: token.used_by.is_some(),
                creator: token
                    .creator
                    .as_ref()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
            };
            state.tokens.iter().map(info).collect()
        });
        Ok(Response::new(v1::ListTokensReply { tokens }))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let id = TokenId::parse(&request.get_ref().token_id).ok_or_else(|| {
            Status::invalid_argument("field token_id: not 16 hexadecimal digits; see `tombolo token list`")
        })?;
        let committed = self.broker.commit(Command::RevokeToken { id }).await?;
        tracing::info!(operator = %by, token = %id, "join token revoked");
        Ok(Response::new(committed))
    }

    async fn evict(&self, request: Request<v1::EvictRequest>) -> Result<Response<v1::EvictReply>, Status> {
        let name = administrator(&self.broker, &request).await?;
        let cluster = cluster_id("cluster", &request.get_ref().cluster)?;
        let (reply, log_index) = self
            .broker
            .decide(Command::Evict {
                cluster: cluster.clone(),
            })
            .await?;
        self.broker
            .settle([Restriction::MemberRemoval(cluster.clone())])
            .await?;

        let Reply::Removed {
            exports: exports_removed,
        } = reply
        else {
            tracing::info!(operator = %name, %cluster, "settings of a cluster deleted");
            return Ok(Response::new(v1::EvictReply {
                log_index,
                exports_removed: 0,
                has_deleted_settings: true,
            }));
        };

        tracing::warn!(operator = %name, %cluster, exports_removed, "cluster evicted");
        Ok(Response::new(v1::EvictReply {
            log_index,
            exports_removed,
            has_deleted_settings: false,
        }))
    }

    async fn set_grant(
        &self,
        request: Request<v1::SetGrantRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let request = request.into_inner();
        let key = service_key("key", request.key.as_ref()).map_err(invalid)?;
        let exporter = cluster_id("exporter", &request.exporter)?;
        let importers = clusters("importers", &request.importers)?;
        let importers = (!request.clear).then_some(importers);
        let command = Command::SetGrant {
            key: key.clone(),
            exporter: exporter.clone(),
            importers: importers.clone(),
        };
        let committed = self.broker.commit(command).await?;
        self.broker
            .settle([Restriction::Grant(key.clone(), exporter)])
            .await?;
        tracing::info!(operator = %by, service = %key, exporter = request.exporter, ?importers, "grant changed");
        Ok(Response::new(committed))
    }

    async fn set_reservation(
        &self,
        request: Request<v1::SetReservationRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let request = request.into_inner();
        let namespace = Namespace::parse(&request.namespace)
            .map_err(|error| Status::invalid_argument(format!("field namespace: {error}")))?;
        let named = clusters("clusters", &request.clusters)?;
        let clusters = (!request.clear).then_some(named);
        let command = Command::Reserve {
            namespace: namespace.clone(),
            clusters: clusters.clone(),
        };
        let committed = self.broker.commit(command).await?;
        self.broker.settle([Restriction::Reservation(namespace)]).await?;
        tracing::info!(operator = %by, namespace = request.namespace, exporters = ?clusters, "reservation changed");
        Ok(Response::new(committed))
    }

    async fn group_status(
        &self,
        request: Request<v1::GroupStatusRequest>,
    ) -> Result<Response<v1::GroupStatusReply>, Status> {
        operator(&self.broker, &request)?;
        let metrics = self.broker.group.metrics();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let leader = metrics.current_leader.unwrap_or_default();
        let matched = |id: u64| {
            let known = metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(&id).copied().flatten());
            known.map_or(0, |log_id| log_id.index)
        };
        let members_without_priorities = self.broker.problems.lock().outdated();
        let health = Some(self.broker.health());
        let quorum_age = self.broker.group.quorum_age();

        let mut problems = self.broker.problems.lock().all();
        let now = self.broker.seams.clock.now().into_std();
        problems.extend(self.broker.copies.lock().problems(now));

        let reply = self.broker.read(|state| v1::GroupStatusReply {
            answered_by: self.broker.group.id(),
            term: metrics.current_term,
            applied: state.applied,
            incarnation: state.incarnation,
            trust_domain: state
                .trust
                .as_ref()
                .map(|trust| trust.trust_domain.to_string())
                .unwrap_or_default(),
            brokers: state
                .brokers
                .active
                .iter()
                .map(|(&id, addresses)| v1::BrokerStatus {
                    id,
                    api_address: addresses.api.to_string(),
                    peer_address: addresses.peer.to_string(),
                    voter: voters.contains(&id),
                    leader: id == leader,
                    matched_log_index: matched(id),
                    dns_name: state
                        .brokers
                        .names
                        .get(&id)
                        .map(ToString::to_string)
                        .unwrap_or_default(),
                })
                .collect(),
            leader,
            millis_since_quorum_ack: quorum_age.map_or(0, crate::state::millis),
            unix_ms: self.broker.unix_ms(),
            removed: state.brokers.retired.iter().copied().collect(),
            problems,
            stores_priorities: true,
            members_without_priorities,
            health,
            voters: voters.iter().copied().collect(),
        });
        Ok(Response::new(reply))
    }

    async fn add_broker(
        &self,
        request: Request<v1::AddBrokerRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let request = request.into_inner();
        if !request.kek_proof.is_empty() && !self.broker.authority.has_key_of(&request.kek_proof) {
            return Err(Status::invalid_argument(
                "the key-encryption key is not that of this group, so the new broker could sign nothing; pass the kek file of a running broker",
            ));
        }

        let addresses = BrokerAddresses {
            api: ip_and_port("api_address", &request.api_address)?,
            peer: ip_and_port("peer_address", &request.peer_address)?,
        };
        let command = Command::AddBroker {
            id: request.id,
            addresses,
        };
        let committed = self.broker.commit(command).await?;
        tracing::info!(operator = %by, broker = request.id, api = request.api_address, "broker added");
        Ok(Response::new(committed))
    }

    async fn set_broker_address(
        &self,
        request: Request<v1::SetBrokerAddressRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let request = request.into_inner();

        let name = (!request.dns_name.is_empty()).then(|| request.dns_name.parse::<DnsName>());
        let command = Command::SetBrokerAddress {
            id: request.id,
            api: ip_and_port("api_address", &request.api_address)?,
            name: name
                .transpose()
                .map_err(|error| Status::invalid_argument(format!("field dns_name: {error}")))?,
        };
        let committed = self.broker.commit(command).await?;
        tracing::info!(operator = %by, broker = request.id, api = request.api_address, dns_name = request.dns_name, "address of a broker changed");
        Ok(Response::new(committed))
    }

    async fn remove_broker(
        &self,
        request: Request<v1::RemoveBrokerRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let id = request.get_ref().id;
        let committed = self.broker.commit(Command::RemoveBroker { id }).await?;
        tracing::info!(operator = %by, broker = id, "broker removed");
        Ok(Response::new(committed))
    }

    async fn backup(&self, request: Request<v1::BackupRequest>) -> Result<Response<Chunks>, Status> {
        let name = administrator(&self.broker, &request).await?;
        let state = self.broker.read(Clone::clone);
        let taken_unix_ms = self.broker.unix_ms();
        let disk = &self.broker.seams.disk;
        let sealing = disk.blocking(move || restore::seal_backup(taken_unix_ms, &encode_state(&state)));
        let sealed = Bytes::from(
            sealing
                .await
                .map_err(|error| Status::internal(error.to_string()))?,
        );
        tracing::info!(operator = %name, bytes = sealed.len(), "back-up taken");
        let (sender, receiver) = tokio::sync::mpsc::channel(CHUNKS_AHEAD);
        tokio::spawn(async move {
            for at in (0..sealed.len()).step_by(CHUNK_BYTES) {
                let data = sealed.slice(at..sealed.len().min(at + CHUNK_BYTES));
                // The caller has disconnected.
                if sender.send(Ok(v1::BackupChunk { data })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn rotate_root(
        &self,
        request: Request<v1::RotateRootRequest>,
    ) -> Result<Response<v1::RotateRootReply>, Status> {
        let name = if request.get_ref().step == i32::from(v1::rotate_root_request::Step::Status) {
            operator(&self.broker, &request)?
        } else {
            administrator(&self.broker, &request).await?
        };
        self.rotate(&name, request.into_inner()).await.map(Response::new)
    }

    async fn external_trust(
        &self,
        request: Request<v1::ExternalTrustRequest>,
    ) -> Result<Response<v1::ExternalTrustReply>, Status> {
        operator(&self.broker, &request)?;
        self.catch_up().await?;
        self.external().map(Response::new)
    }

    async fn request_chain(
        &self,
        request: Request<v1::RequestChainRequest>,
    ) -> Result<Response<v1::RequestChainReply>, Status> {
        administrator(&self.broker, &request).await?;
        self.chain_request().map(Response::new)
    }

    async fn install_chain(
        &self,
        request: Request<v1::InstallChainRequest>,
    ) -> Result<Response<v1::CertifiedRoot>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.install(&by, &request.get_ref().certificates)
            .await
            .map(Response::new)
    }

    async fn uninstall_chains(
        &self,
        request: Request<v1::UninstallChainsRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.uninstall(&by).await.map(Response::new)
    }

    async fn add_domain(
        &self,
        request: Request<v1::AddDomainRequest>,
    ) -> Result<Response<v1::TrustedDomain>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.trust_domain(&by, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn remove_domain(
        &self,
        request: Request<v1::RemoveDomainRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.distrust_domain(&by, &request.get_ref().domain)
            .await
            .map(Response::new)
    }

    async fn issue_certificate(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateReply>, Status> {
        let name = operator(&self.broker, &request)?;
        if request.get_ref().subject == format!("operator/{name}") {
            self.catch_up().await?;
            operator(&self.broker, &request)?;
        } else {
            administrator(&self.broker, &request).await?;
            // An operator that the brokers have not recorded could hide from `operator list`.
            if request.get_ref().subject.starts_with("operator/") {
                return Err(Status::permission_denied(
                    "an operator can renew only its own certificate; `tombolo operator create` makes a new one",
                ));
            }
        }
        self.issue(&name, &request.into_inner()).map(Response::new)
    }

    async fn create_operator(
        &self,
        request: Request<v1::CreateOperatorRequest>,
    ) -> Result<Response<v1::IssueCertificateReply>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.create(&by, request.into_inner()).await.map(Response::new)
    }

    async fn list_operators(
        &self,
        request: Request<v1::ListOperatorsRequest>,
    ) -> Result<Response<v1::ListOperatorsReply>, Status> {
        let name = operator(&self.broker, &request)?;
        self.catch_up().await?;
        self.list(name).map(Response::new)
    }

    async fn revoke_operator(
        &self,
        request: Request<v1::RevokeOperatorRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.revoke(by, &request.get_ref().name).await.map(Response::new)
    }

    async fn start_drill(
        &self,
        request: Request<v1::StartDrillRequest>,
    ) -> Result<Response<v1::StartDrillReply>, Status> {
        let name = drill_operator(&self.broker, &request).await?;
        let request = request.into_inner();
        let drill = request
            .drill
            .as_ref()
            .ok_or_else(|| Status::invalid_argument("field drill: is missing"))?;
        let mut drill = Drill::try_from(drill).map_err(invalid)?;
        if name.is_for_drills() && (request.force || drill.real) {
            return Err(Status::permission_denied(format!(
                "the operator {name} cannot use --force or --real; use the identity of another one"
            )));
        }

        self.catch_up().await?;
        let checked = self.broker.read(|state| state.check_drill(&drill, request.force));
        checked.map_err(|refusal| super::refused(refusal.class(), refusal.to_string()))?;

        let command = Command::StartDrill {
            drill: Box::new(drill.clone()),
            force: true,
            starter: Some(Starter {
                operator: name.to_string(),
                is_scheduled: request.is_scheduled,
            }),
        };
        let (reply, _) = self.broker.decide(command).await?;
        let Reply::DrillStarted { id } = reply else {
            return Err(Status::internal(format!(
                "the leader answered {reply:?} to a drill"
            )));
        };
        drill.id = id;
        tracing::warn!(operator = %name, drill = id.0, kind = drill.kind.as_str(), target = %drill.target, "drill started");
        Ok(Response::new(v1::StartDrillReply {
            drill: Some((&drill).into()),
        }))
    }

    async fn stop_drill(
        &self,
        request: Request<v1::StopDrillRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = drill_operator(&self.broker, &request).await?;
        let id = DrillId(request.get_ref().drill);
        let committed = self.broker.commit(Command::StopDrill { id }).await?;
        tracing::info!(operator = %by, drill = id.0, "drill stopped");
        Ok(Response::new(committed))
    }

    async fn drill_report(
        &self,
        request: Request<v1::DrillReportRequest>,
    ) -> Result<Response<v1::DrillReportReply>, Status> {
        operator(&self.broker, &request)?;
        let request = request.into_inner();
        let id = DrillId(request.drill);
        self.catch_up().await?;
        let mut applied = self.broker.group.replica().applied();
        let find = || {
            self.broker.read(|state| {
                let (drill, report) = state.drills.find(id)?;
                Some((v1::Drill::from(drill), report.cloned()))
            })
        };
        let wait = Duration::from_millis(request.wait_ms).min(REPORT_WAIT_MAX);
        // A shutdown or a timeout is not an error here: the reply then contains no report.
        let has_report = |_: &u64| find().is_none_or(|(_, report)| report.is_some());
        tokio::select! {
            () = self.broker.shutdown.drain() => {}
            () = tokio::time::sleep(wait) => {}
            _ = applied.wait_for(has_report) => {}
        }
        let (drill, report) = find().ok_or_else(|| {
            Status::not_found(format!(
                "there is no drill {}; the last {} are remembered",
                id.0,
                crate::limits::DRILLS_KEPT
            ))
        })?;
        let report = report.map(v1::DrillReport::decode).transpose();
        let report = report
            .map_err(|error| Status::data_loss(format!("the stored report does not decode: {error}")))?;
        Ok(Response::new(v1::DrillReportReply {
            report,
            drill: Some(drill),
        }))
    }

    async fn record_drill(
        &self,
        request: Request<v1::RecordDrillRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = drill_operator(&self.broker, &request).await?;
        self.record_result(&by, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn drill_history(
        &self,
        request: Request<v1::DrillHistoryRequest>,
    ) -> Result<Response<v1::DrillHistoryReply>, Status> {
        operator(&self.broker, &request)?;
        self.catch_up().await?;
        Ok(Response::new(self.history(request.get_ref().only_decisive)))
    }

    async fn start_drain(
        &self,
        request: Request<v1::StartDrainRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.begin_drain(&by, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn cancel_drain(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        let cluster = cluster_id("cluster", &request.get_ref().cluster)?;
        let committed = self.broker.commit(Command::CancelDrain { cluster }).await?;
        tracing::info!(operator = %by, cluster = request.get_ref().cluster, "drain cancelled");
        Ok(Response::new(committed))
    }

    async fn drain_status(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainStatusReply>, Status> {
        operator(&self.broker, &request)?;
        self.catch_up().await?;
        self.last_drain(&request.get_ref().cluster).map(Response::new)
    }

    async fn close_connections(
        &self,
        request: Request<v1::CloseConnectionsRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.begin_closing(&by, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn callers(
        &self,
        request: Request<v1::CallersRequest>,
    ) -> Result<Response<v1::CallersReply>, Status> {
        operator(&self.broker, &request)?;
        Ok(Response::new(self.reported_callers(request.get_ref().drill)))
    }

    async fn set_cluster(
        &self,
        request: Request<v1::SetClusterRequest>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.change_cluster(&by, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn set_confinement(
        &self,
        request: Request<v1::Confinement>,
    ) -> Result<Response<v1::Committed>, Status> {
        let by = administrator(&self.broker, &request).await?;
        self.change_confinement(&by, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn get_settings(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> Result<Response<v1::GetSettingsReply>, Status> {
        operator(&self.broker, &request)?;
        self.catch_up().await?;
        Ok(Response::new(self.current_settings()))
    }

    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::ApplyReply>, Status> {
        let by = if request.get_ref().dry_run {
            let name = operator(&self.broker, &request)?;
            self.catch_up().await?;
            name
        } else {
            administrator(&self.broker, &request).await?
        };
        self.apply_settings(&by, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn view(&self, request: Request<v1::ViewRequest>) -> Result<Response<Self::ViewStream>, Status> {
        operator(&self.broker, &request)?;
        if !request.get_ref().stale {
            self.catch_up().await?;
        }
        Ok(Response::new(full_state(&self.broker)))
    }
}

fn clusters(field: &str, texts: &[String]) -> Result<BTreeSet<tombolo_clusterset::ClusterId>, Status> {
    texts.iter().map(|text| cluster_id(field, text)).collect()
}

fn ip_and_port(field: &str, text: &str) -> Result<SocketAddr, Status> {
    text.parse()
        .map_err(|_| Status::invalid_argument(format!("field {field}: '{text}' is no IP:PORT")))
}
