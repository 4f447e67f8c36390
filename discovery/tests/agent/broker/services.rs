//! The gRPC services of the fake broker.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use futures_util::Stream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::ClusterId;
use tombolo_wire::refusal::{CLOCK, SUPERSEDED};
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::membership_server::Membership;
use tombolo_wire::v1::publish_reply::Reply as PublishReply;
use tombolo_wire::v1::publish_request::Request as Publish;
use tombolo_wire::v1::sync_server::Sync;
use tombolo_wire::v1::watch_event::Event;
use tonic::{Request, Response, Status, Streaming};

use super::{Core, INCARNATION, now_ms, serial};

/// Counts an open publish stream until it is dropped.
struct StreamGuard(Arc<Core>);

impl StreamGuard {
    fn new(core: Arc<Core>) -> Self {
        core.publishing.fetch_add(1, Ordering::Relaxed);
        Self(core)
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.publishing.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The two services that an agent uses.
#[derive(Clone)]
pub(super) struct Services(pub(super) Arc<Core>);

#[tonic::async_trait]
impl Membership for Services {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        let request = request.into_inner();
        if self.0.state.lock().used_tokens.contains(&request.token_id) {
            return Err(Status::unauthenticated(
                "join token has been used; create another",
            ));
        }
        if request.unix_ms.abs_diff(now_ms()) > 60_000 {
            return Err(Status::failed_precondition(format!(
                "the {CLOCK} of the cluster is off; set it by NTP"
            )));
        }
        if request.cluster == "taken" && !request.replace {
            return Err(Status::already_exists(
                "cluster taken is a member already; choose another id",
            ));
        }
        // A refused request does not use up the token.
        self.0.state.lock().used_tokens.insert(request.token_id.clone());
        let cluster = ClusterId::parse(&request.cluster).unwrap();
        let ttl = tombolo_trust::issue::INTERMEDIATE_TTL;
        let signed = self
            .0
            .root
            .issue_intermediate(&request.csr, &cluster, serial(), SystemTime::now(), ttl);
        self.0.member(&request.cluster, v1::Lease::Alive);
        let address = self.0.address.to_string();
        self.0.apply(
            "brokers",
            Entry::Brokers(v1::Brokers {
                names: Vec::new(),
                addresses: vec![address.clone()],
                removed: Vec::new(),
                ..v1::Brokers::default()
            }),
        );
        Ok(Response::new(v1::JoinReply {
            intermediate: signed.unwrap().to_vec().into(),
            trust: Some(self.0.trust()),
            brokers: vec![address],
            incarnation: INCARNATION,
        }))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewReply>, Status> {
        {
            let mut state = self.0.state.lock();
            state.renew_requests.push(request.get_ref().csr.to_vec());
            if state.renewals_to_refuse > 0 {
                state.renewals_to_refuse -= 1;
                return Err(Status::unavailable("the test refuses this renewal"));
            }
        }
        let cluster = ClusterId::parse("west").unwrap();
        let next = self.0.next_root.lock();
        let root = next.as_ref().unwrap_or(&self.0.root);
        let ttl = tombolo_trust::issue::INTERMEDIATE_TTL;
        let signed =
            root.issue_intermediate(&request.get_ref().csr, &cluster, serial(), SystemTime::now(), ttl);
        Ok(Response::new(v1::RenewReply {
            intermediate: signed.unwrap().to_vec().into(),
            trust: Some(self.0.trust()),
            brokers: Vec::new(),
        }))
    }

    async fn leave(&self, _request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveReply>, Status> {
        Ok(Response::new(v1::LeaveReply { log_index: 1 }))
    }
}

type Events<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Sync for Services {
    type PublishStream = Events<v1::PublishReply>;
    type WatchStream = Events<v1::WatchEvent>;

    async fn report_copy(&self, _: Request<v1::CopyReport>) -> Result<Response<v1::ReportCopyReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn publish(
        &self,
        request: Request<Streaming<v1::PublishRequest>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        let (sender, replies) = mpsc::channel(64);
        let core = Arc::clone(&self.0);
        let mut requests = request.into_inner();
        let guard = StreamGuard::new(Arc::clone(&self.0));
        tokio::spawn(async move {
            let _guard = guard;
            let mut granted_epoch = 0;
            let mut in_full_state = BTreeSet::new();
            let mut cluster = String::new();
            while let Ok(Some(message)) = requests.message().await {
                if granted_epoch != 0 && granted_epoch != core.state.lock().epoch {
                    let reason = format!("publish epoch was {SUPERSEDED}");
                    let _ = sender.send(Err(Status::failed_precondition(reason))).await;
                    return;
                }
                let accepted = |sequence, log_index| {
                    Some(PublishReply::Accepted(v1::PublishAccepted {
                        sequence,
                        log_index,
                    }))
                };
                let reply = match message.request.unwrap() {
                    Publish::Open(open) => {
                        let mut state = core.state.lock();
                        if open.epoch == 0 || open.epoch != state.epoch {
                            state.epoch += 1;
                        }
                        granted_epoch = state.epoch;
                        state.descriptions.push(open.network_gateways);
                        core.grants.fetch_add(1, Ordering::Relaxed);
                        Some(PublishReply::Granted(v1::PublishGranted {
                            is_intermediate_unknown: false,
                            epoch: granted_epoch,
                            lease_term_ms: 1_000,
                            incarnation: INCARNATION,
                            has_renew_lease: true,
                        }))
                    }
                    Publish::Init(_) => {
                        in_full_state.clear();
                        None
                    }
                    Publish::Upsert(upsert) => {
                        let export = upsert.export.unwrap();
                        let key = export.key.clone().unwrap();
                        cluster.clone_from(&export.cluster);
                        if key.name == "refused" {
                            let reason = "the broker's test refuses this name".to_owned();
                            Some(PublishReply::Rejected(v1::PublishRejected {
                                sequence: upsert.sequence,
                                key: Some(key),
                                reason,
                            }))
                        } else {
                            in_full_state.insert((key.namespace, key.name));
                            accepted(upsert.sequence, core.admit(export))
                        }
                    }
                    Publish::Delete(delete) => {
                        let deleted = delete.key.unwrap();
                        core.withdraw(&cluster, |key| *key != deleted);
                        accepted(delete.sequence, 1)
                    }
                    Publish::InitDone(done) => {
                        core.withdraw(&cluster, |key| {
                            in_full_state.contains(&(key.namespace.clone(), key.name.clone()))
                        });
                        accepted(done.sequence, 1)
                    }
                    Publish::RenewLease(_) => {
                        core.record_renewal();
                        core.confirms.load(Ordering::Relaxed).then(|| {
                            PublishReply::LeaseRenewed(v1::PublishLeaseRenewed {
                                broker_unix_ms: now_ms(),
                            })
                        })
                    }
                    Publish::Describe(description) => {
                        core.state.lock().descriptions.push(description.network_gateways);
                        None
                    }
                    Publish::TrustAck(ack) => {
                        core.state.lock().acks.push((ack.revision, ack.lagging));
                        None
                    }
                };
                if let Some(reply) = reply
                    && sender
                        .send(Ok(v1::PublishReply { reply: Some(reply) }))
                        .await
                        .is_err()
                {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(replies))))
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let request = request.into_inner();
        let (sender, events) = mpsc::channel(64);
        let core = Arc::clone(&self.0);
        tokio::spawn(async move {
            let mut changed = core.changed.subscribe();
            let mut at = request.revision;
            let mut batch = Vec::new();
            if request.incarnation != INCARNATION {
                let state = core.state.lock();
                at = state.revision;
                batch.push(Event::Init(v1::WatchInit {
                    incarnation: INCARNATION,
                }));
                let entries = state.entries.values().cloned();
                batch.extend(entries.map(|entry| Event::Apply(v1::WatchApply::new(entry, at))));
                batch.push(Event::InitDone(core.progress(at)));
            }
            loop {
                if batch.is_empty() {
                    let state = core.state.lock();
                    batch.extend(
                        state
                            .log
                            .iter()
                            .filter(|(revision, _)| *revision > at)
                            .map(|(_, event)| event.clone()),
                    );
                    at = state.revision;
                    batch.push(Event::Progress(core.progress(at)));
                }
                for event in batch.drain(..) {
                    if sender
                        .send(Ok(v1::WatchEvent { event: Some(event) }))
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
                tokio::select! {
                    _ = changed.changed() => {}
                    () = sender.closed() => return,
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(events))))
    }

    async fn renew_lease(
        &self,
        _: Request<v1::RenewLeaseRequest>,
    ) -> Result<Response<v1::PublishLeaseRenewed>, Status> {
        Err(Status::unavailable(
            "this broker renews leases only in the stream",
        ))
    }

    async fn report_drill(
        &self,
        request: Request<v1::DrillReport>,
    ) -> Result<Response<v1::ReportDrillReply>, Status> {
        self.0.state.lock().reports.push(request.into_inner());
        Ok(Response::new(v1::ReportDrillReply {}))
    }
}
