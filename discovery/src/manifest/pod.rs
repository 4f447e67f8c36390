//! `v1` Pods. Only their addresses and service accounts are read, so that the gateway can name its clients.

use std::net::IpAddr;
use std::sync::Arc;

use serde::Deserialize;
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::pods::{AddressedPod, Pod, PodAccount};

use super::documents::Document;
use super::scalar::with_first_line;
use super::tree::Problem;

/// A pod has one address for each IP family.
const ADDRESSES_MAX: usize = 2;

/// The parts of `spec` and `status` that say who has which address.
#[derive(Debug, Clone, Default, Deserialize)]
struct PodManifest {
    spec: Option<Spec>,
    status: Option<Status>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    service_account_name: Option<String>,
    host_network: Option<bool>,
}

#[derive(Debug, Clone, Deserialize)]
struct Status {
    phase: Option<String>,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<PodIp>>,
}

#[derive(Debug, Clone, Deserialize)]
struct PodIp {
    ip: String,
}

#[derive(Deserialize)]
struct Head {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    namespace: Option<String>,
    deletion_timestamp: Option<String>,
}

impl PodManifest {
    /// None if the pod has no address of its own. A pod in the host's network shares that of its node, and one that has ended still shows
    /// the address that it has released.
    fn addressed(&self, namespace: &str, is_terminating: bool) -> Result<Option<AddressedPod>, String> {
        let Some(status) = &self.status else {
            return Ok(None);
        };
        let spec = self.spec.clone().unwrap_or_default();
        if spec.host_network == Some(true) || matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
        {
            return Ok(None);
        }
        let all = status
            .pod_ips
            .iter()
            .flatten()
            .map(|one| &one.ip)
            .chain(&status.pod_ip);
        let parse = |text: &String| {
            let address = text.parse::<IpAddr>().map(|address| address.to_canonical());
            address.map_err(|_| format!("'{}' in the status is not an IP address", excerpt(text)))
        };
        let mut addresses = all
            .filter(|text| !text.is_empty())
            .map(parse)
            .collect::<Result<Vec<_>, _>>()?;
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.len() > ADDRESSES_MAX {
            return Err(format!(
                "the status has more than {ADDRESSES_MAX} addresses; write one for each IP family"
            ));
        }
        if addresses.is_empty() {
            return Ok(None);
        }
        let account = spec.service_account_name.filter(|name| !name.is_empty());
        Ok(Some(AddressedPod {
            pod: Arc::new(Pod::new(PodAccount::new(
                namespace,
                account.as_deref().unwrap_or("default"),
            )?)),
            addresses,
            is_terminating,
        }))
    }
}

/// The pod with its `NAMESPACE/NAME`. None if it has no address of its own.
pub(super) fn read(document: &Document<'_>) -> Result<Option<(String, AddressedPod)>, Problem> {
    let pod: PodManifest = document.parse()?;
    if pod.status.is_none() {
        return Ok(None);
    }
    let Head { metadata } = document.parse()?;
    let namespace = metadata.namespace.as_deref().unwrap_or("default");
    let id = format!("{namespace}/{}", metadata.name);
    let addressed = pod.addressed(namespace, metadata.deletion_timestamp.is_some());
    let addressed = addressed.map_err(|reason| format!("Pod {}: {reason}", excerpt(&id)));
    Ok(with_first_line(document, addressed)?.map(|pod| (id, pod)))
}

#[cfg(test)]
mod tests {
    use crate::manifest::{ManifestFile, read};

    #[test]
    fn only_pods_with_an_address_of_their_own_are_named() {
        let table = [
            (
                "spec: {serviceAccountName: report}\nstatus: {podIP: 10.0.0.1}",
                "10.0.0.1 jobs/report",
                "",
            ),
            (
                "status: {phase: Pending, podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}, {ip: 'fd00::1'}]}",
                "10.0.0.1 jobs/default, fd00::1 jobs/default",
                "",
            ),
            ("spec: {hostNetwork: true}\nstatus: {podIP: 10.0.0.1}", "", ""),
            ("status: {phase: Succeeded, podIP: 10.0.0.1}", "", ""),
            ("status: {phase: Failed, podIP: 10.0.0.1}", "", ""),
            ("status: {}", "", ""),
            ("spec: {containers: []}", "", ""),
            (
                "status: {podIP: here}",
                "",
                "Pod jobs/a: 'here' in the status is not an IP address",
            ),
            (
                "spec: {serviceAccountName: A}\nstatus: {podIP: 10.0.0.1}",
                "",
                "Pod jobs/a: service account 'A'",
            ),
        ];
        for (rest, names, error) in table {
            let text = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: a, namespace: jobs}}\n{rest}\n");
            let manifests = read(&[ManifestFile {
                name: "pods.yaml".to_owned(),
                content: Ok(text.into_bytes()),
            }]);
            let pods = manifests.pod_table();
            let found: Vec<_> = pods
                .iter()
                .map(|(address, pod)| format!("{address} {}", pod.account))
                .collect();
            assert_eq!(found.join(", "), names, "{rest}");
            let reason = manifests.errors.first().map_or("", |error| &error.reason);
            assert!(
                reason.starts_with(error) && reason.is_empty() == error.is_empty(),
                "{rest}: {reason}"
            );
        }
    }
}
