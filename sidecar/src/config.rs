//! The configuration of a sidecar: the `[sidecar]` section of `cluster.toml`, and values from other sections.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use serde::Deserialize;
use tombolo_clusterset::{LinkProfile, Namespace, ServiceKey};
use tombolo_proxy::inbound::Probe;
use tombolo_trust::ServiceAccount;
use tombolo_wire::local::{ClusterSite, Interest};

/// The `[sidecar]` section.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Section {
    /// Namespace of the sidecar's workload.
    pub namespace: Namespace,
    /// Service account of the workload. Namespace and service account are its identity.
    pub service_account: Account,
    /// Labels of the workload, by which policies select callers. Default: none.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Address range of the outbound listeners. An import with the n-th address of the agent's `vip_range` is served at
    /// the n-th address of this range. It must be as large as `vip_range` and must not overlap it, because the gateway
    /// binds the VIPs.
    pub range: IpNet,
    /// Address of `/livez`, `/readyz`, `/metrics` and `/state`.
    pub admin: SocketAddr,
    /// mTLS in front of local applications. Default: none.
    #[serde(default)]
    pub inbound: Vec<Inbound>,
    /// What the workload may call. Default: everything that this cluster imports.
    #[serde(default)]
    pub interest: InterestSection,
    /// Address to which a firewall's REDIRECT rule sends the workload's connections to the agent's `vip_range`. The
    /// original destination selects the import. Default: no capture; applications connect to `range`.
    pub capture: Option<SocketAddr>,
}

impl Section {
    /// The workload as `namespace/account`.
    #[must_use]
    pub fn workload(&self) -> String {
        format!("{}/{}", self.namespace, self.service_account.0.as_str())
    }
}

/// One inbound listener.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inbound {
    /// Where other workloads connect.
    pub listen: SocketAddr,
    /// Where the application listens.
    pub target: SocketAddr,
    /// Whether plain connections are accepted. Default: permissive, so that a sidecar can be added before its callers
    /// have one.
    #[serde(default)]
    pub mode: Mode,
}

/// Which connections an inbound listener accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// mTLS from this cluster, and plain connections.
    #[default]
    Permissive,
    /// Only mTLS.
    Strict,
}

/// The services that a workload may call. Both lists empty: all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct InterestSection {
    /// Whole namespaces.
    pub namespaces: Vec<Namespace>,
    /// Single services, `NAMESPACE/NAME`.
    pub services: Vec<ServiceKey>,
}

/// A service account in the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Account(pub ServiceAccount);

impl TryFrom<String> for Account {
    type Error = tombolo_trust::SpiffeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        ServiceAccount::parse(&text).map(Self)
    }
}

/// Configuration of a sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The sidecar's cluster.
    pub site: ClusterSite,
    /// The `[sidecar]` section.
    pub section: Section,
    /// The agent's VIP range, which `section.range` mirrors.
    pub vip_range: IpNet,
    /// Link timing for the gateways of other clusters; the same as that of this cluster's gateway.
    pub profile: LinkProfile,
    /// The probes of the applications. The file has none, because only pods have a kubelet.
    pub probes: Vec<Probe>,
}

/// Values that are valid on their own but do not work together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The ranges differ in size or family.
    #[error(
        "sidecar.range {range} does not mirror agent.vip_range {vip_range}; give it the same address family and prefix length"
    )]
    Range {
        /// Range of the sidecar.
        range: IpNet,
        /// VIP range of the agent.
        vip_range: IpNet,
    },
    /// The ranges overlap.
    #[error(
        "sidecar.range {range} overlaps agent.vip_range {vip_range}, where the gateway listens; choose another range"
    )]
    Overlap {
        /// Range of the sidecar.
        range: IpNet,
        /// VIP range of the agent.
        vip_range: IpNet,
    },
    /// The listener would connect to itself.
    #[error(
        "sidecar.inbound listens on {address} and sends to the same address; set `target` to the address of the application"
    )]
    InboundLoop {
        /// The address.
        address: SocketAddr,
    },
    /// Two inbound listeners, or an inbound listener and the capture listener, share an address.
    #[error("sidecar: two listeners use {address}; give each its own address")]
    SameAddress {
        /// The address.
        address: SocketAddr,
    },
}

impl Config {
    /// Checks that the values work together.
    ///
    /// # Errors
    /// [`ConfigError`] names the values that do not work together.
    pub fn check(&self) -> Result<(), ConfigError> {
        Mirror::new(self.vip_range, self.section.range)?;
        let mut used = vec![self.section.admin];
        used.extend(self.section.capture);
        for inbound in &self.section.inbound {
            if inbound.listen == inbound.target {
                return Err(ConfigError::InboundLoop {
                    address: inbound.listen,
                });
            }
            used.push(inbound.listen);
        }
        used.sort();
        match used
            .windows(2)
            .find(|pair| pair[0] == pair[1] && pair[0].port() != 0)
        {
            Some(pair) => Err(ConfigError::SameAddress { address: pair[0] }),
            None => Ok(()),
        }
    }

    /// The workload's part of its SPIFFE id: `ns/<namespace>/sa/<service account>`.
    #[must_use]
    pub fn subject(&self) -> String {
        let Section {
            namespace,
            service_account,
            ..
        } = &self.section;
        format!("ns/{namespace}/sa/{}", service_account.0.as_str())
    }

    /// The services that the sidecar requests from the agent.
    #[must_use]
    pub fn interest(&self) -> Interest {
        let InterestSection { namespaces, services } = self.section.interest.clone();
        Interest {
            namespaces: namespaces.into_iter().collect(),
            services: services.into_iter().collect(),
            policies: true,
            cluster_services: false,
            listeners: self
                .section
                .inbound
                .iter()
                .map(|inbound| inbound.listen)
                .collect(),
        }
    }
}

/// Maps VIPs to listener addresses: the same offset in another range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mirror {
    vip_range: IpNet,
    range: IpNet,
}

impl Mirror {
    /// A mapping of `vip_range` onto `range`.
    ///
    /// # Errors
    /// [`ConfigError::Range`] if they differ in family or size, [`ConfigError::Overlap`] if they overlap.
    pub fn new(vip_range: IpNet, range: IpNet) -> Result<Self, ConfigError> {
        let same_family = vip_range.addr().is_ipv4() == range.addr().is_ipv4();
        if !same_family || vip_range.prefix_len() != range.prefix_len() {
            return Err(ConfigError::Range { range, vip_range });
        }
        if vip_range.contains(&range.network()) {
            return Err(ConfigError::Overlap { range, vip_range });
        }
        Ok(Self { vip_range, range })
    }

    /// Listener address for `vip`. None if `vip` is outside the agent's range.
    #[must_use]
    pub fn listener(&self, vip: IpAddr) -> Option<IpAddr> {
        if !self.vip_range.contains(&vip) {
            return None;
        }
        match (vip, self.vip_range.network(), self.range.network()) {
            (IpAddr::V4(vip), IpAddr::V4(from), IpAddr::V4(to)) => {
                let offset = u32::from(vip) - u32::from(from);
                Some(Ipv4Addr::from(u32::from(to) + offset).into())
            }
            (IpAddr::V6(vip), IpAddr::V6(from), IpAddr::V6(to)) => {
                let offset = u128::from(vip) - u128::from(from);
                Some(Ipv6Addr::from(u128::from(to) + offset).into())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[test]
    fn a_listener_has_the_offset_of_its_vip() {
        let mirror = Mirror::new(net("127.11.64.0/20"), net("127.11.80.0/20")).unwrap();
        let table = [
            ("127.11.64.0", Some("127.11.80.0")),
            ("127.11.65.7", Some("127.11.81.7")),
            ("127.11.79.255", Some("127.11.95.255")),
            ("127.11.80.0", None),
            ("127.11.63.255", None),
            ("fd00::1", None),
        ];
        for (vip, expected) in table {
            let expected = expected.map(|text| text.parse::<IpAddr>().unwrap());
            assert_eq!(mirror.listener(vip.parse().unwrap()), expected, "{vip}");
        }
        let mirror = Mirror::new(net("fd00:1::/108"), net("fd00:2::/108")).unwrap();
        assert_eq!(
            mirror.listener("fd00:1::5".parse().unwrap()),
            Some("fd00:2::5".parse().unwrap())
        );
    }

    #[test]
    fn ranges_must_have_the_same_size_and_not_overlap() {
        for range in ["127.11.80.0/21", "fd00::/20"] {
            let error = Mirror::new(net("127.11.64.0/20"), net(range)).unwrap_err();
            assert!(error.to_string().contains("prefix length"), "{error}");
        }
        let error = Mirror::new(net("127.11.64.0/20"), net("127.11.64.0/20")).unwrap_err();
        assert!(matches!(error, ConfigError::Overlap { .. }), "{error}");
    }

    const LINES: &str = r#"
        namespace = "shop"
        service_account = "client"
        range = "127.11.80.0/20"
        admin = "127.11.0.3:7442"
        [[inbound]]
        listen = "127.11.1.1:7445"
        target = "127.11.1.1:8080"
        [interest]
        services = ["shop/checkout"]
    "#;

    fn section(text: &str) -> Result<Section, tombolo_daemon::config::ConfigError> {
        tombolo_daemon::config::parse(text, "cluster.toml")
    }

    #[test]
    fn a_section_has_defaults_and_rejects_invalid_values() {
        let parsed = section(LINES).unwrap();
        assert_eq!(parsed.inbound[0].mode, Mode::Permissive);
        assert_eq!(parsed.capture, None);
        assert_eq!(parsed.interest.services.len(), 1);
        for (from, to) in [
            ("admin", "admn"),
            ("client", "Client"),
            ("shop/checkout", "checkout"),
            ("/20", "/40"),
        ] {
            assert!(section(&LINES.replace(from, to)).is_err(), "{to}");
        }
    }

    #[test]
    fn conflicting_addresses_are_refused() {
        let config = |section: Section| Config {
            probes: Vec::new(),
            site: ClusterSite {
                cluster: "home".parse().unwrap(),
                locality: tombolo_clusterset::Locality::default(),
                network: "home".parse().unwrap(),
                data_dir: "data".into(),
            },
            section,
            vip_range: net("127.11.64.0/20"),
            profile: LinkProfile::LAN,
        };
        let good = section(LINES).unwrap();
        assert_eq!(config(good.clone()).check(), Ok(()));
        assert_eq!(config(good.clone()).subject(), "ns/shop/sa/client");
        let mut looped = good.clone();
        looped.inbound[0].target = looped.inbound[0].listen;
        assert!(matches!(
            config(looped).check(),
            Err(ConfigError::InboundLoop { .. })
        ));
        let mut same = good;
        same.capture = Some(same.admin);
        assert!(matches!(
            config(same).check(),
            Err(ConfigError::SameAddress { .. })
        ));
    }
}
