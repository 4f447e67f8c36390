//! The fields of each kind: their types, and whether they have an effect.
//!
//! [`check`] compares an object with its table. So a misspelt field or value is found before a sidecar uses the object. The guide's
//! page of fields is made from the same data.

mod declare;
mod forms;

use serde_json::Value;

pub(crate) use self::declare::{CamelCase, HasShape, before, declare_fields};
pub use self::forms::valid_part;
pub(crate) use self::forms::{remove_mistaken, rename_aliases};
use crate::finding::{Defect, Finding, Findings, Severity};

/// One field of an object.
#[derive(Debug)]
pub struct Field {
    /// Name in YAML.
    pub name: &'static str,
    /// What it may contain.
    pub shape: Shape,
    /// What Tombolo does with it.
    pub effect: Effect,
    /// Wrong names that guides teach for this field.
    pub wrong: &'static [&'static str],
    /// Another valid name.
    pub alias: Option<&'static str>,
    /// The fields to use instead of a refused one.
    alternatives: &'static [&'static str],
    /// How much a mistake in its content matters. Unless that is a problem, the object applies without the field.
    mistakes: Severity,
}

/// The content of a field.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// A text.
    Text,
    /// A text of at least one character.
    Name,
    /// A whole number of at least 0.
    Count,
    /// A number.
    Number,
    /// A number, or an object with the number in `value`.
    WrappedNumber,
    /// `true` or `false`.
    Flag,
    /// A duration of Gateway API, such as `1h30m` (GEP-2257).
    Duration,
    /// A duration in seconds of protobuf's JSON form, such as `1.5s`. Go's form is accepted as well, as Istio does.
    Seconds,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A list of texts.
    Texts,
    /// A list of whole numbers.
    Counts,
    /// Any keys, each with a text.
    Map,
    /// Any keys, each with a whole number.
    Numbers,
    /// Anything. Used for fields without an effect.
    Any,
    /// An object.
    One(&'static [Field]),
    /// A list of objects.
    Many(&'static [Field]),
    /// Any keys, each with an object.
    Each(&'static [Field]),
}

/// What Tombolo does with a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It has its documented meaning.
    Applied,
    /// It is accepted, and nothing follows from it. The reason is a sentence without a full stop.
    None(&'static str),
    /// The object is refused, because ignoring the field would change what the object means.
    Refused(&'static str),
}

/// A field with its documented meaning.
pub(crate) const fn applied(name: &'static str, shape: Shape) -> Field {
    Field {
        name,
        shape,
        effect: Effect::Applied,
        wrong: &[],
        alias: None,
        alternatives: &[],
        mistakes: Severity::Problem,
    }
}

/// A field without an effect.
pub(crate) const fn ignored(name: &'static str, reason: &'static str) -> Field {
    Field {
        effect: Effect::None(reason),
        ..applied(name, Shape::Any)
    }
}

/// A field that makes an object invalid.
pub(crate) const fn refused(name: &'static str, reason: &'static str) -> Field {
    Field {
        effect: Effect::Refused(reason),
        ..applied(name, Shape::Any)
    }
}

impl Field {
    /// Adds wrong names that guides teach.
    pub(crate) const fn not(mut self, wrong: &'static [&'static str]) -> Self {
        self.wrong = wrong;
        self
    }

    /// Names the fields to use instead of a refused one.
    pub(crate) const fn replaced_by(mut self, alternatives: &'static [&'static str]) -> Self {
        self.alternatives = alternatives;
        self
    }

    /// Adds another valid name.
    pub(crate) const fn or(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// For a field that stored objects have with any content. An object that has applied so far must still apply.
    pub(crate) const fn mistakes_are(mut self, severity: Severity) -> Self {
        self.mistakes = severity;
        self
    }
}

/// The fields in `value` that do not exist.
pub(crate) fn unknown_fields(value: &Value, fields: &[Field], path: &str) -> Vec<Finding> {
    let mut findings = Findings::default();
    check(value, fields, path, &mut findings);
    let unknown = findings.all().iter();
    unknown
        .filter(|finding| matches!(finding.defect, Defect::UnknownField { .. }))
        .cloned()
        .collect()
}

/// Compares `value`, an object at `path`, with its `fields`.
pub(crate) fn check(value: &Value, fields: &[Field], path: &str, findings: &mut Findings) {
    let Value::Object(object) = value else {
        return findings.problem(path, format!("must be an object, not {}", described(value)));
    };
    for (name, value) in object {
        let path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        let Some(field) = fields.iter().find(|field| field.name == name) else {
            findings.push(describe_unknown(name, &path, fields));
            continue;
        };
        match field.effect {
            Effect::Applied if field.mistakes == Severity::Problem => {
                content(value, field.shape, &path, findings)
            }
            Effect::Applied => {
                findings.tolerate(field.mistakes, &path, |own| {
                    content(value, field.shape, &path, own)
                });
            }
            Effect::None(reason) => findings.warning(&path, format!("has no effect: {reason}")),
            Effect::Refused(reason) => findings.push(Finding {
                defect: Defect::UnsupportedField {
                    alternatives: field.alternatives,
                },
                ..Finding::new(Severity::Problem, path, format!("is not supported: {reason}"))
            }),
        }
    }
}

fn content(value: &Value, shape: Shape, path: &str, findings: &mut Findings) {
    let expected = match (shape, value) {
        (Shape::Any, _)
        | (Shape::Text, Value::String(_))
        | (Shape::Number | Shape::WrappedNumber, Value::Number(_))
        | (Shape::Flag, Value::Bool(_)) => return,
        (Shape::Name, Value::String(text)) if !text.is_empty() => return,
        (Shape::Name, Value::String(_)) => "must not be empty".to_owned(),
        (Shape::WrappedNumber, Value::Object(fields)) if fields.len() == 1 && value["value"].is_number() => {
            return;
        }
        (Shape::Count, value) if value.is_u64() => return,
        (Shape::Duration, Value::String(text)) => match crate::duration::gateway_api(text) {
            Ok(_) => return,
            Err(reason) => reason,
        },
        (Shape::Seconds, Value::String(text)) => match crate::duration::protobuf(text) {
            Ok(_) => return,
            Err(reason) => reason,
        },
        (Shape::Word(words), Value::String(word)) => match words.contains(&word.as_str()) {
            true => return,
            false => format!("'{word}' is not known; {}", instead(word, words)),
        },
        (Shape::Texts, Value::Array(items)) => {
            return each(items, path, |item, path| {
                content(item, Shape::Text, path, findings);
            });
        }
        (Shape::Counts, Value::Array(items)) => {
            return each(items, path, |item, path| {
                content(item, Shape::Count, path, findings);
            });
        }
        (Shape::Map, Value::Object(entries)) => {
            for (name, value) in entries {
                content(value, Shape::Text, &format!("{path}.{name}"), findings);
            }
            return;
        }
        (Shape::Numbers, Value::Object(entries)) => {
            for (name, value) in entries {
                content(value, Shape::Count, &format!("{path}.{name}"), findings);
            }
            return;
        }
        (Shape::One(fields), value @ Value::Object(_)) => return check(value, fields, path, findings),
        (Shape::Many(fields), Value::Array(items)) => {
            return each(items, path, |item, path| check(item, fields, path, findings));
        }
        (Shape::Each(fields), Value::Object(entries)) => {
            for (name, value) in entries {
                check(value, fields, &format!("{path}.{name}"), findings);
            }
            return;
        }
        (shape, value) => format!("must be {}, not {}", shape.described(), described(value)),
    };
    findings.problem(path, expected);
}

fn each(items: &[Value], path: &str, mut check: impl FnMut(&Value, &str)) {
    for (at, item) in items.iter().enumerate() {
        check(item, &format!("{path}[{at}]"));
    }
}

impl Shape {
    /// The content in words, for messages.
    #[must_use]
    pub fn described(self) -> String {
        match self {
            Self::Text | Self::Name => "a text".to_owned(),
            Self::Count => "a whole number".to_owned(),
            Self::Number | Self::WrappedNumber => "a number".to_owned(),
            Self::Flag => "true or false".to_owned(),
            Self::Duration => "a duration such as 1h30m".to_owned(),
            Self::Seconds => "a duration such as 1.5s".to_owned(),
            Self::Word(words) => format!("one of {}", words.join(", ")),
            Self::Texts => "a list of texts".to_owned(),
            Self::Counts => "a list of whole numbers".to_owned(),
            Self::Map | Self::Numbers | Self::Each(_) => "a map".to_owned(),
            Self::Any => "anything".to_owned(),
            Self::One(_) => "an object".to_owned(),
            Self::Many(_) => "a list of objects".to_owned(),
        }
    }
}

fn described(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::Bool(flag) => format!("{flag}"),
        Value::Number(number) => format!("the number {number}"),
        Value::String(text) => format!("the text '{}'", tombolo_clusterset::model::name::excerpt(text)),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    }
}

fn describe_unknown(name: &str, path: &str, fields: &[Field]) -> Finding {
    let names: Vec<&str> = fields.iter().map(|field| field.name).collect();
    let (meant, advice) = match fields.iter().find(|field| field.wrong.contains(&name)) {
        Some(field) => (Some(field.name), format!("use `{}`", field.name)),
        None => (nearest(name, &names), instead(name, &names)),
    };

    Finding {
        defect: Defect::UnknownField { meant },
        ..Finding::new(Severity::Problem, path, format!("is not a field here; {advice}"))
    }
}

/// What to write instead of `found`: the nearest word, or all of them.
pub(crate) fn instead(found: &str, known: &[&str]) -> String {
    match nearest(found, known) {
        Some(word) => format!("did you mean `{word}`?"),
        None => format!("use {}", known.join(", ")),
    }
}

/// The known word that differs from `found` in at most a third of the letters.
pub fn nearest<'a>(found: &str, known: &[&'a str]) -> Option<&'a str> {
    // Comparing takes time in proportion to the product of both lengths.
    const LONGEST: usize = 64;
    if found.len() > LONGEST {
        return None;
    }
    let lower = found.to_ascii_lowercase();
    let distance = |word: &&str| strsim::osa_distance(&lower, &word.to_ascii_lowercase());
    let word = known.iter().min_by_key(|word| distance(word))?;
    let tolerated = found.len().max(word.len()).div_ceil(3);
    (distance(word) <= tolerated).then_some(*word)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FIELDS: &[Field] = &[
        applied("retries", Shape::One(&[applied("attempts", Shape::Count)])),
        applied("mode", Shape::Word(&["FIRST", "SECOND"])),
        applied("errors", Shape::Count).not(&["consecutiveErrors"]),
        applied("hosts", Shape::Texts),
        ignored("gateways", "there are none"),
        refused("script", "it cannot run"),
    ];

    #[track_caller]
    fn check_one(value: &Value, expected: &str) {
        let mut findings = Findings::default();
        check(value, FIELDS, "spec", &mut findings);
        let found: Vec<String> = findings.all().iter().map(ToString::to_string).collect();
        assert_eq!(found, [expected]);
    }

    #[test]
    fn a_finding_names_the_wrong_word_and_the_right_one() {
        let table = [
            (
                json!({"retry": {}}),
                "problem: spec.retry is not a field here; did you mean `retries`?",
            ),
            (
                json!({"consecutiveErrors": 5}),
                "problem: spec.consecutiveErrors is not a field here; use `errors`",
            ),
            (
                json!({"retries": {"attempts": "3"}}),
                "problem: spec.retries.attempts must be a whole number, not the text '3'",
            ),
            (
                json!({"mode": "FRIST"}),
                "problem: spec.mode 'FRIST' is not known; did you mean `FIRST`?",
            ),
            (
                json!({"hosts": ["a", 7]}),
                "problem: spec.hosts[1] must be a text, not the number 7",
            ),
            (
                json!({"gateways": []}),
                "warning: spec.gateways has no effect: there are none",
            ),
            (
                json!({"script": ""}),
                "problem: spec.script is not supported: it cannot run",
            ),
            (json!([]), "problem: spec must be an object, not a list"),
        ];
        for (value, expected) in table {
            check_one(&value, expected);
        }
    }

    #[test]
    fn a_long_unknown_name_costs_little() {
        assert_eq!(nearest(&"x".repeat(1 << 20), &["retries"]), None);
    }
}
