//! `tombolo get access`: lists who calls whom, as the sidecars count it.

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::mesh::calls::{Call, CallCount};
use tombolo_install::shell::owners::Owners;

use super::text_or_dash;
use crate::args::{Counted, GlobalOptions};
use crate::operator::counting::clusters;
use crate::operator::targets::unmeshed_namespace;
use crate::output::{Tone, eprint_line, paint, print, table, warn};
use crate::policies::preview::caller_text;

/// One kind of call.
#[derive(Debug, Serialize)]
struct AccessItem {
    /// The cluster of the called pod.
    cluster: String,
    /// Identity of the caller, or its address if it used plain text.
    caller: String,
    /// `NAMESPACE/POD` or `node NAME` for that address; null if it is unknown.
    caller_name: Option<String>,
    /// `NAMESPACE/ACCOUNT` of a client that the gateway in `caller` has named by its address; otherwise null.
    by_address: Option<String>,
    mtls: bool,
    /// Identity of the called pod. Empty if it has no sidecar.
    callee: String,
    /// The called Service; null if none leads to the port.
    service: Option<String>,
    port: u16,
    /// Null for connections that do not carry HTTP.
    method: Option<String>,
    status: Option<u16>,
    /// The access rule that decided; null if there is none.
    rule: Option<String>,
    refused: bool,
    calls: u64,
    mean_ms: f64,
    last_unix: u64,
}

impl AccessItem {
    fn new(cluster: &str, CallCount { call, count }: CallCount, owners: &Owners) -> Self {
        let text = |text: String| (!text.is_empty()).then_some(text);
        let Call {
            caller,
            by_address,
            mtls,
            callee,
            service,
            port,
            method,
            status,
            rule,
            refused,
        } = call;
        Self {
            cluster: cluster.to_owned(),
            caller_name: owners.name(&caller, count.last_unix).map(str::to_owned),
            caller,
            by_address: text(by_address),
            mtls,
            callee,
            service: service.map(|service| service.to_string()),
            port,
            method: text(method),
            status: (status != 0).then_some(status),
            rule: text(rule),
            refused,
            calls: count.calls,
            mean_ms: count.took_us as f64 / 1_000.0 / count.calls.max(1) as f64,
            last_unix: count.last_unix,
        }
    }
}

pub(crate) async fn run(target: &GlobalOptions, args: Counted) -> Result<()> {
    let clusters = clusters(target, &args.clusters).await?;
    let mut items = Vec::new();
    for cluster in &clusters {
        let calls = cluster.calls(args.namespace.as_ref()).await?.calls;
        let owners = cluster.owners(&calls).await;
        items.extend(
            calls
                .into_iter()
                .map(|row| AccessItem::new(cluster.name(), row, &owners)),
        );
    }
    if items.is_empty() {
        let reasons = match &args.namespace {
            Some(namespace) => unmeshed_namespace(target, &clusters, namespace).await?,
            None => Vec::new(),
        };

        reasons.iter().for_each(|reason| warn(reason));
        if reasons.is_empty() {
            eprint_line("no call has been counted yet; sidecars in pods report every 10 seconds");
        }
    }
    print(target.output, "access", &items, |items| as_table(items))
}

fn as_table(items: &[AccessItem]) -> String {
    let rows = items.iter().map(|item| {
        let service = item.service.as_deref().unwrap_or(&item.callee);
        let status = item.status.map(|status| status.to_string()).unwrap_or_default();
        [
            caller_text(
                item.caller_name.as_ref().unwrap_or(&item.caller),
                item.by_address.as_deref(),
            ),
            format!("{service}:{}", item.port),
            item.cluster.clone(),
            text_or_dash(item.method.as_deref().unwrap_or_default()),
            if item.refused {
                paint(Tone::Bad, format!("{status} refused").trim_start())
            } else {
                text_or_dash(&status)
            },
            if item.mtls {
                paint(Tone::Good, "yes")
            } else {
                paint(Tone::Warn, "no")
            },
            item.calls.to_string(),
            format!("{:.1}", item.mean_ms),
            text_or_dash(item.rule.as_deref().unwrap_or_default()),
        ]
    });
    let head = [
        "CALLER", "CALLED", "CLUSTER", "METHOD", "STATUS", "MTLS", "CALLS", "MEAN MS", "RULE",
    ];
    table(head, rows)
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::mesh::calls::Count;

    use super::*;

    #[test]
    fn table_shows_who_called_whom() {
        let call = Call {
            caller: "cluster/east/ns/shop/sa/cart".to_owned(),
            by_address: String::new(),
            mtls: true,
            callee: "ns/shop/sa/checkout".to_owned(),
            service: Some("shop/checkout".parse().unwrap()),
            port: 8080,
            method: "GET".to_owned(),
            status: 403,
            rule: "AccessPolicy shop/checkout".to_owned(),
            refused: true,
        };
        let plain = Call {
            caller: "10.1.0.7".to_owned(),
            mtls: false,
            service: None,
            method: String::new(),
            status: 0,
            rule: String::new(),
            refused: false,
            ..call.clone()
        };
        let count = Count {
            calls: 4,
            took_us: 6_000,
            last_unix: 1,
        };
        let items =
            [call, plain].map(|call| AccessItem::new("west", CallCount { call, count }, &Owners::default()));
        let text = as_table(&items);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(
            lines[1],
            [
                "cluster/east/ns/shop/sa/cart",
                "shop/checkout:8080",
                "west",
                "GET",
                "403",
                "refused",
                "yes",
                "4",
                "1.5",
                "AccessPolicy",
                "shop/checkout"
            ]
        );
        assert_eq!(
            lines[2],
            [
                "10.1.0.7",
                "ns/shop/sa/checkout:8080",
                "west",
                "-",
                "-",
                "no",
                "4",
                "1.5",
                "-"
            ]
        );
    }
}
