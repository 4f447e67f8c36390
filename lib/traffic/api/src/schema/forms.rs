//! Other forms of an object, made with the table of its fields.

use serde_json::Value;

use super::{Effect, Field, Shape, content};
use crate::finding::{Findings, Severity};

/// Gives fields that have an alias their usual name. If an object has both names, the alias remains as a mistake.
pub(crate) fn rename_aliases(value: &mut Value, fields: &[Field]) {
    let Value::Object(object) = value else { return };
    for field in fields {
        let alias = field.alias.filter(|_| !object.contains_key(field.name));
        if let Some(value) = alias.and_then(|alias| object.remove(alias)) {
            object.insert(field.name.to_owned(), value);
        }
        let inner = object
            .get_mut(field.name)
            .and_then(|value| objects(value, field.shape));
        if let Some((objects, fields)) = inner {
            objects
                .into_iter()
                .for_each(|object| rename_aliases(object, fields));
        }
    }
}

/// `value` without the fields that have a problem.
pub fn valid_part(value: &Value, fields: &[Field]) -> Value {
    let mut valid = value.clone();
    remove_invalid(&mut valid, fields);
    valid
}

fn remove_invalid(value: &mut Value, fields: &[Field]) {
    let Value::Object(object) = value else { return };
    object.retain(|name, value| {
        let field = fields.iter().find(|field| field.name == name);
        let Some(field) = field.filter(|field| !matches!(field.effect, Effect::Refused(_))) else {
            return false;
        };
        if let Some((objects, fields)) = objects(value, field.shape) {
            objects
                .into_iter()
                .for_each(|object| remove_invalid(object, fields));
        }
        let mut findings = Findings::default();
        content(value, field.shape, "", &mut findings);
        !findings.has_problems()
    });
}

/// Removes the fields with a mistake that does not refuse the object.
pub(crate) fn remove_mistaken(value: &mut Value, fields: &[Field]) {
    let Value::Object(object) = value else { return };
    object.retain(|name, value| {
        let Some(field) = fields.iter().find(|field| field.name == name) else {
            return true;
        };
        if let Some((objects, fields)) = objects(value, field.shape) {
            objects
                .into_iter()
                .for_each(|object| remove_mistaken(object, fields));
        }
        let mut findings = Findings::default();
        if field.mistakes != Severity::Problem {
            content(value, field.shape, "", &mut findings);
        }
        !findings.has_problems()
    });
}

/// The objects in a field of `shape`, and their fields. None if it contains something else.
fn objects(value: &mut Value, shape: Shape) -> Option<(Vec<&mut Value>, &'static [Field])> {
    match (shape, value) {
        (Shape::Many(fields), Value::Array(items)) => Some((items.iter_mut().collect(), fields)),
        (Shape::Each(fields), Value::Object(entries)) => Some((entries.values_mut().collect(), fields)),
        (Shape::One(fields), value) => Some((vec![value], fields)),
        _ => None,
    }
}
