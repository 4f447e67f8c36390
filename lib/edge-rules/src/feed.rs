//! What the controller and the edge in a pod tell each other: one line of JSON for each message, within TLS.
//!
//! The edge begins with a [`Hello`]. Then the controller sends [`Update`]s. The first one has all documents.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use tombolo_traffic_api::Object;

use crate::document::{Document, Name};
use crate::settings::Settings;

/// The port of the controller.
pub const PORT: u16 = 7470;

/// The name in its certificate.
pub const SERVER_NAME: &str = "tombolo-edge";

/// The audience of the token that gets keys. `mesh` sees the other token of the pod, and must not get them.
pub const AUDIENCE: &str = "edge.tombolo.io";

/// The file of that token, beside the other one.
pub const TOKEN_FILE: &str = "edge-token";

/// The environment variable with the [`Launch`] of an edge, as JSON.
pub const LAUNCH_VARIABLE: &str = "TOMBOLO_EDGE";

/// The longest silence of the controller. Then it sends an empty update.
pub const HEARTBEAT: Duration = Duration::from_secs(10);

/// Longest update, bytes. 40,000 routes take a third of it.
pub const UPDATE_MAX: usize = 64 << 20;

/// What an edge knows from its pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// `HOST:PORT` of the controller.
    pub controller: String,
    /// Its certificate, as PEM. The edge trusts no other one.
    pub certificate: String,
    /// How it treats its clients.
    pub settings: Settings,
}

/// The first message of an edge.
#[derive(Serialize, Deserialize)]
pub struct Hello {
    /// The token of its pod for [`AUDIENCE`]. Its account tells the Gateway.
    pub token: String,
}

/// Changes of what an edge knows.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Update {
    /// Why the edge gets nothing. The connection ends then.
    pub refusal: Option<String>,
    /// New settings for the connection to `mesh`, as sidecars get them.
    pub mesh: Option<String>,
    /// A new value of [`Feed::has_policies`].
    pub has_policies: Option<bool>,
    /// New and changed documents.
    #[serde(deserialize_with = "known")]
    pub changed: Vec<Document>,
    /// Deleted documents.
    #[serde(deserialize_with = "known")]
    pub removed: Vec<Name>,
}

/// All that one edge knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Feed {
    /// See [`Update::mesh`].
    pub mesh: String,
    /// Whether the documents include the policies. A controller of the last release sends none.
    pub has_policies: bool,
    /// In the order of their names.
    pub documents: Vec<Document>,
}

impl Feed {
    /// The documents from which the Gateway is built.
    #[must_use]
    pub fn routing(&self) -> Vec<Document> {
        self.documents
            .iter()
            .filter(|one| !one.is_policy())
            .cloned()
            .collect()
    }

    /// The policies that were in force together with these documents. None: the feed does not say.
    #[must_use]
    pub fn policies(&self) -> Option<Vec<Object>> {
        let documents = self.documents.iter().filter(|one| one.is_policy());
        self.has_policies
            .then(|| documents.filter_map(Document::policy).collect())
    }

    /// The update that turns `old` into this feed.
    #[must_use]
    pub fn since(&self, old: &Self) -> Update {
        let mut update = Update::default();
        let mut before = old.documents.iter().peekable();
        update.mesh = (self.mesh != old.mesh).then(|| self.mesh.clone());
        update.has_policies = (self.has_policies != old.has_policies).then_some(self.has_policies);
        for document in &self.documents {
            if before.next_if(|one| *one == document).is_some() {
                continue;
            }
            while let Some(gone) = before.next_if(|one| ***one < **document) {
                update.removed.push(Name::clone(gone));
            }
            if before.next_if(|one| ***one == **document) != Some(document) {
                update.changed.push(document.clone());
            }
        }
        update.removed.extend(before.map(|gone| Name::clone(gone)));
        update
    }

    /// Applies an update. Returns whether it has changed anything.
    pub fn apply(&mut self, update: Update) -> bool {
        let has_changes = update != Update::default();
        self.mesh = update.mesh.unwrap_or_else(|| std::mem::take(&mut self.mesh));
        self.has_policies = update.has_policies.unwrap_or(self.has_policies);
        let removed = update.removed.into_iter().map(|name| (name, None));
        let changed = update
            .changed
            .into_iter()
            .map(|one| (Name::clone(&one), Some(one)));
        // In this order, a long update only appends.
        for (name, document) in removed.chain(changed).collect::<BTreeMap<_, _>>() {
            match (
                self.documents.binary_search_by(|one| Name::cmp(one, &name)),
                document,
            ) {
                (Ok(at), Some(document)) => self.documents[at] = document,
                (Ok(at), None) => drop(self.documents.remove(at)),
                (Err(at), Some(document)) => self.documents.insert(at, document),
                (Err(_), None) => {}
            }
        }
        has_changes
    }
}

/// Skips the kinds that only a newer version knows.
fn known<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct OptionalItem<T>(Option<T>);
    impl<'de, T: DeserializeOwned> Deserialize<'de> for OptionalItem<T> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Ok(Self(T::deserialize(Value::deserialize(deserializer)?).ok()))
        }
    }
    let all = Vec::<OptionalItem<T>>::deserialize(deserializer)?;
    Ok(all.into_iter().filter_map(|one| one.0).collect())
}

impl fmt::Debug for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hello").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn feed(versions: &BTreeMap<u8, u8>) -> Feed {
        let document = |(name, version)| {
            let value = json!({ "metadata": { "name": format!("n{name}") }, "data": { "version": version } });
            Document::read("v1", "ConfigMap", || Some(value)).unwrap()
        };
        Feed {
            mesh: format!("{}", versions.len()),
            has_policies: versions.contains_key(&0),
            documents: versions.iter().map(document).collect(),
        }
    }

    proptest! {
        #[test]
        fn an_update_has_exactly_the_changes(
            old in prop::collection::btree_map(0..10_u8, 0..2_u8, 0..10),
            new in prop::collection::btree_map(0..10_u8, 0..2_u8, 0..10),
        ) {
            let mut known = feed(&old);
            let wanted = feed(&new);
            let update: Update = serde_json::from_value(json!(wanted.since(&known))).unwrap();
            let changed = new.iter().filter(|(name, version)| old.get(name) != Some(version));
            prop_assert_eq!(update.changed.len(), changed.count());
            prop_assert_eq!(known.apply(update), old != new);
            prop_assert_eq!(known, wanted);
        }
    }

    #[test]
    fn kinds_of_a_newer_version_are_skipped() {
        let line = r#"{"later":1,"changed":[[["new.example","Kind","a","b"],0,"{}"],[["","Secret","a","b"],0,"{}"]]}"#;
        let update: Update = serde_json::from_str(line).unwrap();
        assert_eq!(format!("{:?}", update.changed), "[Secret/a/b]");
    }
}
