//! Where an egress gateway lets a caller go. It does not rely on the checks of the caller's sidecar.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::egress::EgressProtocol;
use tombolo_clusterset::{Namespace, ServiceKey};

use crate::egress::{ListedPort, Listings, host_name};
use crate::external::Address;
use crate::finding::Findings;
use crate::kinds::service_entry::{self, Entry};
use crate::model::{Credential, HostKeys, HostTrust};
use crate::object::Object;
use crate::policies::Policies;

/// Metadata servers outside the link-local ranges: those of Azure, Alibaba Cloud, AWS and Google Cloud.
const METADATA_SERVERS: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// The ServiceEntries of one gateway, and their DestinationRules with Secrets.
#[derive(Debug, Default)]
pub struct Exits {
    /// The oldest comes first.
    entries: Vec<(Arc<Object>, Entry)>,
    rules: Vec<Arc<Object>>,
    keys: BTreeMap<(Namespace, Credential), Result<HostKeys, String>>,
}

/// The way of one connection.
#[derive(Debug, Clone)]
pub struct Exit {
    /// The host as its entry writes it. Metrics use it, because the hosts below a domain have no limit.
    pub service: ServiceKey,
    /// The servers to try.
    pub servers: Vec<(Address, u16)>,
    /// The name of the server and the certificates, if the gateway begins TLS.
    pub tls: Option<(Arc<str>, Arc<HostTrust>)>,
    listed: ListedPort,
}

impl Exits {
    pub(super) fn add_entry(&mut self, object: Arc<Object>) {
        let entry = service_entry::entry(&object, &mut Findings::default());
        self.entries.extend(entry.map(|entry| (object, entry)));
    }

    pub(super) fn add_rule(&mut self, rule: Arc<Object>) {
        self.rules.push(rule);
    }

    pub(super) fn add_keys(&mut self, name: (Namespace, Credential), keys: Result<HostKeys, String>) {
        self.keys.insert(name, keys);
    }

    /// Whether `rule` is for a host of an entry in its namespace.
    pub(super) fn are_concerned_by(&self, rule: &Object) -> bool {
        let namespace = &rule.name.namespace;
        let own = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.namespace == *namespace);
        let objects = own.map(|(object, _)| &**object).chain([rule]);
        let policies = Policies::new(objects, namespace.clone());
        policies.credentials_without_gateway().next().is_none()
    }

    /// The way for a workload of the namespace `caller` to `host`, which is a name or an IP address.
    ///
    /// # Errors
    /// The reason to refuse the call.
    pub fn find(
        &self,
        caller: &Namespace,
        (host, port): (&str, u16),
        begins_tls: bool,
    ) -> Result<Exit, String> {
        let visible = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.callers.are_in(caller));
        let (own, others): (Vec<_>, Vec<_>) = visible.partition(|(_, entry)| entry.namespace == *caller);
        let ports = own.iter().chain(&others).flat_map(|(_, entry)| &entry.listed);
        let listings: Listings = ports.filter(|listed| listed.number == port).cloned().collect();
        let by_address = || {
            let ip: IpAddr = host.parse().ok().filter(|_| !begins_tls)?;
            let listed = listings.of_address(SocketAddr::new(ip, port))?;
            Some((listed, listed.hosts.first()?, Address::Ip(ip)))
        };
        let by_name = || {
            let name = host_name(host)?;
            let listed = listings.of_host(&name, port, begins_tls.then_some(EgressProtocol::Http))?;
            Some((
                listed,
                listed.pattern(&name)?.1,
                Address::Name(name.as_str().into()),
            ))
        };
        let (listed, pattern, called) = by_address().or_else(by_name).ok_or_else(|| {
            let host = host.escape_debug();
            format!("no ServiceEntry of this gateway has {host} with port {port} for the namespace {caller}; see `tombolo get gateways`")
        })?;
        Ok(Exit {
            service: ServiceKey::new(listed.object.namespace.clone(), pattern.clone()),
            servers: listed.servers(called),
            tls: begins_tls.then(|| self.tls(caller, listed, host)).transpose()?,
            listed: listed.clone(),
        })
    }

    /// Only rules in the namespace of the entry count. Otherwise any team could use the certificate of another one.
    fn tls(
        &self,
        caller: &Namespace,
        listed: &ListedPort,
        host: &str,
    ) -> Result<(Arc<str>, Arc<HostTrust>), String> {
        let (namespace, port) = (&listed.object.namespace, listed.number);
        let missing = || {
            format!(
                "no DestinationRule in {namespace} gives the namespace {caller} a `credentialName` for {host} with port {port}"
            )
        };
        let entry = self
            .entries
            .iter()
            .map(|(object, _)| object)
            .filter(|object| object.name == listed.object);
        let rules = self.rules.iter().filter(|rule| rule.name.namespace == *namespace);
        let policies = Policies::new(entry.chain(rules).map(AsRef::as_ref), caller.clone());
        let (_, service) = policies.externals().find(host, port).ok_or_else(missing)?;
        let policy = policies.settings(&service, port).policy;
        if let Some(reason) = &policy.refusal {
            return Err(reason.to_string());
        }
        let tls = policy.tls.as_ref().ok_or_else(missing)?;
        let name = (namespace.clone(), tls.credential.clone().ok_or_else(missing)?);
        let trust = HostTrust {
            keys: self.keys.get(&name).ok_or_else(missing)?.clone()?,
            names: Arc::clone(&tls.trust.names),
            ..HostTrust::default()
        };
        let name = tls.name.clone().unwrap_or_else(|| service.name.as_str().into());
        Ok((name, Arc::new(trust)))
    }
}

impl Exit {
    /// Whether the gateway may connect to `ip`. The owner of a name chooses its addresses. So an address of the gateway's own host, link or
    /// cluster needs an entry that names exactly this address.
    #[must_use]
    pub fn allows(&self, ip: IpAddr, is_of_cluster: bool) -> bool {
        let ip = ip.to_canonical();
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_local =
            ip.is_loopback() || ip.is_unspecified() || is_link_local || METADATA_SERVERS.contains(&ip);
        let mut endpoints = self.listed.endpoints.iter();
        !(is_local || is_of_cluster)
            || self.listed.addresses.contains(&IpNet::from(ip))
            || endpoints.any(|endpoint| endpoint.address == Address::Ip(ip))
    }
}
