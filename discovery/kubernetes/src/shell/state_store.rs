//! Reads and writes the ConfigMaps with the [stored state](crate::stored_state).

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource};
use serde_json::{Value, json};
use tombolo_clusterset::Namespace;
use tombolo_discovery::shell::platform::StateStore;
use tombolo_discovery::stored_state::{StateVersion, StoredState};

use crate::api::well_known::{FIELD_MANAGER, STATE_CONFIG_MAP};
use crate::stored_state::{
    BYTES_KEY, PARTS_KEY, Parts, VERSION_KEY, bytes_of, compress, decompress, json_of,
};

/// Time limit of one request, with up to 1 MiB.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The ConfigMaps of Tombolo's namespace.
#[derive(Debug)]
pub struct StateMaps(Api<ConfigMap>);

impl StateStore for StateMaps {
    fn load(&self) -> BoxFuture<'_, Result<Option<StoredState>, String>> {
        Box::pin(self.read())
    }

    fn load_members(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>> {
        Box::pin(async move {
            let Some(head) = self.head().await? else {
                return Ok(None);
            };
            Ok(convert(decompress, bytes_of(&head).to_vec()).await.ok())
        })
    }

    fn store(&self, state: StoredState) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.write(state))
    }

    fn store_members(&self, state: StoredState) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.write_members(&state.version, state.members).await.map(drop) })
    }
}

impl StateMaps {
    /// The ConfigMaps in `system`.
    #[must_use]
    pub fn new(client: Client, system: &Namespace) -> Self {
        Self(Api::namespaced(client, system.as_str()))
    }

    async fn read(&self) -> Result<Option<StoredState>, String> {
        let Some(head) = self.head().await? else {
            return Ok(None);
        };
        let version = json_of::<StateVersion>(&head, VERSION_KEY);
        let parts = json_of::<Parts>(&head, PARTS_KEY);
        let both = version.zip(parts);
        let Some((version, parts)) =
            both.filter(|(version, parts)| version.trust_domain == parts.version.trust_domain)
        else {
            return Ok(None);
        };
        let mut exports = Vec::new();
        for name in parts.names() {
            exports.extend_from_slice(bytes_of(&request("read", &name, self.0.get(&name)).await?));
        }
        Ok(Some(StoredState {
            version,
            members: convert(decompress, bytes_of(&head).to_vec()).await?,
            exports: convert(decompress, exports).await?,
        }))
    }

    async fn write(&self, state: StoredState) -> Result<(), String> {
        let StoredState {
            version,
            members,
            exports,
        } = state;
        let Some(head) = self.write_members(&version, members).await? else {
            return Ok(());
        };

        let current = json_of::<Parts>(&head, PARTS_KEY);
        let exports = convert(compress, exports).await?;
        let (parts, chunks) = Parts::divide(&exports, version, current.as_ref())?;
        for (name, chunk) in parts.names().zip(chunks) {
            // The garbage collector deletes the parts with their owner.
            let part = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": { "name": name, "ownerReferences": [head.owner_ref(&())] },
                "binaryData": { BYTES_KEY: ByteString(chunk.to_vec()) },
            });
            let params = PatchParams::apply(FIELD_MANAGER).force();
            request("write", &name, self.0.patch(&name, &params, &Patch::Apply(part))).await?;
        }
        let change = json!({ "data": { PARTS_KEY: json!(parts).to_string() } });
        self.change_head(&head, change).await.map(drop)
    }

    /// Returns the changed ConfigMap. None if it has a newer state.
    async fn write_members(
        &self,
        version: &StateVersion,
        members: Vec<u8>,
    ) -> Result<Option<ConfigMap>, String> {
        let head = match self.head().await? {
            Some(head) => head,
            None => self.create_head().await?,
        };
        if json_of::<StateVersion>(&head, VERSION_KEY).is_some_and(|stored| stored.is_newer_than(version)) {
            return Ok(None);
        }

        let members = ByteString(convert(compress, members).await?);
        let change = json!({ "data": { VERSION_KEY: json!(version).to_string() }, "binaryData": { BYTES_KEY: members } });
        self.change_head(&head, change).await.map(Some)
    }

    async fn head(&self) -> Result<Option<ConfigMap>, String> {
        request("read", STATE_CONFIG_MAP, self.0.get_opt(STATE_CONFIG_MAP)).await
    }

    async fn create_head(&self) -> Result<ConfigMap, String> {
        let mut head = ConfigMap::default();
        head.metadata.name = Some(STATE_CONFIG_MAP.to_owned());
        let params = PostParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PostParams::default()
        };
        request("create", STATE_CONFIG_MAP, self.0.create(&params, &head)).await
    }

    /// Fails if another replica has changed the state since `head` was read. The replica floors beside it may change.
    async fn change_head(&self, head: &ConfigMap, change: Value) -> Result<ConfigMap, String> {
        let state =
            |map: &ConfigMap| [VERSION_KEY, PARTS_KEY].map(|key| map.data.as_ref()?.get(key).cloned());

        match self.patch_head(head, change.clone()).await {
            Err(error) => match self.head().await? {
                Some(new) if new != *head && state(&new) == state(head) => {
                    self.patch_head(&new, change).await
                }
                _ => Err(error),
            },
            changed => changed,
        }
    }

    async fn patch_head(&self, head: &ConfigMap, mut change: Value) -> Result<ConfigMap, String> {
        change["metadata"] = json!({ "resourceVersion": head.metadata.resource_version });
        let params = PatchParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PatchParams::default()
        };
        request(
            "write",
            STATE_CONFIG_MAP,
            self.0.patch(STATE_CONFIG_MAP, &params, &Patch::Merge(change)),
        )
        .await
    }
}

async fn request<T>(
    verb: &str,
    name: &str,
    call: impl Future<Output = kube::Result<T>>,
) -> Result<T, String> {
    let reason = match tokio::time::timeout(REQUEST_TIMEOUT, call).await {
        Ok(Ok(answer)) => return Ok(answer),
        Ok(Err(kube::Error::Api(status))) => status.message,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the API server does not answer".to_owned(),
    };
    Err(format!("cannot {verb} the ConfigMap {name}: {reason}"))
}

/// Compresses or decompresses on another thread.
async fn convert(conversion: fn(&[u8]) -> io::Result<Vec<u8>>, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let converted = tokio::task::spawn_blocking(move || conversion(&bytes)).await;
    let converted = converted.unwrap_or_else(|panic| Err(io::Error::other(panic)));
    converted
        .map_err(|error| format!("the content of the ConfigMaps {STATE_CONFIG_MAP}* is not valid: {error}"))
}
