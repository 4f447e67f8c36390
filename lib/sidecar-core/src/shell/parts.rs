//! The running parts of a sidecar, as its admin server reports them.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::watch;
use tombolo_pool::Pool;
use tombolo_proxy::outbound::Outbound;
use tombolo_proxy::upstream::Links;

/// They exist once the sidecar has its identity.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) proxy: Arc<Outbound>,
    pub(super) links: watch::Receiver<Arc<Links>>,
    pub(super) pool: Pool,
}

impl Parts {
    pub(super) fn links(&self) -> Value {
        let links = self.links.borrow();
        let links = links.iter().map(|(cluster, link)| {
            let rtt_ms = link.rtt.map(|rtt| rtt.as_secs_f64() * 1000.0);
            (
                cluster.to_string(),
                json!({ "state": link.state.as_str(), "rtt_ms": rtt_ms }),
            )
        });
        Value::Object(links.collect())
    }

    pub(super) fn paths(&self) -> Value {
        let view = self.pool.view();
        let paths = view.clusters.iter().flat_map(|(cluster, link)| {
            link.addresses.iter().map(move |path| {
                json!({
                    "cluster": cluster,
                    "address": path.address,
                    "phase": path.phase,
                    "link": path.state.as_str(),
                    "reason": path.reason,
                })
            })
        });

        paths.collect()
    }

    pub(super) fn ejected(&self) -> Value {
        let endpoint = |(cluster, address)| json!({ "cluster": cluster, "endpoint": address });
        self.proxy.upstream.ejected().into_iter().map(endpoint).collect()
    }
}
