//! Finds the host that a client means who has called an address outside the clusterset.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use tombolo_traffic::Request;

use crate::codec::h1::head::{HEAD_MAX, Search, take_request};
use crate::policies::PolicySet;

/// Decides from the first request of a connection whether this process handles its requests.
#[derive(Debug)]
pub(crate) struct Hosts {
    compiled: Arc<PolicySet>,
    called: SocketAddr,
    search: Search,
}

impl Hosts {
    /// None if no ServiceEntry concerns connections to `called`.
    pub(crate) fn new(compiled: Arc<PolicySet>, called: SocketAddr) -> Option<Self> {
        let is_concerned = compiled.policies.externals().has_port(called.port());
        is_concerned.then(|| Self {
            compiled,
            called,
            search: Search::default(),
        })
    }

    /// Whether a ServiceEntry describes the host of the request that begins with `head`. None: more bytes are needed.
    pub(crate) fn know(&mut self, head: &[u8]) -> Option<bool> {
        if !self.search.has_end(head) {
            return (head.len() > HEAD_MAX).then_some(false);
        }
        match take_request(&mut BytesMut::from(head), &mut Search::default()) {
            Ok(None) => None,
            // A CONNECT asks a proxy for a connection to another server.
            Ok(Some((request, _))) => {
                let found = self
                    .compiled
                    .policies
                    .externals()
                    .called(request.authority(), self.called);
                Some(found.is_some() && !request.is("CONNECT"))
            }
            // The server that was called may understand it.
            Err(_) => Some(false),
        }
    }
}
