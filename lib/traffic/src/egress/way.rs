//! Decides the way of a call to an address that belongs to no Service. Pure.
//!
//! 1. A name comes before an address.
//! 2. A listed call gets the TLS, the gateway and the endpoints of its entry, in every mode.
//! 3. The mode decides only about unlisted calls.
//! 4. The client chooses the name. So a call goes to the called address only if its name leads there.
//! 5. While DNS cannot tell whether a call needs a gateway, the call is refused.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_clusterset::{ServiceKey, ServiceName};

use super::facts::{Answer, Facts, Question};
use super::{EgressPolicies, ListedPort, host_name};
use crate::hosts::service_domain_name;
use crate::name::ObjectName;

/// A request, or a connection without HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call<'c> {
    /// The address that the client has called.
    pub to: SocketAddr,
    /// What the call carries.
    pub protocol: EgressProtocol,
    /// The host in `Host` or SNI.
    pub name: Option<&'c str>,
    /// The port of the URL, if the request has a whole one. Proxies get such requests, but servers accept them too.
    pub url_port: Option<u16>,
}

/// What happens to a call.
#[derive(Debug, Clone)]
pub enum Way<'p> {
    /// The address belongs to the clusterset. The call passes unchanged.
    Inside,
    /// An entry decides where it goes.
    Listed(Listing<'p>),
    /// It passes unchanged.
    Unlisted,
    /// The mode is `Registered`, and no entry lists it.
    Refused,
    /// The mode is `Registered`, and its listed name has no address.
    Unresolved,
    /// It may belong to this entry, which has a gateway, and DNS does not answer.
    Uncertain(&'p ObjectName),
}

/// The entry of a call.
#[derive(Debug, Clone)]
pub struct Listing<'p> {
    /// The port of the entry.
    pub entry: &'p ListedPort,
    /// The host whose rules apply. None if the entry has only addresses.
    pub host: Option<ServiceName>,
    /// Why the call belongs to the entry.
    pub evidence: Evidence,
}

/// Why a call belongs to an entry. Without a gateway and endpoints, this also decides which address gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evidence {
    /// It names the host, and the entry says where it goes: by a gateway, by endpoints, or because an entry has the called address.
    Name,
    /// It names the host, which leads to the called address in this spelling.
    NameThere(Arc<str>),
    /// It names the host, which leads to other addresses in this spelling. The call goes to these.
    NameElsewhere(Arc<str>),
    /// It names the host, which has no address. The call keeps the called one.
    NameNowhere {
        /// Whether that address needs no entry, or has one.
        is_allowed: bool,
    },
    /// The host resolves to the called address.
    Resolution,
    /// It did so in the last minutes. The address may belong to another server by now.
    FormerResolution,
    /// The called address is among the `addresses` of the entry.
    Range,
}

impl Call<'_> {
    /// A connection that shows no name. A CONNECT counts as one, because it names another server.
    #[must_use]
    pub fn nameless(to: SocketAddr) -> Self {
        Self {
            to,
            protocol: EgressProtocol::Tcp,
            name: None,
            url_port: None,
        }
    }
}

impl Listing<'_> {
    /// The service whose DestinationRules apply.
    #[must_use]
    pub fn service(&self) -> Option<ServiceKey> {
        let host = self.host.clone()?;
        Some(ServiceKey::new(self.entry.object.namespace.clone(), host))
    }

    /// Whether routes and settings apply to a request. Otherwise the entry concerns only its connection.
    #[must_use]
    pub fn is_for_requests(&self, call: &Call<'_>) -> bool {
        let is_meant = match self.evidence {
            Evidence::Resolution | Evidence::FormerResolution => false,
            Evidence::Range => self.entry.has_requests() && self.host.is_some(),
            _ => true,
        };
        is_meant && call.protocol == EgressProtocol::Http
    }
}

/// The way of `call`.
///
/// # Errors
/// What must be added to `facts` first. No question comes twice.
pub fn way<'p>(
    policies: &'p dyn EgressPolicies,
    call: &Call<'_>,
    facts: &Facts,
) -> Result<Way<'p>, Question> {
    let decision = Decision {
        policies,
        call,
        facts,
    };

    let way = decision.by_known_answers()?;
    Ok(match decision.gateway_in_doubt(&way)? {
        Some(entry) if !facts.is_inside()? => Way::Uncertain(&entry.object),
        _ => way,
    })
}

struct Decision<'p, 'c> {
    policies: &'p dyn EgressPolicies,
    call: &'c Call<'c>,
    facts: &'c Facts,
}

type NamedEntry<'p> = (&'p ListedPort, ServiceName);

impl<'p> Decision<'p, '_> {
    fn by_known_answers(&self) -> Result<Way<'p>, Question> {
        if let Some((entry, host)) = self.named_entry()?
            && !self.is_for_proxy(entry, &host)?
        {
            return self.by_name(entry, host);
        }
        if let Some(listing) = self.by_address()? {
            return Ok(Way::Listed(listing));
        }

        Ok(match self.policies.egress() {
            None => Way::Unlisted,
            Some(_) if self.facts.is_inside()? => Way::Inside,
            Some(egress) if egress.is_enforced => Way::Refused,
            Some(_) => Way::Unlisted,
        })
    }

    /// An entry whose gateway `way` may avoid only because DNS has failed. The facts have only the answers that `way` depends on.
    fn gateway_in_doubt(&self, way: &Way<'_>) -> Result<Option<&'p ListedPort>, Question> {
        let is_of_other_server = match way {
            Way::Unlisted => false,
            Way::Listed(listing) if listing.entry.gateway.is_none() => {
                matches!(listing.evidence, Evidence::Resolution | Evidence::NameThere(_))
                    || self.has_own_entry()
            }
            _ => return Ok(None),
        };

        let uncertain = |name: &Arc<str>| self.facts.answers.get(name).filter(|answer| answer.is_uncertain);
        // A host with known addresses has hardly moved to that of another listed server.
        let may_have_address = |entry: &ListedPort| {
            let mut answers = entry
                .resolvable_hosts()
                .filter_map(|(_, spelling)| uncertain(&spelling));
            answers.any(|answer| answer.addresses.is_empty() || !is_of_other_server)
        };

        let entries = self.policies.listings().at(self.call.to.port());
        let gated = entries.filter(|entry| entry.gateway.is_some() && entry.concerns(self.call.protocol));
        for entry in gated {
            if may_have_address(entry) || self.may_be_alias()? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Whether the name may be that of an ExternalName Service, about which DNS has not answered.
    fn may_be_alias(&self) -> Result<bool, Question> {
        let Some(name) = self.call.name else {
            return Ok(false);
        };
        let alias = service_domain_name(name, self.policies.caller());
        let answer = alias.and_then(|alias| self.facts.answers.get(&alias));
        if !answer.is_some_and(|answer| answer.is_uncertain && answer.canonical.is_none()) {
            return Ok(false);
        }

        // A public site with one dot looks like a Service, but an alias is never its own canonical name.
        let own = self.facts.answer(&name.into())?;
        let is_canonical = own
            .canonical
            .as_ref()
            .is_some_and(|canonical| canonical.eq_ignore_ascii_case(name));
        Ok(!is_canonical)
    }

    fn named_entry(&self) -> Result<Option<NamedEntry<'p>>, Question> {
        let Some(name) = self.call.name else {
            return Ok(None);
        };

        match self.entry_of(name) {
            Some(found) => Ok(Some(found)),
            None => self.entry_of_alias(name),
        }
    }

    /// A call keeps the TLS and the gateway of its host, also if the entry declares another protocol.
    fn entry_of(&self, name: &str) -> Option<NamedEntry<'p>> {
        let host = host_name(name)?;
        let listings = self.policies.listings();
        let port = self.call.to.port();

        let fitting = listings.of_host(&host, port, Some(self.call.protocol));
        let other = || {
            let entry = listings.of_host(&host, port, None)?;
            (entry.concerns(self.call.protocol) && self.is_protected(entry, &host)).then_some(entry)
        };
        Some((fitting.or_else(other)?, host))
    }

    /// A Service of the type ExternalName is another name of its host. DNS gives both the same canonical name.
    fn entry_of_alias(&self, name: &str) -> Result<Option<NamedEntry<'p>>, Question> {
        let entries = || self.policies.listings().at(self.call.to.port());
        let caller = self.policies.caller();
        // Most names with one dot belong to public sites, and their calls should not wait for DNS.
        let is_public_site = |entry: &ListedPort| {
            let namespace = name.rsplit('.').next().unwrap_or_default();
            let is_known = namespace == caller.as_str() || namespace == entry.object.namespace.as_str();
            self.call.protocol == EgressProtocol::Tls && host_name(name).is_some() && !is_known
        };

        let Some(alias) = service_domain_name(name, caller).filter(|_| !entries().all(is_public_site)) else {
            return Ok(None);
        };
        if self.facts.is_inside()? {
            return Ok(None);
        }

        let answer = self.facts.answer(&alias)?;
        if !answer.addresses.is_empty() && !answer.leads_to(self.ip()) {
            self.facts.renew([&alias])?;
        }
        let Some(canonical) = &answer.canonical else {
            return Ok(None);
        };
        if let Some(found) = self.entry_of(canonical) {
            return Ok(Some(found));
        }

        let hosts: Vec<_> = entries().flat_map(ListedPort::resolvable_hosts).collect();
        self.facts.require(hosts.iter().map(|(_, spelling)| spelling))?;
        let is_same = |spelling| {
            self.facts
                .answer(spelling)
                .is_ok_and(|own| own.canonical == answer.canonical)
        };
        let mut same = hosts.iter().filter(|(_, spelling)| is_same(spelling));
        Ok(same.find_map(|(host, _)| self.entry_of(host.as_str())))
    }

    fn is_for_proxy(&self, entry: &ListedPort, host: &ServiceName) -> Result<bool, Question> {
        let Some(port) = self.call.url_port else {
            return Ok(false);
        };
        if entry.range_of(self.ip()).is_some() || self.spelling_that_leads_there(entry, host)?.is_some() {
            return Ok(false);
        }

        Ok(port != self.call.to.port() || self.by_address()?.is_some())
    }

    fn by_name(&self, entry: &'p ListedPort, host: ServiceName) -> Result<Way<'p>, Question> {
        let mut evidence = self.evidence(entry, &host)?;

        match &mut evidence {
            // A proxy in the cluster passes the names of outside hosts on to pods.
            Evidence::NameElsewhere(_) if self.facts.is_inside()? => return Ok(Way::Inside),
            Evidence::NameElsewhere(_) if !entry.has_effect() && self.has_own_entry() => {
                evidence = Evidence::Name
            }
            Evidence::NameNowhere { is_allowed } => {
                let of_address = self.by_address()?;
                if let Some(listing) = of_address.clone().filter(|other| other.entry.has_effect())
                    && !entry.has_effect()
                {
                    return Ok(Way::Listed(listing));
                }

                *is_allowed = of_address.is_some() || self.facts.is_inside()?;
                if !*is_allowed && self.policies.egress().is_some_and(|egress| egress.is_enforced) {
                    return Ok(Way::Unresolved);
                }
            }
            _ => {}
        }

        Ok(Way::Listed(Listing {
            entry,
            host: Some(host),
            evidence,
        }))
    }

    fn evidence(&self, entry: &ListedPort, host: &ServiceName) -> Result<Evidence, Question> {
        let has_own_way = entry.gateway.is_some() || !entry.endpoints.is_empty();
        if entry.range_of(self.ip()).is_some() || (has_own_way && !self.facts.is_inside()?) {
            return Ok(Evidence::Name);
        }

        if let Some(spelling) = self.spelling_that_leads_there(entry, host)? {
            return Ok(Evidence::NameThere(spelling));
        }

        let written = entry.spelling(host);
        Ok(match self.facts.answer(&written)?.addresses.is_empty() {
            true => Evidence::NameNowhere { is_allowed: false },
            false => Evidence::NameElsewhere(written),
        })
    }

    /// The client may have written a final dot, which SNI never shows.
    fn spelling_that_leads_there(
        &self,
        entry: &ListedPort,
        host: &ServiceName,
    ) -> Result<Option<Arc<str>>, Question> {
        for spelling in [entry.spelling(host), format!("{host}.").into()] {
            if self.facts.answer(&spelling)?.leads_to(self.ip()) {
                return Ok(Some(spelling));
            }
            self.facts.renew([&spelling])?;
        }
        Ok(None)
    }

    /// Whether an entry allows exactly the called address, such as that of one server behind a name.
    fn has_own_entry(&self) -> bool {
        let found = self
            .policies
            .listings()
            .of_address(self.call.to, self.call.protocol);
        found
            .is_some_and(|(entry, range)| range.prefix_len() == range.max_prefix_len() && !entry.has_effect())
    }

    fn by_address(&self) -> Result<Option<Listing<'p>>, Question> {
        let mut entries = self.policies.listings().at(self.call.to.port());
        let matters = |entry: &ListedPort| entry.has_effect() || entry.has_requests();
        if self.policies.egress().is_none() && !entries.any(matters) {
            return Ok(None);
        }

        let in_range = self.by_range()?;
        Ok(self
            .by_resolution(in_range.as_ref().map(|listing| listing.entry))?
            .or(in_range))
    }

    /// A wide range must not take the calls to pods.
    fn by_range(&self) -> Result<Option<Listing<'p>>, Question> {
        let listings = self.policies.listings();
        let Some((entry, range)) = listings.of_address(self.call.to, self.call.protocol) else {
            return Ok(None);
        };
        if range.prefix_len() < range.max_prefix_len() && self.facts.is_inside()? {
            return Ok(None);
        }

        // The host gives TLS its name.
        let mut hosts = Vec::from_iter(
            entry
                .resolvable_hosts()
                .filter(|_| entry.has_tls_rule && entry.hosts.len() > 1),
        );
        self.facts.require(hosts.iter().map(|(_, spelling)| spelling))?;
        hosts.retain(|(_, spelling)| {
            self.facts
                .answer(spelling)
                .is_ok_and(|answer| answer.has_led_to(self.ip()))
        });

        let resolved = hosts.iter().map(|(host, _)| *host);
        let protected = resolved
            .chain(&*entry.hosts)
            .find(|host| self.is_protected(entry, host));
        Ok(Some(Listing {
            entry,
            host: protected.or(entry.hosts.first()).cloned(),
            evidence: Evidence::Range,
        }))
    }

    /// An old answer never refuses a call, and never lets it avoid the TLS, the gateway or the endpoints of its entry.
    /// `of_range` takes the call if no host does.
    fn by_resolution(&self, of_range: Option<&ListedPort>) -> Result<Option<Listing<'p>>, Question> {
        let entries = self.policies.listings().at(self.call.to.port());
        let entries = entries.filter(|entry| entry.concerns(self.call.protocol));
        // `addresses` replace the hosts. But a call by name must not lose its TLS or its gateway for that.
        let is_protective = |entry: &ListedPort| {
            (entry.gateway.is_some() || entry.has_tls_rule) && entry.range_of(self.ip()).is_none()
        };
        let entries = entries.filter(|entry| entry.addresses.is_empty() || is_protective(entry));
        let entries = entries.filter(|entry| {
            entry.has_plain_tcp() || entry.has_tls_rule || self.is_nameless_call_to_gateway(entry)
        });
        let hosts: Vec<_> = entries
            .flat_map(|entry| {
                entry
                    .resolvable_hosts()
                    .map(move |(host, spelling)| (entry, host, spelling))
            })
            .filter(|(entry, host, _)| {
                entry.has_plain_tcp()
                    || self.is_plain_call_to_tls(entry, host)
                    || self.is_nameless_call_to_gateway(entry)
            })
            .collect();
        self.facts.require(hosts.iter().map(|(.., spelling)| spelling))?;

        // Of several hosts, the one with the fewest addresses means this one most exactly.
        let best = |has: fn(&Answer, IpAddr) -> bool, evidence: Evidence| {
            let answers = hosts.iter().filter_map(|(entry, host, spelling)| {
                Some((*entry, *host, self.facts.answer(spelling).ok()?))
            });
            let (entry, host, _) = answers.filter(|(.., answer)| has(answer, self.ip())).min_by_key(
                |(entry, host, answer)| {
                    (
                        entry.gateway.is_none(),
                        !self.is_protected(entry, host),
                        answer.addresses.len(),
                    )
                },
            )?;
            Some((entry, host, evidence))
        };
        let found = best(Answer::leads_to, Evidence::Resolution)
            .or_else(|| best(Answer::has_led_to, Evidence::FormerResolution));

        let is_certain = |(entry, host, evidence): &(&ListedPort, &ServiceName, Evidence)| {
            *evidence == Evidence::Resolution && self.is_protected(entry, host)
        };
        if !found.as_ref().is_some_and(is_certain) {
            let needs_entry =
                found.is_none() && of_range.map_or(self.policies.egress().is_some(), ListedPort::has_effect);
            let doubtful = hosts
                .iter()
                .filter(|(entry, ..)| needs_entry || entry.has_effect());
            if let Err(question) = self.facts.renew(doubtful.map(|(.., spelling)| spelling))
                && !self.facts.is_inside()?
            {
                return Err(question);
            }
        }

        Ok(found.map(|(entry, host, evidence)| Listing {
            entry,
            host: Some(host.clone()),
            evidence,
        }))
    }

    /// A client that resolves the host itself must not avoid its gateway. An enforced mode refuses such a call.
    fn is_nameless_call_to_gateway(&self, entry: &ListedPort) -> bool {
        entry.gateway.is_some()
            && self.call.protocol != EgressProtocol::Tcp
            && self.call.name.and_then(host_name).is_none()
            && !self.policies.egress().is_some_and(|egress| egress.is_enforced)
    }

    /// Some entries declare a port as TLS because their rule begins it there.
    fn is_plain_call_to_tls(&self, entry: &ListedPort, host: &ServiceName) -> bool {
        entry.protocol == Some(EgressProtocol::Tls)
            && self.call.protocol == EgressProtocol::Tcp
            && self.needs_tls(entry, host)
    }

    /// Whether the call must pass a gateway, or get TLS that it does not have.
    fn is_protected(&self, entry: &ListedPort, host: &ServiceName) -> bool {
        entry.gateway.is_some() || self.needs_tls(entry, host)
    }

    fn needs_tls(&self, entry: &ListedPort, host: &ServiceName) -> bool {
        if !entry.has_tls_rule || self.call.protocol == EgressProtocol::Tls {
            return false;
        }

        let service = ServiceKey::new(entry.object.namespace.clone(), host.clone());
        self.policies.requires_tls(&service, entry.number)
    }

    fn ip(&self) -> IpAddr {
        self.call.to.ip().to_canonical()
    }
}
