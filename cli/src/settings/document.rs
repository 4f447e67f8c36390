//! The YAML of the file. Every value stays a text with its line, so that a label `no` or `1.10` keeps its spelling.

use std::fmt::{self, Display};
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

/// Most YAML events of a file, also after its aliases are expanded. 10,000 services with 250 importers each have fewer.
const EVENTS_MAX: usize = 3_000_000;

pub(super) type Text = Spanned<String>;

/// What is wrong with a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// From 1. It is 0 if the fault has no line.
    pub(super) line: u64,
    pub(super) message: String,
}

impl Fault {
    pub(super) fn new(line: u64, message: impl Display) -> Self {
        let message = message.to_string();
        Self { line, message }
    }

    /// The error for the file with this `name`.
    pub(crate) fn in_file(self, name: &str) -> anyhow::Error {
        match self.line {
            0 => anyhow::anyhow!("{name}: {}", self.message),
            line => anyhow::anyhow!("{name}:{line}: {}", self.message),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Document {
    pub(super) clusterset: Option<Text>,
    pub(super) clusters: Option<Entries<Option<ClusterEntry>>>,
    pub(super) namespaces: Option<Entries<Option<NamespaceEntry>>>,
    pub(super) services: Option<Entries<Option<ServiceEntry>>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ClusterEntry {
    pub(super) labels: Option<Entries<Text>>,
    pub(super) weight: Option<Text>,
    pub(super) cost: Option<Text>,
    pub(super) join_hash: Option<Text>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct NamespaceEntry {
    #[serde(default, deserialize_with = "clusters")]
    pub(super) exporters: Option<Clusters>,
    pub(super) confine_by: Option<Text>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ServiceEntry {
    #[serde(default, deserialize_with = "clusters")]
    pub(super) importers: Option<Clusters>,
}

/// The value of `exporters` or `importers`.
pub(super) enum Clusters {
    List(Vec<Text>),
    Word(String),
    /// The key has no value, such as `importers:`. That is refused, because it could mean an empty list or no change.
    Missing,
}

/// A mapping in the order of the file.
pub(super) struct Entries<T>(pub(super) Vec<(Text, T)>);

pub(super) fn parse(bytes: &[u8]) -> Result<Document, Fault> {
    Ok(parse_yaml(bytes)?.unwrap_or_default())
}

/// Reads the one document of a file as people save it. None if the file has only comments.
pub(crate) fn parse_yaml<T: DeserializeOwned>(bytes: &[u8]) -> Result<Option<T>, Fault> {
    let text = tombolo_discovery::manifest::decode(bytes);
    let text = text.map_err(|(line, problem)| Fault::new(line.into(), format!("the file {problem}")))?;

    // YAML takes this character for a letter.
    let has_no_break_space = |line: &str| line.split('#').next().is_some_and(|code| code.contains('\u{a0}'));
    if let Some(at) = text.lines().position(has_no_break_space) {
        let message =
            "the line has a no-break space (U+00A0), as text from a web page does; write an ordinary space";
        return Err(Fault::new(at as u64 + 1, message));
    }

    let options = serde_saphyr::options! {
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_events: EVENTS_MAX,
            max_nodes: EVENTS_MAX,
            max_merge_keys: EVENTS_MAX,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: EVENTS_MAX },
    };
    let mut documents: Vec<T> =
        serde_saphyr::from_multiple_with_options(&text, options).map_err(|error| {
            let line = error.location().map_or(0, |location| location.line());
            Fault::new(
                line,
                error.render_with_formatter(&serde_saphyr::UserMessageFormatter),
            )
        })?;

    if documents.len() > 1 {
        return Err(Fault::new(
            0,
            "the file has several YAML documents; remove the `---` between them",
        ));
    }
    Ok(documents.pop())
}

fn clusters<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Clusters>, D::Error> {
    deserializer.deserialize_any(ClustersVisitor).map(Some)
}

struct ClustersVisitor;

impl<'de> Visitor<'de> for ClustersVisitor {
    type Value = Clusters;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of clusters, or `all`")
    }

    fn visit_unit<E: Error>(self) -> Result<Clusters, E> {
        Ok(Clusters::Missing)
    }

    fn visit_str<E: Error>(self, word: &str) -> Result<Clusters, E> {
        Ok(Clusters::Word(word.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Clusters, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            items.push(item);
        }
        Ok(Clusters::List(items))
    }
}

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Entries<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(EntriesVisitor(PhantomData))
    }
}

struct EntriesVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for EntriesVisitor<T> {
    type Value = Entries<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping of names to values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut mapping: A) -> Result<Entries<T>, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = mapping.next_entry()? {
            entries.push(entry);
        }
        Ok(Entries(entries))
    }
}
