//! Where an egress gateway lets a caller go. It does not rely on the checks of the caller's sidecar.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::ObjectName;
use tombolo_traffic::egress::{Address, GatewayName, ListedPort, Listings, host_name};
use tombolo_traffic::external::Entry;
use tombolo_traffic::hosts::external_name;
use tombolo_traffic::keys::KeyPair;
use tombolo_traffic::model::{Credential, HostKeys, HostTrust};
use tombolo_traffic_api::kinds::service_entry;
use tombolo_traffic_api::settings::Settings;
use tombolo_traffic_api::{Findings, Object, Policies};

/// Metadata servers outside the link-local ranges: those of Azure, Alibaba Cloud, AWS and Google Cloud.
const METADATA_SERVERS: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// The ServiceEntries of one gateway, and the DestinationRules of their hosts.
#[derive(Debug, Default)]
pub struct Exits {
    /// The oldest comes first.
    entries: Vec<(Arc<Object>, Entry)>,
    rules: Vec<(Arc<Object>, Settings)>,
    keys: BTreeMap<(Namespace, Credential), Result<HostKeys, String>>,
}

/// What a sidecar says about the bytes that it will send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// They are plain, or unknown. The rules of the gateway decide about TLS.
    Plain,
    /// They are plain, and must not leave without TLS.
    NeedsTls,
    /// They are TLS already.
    Tls,
}

/// The way of one connection.
#[derive(Debug, Clone)]
pub struct Exit {
    /// The host as its entry writes it. Metrics use it, because the hosts below a domain have no limit.
    pub service: ServiceKey,
    /// The servers to try.
    pub servers: Vec<(Address, u16)>,
    /// The name of the server and the certificates, if the gateway begins TLS.
    pub tls: Option<ServerTrust>,
    listed: ListedPort,
}

type ServerTrust = (Arc<str>, Arc<HostTrust>);

impl Exits {
    pub(crate) fn add_entry(&mut self, object: Arc<Object>) {
        let entry = service_entry::entry(&object, &mut Findings::default());
        self.entries.extend(entry.map(|entry| (object, entry)));
    }

    pub(crate) fn add_rule(&mut self, rule: Arc<Object>, settings: Settings) {
        self.rules.push((rule, settings));
    }

    pub(crate) fn add_keys(
        &mut self,
        namespace: Namespace,
        credential: Credential,
        keys: Result<HostKeys, String>,
    ) {
        self.keys.insert((namespace, credential), keys);
    }

    /// Whether `rule` is for a host of an entry in its namespace.
    pub(crate) fn are_concerned_by(&self, rule: &Object, settings: &Settings) -> bool {
        let mut ports = self.entries.iter().flat_map(|(_, entry)| &entry.listed);
        ports.any(|port| settings.concern(&rule.name, port))
    }

    /// The client certificates, each with its Secret.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = (String, &KeyPair)> {
        self.keys.iter().filter_map(|((namespace, credential), keys)| {
            Some((
                format!("{namespace}/{}", credential.secret),
                keys.as_ref().ok()?.client.as_ref()?,
            ))
        })
    }

    /// The way for a workload of the namespace `caller` to `host`, which is a name or an IP address.
    ///
    /// # Errors
    /// The reason to refuse the call.
    pub fn find(&self, caller: &Namespace, host: &str, port: u16, payload: Payload) -> Result<Exit, String> {
        let visible = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.callers.are_in(caller));
        let (own, others): (Vec<_>, Vec<_>) = visible.partition(|(_, entry)| entry.namespace == *caller);
        let ports = own.iter().chain(&others).flat_map(|(_, entry)| &entry.listed);
        let listings: Listings = ports.filter(|listed| listed.number == port).cloned().collect();
        let by_address = || {
            let ip: IpAddr = host.parse().ok()?;
            let (listed, _) = listings.of_address(SocketAddr::new(ip, port), EgressProtocol::Tcp)?;
            Some((listed, listed.hosts.first()?, Address::Ip(ip)))
        };
        let by_name = || {
            let name = host_name(host)?;
            let protocol = if payload == Payload::Tls {
                EgressProtocol::Tls
            } else {
                EgressProtocol::Http
            };
            let listed = (listings.of_host(&name, port, Some(protocol)))
                .or_else(|| listings.of_host(&name, port, None))?;
            Some((
                listed,
                listed.pattern(&name)?.1,
                Address::Name(listed.spelling(&name)),
            ))
        };
        let (listed, pattern, called) = by_address().or_else(by_name).ok_or_else(|| {
            let host = host.escape_debug();
            format!("no ServiceEntry of this gateway has {host} with port {port} for the namespace {caller}; see `tombolo get gateways`")
        })?;
        if let Some(entry) = listed.gateway.as_ref().and_then(GatewayName::invalid_entry) {
            return Err(format!("{entry} has a problem; see `tombolo check`"));
        }

        let name = match &called {
            Address::Name(name) => name.trim_end_matches('.'),
            Address::Ip(_) => pattern.as_str(),
        };
        let tls = match payload {
            Payload::Tls => None,
            Payload::Plain | Payload::NeedsTls => self.tls(caller, listed, name, payload)?,
        };
        Ok(Exit {
            service: ServiceKey::new(listed.object.namespace.clone(), pattern.clone()),
            servers: listed.servers(called),
            tls,
            listed: listed.clone(),
        })
    }

    /// Only rules in the namespace of the entry count. Otherwise any team could use the certificate of another one, or turn TLS off.
    fn tls(
        &self,
        caller: &Namespace,
        listed: &ListedPort,
        host: &str,
        payload: Payload,
    ) -> Result<Option<ServerTrust>, String> {
        let namespace = &listed.object.namespace;
        let port = listed.number;
        let missing = || {
            format!(
                "no DestinationRule in {namespace} gives the namespace {caller} a `credentialName` for {host} with port {port}"
            )
        };
        let plain = || {
            if payload == Payload::NeedsTls {
                Err(missing())
            } else {
                Ok(None)
            }
        };
        let service = ServiceKey::new(namespace.clone(), external_name(host).ok_or_else(missing)?);
        let rules = self
            .rules
            .iter()
            .filter(|(rule, _)| rule.name.namespace == *namespace);
        if !rules
            .clone()
            .any(|(_, settings)| settings.may_need_gateway(&service, port))
        {
            return plain();
        }
        let entries = self.entries.iter().map(|(object, _)| object);
        let objects = entries
            .filter(|object| object.name == listed.object)
            .chain(rules.map(|(rule, _)| rule));
        let policy = Policies::new(objects.map(AsRef::as_ref), caller.clone())
            .settings(&service, port)
            .policy;
        if let Some(reason) = &policy.refusal {
            return Err(reason.to_string());
        }
        let Some((tls, credential)) = policy
            .tls
            .as_ref()
            .and_then(|tls| Some((tls, tls.credential.clone()?)))
        else {
            // The Secret is for other callers. This one passes only if a rule of its own says so.
            return if policy.objects.is_empty() {
                Err(missing())
            } else {
                plain()
            };
        };
        let name = (namespace.clone(), credential);
        let trust = HostTrust {
            keys: self.keys.get(&name).ok_or_else(missing)?.clone()?,
            names: Arc::clone(&tls.trust.names),
            ..HostTrust::default()
        };
        let name = tls.name.clone().unwrap_or_else(|| service.name.as_str().into());
        Ok(Some((name, Arc::new(trust))))
    }
}

impl Exit {
    /// The ServiceEntry.
    #[must_use]
    pub fn entry(&self) -> &ObjectName {
        &self.listed.object
    }

    /// The name that the gateway resolves. None if it connects to an address, or to endpoints.
    #[must_use]
    pub fn name(&self) -> Option<(&Arc<str>, u16)> {
        match &self.servers[..] {
            [(Address::Name(name), port)] if self.listed.endpoints.is_empty() => Some((name, *port)),
            _ => None,
        }
    }

    /// Whether `ip` is among the `addresses` of the entry.
    #[must_use]
    pub fn lists(&self, ip: IpAddr) -> bool {
        self.listed.range_of(ip).is_some()
    }

    /// Whether the gateway may connect to `ip`. The owner of a name chooses its addresses. So an address of the gateway's own host, link or
    /// cluster needs an entry that names exactly this address.
    #[must_use]
    pub fn allows(&self, ip: IpAddr, is_of_cluster: impl Fn(IpAddr) -> bool) -> bool {
        let named = ip.to_canonical();
        let ip = behind_nat64(named);
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_local =
            ip.is_loopback() || ip.is_unspecified() || is_link_local || METADATA_SERVERS.contains(&ip);

        let is_named = |ip: IpAddr| {
            let mut endpoints = self.listed.endpoints.iter();
            self.listed.addresses.contains(&IpNet::from(ip))
                || endpoints.any(|endpoint| endpoint.address == Address::Ip(ip))
        };
        !(is_local || is_of_cluster(ip)) || is_named(named) || is_named(ip)
    }
}

/// The IPv4 address in an address with the well-known prefix of NAT64 (RFC 6052 §2.1). Others stay as they are.
fn behind_nat64(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(address) = ip else {
        return ip;
    };

    match (address.segments(), address.octets()) {
        ([0x64, 0xff9b, 0, 0, 0, 0, ..], [.., a, b, c, d]) => Ipv4Addr::new(a, b, c, d).into(),
        _ => ip,
    }
}
