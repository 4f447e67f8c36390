//! `security.istio.io` RequestAuthentication, and the tokens of an AccessPolicy.
//!
//! An issuer with a problem has no keys. So no token of it is valid, but requests without a token are only concerned if it
//! requires one.

use serde::Deserialize;
use serde_json::Value;
use tombolo_traffic::Kind;
use tombolo_traffic::keys::Authorities;
use tombolo_traffic::mtls::Covers;
use tombolo_traffic::token::fetched::{AUTHORITIES_ANNOTATION, KeySource};
use tombolo_traffic::token::{Issuer, Keys, TokenLocation, TokenPolicy};

use super::access::{possibly_meant, problems};
use super::access_fields::is_trial;
use super::selection::{SELECTOR, Selection, TARGET};
use super::{access_policy, lenient, spec};
use crate::finding::{Findings, is_of};
use crate::object::Object;
use crate::schema::{Field, Shape, applied, declare_fields, ignored};

/// The fields of `spec` of a RequestAuthentication.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    /// An issuer in an object.
    #[derive(Default)]
    #[serde(default)]
    struct Rule {
        issuer: Option<Box<str>> = Shape::Name,
        audiences: Vec<Box<str>>,
        jwks: Option<String> = Shape::Name,
        + applied("jwksUri", Shape::Name).or("jwks_uri"),
        from_headers: Vec<HeaderPlace>,
        from_params: Vec<Box<str>>,
        from_cookies: Vec<Box<str>>,
        output_payload_to_header: Option<Box<str>> = Shape::Name,
        forward_original_token: bool,
        output_claim_to_headers: Vec<ClaimHeader>,
        space_delimited_claims: Vec<Box<str>>,
        + applied("presence", Shape::Word(&["OPTIONAL", "REQUIRED"])),
        + ignored("timeout", "the agent waits 5 s for keys"),
    }

    struct HeaderPlace {
        name: String = Shape::Name,
        #[serde(default)]
        prefix: Box<str>,
    }

    struct ClaimHeader {
        header: Box<str> = Shape::Name,
        claim: String = Shape::Name,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        - #[serde(flatten)] selection: Selection,
        + applied("selector", SELECTOR),
        + applied("targetRefs", Shape::Many(TARGET)),
        + applied("targetRef", Shape::One(TARGET)),
        jwt_rules: Vec<Value> = Shape::Many(Rule::FIELDS),
    }
}

/// The tokens that `object` accepts. None if it is not about tokens.
pub fn policy(object: &Object) -> Option<TokenPolicy> {
    let mut findings = Findings::default();
    let policy = read(object, &mut findings)?;
    let problems = problems(object, &findings);
    // These parts of an AccessPolicy are not about tokens.
    let others = ["spec.rules", "spec.action", "spec.mtls", "spec.authorizer"];
    let concerns = |problem: &&String| !others.iter().any(|field| is_of(problem, field));
    let list = match object.name.kind {
        Kind::AccessPolicy => "tokens",
        _ => "jwtRules",
    };
    let written = lenient::items(lenient::field(&object.spec, list));

    let mut policy = policy;
    for problem in problems.iter().filter(concerns) {
        let at = problem
            .strip_prefix(&format!("spec.{list}["))
            .and_then(|rest| rest.split_once(']'));
        let at = at.and_then(|(at, _)| at.parse::<usize>().ok());
        match at.and_then(|at| policy.issuers.get_mut(at).zip(written.get(at))) {
            Some((issuer, written)) => *issuer = without_keys(written),
            None => {
                policy.covers = possibly_meant(object, &problems);
                policy.issuers = written
                    .iter()
                    .map(without_keys)
                    .chain([Issuer::default()])
                    .collect();
                break;
            }
        }
    }
    Some(policy)
}

/// An issuer with a problem. It still refuses the tokens at its locations, and keeps clients from writing its headers.
fn without_keys(written: &Value) -> Issuer {
    let list = |name| lenient::items(lenient::field(written, name)).iter();
    let names = |name| lenient::texts(lenient::field(written, name)).map(Box::from);

    let headers = list("fromHeaders").filter_map(|header| {
        let name = lenient::text(header, "name").or(header.as_str())?;
        let prefix = lenient::text(header, "prefix").unwrap_or_default();
        Some(TokenLocation::Header(
            name.to_ascii_lowercase().into(),
            prefix.into(),
        ))
    });
    let places = headers
        .chain(names("fromParams").map(TokenLocation::Query))
        .chain(names("fromCookies").map(TokenLocation::Cookie));
    let claim_headers = list("outputClaimToHeaders").filter_map(|output| lenient::text(output, "header"));

    // A misspelt value may mean that a token is required.
    let presence = lenient::field(written, "presence");
    Issuer {
        is_required: !presence.is_null() && presence != "OPTIONAL",
        places: places.collect(),
        payload_header: names("outputPayloadToHeader").next(),
        claim_headers: claim_headers.map(|header| (header.into(), Vec::new())).collect(),
        ..Issuer::default()
    }
}

/// The tokens that `object` accepts, as it is written.
pub(crate) fn read(object: &Object, findings: &mut Findings) -> Option<TokenPolicy> {
    let (list, rules, covers): (_, _, Vec<Covers>) = match object.name.kind {
        Kind::RequestAuthentication => {
            let spec = spec::<Spec>(object, findings).unwrap_or_default();
            let covers = spec.selection.covers(&object.name.namespace, findings);
            ("spec.jwtRules", spec.jwt_rules, covers)
        }
        Kind::AccessPolicy => {
            let rules = object.spec.get("tokens")?.as_array().cloned().unwrap_or_default();
            if is_trial(object) {
                findings.warning("spec.tokens", "has no effect while `istio.io/dry-run` is set");
                return None;
            }
            ("spec.tokens", rules, access_policy::covers(object, findings))
        }
        _ => return None,
    };
    if let Some(Err(reason)) = object
        .annotations
        .get(AUTHORITIES_ANNOTATION)
        .map(|pem| Authorities::of_pem(pem))
    {
        let path = format!("metadata.annotations.{AUTHORITIES_ANNOTATION}");
        findings.unmet(&path, format!("{reason}, so no keys are fetched"));
    }

    let issuers = rules.iter().enumerate();
    let issuers = issuers.map(|(at, rule)| issuer(object, rule, &format!("{list}[{at}]"), findings));
    Some(TokenPolicy {
        object: object.name.clone(),
        issuers: issuers.collect(),
        covers,
    })
}

fn issuer(object: &Object, value: &Value, path: &str, findings: &mut Findings) -> Issuer {
    let rule = match Rule::deserialize(value) {
        Ok(rule) => rule,
        Err(error) => {
            findings.problem(path, format!("cannot be read: {error}"));
            return without_keys(value);
        }
    };
    match (object.name.kind, &rule.issuer, value.get("jwksUri")) {
        (_, Some(_), _) | (Kind::RequestAuthentication, None, Some(_)) => {}
        (Kind::RequestAuthentication, ..) => findings.problem(path, "needs an `issuer` or a `jwksUri`"),
        _ => findings.problem(path, "needs an `issuer`"),
    }
    let source = object.key_source(value);
    let keys = match (&rule.jwks, &source) {
        (Some(_), _) if value.get("jwksUri").is_some() => {
            findings.problem(path, "has both `jwks` and `jwksUri`; remove one");
            Err(())
        }
        (Some(jwks), _) => {
            Keys::parse(jwks).map_err(|error| findings.problem(&format!("{path}.jwks"), error))
        }
        // The agent reports keys that it cannot fetch.
        (None, Some(source)) => object
            .fetched_keys(&source.url)
            .and_then(|jwks| Keys::parse(jwks).ok())
            .ok_or(()),
        (None, None) => {
            findings.problem(
                path,
                "needs `jwks`, or a `jwksUri` that begins with https:// or http://",
            );
            Err(())
        }
    };
    if keys.as_ref().is_ok_and(Keys::are_secrets) {
        let text = "contains a secret, so everybody who reads the object can sign JWTs";
        findings.warning(&format!("{path}.jwks"), text);
    }
    let headers = rule.from_headers.into_iter();
    let headers = headers
        .map(|HeaderPlace { name, prefix }| TokenLocation::Header(name.to_ascii_lowercase().into(), prefix));
    let places = headers.chain(rule.from_params.into_iter().map(TokenLocation::Query));
    let claims = rule.output_claim_to_headers.into_iter();
    Issuer {
        name: rule.issuer,
        is_required: value["presence"] == "REQUIRED",
        audiences: rule.audiences,
        keys: keys.ok(),
        source: source.as_ref().map(KeySource::id),
        places: places
            .chain(rule.from_cookies.into_iter().map(TokenLocation::Cookie))
            .collect(),
        is_forwarded: rule.forward_original_token || object.name.kind == Kind::AccessPolicy,
        payload_header: rule.output_payload_to_header,
        claim_headers: claims
            .map(|ClaimHeader { header, claim }| (header, claim.split('.').map(Into::into).collect()))
            .collect(),
        claims_of_words: rule.space_delimited_claims,
    }
}
