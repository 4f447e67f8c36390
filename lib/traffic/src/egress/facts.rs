//! What a sidecar must find out before it knows the [way](super::way) of a call.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// What is known about one call.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Whether the called address belongs to the clusterset.
    pub is_inside: Option<bool>,
    /// By the spelling of the name.
    pub answers: BTreeMap<Arc<str>, Answer>,
}

/// What DNS says about a name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Answer {
    /// The addresses of both families. The first one has the family that the resolver prefers.
    pub addresses: Arc<[IpAddr]>,
    /// Further addresses of recent answers. Clients keep answers, and some names give only a part of their addresses at a time.
    pub former: Arc<[IpAddr]>,
    /// The name at the end of its aliases.
    pub canonical: Option<Arc<str>>,
    /// Whether a further question would be useless, because the answer is newer than that of the client.
    pub is_recent: bool,
    /// Whether the resolver has failed or is silent. The name may have other addresses by now.
    pub is_uncertain: bool,
}

/// A fact that is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// [`Facts::is_inside`].
    IsInside,
    /// Any valid answers for these names.
    Names(Vec<Arc<str>>),
    /// Recent answers for these names.
    NamesAgain(Vec<Arc<str>>),
}

impl Facts {
    pub(super) fn is_inside(&self) -> Result<bool, Question> {
        self.is_inside.ok_or(Question::IsInside)
    }

    pub(super) fn answer(&self, name: &Arc<str>) -> Result<&Answer, Question> {
        let missing = || Question::Names(vec![Arc::clone(name)]);
        self.answers.get(name).ok_or_else(missing)
    }

    /// Asks for all missing answers at once.
    pub(super) fn require<'n>(&self, names: impl IntoIterator<Item = &'n Arc<str>>) -> Result<(), Question> {
        let missing = names.into_iter().filter(|name| !self.answers.contains_key(*name));
        ask(missing, Question::Names)
    }

    /// Asks again for the answers that are not recent.
    pub(super) fn renew<'n>(&self, names: impl IntoIterator<Item = &'n Arc<str>>) -> Result<(), Question> {
        let is_old = |name: &&Arc<str>| self.answers.get(*name).is_none_or(|answer| !answer.is_recent);
        ask(names.into_iter().filter(is_old), Question::NamesAgain)
    }
}

impl Answer {
    /// Whether the name has this address.
    #[must_use]
    pub fn leads_to(&self, ip: IpAddr) -> bool {
        self.addresses.contains(&ip)
    }

    /// Whether it has this address, or had it recently.
    #[must_use]
    pub fn has_led_to(&self, ip: IpAddr) -> bool {
        self.leads_to(ip) || self.former.contains(&ip)
    }

    /// The addresses in the family of `wanted`. Without any, those in the family that the resolver prefers.
    pub fn of_family(&self, wanted: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let exists = |wanted: &IpAddr| self.addresses.iter().any(|own| own.is_ipv4() == wanted.is_ipv4());
        let example = wanted.filter(exists).or(self.addresses.first().copied());

        let addresses = self.addresses.iter().copied();
        addresses.filter(move |own| example.is_some_and(|example| example.is_ipv4() == own.is_ipv4()))
    }
}

fn ask<'n>(
    names: impl Iterator<Item = &'n Arc<str>>,
    question: fn(Vec<Arc<str>>) -> Question,
) -> Result<(), Question> {
    let names: Vec<_> = names.cloned().collect();

    match names.is_empty() {
        true => Ok(()),
        false => Err(question(names)),
    }
}
