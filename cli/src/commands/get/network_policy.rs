//! `get networkpolicy`: the NetworkPolicy that matches the grant of an export.
//!
//! Pods on a flat network connect directly, so no gateway checks the grant.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tombolo_clusterset::{ClusterId, EndpointSlice};

use crate::args::{GlobalOptions, NetworkPolicy};
use crate::operator::BrokerRecords;
use crate::operator::view::View;
use crate::output::{print, warn};

pub(crate) async fn run(target: &GlobalOptions, args: NetworkPolicy) -> Result<()> {
    let view = View::gather(target).await?;
    let policy = of_records(&view.records, &args)?;
    let yaml = serde_saphyr::to_string(&policy).context("cannot write the policy as YAML")?;
    warn(
        "NetworkPolicies add up: this one allows every pod of the exporting cluster, and as the first one it shuts out load balancers and other hosts",
    );
    print(
        target.output,
        "networkpolicy",
        &json!({ "object": policy }),
        |_| yaml.trim_end().to_owned(),
    )
}

fn of_records(records: &BrokerRecords, args: &NetworkPolicy) -> Result<Value> {
    let service = &args.service;
    let exporter = &args.exporter;
    let record = records.exports.get(&(service.clone(), exporter.clone()));
    let record =
        record.with_context(|| format!("{exporter} does not export {service}; see `tombolo get exports`"))?;
    let network = |cluster: &ClusterId| records.members.get(cluster).map(|member| &member.view.network);
    if let Some((unknown, _)) = args.ranges.iter().find(|(cluster, _)| network(cluster).is_none()) {
        bail!("--range names {unknown}, which is not a member; see `tombolo get clusters`");
    }
    let importers = records.members.keys().filter(|cluster| {
        *cluster != exporter
            && network(cluster) == network(exporter)
            && records.grants.may_import(service, exporter, cluster)
    });
    policy(args, &importers.collect::<Vec<_>>(), &record.export.slices)
}

/// `importers` are the other clusters on the network that have the grant.
fn policy(args: &NetworkPolicy, importers: &[&ClusterId], slices: &[EndpointSlice]) -> Result<Value> {
    let ports = slices.iter().flat_map(|slice| &slice.ports);
    let ports: BTreeSet<_> = ports.map(|port| (port.port, port.protocol.as_str())).collect();
    let ports: Vec<_> = ports
        .into_iter()
        .map(|(port, protocol)| json!({ "port": port, "protocol": protocol }))
        .collect();
    // This includes the gateways, which check the grant themselves.
    let mut ingress = vec![json!({ "from": [{ "namespaceSelector": {} }] })];
    for importer in importers {
        let ranges = args.ranges.iter().filter(|(cluster, _)| cluster == *importer);
        let from: Vec<_> = ranges
            .map(|(_, range)| json!({ "ipBlock": { "cidr": range.to_string() } }))
            .collect();
        // An empty list would allow all addresses or all ports.
        ensure!(
            !from.is_empty(),
            "{importer} may import {} over the flat network; name the addresses of its pods with --range {importer}=CIDR",
            args.service
        );
        ensure!(
            !ports.is_empty(),
            "the ports of the pods are not known, because {} has no endpoints in {}; start a pod",
            args.service,
            args.exporter
        );
        ingress.push(json!({ "from": from, "ports": ports }));
    }
    let labels = labels(&args.selector)?;
    Ok(json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": { "name": format!("tombolo-{}", args.service.name), "namespace": args.service.namespace.as_str() },
        "spec": { "podSelector": { "matchLabels": labels }, "policyTypes": ["Ingress"], "ingress": ingress },
    }))
}

fn labels(selector: &[(String, String)]) -> Result<BTreeMap<&str, &str>> {
    let consists_of = |text: &str, signs: &str| {
        text.chars()
            .all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
    };
    let mut labels = BTreeMap::new();
    for (name, value) in selector {
        ensure!(
            !name.is_empty() && consists_of(name, "-_./") && consists_of(value, "-_."),
            "--selector {name:?}={value:?} is not a label of Kubernetes; write, for example, app=web"
        );
        let other = labels.insert(name.as_str(), value.as_str());
        ensure!(
            other.is_none_or(|other| other == value),
            "--selector gives the label {name} two values; pass one"
        );
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::get::fixtures::{id, key, west};

    /// `west` exports the service, and `east` is on `network`.
    fn records(network: &str) -> BrokerRecords {
        let west = west();
        let mut records = BrokerRecords::from_agent(&west.snapshot, &west.inspect.records);
        records
            .members
            .get_mut(&id("east"))
            .expect("a member")
            .view
            .network = network.parse().expect("a label");
        records
    }

    fn ingress(records: &BrokerRecords, ranges: &[(&str, &str)]) -> Result<Value> {
        let range = |(cluster, range): &(&str, &str)| (id(cluster), range.parse().expect("a range"));
        let args = NetworkPolicy {
            service: key(),
            exporter: id("west"),
            selector: vec![("app".to_owned(), "checkout".to_owned())],
            ranges: ranges.iter().map(range).collect(),
        };
        Ok(of_records(records, &args)?["spec"]["ingress"].clone())
    }

    #[test]
    fn only_granted_clusters_of_the_network_get_a_rule() {
        let own = json!({ "from": [{ "namespaceSelector": {} }] });
        let ranges = [("east", "10.2.0.0/16")];
        let east = json!({ "from": [{ "ipBlock": { "cidr": "10.2.0.0/16" } }], "ports": [{ "port": 8080, "protocol": "TCP" }] });
        let mut shared = records("west");
        shared.grants = Default::default();
        assert_eq!(ingress(&shared, &ranges).expect("a policy"), json!([own, east]));
        assert_eq!(
            ingress(&records("east"), &ranges).expect("a policy"),
            json!([own])
        );
        shared
            .grants
            .by_export
            .insert((key(), id("west")), BTreeSet::new());
        assert_eq!(ingress(&shared, &ranges).expect("a policy"), json!([own]));
    }

    #[test]
    fn a_selector_has_one_valid_value_for_each_label() {
        for (selector, is_valid) in [
            ([("app", "web"), ("example.org/tier", "")], true),
            ([("app", "web"), ("app", "db")], false),
            ([("app", "web"), ("tier!", "db")], false),
            ([("app", "web"), ("tier", "=db")], false),
        ] {
            let selector = selector.map(|(name, value)| (name.to_owned(), value.to_owned()));
            assert_eq!(labels(&selector).is_ok(), is_valid, "{selector:?}");
        }
    }

    #[test]
    fn missing_facts_never_open_the_pods() {
        let mut shared = records("west");
        shared.grants = Default::default();
        let error =
            |records: &BrokerRecords, ranges| ingress(records, ranges).expect_err("refused").to_string();
        assert!(error(&shared, &[]).contains("--range east=CIDR"));
        assert!(error(&shared, &[("est", "10.2.0.0/16")]).contains("not a member"));
        shared
            .exports
            .get_mut(&(key(), id("west")))
            .expect("an export")
            .export
            .slices
            .clear();
        assert!(error(&shared, &[("east", "10.2.0.0/16")]).contains("no endpoints"));
    }
}
