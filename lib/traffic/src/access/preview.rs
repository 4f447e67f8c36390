//! What rules would do to a call of which a part is not known.

use super::call::{Call, Caller, Facts, Source, Unknown};
use super::{Decider, Denial, Rules, Verdict};
use crate::holds::Holds;
use crate::request::Request;

/// The verdict about all calls that are equal in what is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Preview<'r> {
    /// All such calls are allowed.
    Allowed,
    /// All such calls are denied.
    Denied(Denial, Decider<'r>),
    /// The object allows only some such calls. The list names what is not known, such as `path`.
    Depends(Decider<'r>, Vec<&'static str>),
}

/// A request of which only the method is known.
#[derive(Debug)]
struct RecordedRequest<'a>(&'a str);

impl Request for RecordedRequest<'_> {
    fn method(&self) -> &str {
        self.0
    }

    fn authority(&self) -> &str {
        ""
    }

    fn path(&self) -> &str {
        "/"
    }

    fn query(&self) -> Option<&str> {
        None
    }

    fn header(&self, _: &str) -> Option<&[u8]> {
        None
    }
}

/// Judges the calls of `caller` to `port`. `method` is None for connections without HTTP.
#[must_use]
pub fn preview<'r>(
    rules: &'r Rules,
    caller: &Caller,
    from: Source,
    port: u16,
    method: Option<&str>,
) -> Preview<'r> {
    let request = method.map(RecordedRequest);
    let unknown = std::net::Ipv4Addr::UNSPECIFIED;
    let call = Call {
        from,
        to: (unknown, port).into(),
        request: request.as_ref().map(|request| request as &dyn Request),
    };
    let verdict = preview_after_authorizers(rules, caller, call, Unknown::Unrecorded);
    let holding = Facts::assuming(caller, call, Unknown::Unrecorded, Holds::Yes);
    match (verdict, rules.asked(&holding).next()) {
        (Preview::Allowed, Some((decider, _))) => Preview::Depends(decider, vec!["authorizer"]),
        (verdict, _) => verdict,
    }
}

/// Judges a call that all authorizers allow. What is `unknown` about it can have any value.
#[must_use]
pub fn preview_after_authorizers<'r>(
    rules: &'r Rules,
    caller: &Caller,
    call: Call<'_>,
    unknown: Unknown,
) -> Preview<'r> {
    let [holding, failing] =
        [Holds::Yes, Holds::No].map(|assumed| Facts::assuming(caller, call, unknown, assumed));
    if let Verdict::Denied(denial, decider) = rules.judge(&failing, &holding) {
        return Preview::Denied(denial, decider);
    }
    let Verdict::Denied(denial, decider) = rules.judge(&holding, &failing) else {
        return Preview::Allowed;
    };
    let deciding = match denial {
        Denial::NotAllowed => &rules.allowing,
        _ => &rules.denying,
    };
    let rules = deciding.iter().flat_map(|applied| &applied.policy.rules);
    let open = rules.filter(|rule| rule.holds(&holding) != rule.holds(&failing));
    let mut missing: Vec<_> = open.flat_map(|rule| rule.missing(unknown)).collect();
    missing.sort_unstable();
    missing.dedup();
    Preview::Depends(decider, missing)
}
