//! The `/state` page, for people and for `tombolo status`.

use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

use tombolo_proxy::listen::{Statuses, report};

use super::context::Context;

fn state(context: &Context, listeners: &Statuses) -> Value {
    let view = context.pool.view();
    let reports = context.reports.borrow().clone();
    let links: Vec<Value> = reports
        .values()
        .map(|report| {
            json!({
                "cluster": report.cluster.as_str(),
                "state": format!("{:?}", report.state).to_lowercase(),
                "rtt_us": report.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                "transport": report.transport,
                "peer": report.peer,
                "reversed": report.reversed,
                "reason": report.reason,
                "flows": view.clusters.get(&report.cluster).map_or(0, |link| link.tunnels.iter().map(|tunnel| tunnel.open_flows()).sum::<usize>()),
                "tunnels": report.load.tunnels,
            })
        })
        .collect();

    let ejected: Vec<String> = context
        .proxy
        .upstream
        .ejected()
        .iter()
        .map(|(_, address)| address.to_string())
        .collect();

    let refusing = context.proxy.refusing_ports().into_iter().map(|port| {
        json!({
            "service": port.service.to_string(),
            "port": port.port,
            "failures": port.failures,
            "reason": port.reason,
        })
    });
    let (tcp, udp) = context.metrics.open_flows();

    json!({
        "cluster": context.site.cluster.as_str(),
        "snapshot": context.snapshots.current().map(|snapshot| {
            json!({
                "incarnation": snapshot.version.incarnation,
                "revision": snapshot.version.revision,
                "local": snapshot.version.local,
                "fresh": snapshot.fresh,
            })
        }),
        "transport": context.transport.as_str(),
        "links": links,
        "listeners": report(listeners),
        "flows": { "tcp": tcp, "udp": udp },
        "ejected_endpoints": ejected,
        "refusing_ports": refusing.collect::<Vec<_>>(),
        "draining": context.shutdown.is_draining(),
    })
}

/// Returns the current state; called by the admin server.
pub(super) type Reader = Arc<dyn Fn() -> Value + Send + Sync>;

/// A reader for the state of `context`.
pub(super) fn reader(context: Arc<Context>, listeners: Statuses) -> Reader {
    Arc::new(move || state(&context, &listeners))
}

/// A reader that works before the gateway has started, because the admin server answers before there is an
/// identity.
pub(super) fn late(reader: Arc<OnceLock<Reader>>) -> Reader {
    Arc::new(move || {
        reader
            .get()
            .map_or_else(|| json!({ "starting": true }), |reader| reader())
    })
}
