//! `tombolo get egress`: lists the calls to servers outside the clusterset, as the sidecars count them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::{Value, json};
use tombolo_clusterset::calls::CallsAnswer;
use tombolo_clusterset::egress::{EgressCalls, EgressCount, EgressProtocol, OTHER_HOSTS, Outcome};
use tombolo_clusterset::fnv;

use super::text_or_dash;
use crate::args::{Counted, Format, Target};
use crate::operator::counting::clusters;
use crate::output::{Tone, eprint_line, paint, print, print_line, relative_time, table, warn};

/// Characters of a host that the name of its entry keeps. A name may have 253.
const NAME_MAX: usize = 200;

/// One kind of call.
#[derive(Debug, Serialize)]
struct EgressItem {
    /// The cluster of the caller.
    cluster: String,
    #[serde(flatten)]
    row: EgressCount,
}

pub(crate) async fn run(target: &Target, args: Counted, as_entries: bool) -> Result<()> {
    let wanted = args.namespace.as_ref().map(|namespace| namespace.as_str());
    let mut items = Vec::new();
    for cluster in clusters(target, &args.clusters).await? {
        let mut sum = EgressCalls::new(usize::MAX);
        let answers = cluster.answers::<CallsAnswer>("/calls").await?.into_iter();
        let rows = answers.flat_map(|answer| answer.egress);
        rows.filter(|row| {
            wanted
                .zip(row.call.namespace())
                .is_none_or(|(wanted, own)| wanted == own)
        })
        .for_each(|row| sum.add(row));
        items.extend(sum.take().into_iter().map(|row| EgressItem {
            cluster: cluster.name().to_owned(),
            row,
        }));
    }
    if items.is_empty() {
        eprint_line(
            "no call has been counted; set `egress: Audit` in an AccessPolicy. Sidecars in pods report every 10 seconds",
        );
    }
    if items.iter().any(|item| item.row.call.host == OTHER_HOSTS) {
        warn("a table was full; the host * stands for the calls that had no place in it");
    }
    if !as_entries {
        return print(target.output, "egress", &items, |items| as_table(items));
    }
    let entries = service_entries(&items);
    if target.output == Format::Json {
        return print(target.output, "service-entries", &entries, |_| String::new());
    }
    let texts = entries
        .iter()
        .map(serde_saphyr::to_string)
        .collect::<Result<Vec<_>, _>>();
    print_line(texts.context("cannot write YAML")?.join("---\n").trim_end())
}

fn as_table(items: &[EgressItem]) -> String {
    let rows = items.iter().map(|EgressItem { cluster, row }| {
        let tone = match row.call.outcome {
            Outcome::Listed => Tone::Good,
            Outcome::Unlisted => Tone::Warn,
            Outcome::Refused => Tone::Bad,
        };
        [
            cluster.clone(),
            text_or_dash(&row.call.caller),
            row.call.host.clone(),
            format!("{}/{}", row.call.port, row.call.protocol.as_str()),
            paint(tone, row.call.outcome.as_str()),
            row.calls.to_string(),
            relative_time(row.last_unix.saturating_mul(1_000)),
        ]
    });
    table(
        ["CLUSTER", "CALLER", "HOST", "PORT", "OUTCOME", "CALLS", "LAST"],
        rows,
    )
}

/// An entry for each namespace and host with calls that no entry lists. It has all ports that were called, so that it can replace the one
/// of an earlier run.
fn service_entries(items: &[EgressItem]) -> Vec<Value> {
    let mut ports = BTreeMap::<_, BTreeMap<u16, BTreeSet<EgressProtocol>>>::new();
    let mut missing = BTreeSet::new();
    for call in items.iter().map(|item| &item.row.call) {
        if let Some(namespace) = call.namespace().filter(|_| call.host != OTHER_HOSTS) {
            let key = (namespace, call.host.as_str());
            ports
                .entry(key)
                .or_default()
                .entry(call.port)
                .or_default()
                .insert(call.protocol);
            missing.extend((call.outcome != Outcome::Listed).then_some(key));
        }
    }
    ports.retain(|key, _| missing.contains(key));
    ports
        .iter()
        .map(|((namespace, host), ports)| service_entry(namespace, host, ports))
        .collect()
}

fn service_entry(namespace: &str, host: &str, ports: &BTreeMap<u16, BTreeSet<EgressProtocol>>) -> Value {
    let ports = ports.iter().map(|(number, protocols)| match protocols.first().filter(|_| protocols.len() == 1) {
        Some(protocol) => {
            let protocol = protocol.as_str();
            json!({ "number": number, "name": format!("{}-{number}", protocol.to_lowercase()), "protocol": protocol })
        }
        None => json!({ "number": number, "name": format!("port-{number}") }),
    });
    let mut spec = json!({ "hosts": [host], "ports": ports.collect::<Vec<_>>(), "exportTo": ["."] });
    let mut name = format!("egress-{host}");
    if host.parse::<IpAddr>().is_ok() {
        name = format!("egress-{}-ip", host.replace(['.', ':'], "-"));
        // An entry needs a host. This domain never resolves (RFC 6761 §6.4).
        spec["hosts"] = json!([format!("{name}.invalid")]);
        spec["addresses"] = json!([host]);
    } else if host.len() > NAME_MAX {
        name = format!("egress-{:016x}", fnv::of(host));
    }
    json!({
        "apiVersion": "networking.istio.io/v1", "kind": "ServiceEntry",
        "metadata": { "name": name, "namespace": namespace }, "spec": spec,
    })
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::egress::EgressCall;
    use tombolo_traffic::egress::host_name;
    use tombolo_traffic::{Kind, Object, Policies};

    use super::*;

    #[test]
    fn the_printed_entries_allow_what_was_unlisted() {
        use EgressProtocol::{Http, Tcp, Tls};
        let items = [
            ("api.example", 443, Tls, Outcome::Refused),
            ("api.example", 80, Http, Outcome::Listed),
            ("2001:db8::", 5432, Tcp, Outcome::Unlisted),
            ("known.example", 443, Tls, Outcome::Listed),
            (OTHER_HOSTS, 0, Tls, Outcome::Refused),
        ]
        .map(|(host, port, protocol, outcome)| {
            let (caller, host) = ("ns/shop/sa/web".to_owned(), host.to_owned());
            let call = EgressCall {
                caller,
                host,
                port,
                protocol,
                outcome,
            };
            EgressItem {
                cluster: "east".to_owned(),
                row: EgressCount {
                    call,
                    calls: 1,
                    last_unix: 0,
                },
            }
        });
        assert!(as_table(&items).contains("443/TLS"));
        let entries = service_entries(&items);
        assert_eq!(entries.len(), 2);
        let policy =
            json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": { "egress": "Registered" } });
        let documents = entries.into_iter().map(|entry| (Kind::ServiceEntry, entry));
        let objects = documents
            .chain([(Kind::AccessPolicy, policy)])
            .map(|(kind, document)| {
                let (object, findings) = Object::read(kind, document).expect("an object");
                assert_eq!(findings.all(), []);
                object
            });
        let policies = Policies::new(&objects.collect::<Vec<_>>(), "shop".parse().expect("a name"))
            .for_pod(BTreeMap::new());
        let (egress, host) = (
            policies.egress().expect("a mode"),
            host_name("api.example").expect("a name"),
        );
        assert!(
            egress.listed.servers(&host, 443, Tls).is_some()
                && egress.listed.servers(&host, 80, Http).is_some()
        );
        assert!(
            egress
                .listed
                .of_address("[2001:db8::]:5432".parse().expect("an address"))
                .is_some()
        );
    }
}
