//! Reads what is still readable of an object with a problem. The result may only restrict.

use serde_json::Value;

use crate::schema::nearest;

/// The field `name` of `object`, or else one whose name is a misspelling of it. Null if there is none.
pub(super) fn field<'v>(object: &'v Value, name: &str) -> &'v Value {
    let mut fields = object.as_object().into_iter().flatten();
    let misspelt = || Some(fields.find(|(key, _)| resembles(key, name))?.1);

    object.get(name).or_else(misspelt).unwrap_or(&Value::Null)
}

/// Whether `written` is `name`, or a misspelling of it.
pub(super) fn resembles(written: &str, name: &str) -> bool {
    nearest(written, &[name]).is_some()
}

/// The items of a list. Any other value counts as a list of one.
pub(super) fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

/// The texts among the [`items`] that are not empty.
pub(super) fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value)
        .iter()
        .filter_map(Value::as_str)
        .filter(|text| !text.is_empty())
}

/// The first of the [`texts`] in a [`field`].
pub(super) fn text<'v>(object: &'v Value, name: &str) -> Option<&'v str> {
    texts(field(object, name)).next()
}
