//! Decides the way of a call to an address that belongs to no Service. Pure.
//!
//! 1. A name comes before an address.
//! 2. A listed call gets the TLS, the gateway and the endpoints of its entry, in every mode.
//! 3. The mode decides only about unlisted calls.
//! 4. The client chooses the name. So a call goes to the called address only if its name leads there.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::egress::EgressProtocol;
use tombolo_clusterset::{ServiceKey, ServiceName};

use super::facts::{Answer, Facts, Question};
use super::{ListedPort, host_name};
use crate::hosts::service_domain_name;
use crate::policies::Policies;

/// A request, or a connection without HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call<'c> {
    /// The address that the client has called.
    pub to: SocketAddr,
    /// What the call carries.
    pub protocol: EgressProtocol,
    /// The host in `Host` or SNI.
    pub name: Option<&'c str>,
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
    /// It names the host, and the entry says where it goes: by a gateway, by endpoints, or by having the called address.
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
    /// The called address is among the `addresses` of the entry.
    Range,
}

impl Call<'_> {
    /// A connection that shows no name. A request for a proxy counts as one, because it names another server.
    #[must_use]
    pub fn nameless(to: SocketAddr) -> Self {
        Self {
            to,
            protocol: EgressProtocol::Tcp,
            name: None,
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
            Evidence::Resolution => false,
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
pub fn way<'p>(policies: &'p Policies, call: &Call<'_>, facts: &Facts) -> Result<Way<'p>, Question> {
    let decision = Decision {
        policies,
        call,
        facts,
    };

    if let Some((entry, host)) = decision.named_entry()? {
        return decision.by_name(entry, host);
    }
    if let Some(listing) = decision.by_address()? {
        return Ok(Way::Listed(listing));
    }

    Ok(match policies.egress() {
        None => Way::Unlisted,
        Some(_) if facts.is_inside()? => Way::Inside,
        Some(egress) if egress.is_enforced => Way::Refused,
        Some(_) => Way::Unlisted,
    })
}

struct Decision<'p, 'c> {
    policies: &'p Policies,
    call: &'c Call<'c>,
    facts: &'c Facts,
}

type NamedEntry<'p> = (&'p ListedPort, ServiceName);

impl<'p> Decision<'p, '_> {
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
        let mut entries = self.policies.listings().at(self.call.to.port()).peekable();
        let alias = service_domain_name(name, self.policies.caller());
        // No certificate has the name of a Service, and most names with one dot belong to public sites.
        let is_public_site = self.call.protocol == EgressProtocol::Tls && host_name(name).is_some();
        let Some(alias) = alias.filter(|_| entries.peek().is_some() && !is_public_site) else {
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

        let hosts: Vec<_> = entries.flat_map(ListedPort::resolvable_hosts).collect();
        self.facts.require(hosts.iter().map(|(_, spelling)| spelling))?;
        let is_same = |spelling| {
            self.facts
                .answer(spelling)
                .is_ok_and(|own| own.canonical == answer.canonical)
        };
        let mut same = hosts.iter().filter(|(_, spelling)| is_same(spelling));
        Ok(same.find_map(|(host, _)| self.entry_of(host.as_str())))
    }

    fn by_name(&self, entry: &'p ListedPort, host: ServiceName) -> Result<Way<'p>, Question> {
        let mut evidence = self.evidence(entry, &host)?;

        match &mut evidence {
            // A proxy in the cluster passes the names of outside hosts on to pods.
            Evidence::NameElsewhere(_) if self.facts.is_inside()? => return Ok(Way::Inside),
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

        // The client may have written a final dot, which SNI never shows.
        let written = entry.spelling(host);
        let absolute: Arc<str> = format!("{host}.").into();
        for spelling in [&written, &absolute] {
            let answer = self.facts.answer(spelling)?;
            if !answer.leads_to(self.ip()) {
                self.facts.renew([spelling])?;
                continue;
            }
            return Ok(Evidence::NameThere(Arc::clone(spelling)));
        }

        Ok(match self.facts.answer(&written)?.addresses.is_empty() {
            true => Evidence::NameNowhere { is_allowed: false },
            false => Evidence::NameElsewhere(written),
        })
    }

    fn by_address(&self) -> Result<Option<Listing<'p>>, Question> {
        let mut entries = self.policies.listings().at(self.call.to.port());
        let matters = |entry: &ListedPort| entry.has_effect() || entry.has_requests();
        if self.policies.egress().is_none() && !entries.any(matters) {
            return Ok(None);
        }

        let in_range = self.by_range()?;
        Ok(self.by_resolution(in_range.is_some())?.or(in_range))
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

        let protected = entry.hosts.iter().find(|host| self.is_protected(entry, host));
        Ok(Some(Listing {
            entry,
            host: protected.or(entry.hosts.first()).cloned(),
            evidence: Evidence::Range,
        }))
    }

    /// An old answer never refuses a call, and never lets it avoid the TLS, the gateway or the endpoints of its entry.
    fn by_resolution(&self, is_in_range: bool) -> Result<Option<Listing<'p>>, Question> {
        let entries = self.policies.listings().at(self.call.to.port());
        let entries =
            entries.filter(|entry| entry.is_known_by_resolution() && entry.concerns(self.call.protocol));
        let hosts: Vec<_> = entries
            .flat_map(|entry| {
                entry
                    .resolvable_hosts()
                    .map(move |(host, spelling)| (entry, host, spelling))
            })
            .collect();
        self.facts.require(hosts.iter().map(|(.., spelling)| spelling))?;

        let best = |has: fn(&Answer, IpAddr) -> bool| {
            let matching = hosts.iter().filter(|(.., spelling)| {
                self.facts
                    .answer(spelling)
                    .is_ok_and(|answer| has(answer, self.ip()))
            });
            matching.min_by_key(|(entry, host, _)| (entry.gateway.is_none(), !self.is_protected(entry, host)))
        };
        let found = best(Answer::leads_to).or_else(|| best(Answer::has_led_to));

        if !found.is_some_and(|(entry, host, _)| self.is_protected(entry, host)) {
            let needs_entry = found.is_none() && !is_in_range && self.policies.egress().is_some();
            let doubtful = hosts
                .iter()
                .filter(|(entry, ..)| needs_entry || entry.has_effect());
            if let Err(question) = self.facts.renew(doubtful.map(|(.., spelling)| spelling))
                && !self.facts.is_inside()?
            {
                return Err(question);
            }
        }

        Ok(found.map(|(entry, host, _)| Listing {
            entry,
            host: Some((*host).clone()),
            evidence: Evidence::Resolution,
        }))
    }

    /// Whether the call must pass a gateway, or get TLS that it does not have.
    fn is_protected(&self, entry: &ListedPort, host: &ServiceName) -> bool {
        let needs_tls = || {
            let service = ServiceKey::new(entry.object.namespace.clone(), host.clone());
            let policy = self.policies.settings(&service, entry.number).policy;
            policy.tls.is_some() || policy.refusal.is_some()
        };

        entry.gateway.is_some()
            || (entry.has_tls_rule && self.call.protocol != EgressProtocol::Tls && needs_tls())
    }

    fn ip(&self) -> IpAddr {
        self.call.to.ip().to_canonical()
    }
}
