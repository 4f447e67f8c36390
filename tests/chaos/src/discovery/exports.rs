//! What the exporter publishes, and what the importer's DNS server answers.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use serde_json::{Value, json};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

use super::lab::{DNS_PORT, EXPORTER, IMPORTER, until};
use crate::layout::Layout;

/// An endpoint has about so many bytes between agent and broker.
pub(super) const POD_BYTES: u32 = 55;

/// The address of pod 0.
const FIRST_POD: Ipv4Addr = Ipv4Addr::new(10, 100, 0, 1);

/// The most endpoints that Kubernetes puts into an EndpointSlice by default.
const SLICE_PODS: usize = 100;

/// The DNS server is not behind a link, but its machine may be busy.
const QUERY_LIMIT: Duration = Duration::from_secs(10);

/// A small service whose only pod is replaced again and again. The pod's number is the version of the service.
#[derive(Debug)]
pub(super) struct Probe<'a> {
    layout: &'a Layout,
    exported: Cell<u32>,
    imported: Cell<Option<u32>>,
}

impl<'a> Probe<'a> {
    pub(super) fn new(layout: &'a Layout) -> Self {
        Self {
            layout,
            exported: Cell::new(0),
            imported: Cell::new(None),
        }
    }

    /// Replaces the pod. Returns how long it took until the importer had the new one. Fails if the import goes backwards.
    pub(super) async fn change(&self, limit: Duration) -> Result<Duration> {
        let version = self.exported.get() + 1;
        let began = Instant::now();
        self.exported.set(version);
        export(self.layout, "probe", ["probe".to_owned()], version..version + 1)?;

        let has_arrived = async || {
            let imported = first_pod("probe").await?;
            let before = self.imported.replace(imported);
            ensure!(
                imported >= before,
                "the import went back from {before:?} to {imported:?}"
            );
            Ok(imported == Some(version))
        };
        until(&format!("change {version} arrives"), limit, has_arrived).await?;
        Ok(began.elapsed())
    }
}

/// Writes the manifest `file` of the exporter: headless services that all have the same `pods`.
pub(super) fn export(
    layout: &Layout,
    file: &str,
    names: impl IntoIterator<Item = String>,
    pods: std::ops::Range<u32>,
) -> Result<()> {
    let endpoint = |pod: u32| {
        json!({
            "addresses": [address_of(pod)],
            "nodeName": format!("ip-10-0-{}-{}.ec2.internal", pod % 7, pod % 97),
            "zone": "us-east-1a",
        })
    };
    let endpoints = Vec::from_iter(pods.map(endpoint));
    let items = Vec::from_iter(names.into_iter().flat_map(|name| objects(&name, &endpoints)));

    // Release 0.1 reads no List.
    let documents = Vec::from_iter(items.iter().map(Value::to_string));
    layout.export(EXPORTER, file, &documents.join("\n---\n"))
}

/// Whether the importer knows this pod of the service `name`.
pub(super) async fn has_pod(name: &str, pod: u32) -> Result<bool> {
    let host = address_of(pod).to_string().replace('.', "-");
    Ok(first_pod(&format!("{host}.{}.{name}", EXPORTER.name)).await? == Some(pod))
}

fn address_of(pod: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_POD.to_bits() + pod)
}

fn objects(name: &str, endpoints: &[Value]) -> Vec<Value> {
    let ports = json!([{ "name": "http", "port": 8080 }]);
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": { "name": name, "namespace": "shop" },
        "spec": { "clusterIP": "None", "ports": ports },
    });
    // With an identity as in Kubernetes, an export needs nothing from the agent's disk.
    let export = json!({
        "apiVersion": "multicluster.x-k8s.io/v1beta1",
        "kind": "ServiceExport",
        "metadata": { "name": name, "namespace": "shop", "uid": name, "creationTimestamp": "2026-01-01T00:00:00Z" },
    });
    let slice = |(number, endpoints)| {
        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": { "name": format!("{name}-{number}"), "namespace": "shop", "labels": { "kubernetes.io/service-name": name } },
            "addressType": "IPv4",
            "ports": ports,
            "endpoints": endpoints,
        })
    };

    let slices = endpoints.chunks(SLICE_PODS).enumerate().map(slice);
    [service, export].into_iter().chain(slices).collect()
}

/// The pod in the first address record of `name`.
async fn first_pod(name: &str) -> Result<Option<u32>> {
    let mut question = Message::new(1, MessageType::Query, OpCode::Query);
    let name = Name::from_ascii(format!("{name}.shop.svc.clusterset.local."))?;
    question.add_query(Query::query(name, RecordType::A));

    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    let mut buffer = [0; 1_500];
    socket.send_to(&question.to_vec()?, IMPORTER.at(DNS_PORT)).await?;
    let answer = timeout(QUERY_LIMIT, socket.recv(&mut buffer)).await;
    let len = answer.context("the DNS server does not answer")??;

    let answers = Message::from_vec(&buffer[..len])?.answers;
    Ok(answers.iter().find_map(|record| match record.data {
        RData::A(address) => address.0.to_bits().checked_sub(FIRST_POD.to_bits()),
        _ => None,
    }))
}
