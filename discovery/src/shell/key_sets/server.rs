//! Takes the requests of sidecars and edges for newer keys.

use tokio::sync::mpsc;
use tombolo_wire::v1;
use tombolo_wire::v1::token_keys_server::TokenKeys;
use tonic::{Request, Response, Status};

/// Most requests that wait while the agent downloads. A sidecar asks again at the next token with an unknown key.
const WAITING_MAX: usize = 256;

/// Passes the requests to the task that fetches keys.
#[derive(Debug, Clone)]
pub(in crate::shell) struct KeyServer(mpsc::Sender<String>);

impl KeyServer {
    /// The server, and the ids of the sources that its clients name.
    pub(in crate::shell) fn new() -> (Self, mpsc::Receiver<String>) {
        let (sender, outdated) = mpsc::channel(WAITING_MAX);
        (Self(sender), outdated)
    }
}

#[tonic::async_trait]
impl TokenKeys for KeyServer {
    async fn refresh(
        &self,
        request: Request<v1::RefreshKeysRequest>,
    ) -> Result<Response<v1::RefreshKeysReply>, Status> {
        let queued = self.0.try_send(request.into_inner().source);
        queued.map_err(|_| Status::resource_exhausted("the agent is busy with other issuers"))?;

        Ok(Response::new(v1::RefreshKeysReply {}))
    }
}
