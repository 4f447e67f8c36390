//! Answers the probes of a global load balancer, for every host and before all routes and policies.

use std::sync::Arc;

use tombolo_clusterset::operations::gateway_health::{judged_as, wants_traffic};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_traffic::Request;

use super::Edge;
use crate::codec::message::RequestHead;
use crate::http::answer::{self, LocalResponse};
use crate::outbound::routing::edge_port;
use crate::telemetry::{DrainedCluster, JudgedCall, JudgedService};

impl Edge {
    /// None unless `head` asks for the health path.
    pub(super) fn answer_probe(&self, gateway: &ServiceKey, head: &RequestHead) -> Option<LocalResponse> {
        if self.settings.health_path.as_ref()?.as_str() != head.path() {
            return None;
        }

        let mut answer = match self.wants_traffic(gateway)? {
            true => answer::plain(200, "ok\n".into()),
            false => answer::plain(503, "drained\n".into()),
        };
        answer.head.headers.set("cache-control", "no-store");
        Some(answer)
    }

    /// Whether the health path succeeds. None while that is not known.
    pub(super) fn wants_traffic(&self, gateway: &ServiceKey) -> Option<bool> {
        let upstream = &self.outbound.upstream;
        let snapshot = upstream.process.snapshots.current()?;
        let served = self.find_gateway(gateway)?;
        let drill = upstream
            .process
            .changes
            .drill()
            .filter(|active| active.stops_cluster);

        let drilled = drill.as_ref().map(|active| &active.drill.target);
        let backends = served.gateway.backends().map(|(listener, backend)| {
            let port = edge_port(&snapshot, backend, served.gateway.is_of_istio(), listener.port);
            (port.scope, port.service)
        });
        let backends = Vec::from_iter(backends);
        let link = |cluster: &ClusterId| {
            upstream
                .links
                .borrow()
                .get(cluster)
                .map(|link| link.state)
                .unwrap_or_default()
        };

        Some(wants_traffic(&snapshot, drilled, gateway, &backends, link))
    }

    /// The health path moves all requests to `gateway`, also those without a route or an import. So a drain judges them together.
    pub(super) fn judged_call(&self, gateway: &ServiceKey) -> Option<JudgedCall> {
        self.settings.health_path.as_ref()?;
        let snapshot = self.outbound.upstream.process.snapshots.current()?;
        let drain = snapshot.clusters.values().find_map(|view| {
            Some(DrainedCluster {
                step: view.steering.step.filter(|_| view.ingresses.contains(gateway))?,
                cluster: view.id.clone(),
                accepted_percent: view.steering.accepted_percent,
                due: 0,
            })
        })?;

        Some(JudgedCall {
            to: Arc::new(JudgedService {
                service: judged_as(gateway)?,
                drain: Some(drain),
                is_drilled: false,
            }),
            is_balanced: false,
            can_move: false,
        })
    }
}
