//! Parses the YAML and JSON manifests of the operator into typed objects.
//!
//! Pure: the input is the content of the files, the output is [`Manifests`]. An invalid document or file becomes a
//! [`ManifestError`] with file and line. All others remain valid. [`api`] reads the objects of an API server with the same rules.

pub mod api;
mod documents;
mod endpoints;
mod export;
mod namespace;
mod pod;
mod policy;
mod remembered;
mod scalar;
mod service;
mod slice;
mod tree;
mod values;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use documents::decode;
pub use export::ExportManifest;
pub use policy::PolicyManifest;
pub use remembered::RememberedPolicies;
pub use service::{DEFAULT_AFFINITY_SECONDS, DEFAULT_INTERNAL_TRAFFIC_POLICY, ServiceKind, ServiceManifest};
pub use slice::{SERVICE_LABEL, SliceManifest};
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::pods::{AddressedPod, PodIndex, PodTable};
use tombolo_clusterset::{Namespace, ServiceKey, shortened_list};
use tombolo_edge_rules::Document as EdgeDocument;
use tombolo_traffic::ObjectName;
use tombolo_traffic_api::foreign::Loss;
use tombolo_traffic_api::kinds::is_only_for_gateways;
use tombolo_traffic_api::{Finding, Object};
use tree::Problem;

/// Largest manifest file, bytes. A slice of 1,000 endpoints takes about 200 KB of YAML. A larger file is a mistake, for example
/// a log file in the directory.
pub const MAX_FILE_BYTES: usize = 16 << 20;

/// Most manifest files in a directory: one for each of the 10,000 services of the largest clusterset.
pub const MAX_FILES: usize = 10_000;

/// Most documents in all files: a Service, a ServiceExport and two slices for each of 10,000 services.
pub const MAX_DOCUMENTS: usize = 40_000;

/// Most stored errors. Limits the size of an `Inspect` reply.
pub const MAX_ERRORS: usize = 1_000;

/// Why a document or file was skipped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestError {
    /// Name of the file, relative to the manifest directory.
    pub file: String,
    /// Line in the file, starting at 1; 0 for the whole file.
    pub line: u32,
    /// What is wrong and what to write instead.
    pub reason: String,
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.reason)
    }
}

/// All objects of the manifests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifests {
    /// Services, by key.
    pub services: BTreeMap<ServiceKey, ServiceManifest>,
    /// Slices, by service and then by the slice's name.
    pub slices: BTreeMap<ServiceKey, BTreeMap<String, SliceManifest>>,
    /// Exports, by key.
    pub exports: BTreeMap<ServiceKey, ExportManifest>,
    /// The namespaces in files, each with whether it has the label for failover.
    pub namespaces: BTreeMap<Namespace, bool>,
    /// Traffic policies, by kind, namespace and name.
    pub policies: BTreeMap<ObjectName, PolicyManifest>,
    /// The pods that have addresses of their own, by `NAMESPACE/NAME`. They never enter a snapshot.
    pub pods: BTreeMap<String, AddressedPod>,
    /// What the edge reads, by [`EdgeDocument::key`]. It can have private keys, so it never enters a snapshot.
    pub edge: BTreeMap<String, EdgeDocument>,
    /// Errors of the skipped documents and files.
    pub errors: Vec<ManifestError>,
    /// Documents of unsupported kinds: (file, line, `apiVersion kind`). They are not errors.
    pub ignored: Vec<(String, u32, String)>,
    /// What is lost with those of `ignored` that belong to another mesh, by their position there.
    pub losses: BTreeMap<usize, Loss>,
    /// The positions in `ignored` of the documents that an edge would read.
    pub ignored_of_edge: BTreeSet<usize>,
    /// Files and folders in the manifest directory that are not read, with the reason.
    pub skipped: Vec<ManifestError>,
}

/// A changed object. None if it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A Service.
    Service(ServiceKey, Option<Box<ServiceManifest>>),
    /// A slice of this Service, by name. A slice that moves to another Service is deleted from the first one.
    Slice(ServiceKey, String, Option<Box<SliceManifest>>),
    /// A ServiceExport.
    Export(ServiceKey, Option<Box<ExportManifest>>),
    /// A traffic policy.
    Policy(ObjectName, Option<Box<PolicyManifest>>),
}

impl Change {
    /// The service that the object belongs to. None for a traffic policy, which may concern several.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceKey> {
        match self {
            Self::Service(key, _) | Self::Slice(key, ..) | Self::Export(key, _) => Some(key),
            Self::Policy(..) => None,
        }
    }
}

impl Manifests {
    /// Adds the objects of `previous`, an earlier version of `file`, that are missing now. They may be in the part of the file
    /// that cannot be parsed, and a typing error must not withdraw a service from all clusters.
    pub fn keep(&mut self, file: &str, previous: Manifests) {
        let mut kept = Vec::new();
        for (name, is_labelled) in previous.namespaces {
            if let Entry::Vacant(missing) = self.namespaces.entry(name) {
                kept.extend(is_labelled.then(|| format!("Namespace {}", missing.key())));
                missing.insert(is_labelled);
            }
        }
        for (key, service) in previous.services {
            if let Entry::Vacant(missing) = self.services.entry(key) {
                kept.push(format!("Service {}", missing.key()));
                missing.insert(service);
            }
        }
        for (key, export) in previous.exports {
            if let Entry::Vacant(missing) = self.exports.entry(key) {
                kept.push(format!("ServiceExport {}", missing.key()));
                missing.insert(export);
            }
        }
        for (key, slices) in previous.slices {
            // If the service still has slices, they may replace the missing ones, whose endpoints would be dead.
            if let Entry::Vacant(missing) = self.slices.entry(key) {
                kept.extend(slices.keys().map(|name| format!("EndpointSlice {name}")));
                missing.insert(slices);
            }
        }
        for (id, pod) in previous.pods {
            if let Entry::Vacant(missing) = self.pods.entry(id) {
                kept.push(format!("Pod {}", missing.key()));
                missing.insert(pod);
            }
        }
        for (key, document) in previous.edge {
            if let Entry::Vacant(missing) = self.edge.entry(key) {
                let name = document.to_string();
                // A route for sidecars too is named below.
                let is_policy = previous.policies.keys().any(|policy| policy.to_string() == name);
                kept.extend((!is_policy).then_some(name));
                missing.insert(document);
            }
        }
        for (name, policy) in previous.policies {
            let now = self.policies.get(&name);
            let is_usable = now.is_some_and(|now| now.problem.is_none() || policy.problem.is_some());
            if !is_usable {
                // Edges and egress gateways use the same version as the sidecars.
                if let Some(substitute) = now.and_then(|now| EdgeDocument::of_egress(&now.object)) {
                    self.edge.remove(&substitute.key());
                }
                let is_for_sidecars = !is_only_for_gateways(name.kind, &policy.object.spec);
                let route = EdgeDocument::of_route(&policy.object).filter(|_| is_for_sidecars);
                let for_edge = route.or_else(|| EdgeDocument::of_egress(&policy.object));
                self.edge.extend(for_edge.map(|read| (read.key(), read)));

                kept.push(name.to_string());
                self.policies.insert(name, policy);
            }
        }
        if kept.is_empty() {
            return;
        }
        let objects = shortened_list(&kept, 1);
        self.errors.push(ManifestError {
            file: file.to_owned(),
            line: 0,
            reason: format!(
                "{objects}: missing in this version of the file; the previous version stays in use while the file has errors or is empty; to withdraw the objects, delete the file"
            ),
        });
    }

    /// These objects with the exports that the labels of their namespaces ask for.
    #[must_use]
    pub fn with_label_exports(mut self) -> Self {
        for (key, service) in &mut self.services {
            service.is_in_labelled_namespace = self.namespaces.get(&key.namespace) == Some(&true);

            if service.is_in_labelled_namespace && service.fails_over() {
                let export = self.exports.entry(key.clone());
                export.or_insert_with(|| ExportManifest::plain(key.clone(), service.line));
            }
        }
        self
    }

    /// Removes what only the edge reads from the policies of sidecars, and from the ignored documents. [`read`] does so if a Gateway has
    /// one of Tombolo's classes. Istio's Gateway does not tell who serves it.
    pub fn leave_to_edge(&mut self) {
        self.policies
            .retain(|_, policy| !is_only_for_gateways(policy.object.name.kind, &policy.object.spec));

        let positions = std::mem::take(&mut self.ignored_of_edge);
        let mut losses = std::mem::take(&mut self.losses);
        for (at, ignored) in std::mem::take(&mut self.ignored).into_iter().enumerate() {
            if !positions.contains(&at) {
                let loss = losses.remove(&at).map(|loss| (self.ignored.len(), loss));
                self.losses.extend(loss);
                self.ignored.push(ignored);
            }
        }
    }

    /// The addresses by which the gateway names its clients.
    #[must_use]
    pub fn pod_table(&self) -> PodTable {
        let mut index = PodIndex::default();
        for (id, pod) in &self.pods {
            let has_room = index.set(id, Some(pod.clone()));
            debug_assert!(has_room, "the limit of documents is lower");
        }
        index.table().clone()
    }

    /// Whether `file` has errors. At [`MAX_ERRORS`], every file may have unrecorded ones.
    #[must_use]
    pub fn has_errors(&self, file: &str) -> bool {
        self.errors.len() >= MAX_ERRORS || self.errors.iter().any(|error| error.file == file)
    }

    /// Applies one change.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Service(key, Some(service)) => _ = self.services.insert(key, *service),
            Change::Service(key, None) => _ = self.services.remove(&key),
            Change::Export(key, Some(export)) => _ = self.exports.insert(key, *export),
            Change::Export(key, None) => _ = self.exports.remove(&key),
            Change::Policy(name, Some(policy)) => _ = self.policies.insert(name, *policy),
            Change::Policy(name, None) => _ = self.policies.remove(&name),
            Change::Slice(key, name, Some(slice)) => {
                self.slices.entry(key).or_default().insert(name, *slice);
            }
            Change::Slice(key, name, None) => {
                if let Some(slices) = self.slices.get_mut(&key) {
                    slices.remove(&name);
                    if slices.is_empty() {
                        self.slices.remove(&key);
                    }
                }
            }
        }
    }
}

/// The content of one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestFile {
    /// Name relative to the manifest directory.
    pub name: String,
    /// The bytes, or why the file could not be read.
    pub content: Result<Vec<u8>, String>,
}

/// Parses all `files` in the order of their names. If two documents describe the same object, the first one is used and the
/// second one is an error.
#[must_use]
pub fn read(files: &[ManifestFile]) -> Manifests {
    let mut order: Vec<&ManifestFile> = files.iter().collect();
    order.sort_by(|a, b| a.name.cmp(&b.name));
    let mut parser = Parser::default();
    for (at, file) in order.into_iter().enumerate() {
        if at >= MAX_FILES {
            parser.error(&file.name, 0, format!("the directory has more than {MAX_FILES} manifest files; this one and all later ones are skipped"));
            break;
        }
        parser.file(file);
    }
    parser.finish()
}

/// The documents of one file, of any kind, without a check of their content.
///
/// # Errors
/// The first document that cannot be parsed.
pub fn documents(file: &ManifestFile) -> Result<Vec<serde_json::Value>, ManifestError> {
    let error = |(line, reason): Problem| ManifestError {
        file: file.name.clone(),
        line,
        reason,
    };
    let bytes = file
        .content
        .as_ref()
        .map_err(|reason| error((0, reason.clone())))?;
    if bytes.len() > MAX_FILE_BYTES {
        let reason = format!(
            "is {} bytes long; a manifest file may have at most {MAX_FILE_BYTES}",
            bytes.len()
        );
        return Err(error((0, reason)));
    }
    let text = documents::decode(bytes).map_err(error)?;
    let mut values = Vec::new();
    for part in documents::split(&text) {
        let document = part.parse().map_err(error)?;
        let head = document.head().map_err(error)?;
        match document.items(&head) {
            Some(items) => {
                for item in items {
                    values.push(item.parse().map_err(error)?);
                }
            }
            None => values.push(document.parse().map_err(error)?),
        }
    }
    Ok(values)
}

/// The supported kinds, each with the version to write.
const KINDS: [(&str, &str); 4] = [
    ("Service", "v1"),
    ("Endpoints", "v1"),
    ("EndpointSlice", "discovery.k8s.io/v1"),
    ("ServiceExport", "multicluster.x-k8s.io/v1beta1"),
];

/// The error for an unsupported kind that is probably meant to be one of [`KINDS`]. None for any other kind.
fn misspelt(version: &str, kind: &str) -> Option<String> {
    let (known, supported) = KINDS
        .into_iter()
        .find(|(known, _)| letters(known) == letters(kind))?;
    if known != kind {
        return Some(format!("kind '{}' is not known; write {known}", excerpt(kind)));
    }
    // Other API groups also have a Service, for example Knative.
    let is_other = kind == "Service" && version.contains('/');
    (!is_other).then(|| {
        let version = excerpt(version);
        format!("apiVersion '{version}' of {kind} is not supported; use {supported}")
    })
}

/// The letters of `text` in lower case. Full-width letters count as ordinary ones.
fn letters(text: &str) -> String {
    let narrow = |letter: char| match letter {
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(letter) - 0xfee0).unwrap_or(letter),
        _ => letter,
    };
    let letters = text.chars().map(narrow).filter(char::is_ascii_alphabetic);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}

#[derive(Default)]
struct Parser {
    out: Manifests,
    documents: usize,
    /// The keys of the routes for the edge in the current file.
    routes_of_file: Vec<String>,
    /// Slices that mirror Endpoints.
    mirrored: BTreeMap<ServiceKey, Vec<SliceManifest>>,
    /// Where each object was first described. Used in the error for a duplicate.
    first: BTreeMap<(&'static str, ServiceKey, String), (String, u32)>,
}

impl Parser {
    fn error(&mut self, file: &str, line: u32, reason: String) {
        if self.out.errors.len() < MAX_ERRORS {
            self.out.errors.push(ManifestError {
                file: file.to_owned(),
                line,
                reason,
            });
        }
    }

    fn file(&mut self, file: &ManifestFile) {
        let text = match &file.content {
            Err(reason) => return self.error(&file.name, 0, format!("cannot be read: {reason}")),
            Ok(bytes) if bytes.len() > MAX_FILE_BYTES => {
                let reason = format!(
                    "is {} bytes long; a manifest file may have at most {MAX_FILE_BYTES}: split it",
                    bytes.len()
                );
                return self.error(&file.name, 0, reason);
            }
            Ok(bytes) => match documents::decode(bytes) {
                Ok(text) => text,
                Err((line, reason)) => return self.error(&file.name, line, reason),
            },
        };
        let parts = documents::split(&text);
        if parts.is_empty() {
            let what = "a file without a document".to_owned();
            self.out.ignored.push((file.name.clone(), 1, what));
        }

        self.routes_of_file.clear();
        let mut lacks_policy = false;
        for part in parts {
            if self.documents > MAX_DOCUMENTS {
                break;
            }

            let parsed = part.parse();
            lacks_policy |= parsed.is_err() && policy::may_restrict(part.text);
            if let Err((line, reason)) = parsed.and_then(|document| self.document(&file.name, &document)) {
                self.error(&file.name, line, reason);
            }
        }

        if lacks_policy && !self.routes_of_file.is_empty() {
            self.routes_of_file
                .iter()
                .for_each(|key| drop(self.out.edge.remove(key)));
            let reason = "an access policy cannot be parsed, so the edge does not get the routes in this version of the file";
            self.error(&file.name, 0, reason.to_owned());
        }
    }

    fn document(&mut self, file: &str, document: &documents::Document<'_>) -> Result<(), Problem> {
        let head = document.head()?;
        if let Some(items) = document.items(&head) {
            for item in items {
                if let Err((line, reason)) = self.document(file, &item) {
                    self.error(file, line, reason);
                }
            }
            return Ok(());
        }
        self.documents += 1;
        if self.documents > MAX_DOCUMENTS + 1 {
            return Ok(());
        }
        if self.documents > MAX_DOCUMENTS {
            let reason = format!(
                "the manifests have more than {MAX_DOCUMENTS} documents; this one and all later ones are skipped"
            );
            return Err((document.first_line(), reason));
        }
        match (head.api_version.as_str(), head.kind.as_str()) {
            ("v1", "Pod") if let Some((id, pod)) = pod::read(document)? => match self.out.pods.entry(id) {
                Entry::Vacant(free) => _ = free.insert(pod),
                Entry::Occupied(taken) => {
                    let reason = format!("Pod {} is already defined; remove one of the two", taken.key());
                    return Err((document.first_line(), reason));
                }
            },
            ("v1", "Namespace") => {
                let (name, is_labelled) = namespace::read(document)?;
                // Each file of an application may declare its namespace.
                *self.out.namespaces.entry(name).or_default() |= is_labelled;
            }
            ("v1", "Service") => {
                let service = service::read(document)?;
                let key = service.key.clone();
                self.check_duplicate("Service", &key, String::new(), file, service.line)?;
                self.out.services.insert(key, service);
            }
            ("discovery.k8s.io/v1", "EndpointSlice") => {
                let slice = slice::read(document)?;
                let key = slice.service.clone();
                self.check_duplicate("EndpointSlice", &key, slice.slice.name.clone(), file, slice.line)?;
                self.out
                    .slices
                    .entry(key)
                    .or_default()
                    .insert(slice.slice.name.clone(), slice);
            }
            ("v1", "Endpoints") => {
                let slices = endpoints::read(document)?;
                if let Some(SliceManifest { service, line, .. }) = slices.first() {
                    let key = service.clone();
                    let line = *line;
                    self.check_duplicate("Endpoints", &key, String::new(), file, line)?;
                    self.mirrored.insert(key, slices);
                }
            }
            ("multicluster.x-k8s.io/v1alpha1" | "multicluster.x-k8s.io/v1beta1", "ServiceExport") => {
                let export = export::read(document)?;
                let key = export.key.clone();
                self.check_duplicate("ServiceExport", &key, String::new(), file, export.line)?;
                self.out.exports.insert(key, export);
            }
            ("", _) | (_, "") => {
                let reason =
                    "apiVersion or kind is missing; write, for example, 'apiVersion: v1' and 'kind: Service'";
                return Err((document.first_line(), reason.to_owned()));
            }
            (version, kind) if let Some((kind, problem)) = policy::kind(document, version, kind)? => {
                let (object, mut findings) = policy::object(document, kind)?;
                findings.extend(problem);
                self.policy(object, &findings, file, document.first_line())?;
            }
            (version, kind) => {
                if let Some(reason) = misspelt(version, kind) {
                    return Err((document.first_line(), reason));
                }
                if let Some(read) = EdgeDocument::read(version, kind, || document.parse().ok()) {
                    self.out.ignored_of_edge.insert(self.out.ignored.len());
                    self.out.edge.entry(read.key()).or_insert(read);
                }
                let loss = policy::loss(document, version, kind);
                self.out
                    .losses
                    .extend(loss.map(|loss| (self.out.ignored.len(), loss)));
                self.out.ignored.push((
                    file.to_owned(),
                    document.first_line(),
                    format!("{version} {kind}"),
                ));
            }
        }
        Ok(())
    }

    fn policy(&mut self, object: Object, findings: &[Finding], file: &str, line: u32) -> Result<(), Problem> {
        let name = object.name.clone();
        if let Some(first) = self.out.policies.get(&name) {
            let reason = format!(
                "{name} is already defined at {}:{}; remove one of the two",
                first.file, first.line
            );
            return Err((line, reason));
        }

        // The edge judges a route itself. Without one that has a problem, a broader route would get its requests.
        if let Some(route) = EdgeDocument::of_route(&object) {
            self.routes_of_file.push(route.key());
            self.out.edge.insert(route.key(), route);
        }

        let policy = PolicyManifest::new(object, findings, file, line);
        let policy = policy.map_err(|problems| (line, format!("{name}: {problems}")))?;
        if let Some(problem) = &policy.problem {
            self.error(file, line, format!("{name}: {problem}"));
        }

        self.out
            .edge
            .extend(EdgeDocument::of_egress(&policy.object).map(|read| (read.key(), read)));
        self.out.policies.insert(name, policy);
        Ok(())
    }

    /// Adds the mirrored slices of Services that have no others, like the mirroring of Kubernetes.
    fn finish(mut self) -> Manifests {
        for (key, slices) in self.mirrored {
            if let Entry::Vacant(missing) = self.out.slices.entry(key) {
                let by_name = slices.into_iter().map(|slice| (slice.slice.name.clone(), slice));
                missing.insert(by_name.collect());
            }
        }
        if self.out.edge.values().any(EdgeDocument::is_own_gateway) {
            self.out.leave_to_edge();
        }
        self.out
    }

    fn check_duplicate(
        &mut self,
        kind: &'static str,
        key: &ServiceKey,
        name: String,
        file: &str,
        line: u32,
    ) -> Result<(), Problem> {
        let object = if name.is_empty() {
            format!("{kind} {key}")
        } else {
            format!("{kind} {}/{name}", key.namespace)
        };
        match self.first.entry((kind, key.clone(), name)) {
            Entry::Vacant(free) => {
                free.insert((file.to_owned(), line));
                Ok(())
            }
            Entry::Occupied(taken) => {
                let (other, at) = taken.get();
                Err((
                    line,
                    format!("{object} is already defined at {other}:{at}; remove one of the two"),
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests;
