//! The way of one flow through the proxy, step by step.

mod error;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

pub use self::error::FlowError;
use crate::access::{self, Admission};
use crate::client::Client;
use crate::connect::{self, Connected};
use crate::copy::{self, Copied};
use crate::detect::{self, Detected};
use crate::http::requests;
use crate::identify::{self, Caller};
use crate::proxy::Proxy;
use crate::record::{End, FlowInfo, Record};
use crate::route::{self, Destination, NoRoute};
use crate::{accept, authorize, balance};

/// Serves one flow until it ends. A drain resets it at its deadline.
pub async fn serve(proxy: Arc<Proxy>, client: Client, destination: Destination) {
    let mut record = Record::begin(&proxy, &client, destination);
    let end = tokio::select! {
        end = steps(&proxy, client, &mut record) => end,
        () = proxy.shutdown.deadline_passed() => Ok(End::ResetAtDrain),
    };
    record.end(end);
}

async fn steps(proxy: &Arc<Proxy>, client: Client, record: &mut Record) -> Result<End, FlowError> {
    let mut place = match accept::place(proxy, &client, &record.flow().destination) {
        Ok(place) => place,
        Err(full) => return Err(Box::pin(client.refuse(full.into())).await),
    };
    // Short steps are boxed, so that their memory is free while the flow lasts.
    let (mut client, mut protocol) =
        Box::pin(detect::protocol(proxy, client, &record.flow().destination)).await?;
    let mut caller = Caller::default();
    loop {
        if protocol == Detected::Mtls
            && let Err(full) = place.handshake(&client, &record.flow().destination)
        {
            return Err(Box::pin(client.refuse(full.into())).await);
        }
        // Connections from tunnels are identified as well, whatever they carry.
        if protocol == Detected::Mtls || !caller.is_authenticated() {
            let identified = Box::pin(identify::caller(proxy, client, protocol)).await;
            (client, caller) =
                identified.inspect_err(|error| access::count_unauthenticated(proxy, record.flow(), error))?;
        }
        place.identified();
        record.identified(&caller);
        if protocol == Detected::Mtls {
            (client, protocol) = Box::pin(detect::within_mtls(
                proxy,
                client,
                &record.flow().destination,
                false,
            ))
            .await?;
        }
        if let Detected::Http(version) = protocol {
            return Ok(Box::pin(requests(proxy, client, &caller, version, record)).await);
        }
        match Box::pin(bytes(proxy, client, &caller, protocol, record)).await? {
            Break(end) => return Ok(end),
            Continue(detected) => (client, protocol) = detected,
        }
    }
}

/// Connects a flow and copies its bytes. It continues if a client that was silent at first speaks a protocol that this process handles.
async fn bytes(
    proxy: &Arc<Proxy>,
    client: Client,
    caller: &Caller,
    protocol: Detected,
    record: &mut Record,
) -> Result<ControlFlow<End, (Client, Detected)>, FlowError> {
    // Subscribed before the rules are asked, so that no change is missed.
    let mut policies = proxy.policy_changes.subscribe();
    let admitting = access::admit(proxy, client, caller, protocol, record.flow());
    let (mut client, mut rule) = match Box::pin(admitting).await? {
        Admission::Admitted(client, rule) => (client, rule),
        Admission::Detected(client, detected) => return Ok(Continue((client, detected))),
    };
    // Endpoints that refused a datagram of this flow. The next datagram goes to another endpoint.
    let mut refused = BTreeSet::new();
    loop {
        let opened = tokio::select! {
            opened = Box::pin(open(proxy, caller, record.flow(), &refused)) => opened,
            () = client.abandoned() => return Err(FlowError::Abandoned),
        };
        let mut connected = match opened {
            Ok(connected) => connected,
            // A late request gets an answer that lets the caller's sidecar try another endpoint.
            Err(error) if protocol == Detected::Silent && caller.is_authenticated() => {
                let late = detect::within_mtls(proxy, client, &record.flow().destination, true);
                return match Box::pin(late).await? {
                    (client, http @ Detected::Http(_)) => Ok(Continue((client, http))),
                    (client, _) => Err(Box::pin(client.refuse(error)).await),
                };
            }
            Err(error) => return Err(Box::pin(client.refuse(error)).await),
        };
        if protocol == Detected::Silent {
            let speaks = detect::first_speaker(proxy, client, connected.backend, &record.flow().destination);
            let (speaker, backend, detected) = Box::pin(speaks).await?;
            if detected != Detected::Other {
                return Ok(Continue((speaker, detected)));
            }
            (client, connected.backend) = (speaker, backend);
        }
        record.connected(&connected, caller, rule.take());
        connected.backend.reset_on_drop();
        let Connected { attempt, backend, .. } = connected;
        let accepted = Box::pin(client.accept()).await;
        client = accepted.map_err(|_| FlowError::Abandoned)?;
        let copied = tokio::select! {
            copied = copy::both_ways(proxy, client, backend, &attempt, record) => copied,
            reason = caller.revoked(&proxy.identity) => Copied::Ended(End::Revoked(reason)),
            denied = access::revoked(proxy, caller, record.flow(), &attempt, &mut policies) => {
                Copied::Ended(End::ResetByLocal(denied.to_string()))
            }
        };
        client = match copied {
            Copied::Ended(end) => return Ok(Break(end)),
            Copied::Refused { client, endpoint } => {
                refused.insert(endpoint);
                client
            }
        };
    }
}

/// Authorizes, routes, balances and connects a flow. The endpoints in `refused` are left out.
pub(crate) async fn open(
    proxy: &Arc<Proxy>,
    caller: &Caller,
    flow: &FlowInfo,
    refused: &BTreeSet<SocketAddr>,
) -> Result<Connected, FlowError> {
    authorize::check(proxy, caller, flow)?;
    let route = route::find(proxy, flow)?;
    let client = caller.affinity(&proxy.identity, flow.client.ip());
    let mut attempts = proxy.with_rng(|rng| balance::order(&route, client, rng));
    attempts.retain(|attempt| attempt.endpoint().is_none_or(|one| !refused.contains(&one)));
    access::keep_allowed(proxy, flow, &mut attempts)?;
    if attempts.is_empty() {
        return Err(NoRoute::NoEndpoint(flow.destination.to_string()).into());
    }
    Ok(connect::first(proxy, flow, &attempts).await?)
}

#[cfg(test)]
mod tests;
