//! Writes the ServiceEntries that allow counted calls. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};
use tombolo_clusterset::mesh::egress::{EgressCount, EgressDecision, OTHER_HOSTS};
use tombolo_clusterset::{ServiceName, fnv};
use tombolo_traffic::name::ROOT_NAMESPACE;

/// Characters of a host that the name of its entry keeps. A name may have 253, and a namespace 63.
const NAME_MAX: usize = 160;

/// What `Registered` needs, so that the counted calls keep working.
#[derive(Debug, Default)]
pub struct Proposal {
    /// One for each namespace, host and port. One for further ports could take calls from the gateway of another entry.
    pub entries: Vec<Value>,
    /// Entries that the user must move, each with the namespace in which it would count. A new entry would lose their TLS or their gateway.
    pub moves: BTreeSet<(String, String)>,
}

/// The proposal for the hosts and ports whose last call had no entry.
pub fn propose<'r>(rows: impl IntoIterator<Item = &'r EgressCount>) -> Proposal {
    let is_unlisted = |row: &EgressCount| row.call.outcome != EgressDecision::Listed;
    let mut last = BTreeMap::new();

    for row in rows {
        let call = &row.call;
        let Some(namespace) = call.namespace().filter(|_| call.host != OTHER_HOSTS) else {
            continue;
        };

        let known = last
            .entry((namespace, &call.host, call.port, call.protocol))
            .or_insert(row);
        *known = std::cmp::max_by_key(*known, row, |row| (row.last_unix, is_unlisted(row)));
    }

    let mut proposal = Proposal::default();
    for ((caller, ..), row) in last.into_iter().filter(|(_, row)| is_unlisted(row)) {
        if row.misplaced_entry.is_empty() {
            proposal.entries.push(service_entry(caller, row));
        } else {
            let namespace = if row.has_cluster_policy {
                ROOT_NAMESPACE
            } else {
                caller
            };
            proposal
                .moves
                .insert((row.misplaced_entry.clone(), namespace.to_owned()));
        }
    }
    proposal
}

fn service_entry(caller: &str, row: &EgressCount) -> Value {
    let host = row.call.host.as_str();
    let protocol = row.call.protocol.as_str();
    let port_name = format!("{}-{}", protocol.to_lowercase(), row.call.port);
    let port = json!({ "number": row.call.port, "name": port_name, "protocol": protocol });
    let mut spec = json!({ "hosts": [host], "ports": [port], "exportTo": [caller] });

    let mut name = format!("egress-{host}");
    if host.parse::<IpAddr>().is_ok() {
        name = format!("egress-{}-ip", host.replace(['.', ':'], "-"));
        // An entry needs a host. This domain never resolves (RFC 6761 §6.4).
        spec["hosts"] = json!([format!("{name}.invalid")]);
        spec["addresses"] = json!([host]);
    } else if host.len() > NAME_MAX || !host.split('.').all(|label| ServiceName::parse(label).is_ok()) {
        name = format!("egress-{:016x}", fnv::of(host));
    }

    let metadata = match row.has_cluster_policy {
        true => json!({ "name": format!("{caller}.{name}.{port_name}"), "namespace": ROOT_NAMESPACE }),
        false => json!({ "name": format!("{name}.{port_name}"), "namespace": caller }),
    };
    json!({ "apiVersion": "networking.istio.io/v1", "kind": "ServiceEntry", "metadata": metadata, "spec": spec })
}
