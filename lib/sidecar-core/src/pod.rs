//! The configuration of a sidecar in a pod. The injection sets it in the environment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use data_encoding::BASE64;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::mesh::{PROBES_VARIABLE, SETTINGS_VARIABLE, SIDECAR_ADMIN_PORT, TCP_PROBE_PATH};
use tombolo_clusterset::{NameError, Namespace};
use tombolo_trust::{CertificateDer, ServiceAccount, SpiffeError, TrustDomain};

/// File with the service account token of the pod.
pub const TOKEN: &str = "/var/run/secrets/tombolo.io/token";

/// Directory that survives a restart of the sidecar, but not the pod.
pub const STATE: &str = "/var/lib/tombolo";

/// Configuration of a sidecar in a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodConfig {
    /// What all sidecars of the cluster share.
    pub settings: SidecarSettings,
    /// Trust domain of the clusterset.
    pub trust_domain: TrustDomain,
    /// Trusted roots when the pod was created.
    pub roots: Vec<CertificateDer<'static>>,
    /// Namespace of the pod.
    pub namespace: Namespace,
    /// Service account of the pod.
    pub service_account: ServiceAccount,
    /// Name of the pod.
    pub pod: String,
    /// Addresses of the pod.
    pub ips: Vec<IpAddr>,
    /// Node of the pod.
    pub node: String,
    /// Ports that the kubelet may probe with `tcpSocket`.
    pub tcp_probes: BTreeSet<u16>,
    /// File with the token that proves the pod's identity. The file `labels` is beside it.
    pub token: PathBuf,
    /// Directory for the certificate and the roots.
    pub state: PathBuf,
}

/// Why the environment is no configuration.
#[derive(Debug, thiserror::Error)]
pub enum PodConfigError {
    /// A variable is missing.
    #[error("{0} is not set; restart the pod, so that Tombolo adds its sidecar again")]
    Missing(&'static str),
    /// The settings cannot be read.
    #[error("{SETTINGS_VARIABLE}: {0}")]
    Settings(#[from] serde_json::Error),
    /// A root certificate is no base64.
    #[error("{SETTINGS_VARIABLE}: a root certificate is not base64: {0}")]
    Root(#[from] data_encoding::DecodeError),
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The service account or the trust domain is invalid.
    #[error(transparent)]
    Identity(#[from] SpiffeError),
    /// An address is invalid.
    #[error("TOMBOLO_POD_IPS: {0}")]
    Address(#[from] std::net::AddrParseError),
}

impl PodConfig {
    /// Reads the configuration with `variable`, which returns the value of an environment variable.
    ///
    /// # Errors
    /// [`PodConfigError`] names the variable.
    // A generic function would be compiled into the caller. There it shares JSON code with the Kubernetes crates, and the sidecar
    // maps 2 MiB more of the program.
    pub fn read(variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, PodConfigError> {
        let text = |name: &'static str| {
            let value = variable(name).filter(|value| !value.is_empty());
            value.ok_or(PodConfigError::Missing(name))
        };
        let settings: SidecarSettings = serde_json::from_str(&text(SETTINGS_VARIABLE)?)?;
        let roots = settings.roots.iter().map(|root| BASE64.decode(root.as_bytes()));
        let roots: Result<Vec<Vec<u8>>, _> = roots.collect();
        let ips = text("TOMBOLO_POD_IPS")?;
        let ips = ips.split(',').map(|ip| ip.trim().parse());
        let requests = variable(PROBES_VARIABLE).unwrap_or_default();
        Ok(Self {
            trust_domain: TrustDomain::parse(&settings.trust_domain)?,
            roots: roots?.into_iter().map(CertificateDer::from).collect(),
            settings,
            namespace: Namespace::parse(&text("TOMBOLO_POD_NAMESPACE")?)?,
            service_account: ServiceAccount::parse(&text("TOMBOLO_SERVICE_ACCOUNT")?)?,
            pod: text("TOMBOLO_POD_NAME")?,
            ips: ips.collect::<Result<_, _>>()?,
            node: text("TOMBOLO_NODE_NAME")?,
            tcp_probes: tcp_probes(&requests),
            token: TOKEN.into(),
            state: STATE.into(),
        })
    }

    /// The addresses of [`Self::tcp_probes`]. The kubelet uses the first address of a pod.
    pub(crate) fn probed(&self) -> BTreeSet<SocketAddr> {
        let address = |port: &u16| Some(SocketAddr::new(*self.ips.first()?, *port));
        self.tcp_probes.iter().filter_map(address).collect()
    }

    /// The address at which to listen: both families, unless the pod has only IPv4. Then the node may not support IPv6.
    pub fn any_address(&self) -> IpAddr {
        match self.ips.iter().any(IpAddr::is_ipv6) {
            true => Ipv6Addr::UNSPECIFIED.into(),
            false => Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    /// The workload's part of its SPIFFE id.
    #[must_use]
    pub fn subject(&self) -> String {
        format!("ns/{}/sa/{}", self.namespace, self.service_account.as_str())
    }
}

/// Reads the labels of a pod as the downward API writes them: `NAME="VALUE"`, one per line.
pub(crate) fn labels(text: &str) -> BTreeMap<String, String> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

/// Reads the ports of lines without a path. A pod that was created with a sidecar has the requests that replace these probes.
fn tcp_probes(text: &str) -> BTreeSet<u16> {
    let replaced = format!("{SIDECAR_ADMIN_PORT} {TCP_PROBE_PATH}");
    let port = |line: &str| line.strip_prefix(&replaced).unwrap_or(line).trim().parse().ok();
    text.lines().filter_map(port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variable(name: &str) -> Option<String> {
        let value = match name {
            SETTINGS_VARIABLE => {
                r#"{"cluster":"east","network":"flat","mesh":["10.96.0.7:7450"],"trust_domain":"demo-1a2b","roots":["AAEC"],"later":1}"#
            }
            "TOMBOLO_POD_NAMESPACE" => "shop",
            "TOMBOLO_SERVICE_ACCOUNT" => "client",
            "TOMBOLO_POD_NAME" => "client-7f",
            "TOMBOLO_POD_IPS" => "10.1.0.7,fd00::7",
            "TOMBOLO_NODE_NAME" => "east-1",
            "TOMBOLO_PROBES" => "8080 ready?full=1\n9090\n7448 /tcp/25\n",
            _ => return None,
        };
        Some(value.to_owned())
    }

    #[test]
    fn the_environment_has_all_values_and_errors_name_the_variable() {
        let config = PodConfig::read(&variable).unwrap();
        assert_eq!(config.subject(), "ns/shop/sa/client");
        assert_eq!(config.ips.len(), 2);
        let probed: Vec<String> = config.probed().iter().map(ToString::to_string).collect();
        assert_eq!(probed, ["10.1.0.7:25", "10.1.0.7:9090"]);
        assert_eq!(config.roots, [CertificateDer::from(vec![0, 1, 2])]);
        for name in [SETTINGS_VARIABLE, "TOMBOLO_POD_IPS", "TOMBOLO_NODE_NAME"] {
            let error = PodConfig::read(&|asked| variable(asked).filter(|_| asked != name)).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
    }
}
