//! The functions of Helm that the templates use. The last argument of each comes from the pipeline.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::{BASE64, HEXLOWER};
use gotmpl::{Result, Template, TemplateError, Value};

/// A function that converts one text into another.
type Conversion = fn(&str) -> String;

const CONVERSIONS: [(&str, Conversion); 5] = [
    ("b64enc", |text| BASE64.encode(text.as_bytes())),
    ("lower", str::to_lowercase),
    // YAML and TOML know all escapes of JSON.
    ("quote", |text| serde_json::Value::from(text).to_string()),
    ("sha256sum", |text| {
        HEXLOWER.encode(digest(&SHA256, text.as_bytes()).as_ref())
    }),
    ("trim", |text| text.trim().to_owned()),
];

/// An empty template with the functions. `fail` is missing, because the options are validated before.
pub(super) fn template() -> Template {
    let mut template = Template::new("chart");
    for (name, convert) in CONVERSIONS {
        template = template.func(name, move |arguments| {
            let [text] = exactly(arguments)?;
            Ok(convert(&text.to_string()).into())
        });
    }
    template
        .func("add", add)
        .func("append", append)
        .func("default", default)
        .func("dict", dict)
        .func("get", get)
        .func("has", has)
        .func("join", join)
        .func("kindIs", kind_is)
        .func("list", |items| Ok(items.to_vec().into()))
        .func("nindent", nindent)
        .func("required", required)
        .func("toJson", to_json)
        // JSON is also YAML, as long as it is a whole value.
        .func("toYaml", to_json)
}

/// The arguments of a function that takes `N`.
pub(super) fn exactly<const N: usize>(arguments: &[Value]) -> Result<&[Value; N]> {
    let error = |_| {
        TemplateError::Exec(format!(
            "a function takes {N} arguments, but got {}",
            arguments.len()
        ))
    };
    arguments.try_into().map_err(error)
}

fn add(arguments: &[Value]) -> Result<Value> {
    let number = |value: &Value| value.as_int().ok_or_else(|| is_not("a whole number", value));
    let [left, right] = exactly(arguments)?;
    Ok(Value::Int(number(left)?.saturating_add(number(right)?)))
}

fn append(arguments: &[Value]) -> Result<Value> {
    let [list, item] = exactly(arguments)?;
    Ok([items(list)?, std::slice::from_ref(item)].concat().into())
}

fn default(arguments: &[Value]) -> Result<Value> {
    let [default, value] = exactly(arguments)?;
    Ok(if value.is_truthy() { value } else { default }.clone())
}

fn dict(arguments: &[Value]) -> Result<Value> {
    let entry = |pair| exactly(pair).map(|[key, value]| (key.to_string(), value.clone()));
    let entries: Result<BTreeMap<String, Value>> = arguments.chunks(2).map(entry).collect();
    entries.map(Value::from)
}

/// A missing key gives an empty text.
fn get(arguments: &[Value]) -> Result<Value> {
    match exactly(arguments)? {
        [Value::Map(entries), key] => {
            let found = entries.get(key.to_string().as_str()).cloned();
            Ok(found.unwrap_or_else(|| String::new().into()))
        }
        [other, _] => Err(is_not("a mapping", other)),
    }
}

fn has(arguments: &[Value]) -> Result<Value> {
    let [item, list] = exactly(arguments)?;
    Ok(Value::Bool(items(list)?.contains(item)))
}

fn join(arguments: &[Value]) -> Result<Value> {
    let [separator, list] = exactly(arguments)?;
    let texts: Vec<String> = items(list)?.iter().map(Value::to_string).collect();
    Ok(texts.join(&separator.to_string()).into())
}

/// The templates ask only for the kind `invalid`, which means null.
fn kind_is(arguments: &[Value]) -> Result<Value> {
    match exactly(arguments)? {
        [kind, value] if kind.to_string() == "invalid" => Ok(Value::Bool(matches!(value, Value::Nil))),
        [other, _] => Err(is_not("the kind `invalid`", other)),
    }
}

fn nindent(arguments: &[Value]) -> Result<Value> {
    let [width, text] = exactly(arguments)?;
    let spaces = width.as_int().and_then(|width| usize::try_from(width).ok());
    let new_line = format!(
        "\n{}",
        " ".repeat(spaces.ok_or_else(|| is_not("a width", width))?)
    );
    Ok(format!("\n{text}").replace('\n', &new_line).into())
}

fn required(arguments: &[Value]) -> Result<Value> {
    match exactly(arguments)? {
        [_, value] if value.is_truthy() => Ok(value.clone()),
        [message, _] => Err(TemplateError::Exec(message.to_string())),
    }
}

fn to_json(arguments: &[Value]) -> Result<Value> {
    let [value] = exactly(arguments)?;
    Ok(json(value)?.to_string().into())
}

fn json(value: &Value) -> Result<serde_json::Value> {
    match value {
        Value::Bool(truth) => Ok((*truth).into()),
        Value::Int(number) => Ok((*number).into()),
        Value::Uint(number) => Ok((*number).into()),
        Value::String(text) => Ok(text.as_ref().into()),
        Value::List(items) => items.iter().map(json).collect(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| Ok((key.as_ref(), json(value)?)))
            .collect(),
        other => Err(is_not("a value of an option", other)),
    }
}

fn items(list: &Value) -> Result<&[Value]> {
    match list {
        Value::List(items) => Ok(items),
        other => Err(is_not("a list", other)),
    }
}

fn is_not(expected: &'static str, found: &Value) -> TemplateError {
    TemplateError::TypeMismatch {
        expected,
        got: found.type_name(),
    }
}
