//! Builds the Gateways from the changes that the watches deliver.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use kube::Client;
use kube::api::ListParams;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::supervise::{TaskError, TaskResult};
use tombolo_edge_rules::{Builder, Document, Name};

use super::QUEUE_MAX;
use super::api::{self, NOT_FOUND, REQUESTS_MAX};
use crate::config::Config;
use crate::kinds::{self, ISTIO_POLICIES, Kind, OWN_POLICIES};
use crate::objects::{Change, Id, Object, Objects};
use crate::served::Built;

/// The delay after a Secret, a ConfigMap or policies could not be read.
const FETCH_RETRY: Duration = Duration::from_secs(1);

/// The objects, and what was built from their documents. None until all are known, so that no edge gets a part of its routes.
pub(super) type Newest = watch::Receiver<Option<(Objects, Arc<Built>)>>;

pub(super) struct Controller {
    client: Client,
    config: Arc<Config>,
    objects: Objects,
    builder: Builder,
    built: Arc<Built>,
    published: watch::Sender<Option<(Objects, Arc<Built>)>>,
    is_ready: Blocker,
}

impl Controller {
    pub(super) fn new(
        client: Client,
        config: Config,
        published: watch::Sender<Option<(Objects, Arc<Built>)>>,
        is_ready: Blocker,
    ) -> Self {
        Self {
            client,
            config: Arc::new(config),
            objects: Objects::default(),
            builder: Builder::default(),
            built: Arc::default(),
            published,
            is_ready,
        }
    }

    pub(super) async fn run(mut self, mut changes: mpsc::Receiver<Change>) -> TaskResult {
        let kinds = kinds::watched(self.config.istio_kinds);
        let mut batch = Vec::new();
        let mut is_outdated = true;
        while changes.recv_many(&mut batch, QUEUE_MAX).await > 0 {
            for change in batch.drain(..) {
                is_outdated |= self.objects.apply(change, &self.built.wanted);
            }
            if !self.objects.knows(&kinds) {
                continue;
            }
            if std::mem::take(&mut is_outdated) {
                self.read_policies_of_new_routes().await;
                self.build().await?;
            }
            self.published
                .send_replace(Some((self.objects.clone(), Arc::clone(&self.built))));
            self.is_ready.mark_ready();
        }
        Err("the watches have ended".into())
    }

    /// Reads the policies of the namespaces whose routes have changed. The watch of policies can lag behind that of routes, but a route must
    /// not be sent without a policy that was stored before it.
    async fn read_policies_of_new_routes(&mut self) {
        let namespaces = match &*self.published.borrow() {
            Some((before, _)) => self.objects.namespaces_with_new_routes(before),
            None => return,
        };

        let mut lists = Vec::new();
        for kind in OWN_POLICIES.into_iter().chain(ISTIO_POLICIES) {
            if let Some(version) = self.objects.version(kind) {
                lists.extend(
                    namespaces
                        .iter()
                        .map(|namespace| (kind, version, namespace.clone())),
                );
            }
        }

        let reads: Vec<_> = lists
            .into_iter()
            .map(|(kind, version, namespace)| list(self.client.clone(), kind, version, namespace))
            .collect();
        let read: Vec<_> = stream::iter(reads).buffer_unordered(REQUESTS_MAX).collect().await;

        for (id, object) in read.into_iter().flatten() {
            self.objects
                .apply(Change::Changed(id, Some(object.into())), &self.built.wanted);
        }
    }

    /// Builds the Gateways, and again once the Secrets and ConfigMaps that they name are there.
    async fn build(&mut self) -> TaskResult {
        loop {
            let objects = self.objects.clone();
            let config = Arc::clone(&self.config);
            let mut builder = std::mem::take(&mut self.builder);
            let build = move || (Arc::new(Built::new(&objects, &config, &mut builder)), builder);
            (self.built, self.builder) = spawn_blocking(build).await?;
            let outdated = self.objects.outdated(&self.built.wanted);
            if outdated.is_empty() {
                self.objects.keep_content(&self.built.wanted);
                return Ok(());
            }
            let client = self.client.clone();
            let fetches =
                stream::iter(outdated).map(move |(name, version)| fetch(client.clone(), name, version));
            match fetches
                .buffer_unordered(REQUESTS_MAX)
                .try_collect::<Vec<_>>()
                .await
            {
                Ok(all) => {
                    for (name, version, document) in all {
                        self.objects.set_content(name, version, document);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read a Secret or ConfigMap; the Gateways stay as they are");
                    sleep(FETCH_RETRY).await;
                }
            }
        }
    }
}

/// The present objects of `kind` in `namespace`. It tries until the API server answers.
async fn list(
    client: Client,
    kind: &'static Kind,
    version: &'static str,
    namespace: String,
) -> Vec<(Id, Object)> {
    let api = api::of(&client, &Id::new(kind, &namespace, ""), version);

    loop {
        match api.list(&ListParams::default()).await {
            Ok(all) => {
                let values = all
                    .into_iter()
                    .filter_map(|object| serde_json::to_value(object).ok());
                return values.map(|value| Object::read(kind, value)).collect();
            }
            Err(error) if api::code(&error) == Some(NOT_FOUND) => return Vec::new(),
            Err(error) => {
                let reason = api::reason(&error);
                tracing::warn!(
                    kind = kind.plural,
                    namespace,
                    reason,
                    "cannot read policies; the Gateways stay as they are"
                );
            }
        }
        sleep(FETCH_RETRY).await;
    }
}

async fn fetch(
    client: Client,
    name: Name,
    version: String,
) -> Result<(Name, String, Option<Document>), TaskError> {
    let id = Id::fetched(&name);
    let found = api::of(&client, &id, "v1").get_opt(&id.name).await;
    let found = found.map_err(|error| format!("{id}: {}", api::reason(&error)))?;
    let value = found.map(serde_json::to_value).transpose()?;
    let document = Document::read("v1", name.kind, || value);
    Ok((name, version, document))
}
