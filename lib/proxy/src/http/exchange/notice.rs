//! Decides how a client learns that its request gets no response.
//!
//! A caller without a sidecar sees what it would see without proxies, so that it can repeat the request by its own rules.

use h2::Reason;

use super::failure::{Event, Failure, LOST_HEADER, UNANSWERED_HEADER, UNPROCESSED_HEADER};
use crate::http::reply::Reply;
use crate::http::role::Role;

/// Where this process stands between the client and the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proxy {
    /// It is the client's own sidecar, or the edge.
    OfClient,
    /// It is the gateway of a client without a sidecar.
    GatewayOfClient,
    /// It is the gateway of a server without a sidecar.
    GatewayOfServer,
    /// It is the sidecar of the server, and the caller has none.
    SidecarOfServer,
    /// It is the sidecar of the server, and the caller's sidecar reads the response.
    BetweenSidecars,
}

/// The connection of the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    NewHttp1,
    ReusedHttp1,
    Http2,
    /// This process has made the request itself.
    Own,
}

/// What the client gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    /// A response with an error status. Its `header` tells the caller's proxy what has happened.
    Answer {
        header: Option<&'static str>,
    },
    ResetConnection,
    CloseConnection,
    ResetStream(Reason),
    /// GOAWAY and a refusal of the stream. The client may repeat the request, and its new connection fails until a server is there.
    GoAway,
}

impl Proxy {
    pub(super) fn of(role: &Role, is_called_by_sidecar: bool) -> Self {
        match role {
            Role::Outbound | Role::Edge(_) => Self::OfClient,
            Role::Gateway(_) => Self::GatewayOfClient,
            Role::Receiver(..) => Self::GatewayOfServer,
            Role::Inbound(_) if is_called_by_sidecar => Self::BetweenSidecars,
            Role::Inbound(_) => Self::SidecarOfServer,
        }
    }
}

impl Client {
    pub(super) fn of(reply: &Reply<'_>, is_first_request: bool) -> Self {
        match reply {
            Reply::Http1 { .. } if is_first_request => Self::NewHttp1,
            Reply::Http1 { .. } => Self::ReusedHttp1,
            Reply::Http2(..) => Self::Http2,
            Reply::Kept(_) | Reply::Nobody => Self::Own,
        }
    }
}

/// The notice of `failure`.
pub(super) fn of(failure: &Failure, proxy: Proxy, client: Client) -> Notice {
    use Client::{Http2, NewHttp1, ReusedHttp1};
    use Event::{Close, IdleClose, Refusal, Reset, Unprocessed};
    use Proxy::{GatewayOfClient, GatewayOfServer, SidecarOfServer};

    match (failure.event, proxy, client) {
        (None, GatewayOfClient, NewHttp1 | ReusedHttp1) if failure.status >= 500 => Notice::ResetConnection,
        (None, GatewayOfClient, Http2) if failure.status == 503 => Notice::GoAway,
        (Some(Refusal), GatewayOfServer | SidecarOfServer, Http2) => Notice::GoAway,
        (Some(Unprocessed), _, Http2) => Notice::ResetStream(Reason::REFUSED_STREAM),
        (Some(Reset(code)), _, Http2) => Notice::ResetStream(code),
        (Some(Refusal), GatewayOfServer | SidecarOfServer, NewHttp1 | ReusedHttp1)
        | (Some(Close | IdleClose), GatewayOfClient | GatewayOfServer | SidecarOfServer, NewHttp1 | ReusedHttp1)
        // Clients expect a close of a connection that they have used before. Many repeat the request then.
        | (Some(IdleClose), _, ReusedHttp1) => Notice::CloseConnection,
        _ => Notice::Answer { header: header(failure, proxy) },
    }
}

fn header(failure: &Failure, proxy: Proxy) -> Option<&'static str> {
    match (failure.event, proxy) {
        (Some(Event::Refusal), _) => Some(UNPROCESSED_HEADER),
        (Some(Event::Close | Event::IdleClose), Proxy::GatewayOfServer) => Some(LOST_HEADER),
        (_, Proxy::BetweenSidecars) if !failure.is_unprocessed() => Some(UNANSWERED_HEADER),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::ClusterId;

    use super::*;
    use crate::upstream::connection::SendError;

    const PROXIES: [Proxy; 5] = [
        Proxy::OfClient,
        Proxy::GatewayOfClient,
        Proxy::GatewayOfServer,
        Proxy::SidecarOfServer,
        Proxy::BetweenSidecars,
    ];

    /// One word for each of the [`PROXIES`].
    fn row(failure: &Failure, client: Client) -> String {
        let word = |proxy| match of(failure, proxy, client) {
            Notice::Answer { header: None } => "answer",
            Notice::Answer { header: Some(header) } => header.trim_start_matches("x-tombolo-"),
            Notice::ResetConnection => "reset",
            Notice::CloseConnection => "close",
            Notice::ResetStream(Reason::REFUSED_STREAM) => "refuse",
            Notice::ResetStream(_) => "cancel",
            Notice::GoAway => "goaway",
        };
        PROXIES.map(word).join(" ")
    }

    #[test]
    fn each_failure_has_one_notice_for_each_proxy_and_client() {
        use Client::{Http2, NewHttp1, Own, ReusedHttp1};

        let eof = || std::io::ErrorKind::UnexpectedEof.into();
        let unreachable = Failure::unreachable(String::new());
        let refused = Failure {
            event: Some(Event::Refusal),
            ..Failure::unreachable(String::new())
        };
        let denied = Failure::new(403, None, "");
        let full = Failure::full(&ClusterId::parse("west").unwrap());
        let late = Failure::timed_out();
        let lost = Failure::unanswered(&SendError::Lost(eof()), false);
        let lost_idle = Failure::unanswered(&SendError::Lost(eof()), true);
        let unprocessed = Failure::unanswered(&SendError::NotProcessed(eof()), true);
        let reset = Failure::unanswered(&SendError::Reset(Reason::CANCEL), true);

        let table = [
            (&unreachable, NewHttp1, "answer reset answer answer answer"),
            (&unreachable, Http2, "answer goaway answer answer answer"),
            (
                &refused,
                NewHttp1,
                "unprocessed unprocessed close close unprocessed",
            ),
            (
                &refused,
                Http2,
                "unprocessed unprocessed goaway goaway unprocessed",
            ),
            (&denied, NewHttp1, "answer answer answer answer unanswered"),
            (&full, NewHttp1, "answer answer answer answer answer"),
            (&full, Http2, "answer answer answer answer answer"),
            (&late, ReusedHttp1, "answer reset answer answer unanswered"),
            (&late, Http2, "answer answer answer answer unanswered"),
            (&lost, ReusedHttp1, "answer close close close unanswered"),
            (&lost, Http2, "answer answer lost answer unanswered"),
            (&lost_idle, NewHttp1, "answer close close close unanswered"),
            (&lost_idle, ReusedHttp1, "close close close close close"),
            (&lost_idle, Own, "answer answer lost answer unanswered"),
            (&unprocessed, Http2, "refuse refuse refuse refuse refuse"),
            (&unprocessed, NewHttp1, "answer answer answer answer answer"),
            (&reset, Http2, "cancel cancel cancel cancel cancel"),
            (&reset, NewHttp1, "answer answer answer answer unanswered"),
        ];

        for (failure, client, expected) in table {
            assert_eq!(row(failure, client), expected, "{client:?}: {failure:?}");
        }
    }
}
