//! Connections to the application that end before the access rules see them, because they do not speak mTLS.

use std::io::ErrorKind;
use std::time::Duration;

use crate::calls::Decided;
use crate::flow::FlowError;
use crate::identify::Caller;
use crate::proxy::Proxy;
use crate::record::FlowInfo;
use crate::route::Destination;

/// Counts a failed handshake as a refused call. A client that closes first has only checked the port, which is no call.
pub(crate) fn count_unauthenticated(proxy: &Proxy, flow: &FlowInfo, error: &FlowError) {
    if let (Destination::Application(application), FlowError::Unauthenticated(error)) =
        (&flow.destination, error)
        && !matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
        )
    {
        let decided = Decided::connection(application.requests.service(proxy), Box::default(), true);
        decided.report(
            proxy,
            (&Caller::default(), flow.client.ip()),
            application,
            (0, Duration::ZERO),
        );
    }
}
