//! The first message to a sidecar. It says who calls, and what follows.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tombolo_clusterset::model::pods::PodAccount;
use tombolo_trust::SpiffeId;
use tombolo_tunnel::ClientPod;
use tombolo_wire::{convert, frame, v1};

/// How a sidecar learns who calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The caller is the other side of the connection.
    #[default]
    Peer,
    /// A gateway names the caller. It names itself for clients without an identity.
    Forwarded,
    /// A gateway passes on the caller's own TLS connection.
    Nested,
}

/// What follows the opening.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Content {
    /// One connection.
    #[default]
    Connection,
    /// One connection, after the sidecar has said whether its application has accepted it.
    ConfirmedConnection,
    /// Many streams, each with the HTTP/1 requests of one connection.
    Streams,
}

/// What a connection to a sidecar carries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Mode {
    pub(crate) origin: Origin,
    pub(crate) content: Content,
}

/// What a gateway says about its client besides the identity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ForwardedClient {
    /// Its address in its own cluster.
    pub(crate) address: Option<IpAddr>,
    /// Whether the client is a gateway that runs a drill.
    pub(crate) is_drill: bool,
}

/// The message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Opening {
    pub(crate) mode: Mode,
    /// The caller that a gateway speaks for.
    pub(crate) caller: Option<SpiffeId>,
    /// The pod that a gateway has found at the address of its client.
    pub(crate) pod: ClientPod,
    pub(crate) client: ForwardedClient,
}

impl Opening {
    /// The opening of a caller that speaks for itself.
    pub(crate) fn for_self(content: Content) -> Self {
        let mode = Mode {
            origin: Origin::Peer,
            content,
        };

        Self {
            mode,
            ..Self::default()
        }
    }

    pub(super) async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let message = frame::encode(&self.to_wire()).map_err(io::Error::other)?;

        stream.write_all(&message).await?;
        stream.flush().await
    }

    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        Self::from_wire(&frame::read(stream).await?)
    }

    fn to_wire(&self) -> v1::Opening {
        let content = match self.mode.content {
            Content::Connection => v1::opening::Content::Connection,
            Content::ConfirmedConnection => v1::opening::Content::ConfirmedConnection,
            Content::Streams => v1::opening::Content::Streams,
        };
        let pod = self.pod.account().map(|pod| PodAccount::to_string(pod));

        v1::Opening {
            source: self.caller.as_ref().map(ToString::to_string).unwrap_or_default(),
            pod: pod.unwrap_or_default(),
            nested: self.mode.origin == Origin::Nested,
            content: content.into(),
            client: self
                .client
                .address
                .map(convert::address_bytes)
                .unwrap_or_default(),
            drill: self.client.is_drill,
        }
    }

    fn from_wire(wire: &v1::Opening) -> io::Result<Self> {
        let content = match v1::opening::Content::try_from(wire.content) {
            Ok(v1::opening::Content::Connection) => Content::Connection,
            Ok(v1::opening::Content::ConfirmedConnection) => Content::ConfirmedConnection,
            Ok(v1::opening::Content::Streams) => Content::Streams,
            Err(unknown) => return Err(invalid(unknown)),
        };

        if wire.source.is_empty() && !wire.nested {
            return Ok(Self::for_self(content));
        }
        if content == Content::Streams {
            return Err(invalid("a gateway opens no streams"));
        }

        let caller = SpiffeId::parse(&wire.source).map_err(invalid)?;
        let origin = match wire.nested {
            true => Origin::Nested,
            false => Origin::Forwarded,
        };

        let address = (!wire.client.is_empty()).then(|| convert::address("client", &wire.client));
        let client = ForwardedClient {
            address: address.transpose().map_err(invalid)?,
            is_drill: wire.drill,
        };

        Ok(Self {
            client,
            mode: Mode { origin, content },
            pod: ClientPod::parse(&wire.pod, &caller).map_err(invalid)?,
            caller: Some(caller),
        })
    }
}

/// The other side has broken the protocol.
pub(super) fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALLER: &str = "spiffe://demo/cluster/east/ns/shop/sa/web";

    #[test]
    fn an_opening_is_read_as_it_was_written() {
        let of_gateway = |origin, content| Opening {
            mode: Mode { origin, content },
            caller: Some(SpiffeId::parse(CALLER).unwrap()),
            pod: ClientPod::Unnamed,
            client: ForwardedClient {
                address: Some([10, 0, 0, 7].into()),
                is_drill: true,
            },
        };

        for opening in [
            Opening::for_self(Content::Connection),
            Opening::for_self(Content::Streams),
            of_gateway(Origin::Forwarded, Content::ConfirmedConnection),
            of_gateway(Origin::Nested, Content::Connection),
        ] {
            assert_eq!(Opening::from_wire(&opening.to_wire()).unwrap(), opening);
        }
    }

    #[test]
    fn an_invalid_opening_is_refused() {
        let streams = v1::opening::Content::Streams.into();
        let table = [
            ("an unknown content", "", false, 9),
            ("nesting without a caller", "", true, 0),
            ("streams for another caller", CALLER, false, streams),
            ("an invalid caller", "web", false, 0),
        ];

        for (what, source, nested, content) in table {
            let wire = v1::Opening {
                source: source.to_owned(),
                nested,
                content,
                ..v1::Opening::default()
            };
            assert!(Opening::from_wire(&wire).is_err(), "{what}");
        }
    }
}
