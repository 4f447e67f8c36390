//! The connection of one try.

use std::sync::Arc;

use crate::http::downstream::{PinnedConnection, Session};
use crate::telemetry::Record;
use crate::upstream::connection::Connection;
use crate::upstream::endpoints::Endpoint;
use crate::upstream::pool::Demand;

/// A connection for one try.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) connection: Connection,
    pub(super) is_reused: bool,
    /// No other client may use it afterwards.
    pub(super) is_pinned: bool,
}

impl Lease {
    pub(super) fn new(endpoint: &Arc<Endpoint>, connection: Connection) -> Self {
        Self {
            endpoint: Arc::clone(endpoint),
            connection,
            is_reused: false,
            is_pinned: false,
        }
    }

    pub(super) fn reused(endpoint: &Arc<Endpoint>, connection: Connection) -> Self {
        Self {
            is_reused: true,
            ..Self::new(endpoint, connection)
        }
    }

    pub(super) fn pinned(pinned: PinnedConnection) -> Self {
        Self {
            is_pinned: true,
            ..Self::reused(&pinned.endpoint, Connection::Http1(pinned.connection))
        }
    }

    /// Whether the client's connection ends with this one. A caller's sidecar keeps its connection. Its next request can then be
    /// answered with a refusal, which is safe to repeat.
    pub(super) fn ends_client(&self, record: &Record<'_>) -> bool {
        self.is_pinned && !record.is_from_sidecar()
    }

    pub(super) fn pooled(session: &Session, endpoint: &Arc<Endpoint>, demand: Demand<'_>) -> Option<Self> {
        let now = session.upstream.process.now();
        let connection = match session.downstream.role.gateway() {
            Some(gateway) => gateway.pools.find(endpoint)?.take(demand, now)?,
            None => endpoint.pool.take(demand, now)?,
        };
        Some(Self::reused(endpoint, connection))
    }
}
