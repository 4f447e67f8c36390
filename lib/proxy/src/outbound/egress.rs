//! Calls to addresses that belong to no Service. [`tombolo_traffic::egress::way`] decides about each, and
//! this module carries that out.
//!
//! ```text
//! connection ─▶ first bytes ─▶ way ─┬─▶ a request of an entry, or a refused one: `requests`
//!                                   └─▶ path ─▶ connect ─▶ copy; `watch` asks for the way of each further request
//! ```

pub(super) mod connection;
mod conversation;
mod count;
mod path;
mod watch;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_traffic::Request;
use tombolo_traffic::egress::{Call, Facts, Question, Way, way};
use tombolo_traffic::request::host_of;
use tombolo_traffic_api::Policies;
use tombolo_wire::local::Need;

pub(super) use self::count::count_routed;
use crate::codec::message::RequestHead;
use crate::policies::PolicySet;
use crate::process::Process;
use crate::telemetry::FlowError;
use crate::upstream::{NoRoute, Upstream};

/// The connection of a client to one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outside<'o> {
    pub(super) upstream: &'o Arc<Upstream>,
    pub(super) to: SocketAddr,
    /// The client has resolved its name before this time.
    pub(super) opened: Instant,
}

impl Outside<'_> {
    /// The way of `call`, after the questions that the decision has.
    pub(super) async fn way<'p>(self, policies: &'p Policies, call: &Call<'_>) -> Way<'p> {
        let mut facts = Facts::default();

        loop {
            match way(policies, call, &facts) {
                Ok(way) => return way,
                Err(question) => self.learn(question, &mut facts).await,
            }
        }
    }

    fn policies(self) -> Result<Arc<PolicySet>, FlowError> {
        Ok(self.upstream.process.policies().ok_or(NoRoute::NoSnapshot)?)
    }

    /// Why the call is refused. None if it is not.
    pub(super) fn refusal(self, policies: &Policies, call: &Call<'_>, way: &Way<'_>) -> Option<String> {
        if let Way::Uncertain(entry) = way {
            return Some(format!(
                "DNS does not answer, so it is unknown whether {} belongs to {entry}, whose calls must pass an egress gateway",
                self.to
            ));
        }

        let policy = &policies.egress()?.object;
        let host = count::shown_host(call);
        let port = self.to.port();

        match way {
            Way::Refused => Some(format!(
                "{policy} allows only registered hosts, and no ServiceEntry that counts has {host} with port {port}; see `tombolo get egress`"
            )),
            Way::Unresolved => Some(format!(
                "{policy} allows only registered hosts, and DNS has no address for {host}; add {} to `addresses` of its ServiceEntry",
                self.to.ip()
            )),
            Way::Inside | Way::Listed(_) | Way::Unlisted | Way::Uncertain(_) => None,
        }
    }

    /// A sidecar knows the pods without a sidecar only after it has asked.
    async fn leads_inside(self) -> bool {
        let process = &self.upstream.process;

        if !is_inside(process, self.to) {
            process.snapshots.know(&Need::Address(self.to.ip())).await;
        }
        is_inside(process, self.to)
    }

    async fn learn(self, question: Question, facts: &mut Facts) {
        let resolver = self.upstream.names();

        match question {
            Question::IsInside => facts.is_inside = Some(self.leads_inside().await),
            Question::Names(names) => {
                let answers = join_all(names.iter().map(|name| resolver.valid(name, self.opened))).await;
                facts.answers.extend(names.into_iter().zip(answers));
            }
            Question::NamesAgain(names) => {
                let answers = join_all(names.iter().map(|name| resolver.recent(name, self.opened))).await;
                facts.answers.extend(names.into_iter().zip(answers));
            }
        }
    }
}

/// The call of a request that has arrived at `to`.
pub(super) fn call_of(head: &RequestHead, to: SocketAddr) -> Call<'_> {
    if head.is("CONNECT") {
        return Call::nameless(to);
    }

    let authority = head.authority();
    let host = host_of(authority);
    let port = authority.get(host.len() + 1..).and_then(|port| port.parse().ok());
    let default = if head.prefix.starts_with(b"https") {
        443
    } else {
        80
    };

    Call {
        to,
        protocol: EgressProtocol::Http,
        name: Some(host),
        url_port: (!head.prefix.is_empty()).then(|| port.unwrap_or(default)),
    }
}

/// Whether `to` is known to belong to the clusterset.
fn is_inside(process: &Process, to: SocketAddr) -> bool {
    let snapshot = process.snapshots.current();
    process.pod.contains(&to.ip()) || snapshot.is_some_and(|snapshot| snapshot.has_address(to))
}
