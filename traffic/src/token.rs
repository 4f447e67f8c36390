//! Tokens that requests carry (JSON Web Token, RFC 7519): where they are, and whether they are valid.

pub mod fetched;
mod keys;

use std::borrow::Cow;
use std::sync::Arc;

use data_encoding::BASE64URL_NOPAD;
use serde_json::{Map, Value};

pub use self::keys::Keys;
use crate::access::Holds;
use crate::model::HeaderChanges;
use crate::mtls::Covers;
use crate::object::ObjectName;
use crate::request::{Request, parameter};

/// Difference between the clocks of issuer and sidecar that is tolerated, seconds. Envoy tolerates the same.
const SKEW_SECONDS: f64 = 60.0;

/// Claims of several words, as OAuth 2.0 writes them (RFC 8693 §4.2).
const CLAIMS_OF_WORDS: [&str; 2] = ["scope", "permission"];

/// The claims of a token.
pub type Claims = Map<String, Value>;

/// The tokens that an object accepts.
#[derive(Debug, Clone)]
pub(crate) struct TokenPolicy {
    pub(crate) object: ObjectName,
    pub(crate) covers: Vec<Covers>,
    pub(crate) issuers: Vec<Issuer>,
}

/// Tokens of one issuer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Issuer {
    /// None: any.
    pub(crate) name: Option<Box<str>>,
    /// Whether every request needs a valid token of this issuer.
    pub(crate) is_required: bool,
    /// The token must be meant for one of them. Empty: for anyone.
    pub(crate) audiences: Vec<Box<str>>,
    /// None: they are not known, so no token is valid.
    pub(crate) keys: Option<Keys>,
    /// Where the token is. Empty: at the usual places.
    pub(crate) places: Vec<TokenLocation>,
    /// Whether the application gets the token.
    pub(crate) is_forwarded: bool,
    /// The header in which the application gets the claims.
    pub(crate) payload_header: Option<Box<str>>,
    /// Headers for single claims, with the names that lead to them.
    pub(crate) claim_headers: Vec<(Box<str>, Vec<Box<str>>)>,
    /// Further claims of several words.
    pub(crate) claims_of_words: Vec<Box<str>>,
}

/// A place for a token in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TokenLocation {
    /// A header, with its name in lower case, and the text before the token.
    Header(Box<str>, Box<str>),
    Query(Box<str>),
    Cookie(Box<str>),
}

/// The tokens that a workload accepts.
#[derive(Debug, Clone, Default)]
pub struct Tokens(Vec<(Holds, Arc<TokenPolicy>)>);

/// A request whose token is valid, or that has none.
#[derive(Debug, Default)]
pub struct TokenCheck {
    /// The claims of its token.
    pub claims: Option<Arc<Claims>>,
    /// How the application gets the request.
    pub changes: HeaderChanges,
    /// A parameter that the application does not get.
    pub removed_parameter: Option<Box<str>>,
}

/// Why a token is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Invalid {
    /// A rule requires a token that the request does not have.
    #[error("it is missing")]
    Missing,
    /// No object accepts its issuer.
    #[error("its issuer is not accepted")]
    Issuer,
    /// No known key has signed it.
    #[error("no known key has signed it")]
    Signature,
    /// It is meant for others.
    #[error("it is meant for another audience")]
    Audience,
    /// It has expired, or is not valid yet.
    #[error("it has expired or is not valid yet")]
    Time,
}

impl Tokens {
    pub(crate) fn of<'a>(
        policies: impl Iterator<Item = &'a Arc<TokenPolicy>>,
        is_meant: impl Fn(&Covers) -> Holds,
    ) -> Self {
        let covering = policies.filter_map(|policy| {
            let covers = Holds::any(policy.covers.iter().map(&is_meant));
            (covers != Holds::No).then(|| (covers, Arc::clone(policy)))
        });
        Self(covering.collect())
    }

    /// Whether no object names an issuer for the workload.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks the token of a request. `now` is in seconds since the Unix epoch.
    ///
    /// # Errors
    /// The request has a token, and none of its tokens is valid; or it lacks a valid one that is required. The object is one that
    /// accepts tokens.
    pub fn check(&self, request: &dyn Request, now: u64) -> Result<TokenCheck, (Invalid, &ObjectName)> {
        let mut checked = TokenCheck::default();
        let mut failed = None;
        for (covers, policy) in &self.0 {
            for issuer in &policy.issuers {
                // Only this process may write these headers.
                let own = issuer.claim_headers.iter().map(|(header, _)| header);
                let own = own.chain(&issuer.payload_header);
                checked.changes.remove.extend(own.map(|name| Arc::from(&**name)));
                if checked.claims.is_some() && !issuer.is_required {
                    continue;
                }
                // If it is not known whether the object is for this workload, it makes no token valid.
                let keys = issuer.keys.as_ref().filter(|_| *covers == Holds::Yes);
                match issuer.check_request(keys, request, now, &mut checked) {
                    Err(invalid) if issuer.is_required => return Err((invalid, &policy.object)),
                    Ok(()) | Err(Invalid::Missing) => {}
                    Err(invalid) => {
                        let before = failed.get_or_insert((invalid, &policy.object));
                        before.0 = before.0.max(invalid);
                    }
                }
            }
        }
        match failed {
            Some(failed) if checked.claims.is_none() => Err(failed),
            _ => Ok(checked),
        }
    }
}

impl Issuer {
    fn places(&self) -> Cow<'_, [TokenLocation]> {
        match self.places.is_empty() {
            false => Cow::Borrowed(&self.places),
            // RFC 6750 §2.
            true => Cow::Owned(vec![
                TokenLocation::Header("authorization".into(), "Bearer ".into()),
                TokenLocation::Query("access_token".into()),
            ]),
        }
    }

    /// Accepts the first valid token of this issuer in `request`.
    fn check_request(
        &self,
        keys: Option<&Keys>,
        request: &dyn Request,
        now: u64,
        checked: &mut TokenCheck,
    ) -> Result<(), Invalid> {
        let mut worst = Invalid::Missing;
        for place in self.places().iter() {
            let Some(token) = place.token(request) else {
                continue;
            };
            match self.check(keys, &token, now) {
                Ok(claims) => {
                    self.accept(place, &token, claims, checked);
                    return Ok(());
                }
                Err(invalid) => worst = worst.max(invalid),
            }
        }
        Err(worst)
    }

    fn check(&self, keys: Option<&Keys>, token: &str, now: u64) -> Result<Claims, Invalid> {
        let payload = keys
            .and_then(|keys| keys.verified(token))
            .ok_or(Invalid::Signature)?;
        let claims: Claims = serde_json::from_slice(&payload).map_err(|_| Invalid::Signature)?;
        let issuer = claims.get("iss").and_then(Value::as_str);
        if self.name.as_deref().is_some_and(|wanted| issuer != Some(wanted)) {
            return Err(Invalid::Issuer);
        }
        let is_wanted = |audience: &str| self.audiences.iter().any(|wanted| **wanted == *audience);
        let is_for_us = match claims.get("aud") {
            _ if self.audiences.is_empty() => true,
            Some(Value::String(audience)) => is_wanted(audience),
            Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).any(is_wanted),
            _ => false,
        };
        if !is_for_us {
            return Err(Invalid::Audience);
        }
        #[expect(clippy::cast_precision_loss, reason = "times are far below 2^53 seconds")]
        let now = now as f64;
        let holds = |claim: &str, holds: &dyn Fn(f64) -> bool| match claims.get(claim) {
            None => true,
            Some(time) => time.as_f64().is_some_and(holds),
        };
        let is_current = holds("exp", &|end| now < end + SKEW_SECONDS)
            && holds("nbf", &|begin| now + SKEW_SECONDS >= begin);
        is_current.then_some(claims).ok_or(Invalid::Time)
    }

    /// Notes a valid token.
    fn accept(&self, place: &TokenLocation, token: &str, mut claims: Claims, checked: &mut TokenCheck) {
        let changes = &mut checked.changes;
        match place {
            _ if self.is_forwarded => {}
            TokenLocation::Header(name, _) => changes.remove.push(Arc::from(&**name)),
            TokenLocation::Query(name) => checked.removed_parameter = Some(name.clone()),
            TokenLocation::Cookie(_) => {}
        }
        if let (Some(header), Some(payload)) = (&self.payload_header, token.split('.').nth(1)) {
            changes.set.push((Arc::from(&**header), payload.into()));
        }
        for (header, names) in &self.claim_headers {
            let claim = claim(&claims, names);
            let text = match claim {
                Some(Value::String(text)) => Some(text.clone()),
                Some(value @ (Value::Number(_) | Value::Bool(_))) => Some(value.to_string()),
                // As Istio passes lists and objects on.
                Some(value @ (Value::Array(_) | Value::Object(_))) => {
                    Some(BASE64URL_NOPAD.encode(value.to_string().as_bytes()))
                }
                _ => None,
            };
            // A value with a line break could begin another header.
            let text = text.filter(|text| !text.contains(|c: char| c.is_control()));
            changes
                .set
                .extend(text.map(|text| (Arc::from(&**header), text.into())));
        }
        let of_words = self.claims_of_words.iter().map(|name| &**name);
        for name in of_words.chain(CLAIMS_OF_WORDS) {
            if let Some(claim @ Value::String(_)) = claims.get_mut(name) {
                let words = claim.as_str().unwrap_or_default().split(' ');
                *claim = words.map(Value::from).collect();
            }
        }
        checked.claims = Some(claims.into());
    }
}

/// The claim to which `names` lead.
pub(crate) fn claim<'c>(claims: &'c Claims, names: &[Box<str>]) -> Option<&'c Value> {
    let (first, rest) = names.split_first()?;
    let mut rest = rest.iter();
    rest.try_fold(claims.get(&**first)?, |claim, name| claim.get(&**name))
}

impl TokenLocation {
    fn token<'r>(&self, request: &'r dyn Request) -> Option<Cow<'r, str>> {
        let text = |value: Cow<'r, [u8]>| match value {
            Cow::Borrowed(value) => std::str::from_utf8(value).ok().map(Cow::Borrowed),
            Cow::Owned(value) => String::from_utf8(value).ok().map(Cow::Owned),
        };
        match self {
            Self::Header(name, prefix) => {
                let value = text(request.merged_header(name)?)?;
                let before = value.get(..prefix.len())?;
                let is_token = before.eq_ignore_ascii_case(prefix);
                is_token.then(|| value[prefix.len()..].trim().to_owned().into())
            }
            Self::Query(name) => parameter(request.query()?, name),
            Self::Cookie(name) => {
                let cookies = text(request.merged_header("cookie")?)?;
                let mut pairs = cookies.split([';', ',']);
                let value = pairs.find_map(|pair| pair.trim().strip_prefix(&**name)?.strip_prefix('='));
                value.map(|value| value.to_owned().into())
            }
        }
    }
}

#[cfg(test)]
mod tests;
