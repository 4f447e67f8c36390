//! Connections to the application that carry no HTTP.

use std::sync::Arc;
use std::time::Duration;

use tombolo_traffic::access::Denial;

use super::{Denied, Incoming};
use crate::calls::Decided;
use crate::client::Client;
use crate::detect::{self, Detected};
use crate::flow::FlowError;
use crate::http::authorizer;
use crate::http::inbound::Terms;
use crate::identify::Caller;
use crate::proxy::Proxy;
use crate::record::FlowInfo;
use crate::route::Destination;

/// How a connection goes on.
pub(crate) enum Admission {
    /// It may be connected. For a call to the application, with the rule that allows it.
    Admitted(Client, Option<Box<str>>),
    /// The client was silent at first. Now it speaks a protocol whose requests the rules may allow.
    Detected(Client, Detected),
}

/// Asks the access rules about a flow to the application. Other flows pass.
pub(crate) async fn admit(
    proxy: &Arc<Proxy>,
    client: Client,
    caller: &Caller,
    protocol: Detected,
    flow: &FlowInfo,
) -> Result<Admission, FlowError> {
    let Destination::Application(application) = &flow.destination else {
        return Ok(Admission::Admitted(client, None));
    };
    let call = Incoming::connection(proxy, application, caller, flow.client);
    // The kubelet checks ports by connecting. That is no call.
    let is_call = protocol != Detected::Nothing;
    let denied = match judge(&call, is_call).await {
        Ok(rule) => return Ok(Admission::Admitted(client, is_call.then_some(rule))),
        Err(denied) => denied,
    };
    let (client, detected) = detect::first_words(proxy, client, application).await?;
    if matches!(detected, Detected::Http(_) | Detected::Mtls) {
        return Ok(Admission::Detected(client, detected));
    }
    call.report(&denied, true);
    let decided = Decided::connection(application.requests.service(proxy), denied.rule.clone(), true);
    decided.report(
        proxy,
        (caller, flow.client.ip()),
        application,
        (0, Duration::ZERO),
    );
    Err(client.refuse(denied.into()).await)
}

/// Asks the rules about a connection that is open.
pub(super) fn judge_again(call: &Incoming<'_>) -> Result<(), Denied> {
    call.check(&terms_of(call)?.access).map(drop)
}

/// What the policies say, unless they require mTLS and the caller has none.
fn terms_of(call: &Incoming<'_>) -> Result<Arc<Terms>, Denied> {
    let terms = call.terms()?;
    if terms.is_strict && !call.caller.is_authenticated() {
        return Err(Denied {
            why: Some(Denial::NotAllowed),
            reason: "this workload accepts only mTLS".into(),
            rule: Box::default(),
        });
    }
    Ok(terms)
}

async fn judge(call: &Incoming<'_>, is_call: bool) -> Result<Box<str>, Denied> {
    let terms = terms_of(call)?;
    let rules = &terms.access;
    // A client that has only closed its side can still read, so authorizers are asked about it too.
    let asked = authorizer::ask_all(call, rules, false)
        .await
        .map_err(|refused| refused.denied)?;
    let rule = call.check(rules)?;
    if is_call {
        call.observe(rules);
    }
    Ok(if rule.is_empty() { asked.rule } else { rule })
}
