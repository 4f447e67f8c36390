//! What is wrong with an object, or has no effect.

use std::fmt;

/// Most findings of one severity in one object. More do not help to correct it.
const FINDINGS_MAX: usize = 50;

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The object is not used.
    Problem,
    /// The object is used, but it asks for a restriction that Tombolo cannot apply. Users see it as a problem.
    Unmet,
    /// The object is used, but a part has no effect.
    Warning,
}

/// One finding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// The field, such as `spec.http[0].retries`. Empty for the whole object.
    pub path: String,
    /// What is wrong with it, as the rest of a sentence.
    pub text: String,
    /// What is wrong with it, for code that must tell findings apart.
    pub defect: Defect,
}

/// What is wrong with a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// The field does not exist.
    UnknownField {
        /// The field that the user probably meant.
        meant: Option<&'static str>,
    },
    /// Tombolo refuses the field.
    UnsupportedField {
        /// The fields to use instead.
        alternatives: &'static [&'static str],
    },
    /// A backend is a subset that no policy defines.
    MissingSubset,
    /// Another object counts instead for one service.
    Overruled,
    /// Anything else.
    Other,
}

impl Defect {
    /// Whether the user should write `field` instead.
    fn suggests(self, field: &str) -> bool {
        match self {
            Self::UnknownField { meant } => meant == Some(field),
            Self::UnsupportedField { alternatives } => alternatives.contains(&field),
            Self::MissingSubset | Self::Overruled | Self::Other => false,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Problem | Severity::Unmet => "problem",
            Severity::Warning => "warning",
        };
        write!(f, "{severity}: {}", self.sentence())
    }
}

impl Finding {
    /// A finding with [`Defect::Other`].
    pub fn new(severity: Severity, path: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            severity,
            path: path.into(),
            text: text.into(),
            defect: Defect::Other,
        }
    }

    /// Whether the finding can arise because the field of `cause` was left out: it is about that field, a part of it, something that
    /// contains it, or the field that was meant instead.
    pub(crate) fn follows_from(&self, cause: &Self) -> bool {
        let (parent, name) = self.path.rsplit_once('.').unwrap_or(("", &self.path));
        is_of(&self.path, &cause.path)
            || is_of(&cause.path, &self.path)
            || is_of(&cause.path, parent) && cause.defect.suggests(name)
    }

    /// The finding without its severity.
    #[must_use]
    pub fn sentence(&self) -> String {
        format!("{} {}", self.path, self.text).trim().to_owned()
    }
}

/// Whether the path `problem` names `field` or a part of it.
pub(crate) fn is_of(problem: &str, field: &str) -> bool {
    problem
        .strip_prefix(field)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// The findings of one object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings(Vec<Finding>);

impl Findings {
    pub(crate) fn problem(&mut self, path: &str, text: impl Into<String>) {
        self.add(Severity::Problem, path, text.into());
    }

    pub(crate) fn warning(&mut self, path: &str, text: impl Into<String>) {
        self.add(Severity::Warning, path, text.into());
    }

    pub(crate) fn unmet(&mut self, path: &str, text: impl Into<String>) {
        self.add(Severity::Unmet, path, text.into());
    }

    pub(crate) fn add(&mut self, severity: Severity, path: &str, text: String) {
        self.push(Finding::new(severity, path, text));
    }

    pub(crate) fn push(&mut self, finding: Finding) {
        let alike = self.0.iter().filter(|known| known.severity == finding.severity);
        if alike.count() < FINDINGS_MAX && !self.0.contains(&finding) {
            self.0.push(finding);
        }
    }

    /// Reads the part at `path`, whose problems do not refuse the object: they get `severity` instead. None if it has any.
    pub(crate) fn tolerate<T>(
        &mut self,
        severity: Severity,
        path: &str,
        read: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let mut own = Self::default();
        let part = read(&mut own);
        let is_valid = !own.has_problems();
        for finding in own.0 {
            self.push(Finding {
                severity: finding.severity.max(severity),
                ..finding
            });
        }
        if !is_valid {
            self.add(severity, path, "has no effect, because it is invalid".to_owned());
        }
        is_valid.then_some(part)
    }

    /// All findings, in the order of the fields.
    #[must_use]
    pub fn all(&self) -> &[Finding] {
        &self.0
    }

    /// Whether the object cannot be used.
    #[must_use]
    pub fn has_problems(&self) -> bool {
        self.0.iter().any(|finding| finding.severity == Severity::Problem)
    }
}
