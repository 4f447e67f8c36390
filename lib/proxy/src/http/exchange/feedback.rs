//! Reports the result of a try to the load and the health of its endpoint, and to the failover of its port.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::balance::moves::Cause;
use tombolo_clusterset::model::call_result::{CallEnd, CallResult};
use tombolo_daemon::connection_limit::source_of;
use tombolo_traffic::retry::TryEnd;

use super::failure::Failure;
use crate::codec::message::Frame;
use crate::failover::PortFailover;
use crate::http::downstream::Session;
use crate::http::target::HttpTarget;
use crate::upstream::endpoints::{Endpoint, Endpoints};

/// Counts a request to the load of an endpoint until it is dropped.
///
/// The endpoint is judged by the head of the response. Its cluster is judged when the call is served, which can need the body.
pub(super) struct Feedback<'f> {
    session: &'f Session,
    target: &'f HttpTarget,
    endpoint: &'f Endpoint,
    /// When the try began. None once the endpoint is judged.
    began: Option<Instant>,
    /// The time to a head of gRPC that has no status.
    head_after: Option<Duration>,
    /// How the try ends if its answer arrives whole.
    answer: CallEnd,
    in_cluster: OpenCall<'f>,
}

impl<'f> Feedback<'f> {
    pub(super) fn begin(session: &'f Session, target: &'f HttpTarget, endpoint: &'f Endpoint) -> Self {
        let now = session.upstream.process.now();
        endpoint.load.begin();
        if endpoint.attempt.cluster().is_some() {
            endpoint.pool.signs.on_request(now);
        }

        let endpoints = target.port.endpoints(target.subset_name());
        let failover = endpoints.and_then(Endpoints::failover);

        Self {
            session,
            target,
            endpoint,
            began: Some(now),
            head_after: None,
            answer: CallEnd::SUCCESS,
            in_cluster: OpenCall::begin(session, failover, &endpoint.labels.cluster, now),
        }
    }

    /// The client has its answer, with any status.
    pub(super) fn on_served(&mut self) {
        self.conclude(self.answer);
    }

    /// The try has ended. Only its first end counts.
    pub(super) fn conclude(&mut self, end: CallEnd) {
        self.in_cluster.finish(Some(end));
    }

    /// The try ends, and its endpoint is not the cause.
    pub(super) fn dismiss(&mut self) {
        self.in_cluster.dismiss();
    }

    /// The cluster has refused the try at its limit. That counts neither against it nor against the endpoint.
    pub(super) fn on_refused(&mut self) {
        let process = &self.session.upstream.process;
        if let Some(failover) = self.in_cluster.failover {
            failover.count_move(
                self.in_cluster.cluster,
                &process.cluster,
                Cause::Refusal,
                process.now(),
            );
        }

        self.endpoint.pool.signs.on_response();
        self.report(TryEnd::NotProcessed);
    }

    /// The status of a gRPC call is unknown until a message or the trailers follow its head.
    pub(super) fn await_grpc_status(&mut self) {
        let now = self.session.upstream.process.now();
        self.head_after = self.began.map(|began| now.saturating_duration_since(began));
        self.endpoint.pool.signs.on_response();
    }

    pub(super) fn on_frame(&mut self, frame: &Frame) {
        if self.began.is_none() {
            return;
        }

        let grpc = match frame {
            Frame::Data(_) => None,
            Frame::Trailers(trailers) => trailers.grpc_status().map(u16::from),
        };
        self.report(TryEnd::Answered { status: 200, grpc });
    }

    /// Reports the status of the response, or why there is none.
    pub(super) fn report(&mut self, outcome: TryEnd) {
        let Some(end) = outcome.call_end() else {
            self.began = None;
            return self.dismiss();
        };

        if let CallEnd::Answered { .. } = end {
            self.answer = end;
            self.endpoint.pool.signs.on_response();
        } else {
            self.conclude(end);
        }
        self.judge_endpoint(end);
    }

    fn judge_endpoint(&mut self, end: CallEnd) {
        let Some(began) = self.began.take() else {
            return;
        };

        let upstream = &self.session.upstream;
        let now = upstream.process.now();
        let wait = self.head_after.unwrap_or(now.saturating_duration_since(began));
        self.endpoint.load.observe(CallResult { end, wait }, now);

        let ejection = &self.target.port.ejection(self.target.subset_name());
        if ejection.enabled
            && !self.session.downstream.is_inbound()
            && (end.is_failure() || upstream.health.has_failures())
            && let Some(snapshot) = upstream.process.snapshots.current()
        {
            let member = self.endpoint.member();
            upstream
                .health
                .on_call(&snapshot, &self.target.port.id, &member, ejection, end, now);
        }
    }
}

impl Drop for Feedback<'_> {
    fn drop(&mut self) {
        self.endpoint.load.end();
        self.judge_endpoint(CallEnd::Abandoned);
    }
}

/// A try, or its dial, that counts as open in a cluster. If it is dropped without a result, its client has abandoned it.
pub(super) struct OpenCall<'o> {
    session: &'o Session,
    /// None once the call has ended, and if it cannot move.
    failover: Option<&'o PortFailover>,
    cluster: &'o ClusterId,
    began: Instant,
}

impl<'o> OpenCall<'o> {
    pub(super) fn begin(
        session: &'o Session,
        failover: Option<&'o PortFailover>,
        cluster: &'o ClusterId,
        now: Instant,
    ) -> Self {
        if let Some(failover) = failover {
            failover.begin(cluster, now);
        }

        Self {
            session,
            failover,
            cluster,
            began: now,
        }
    }

    /// The dial has reached an endpoint, or has failed. It counts against its cluster unless it has connected there.
    pub(super) fn finish_dial(mut self, reached: Result<&Endpoint, &Failure>) {
        let end = match reached.map(|endpoint| &endpoint.labels.cluster) {
            Ok(cluster) if cluster == self.cluster => None,
            Ok(other) => {
                if let Some(failover) = self.failover {
                    failover.count_move(
                        self.cluster,
                        other,
                        Cause::Overflow,
                        self.session.upstream.process.now(),
                    );
                }
                Some(CallEnd::Broken)
            }
            Err(failure) => Some(CallEnd::answered(failure.status)),
        };
        self.finish(end);
    }

    /// Ends the call without counting it for or against its cluster.
    pub(super) fn dismiss(&mut self) {
        self.finish(None);
    }

    fn finish(&mut self, end: Option<CallEnd>) {
        let Some(failover) = self.failover.take() else {
            return;
        };

        let now = self.session.upstream.process.now();
        let wait = now.saturating_duration_since(self.began);
        let result = end.map(|end| CallResult { end, wait });
        failover.finish(self.cluster, result, public_client(self.session), now);
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.finish(Some(CallEnd::Abandoned));
    }
}

fn public_client(session: &Session) -> Option<IpAddr> {
    session.downstream.public().map(|_| source_of(session.affinity))
}
