//! Traffic policies: routes of Gateway API, Istio's kinds and TrafficPolicy.

use tombolo_traffic::Kind;
use tombolo_traffic_api::foreign::{self, Loss};
use tombolo_traffic_api::kinds::{recognize, restricting_like};
use tombolo_traffic_api::object::OBJECT_BYTES_MAX;
use tombolo_traffic_api::{Finding, Object, Severity};

use super::documents::Document;
use super::scalar::with_first_line;
use super::tree::Problem;

/// A traffic policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyManifest {
    /// The file.
    pub file: String,
    /// First line of the document.
    pub line: u32,
    /// The object.
    pub object: Object,
    /// Parts of the object that have no effect, each as a sentence.
    pub warnings: Vec<String>,
    /// Restrictions that Tombolo cannot apply, each as a sentence. The rest of the object applies.
    pub unmet: Vec<String>,
    /// The problems of a policy that restricts calls. Sidecars get it nevertheless, and allow nothing because of the parts with problems.
    pub problem: Option<String>,
}

impl PolicyManifest {
    /// A policy of `file` with its warnings. `findings` are those about the object.
    ///
    /// # Errors
    /// The problems of an object that restricts nothing. They make it invalid as a whole, because ignoring a part could change its
    /// meaning.
    pub fn new(object: Object, findings: &[Finding], file: &str, line: u32) -> Result<Self, String> {
        let of = |severity| {
            let found = findings
                .iter()
                .filter(move |finding| finding.severity == severity);
            found.map(Finding::sentence).collect::<Vec<_>>()
        };
        let mut problems = of(Severity::Problem);
        let bytes = object.encode().len();
        let is_too_large = bytes > OBJECT_BYTES_MAX;
        if is_too_large {
            problems.push(format!(
                "takes {bytes} bytes in JSON; at most {OBJECT_BYTES_MAX} are allowed: split it"
            ));
        }
        let mut manifest = Self {
            file: file.to_owned(),
            line,
            object,
            warnings: of(Severity::Warning),
            unmet: of(Severity::Unmet),
            problem: None,
        };
        if problems.is_empty() {
            return Ok(manifest);
        }
        problems.append(&mut manifest.unmet);
        let readable = (manifest.object.with_problems(findings))
            .filter(|object| {
                !is_too_large || object.is_substitute() && object.encode().len() <= OBJECT_BYTES_MAX
            })
            .or_else(|| Object::unreadable(&manifest.object.name.to_string()));
        let Some(object) = readable else {
            return Err(problems.join("; "));
        };
        problems.push(format!(
            "until this is corrected, {}",
            object.consequence_of_problems()
        ));
        manifest.object = object;
        manifest.problem = Some(problems.join("; "));
        Ok(manifest)
    }
}

/// The kind of a policy. None for other objects. An access policy with a wrong kind or version must still deny, so it comes with the problem.
pub(super) fn kind(
    document: &Document<'_>,
    version: &str,
    kind: &str,
) -> Result<Option<(Kind, Option<Finding>)>, Problem> {
    match (recognize(version, kind), restricting_like(kind)) {
        (Err(problem), Some(meant)) => Ok(Some((meant, Some(problem)))),
        (found, _) => {
            let found = found.map_err(|problem| problem.sentence());
            Ok(with_first_line(document, found)?.map(|kind| (kind, None)))
        }
    }
}

/// A policy as it is written, with its findings.
pub(super) fn object(document: &Document<'_>, kind: Kind) -> Result<(Object, Vec<Finding>), Problem> {
    let value: serde_json::Value = document.parse()?;
    let read = Object::read(kind, value).map_err(|error| format!("{}: {error}", kind.as_str()));

    let (object, findings) = with_first_line(document, read)?;
    Ok((object, findings.all().to_vec()))
}

/// Whether the text of a document that cannot be parsed may be that of an access policy.
pub(super) fn may_restrict(text: &str) -> bool {
    let mut kinds = Kind::ALL.into_iter().filter(|kind| kind.restricts_access());
    kinds.any(|kind| text.contains(kind.as_str()))
}

/// What is lost because a document of another mesh is not read. A document with invalid values counts by its kind alone.
pub(super) fn loss(document: &Document<'_>, version: &str, kind: &str) -> Option<Loss> {
    let value: serde_json::Value =
        foreign::is_of_a_mesh(version).then(|| document.parse().unwrap_or_default())?;
    foreign::loss(version, kind, &value["spec"])
}
