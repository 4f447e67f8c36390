//! Deserializes the tree of a document as Kubernetes reads it: a field with an empty value is unset.

use std::borrow::Cow;
use std::fmt::{self, Display};
use std::rc::Rc;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::forward_to_deserialize_any;
use tombolo_clusterset::model::name::excerpt;

use super::tree::{Node, Value};

/// Why a value cannot be read.
#[derive(Debug)]
pub(super) struct ValueError {
    /// Line in the file. None until it is known.
    pub(super) line: Option<u32>,
    /// Names of the fields that lead to the value, the innermost first.
    path: Vec<String>,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// A complete sentence.
    Sentence(String),
    /// What is wrong with the value at `path`.
    Value(String),
    /// A required field of the map at `path` is not there, or is empty.
    Missing { field: &'static str, is_empty: bool },
}

impl ValueError {
    fn new(kind: Kind) -> Self {
        Self {
            line: None,
            path: Vec::new(),
            kind,
        }
    }

    /// Adds the field, or the position in a list, of the value with this error.
    fn within(mut self, name: String, value: &Node<'_>) -> Self {
        self.path.push(name);
        self.line.get_or_insert(value.line);
        self
    }

    fn path(&self) -> String {
        let mut path = String::new();
        for name in self.path.iter().rev() {
            if !path.is_empty() && !name.starts_with('[') {
                path.push('.');
            }
            path.push_str(name);
        }
        path
    }
}

impl Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path();
        match &self.kind {
            Kind::Sentence(text) => f.write_str(text),
            Kind::Value(what) if path.is_empty() => write!(f, "the document {what}"),
            Kind::Value(what) => write!(f, "{path} {what}"),
            Kind::Missing { field, is_empty } => {
                let dot = if path.is_empty() { "" } else { "." };
                let what = if *is_empty { "empty" } else { "missing" };
                write!(f, "{path}{dot}{field} is {what}")
            }
        }
    }
}

impl std::error::Error for ValueError {}

impl de::Error for ValueError {
    fn custom<T: Display>(message: T) -> Self {
        Self::new(Kind::Sentence(message.to_string()))
    }

    fn unknown_variant(found: &str, expected: &'static [&'static str]) -> Self {
        Self::new(Kind::Value(format!("is '{found}'; use {}", expected.join(", "))))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(Kind::Missing {
            field,
            is_empty: false,
        })
    }
}

/// A value of the tree as the input of serde.
#[derive(Debug, Clone, Copy)]
pub(super) struct Values<'a, 'de>(pub(super) &'a Node<'de>);

impl<'a, 'de> Values<'a, 'de> {
    /// The error for a value of the wrong kind.
    fn is_not(self, expected: &str) -> ValueError {
        let found = match &self.0.value {
            Value::Null => "empty".to_owned(),
            Value::Scalar { text, .. } => format!("'{}'", excerpt(text)),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "a map".to_owned(),
        };
        ValueError::new(Kind::Value(format!("is {found}; write {expected}")))
    }

    fn text(self, expected: &str) -> Result<&'a str, ValueError> {
        match &self.0.value {
            Value::Null => Ok(""),
            Value::Scalar { text, .. } => Ok(text),
            Value::List(_) | Value::Map(_) => Err(self.is_not(expected)),
        }
    }

    /// Parses a number or a truth value, which may stand in quotes.
    fn scalar<T>(self, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, ValueError> {
        parse(self.text(expected)?.trim()).ok_or_else(|| self.is_not(expected))
    }

    fn entries(self, skips_empty: bool) -> Result<Entries<'a, 'de>, ValueError> {
        let entries = match &self.0.value {
            Value::Map(entries) => entries.as_slice(),
            Value::Null => &[],
            Value::Scalar { .. } | Value::List(_) => return Err(self.is_not("a map")),
        };
        Ok(Entries {
            entries: entries.iter(),
            value: None,
            skips_empty,
        })
    }
}

/// Kubernetes converts YAML to JSON first, which turns `8080.0` into `8080`.
fn integer<N: TryFrom<i64>>(text: &str) -> Option<N> {
    let digits = text
        .split_once('.')
        .filter(|(_, fraction)| fraction.bytes().all(|digit| digit == b'0'))
        .map_or(text, |(whole, _)| whole);
    N::try_from(digits.parse().ok()?).ok()
}

/// The words that Kubernetes reads as truth values (YAML 1.1).
fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Some(true),
        "false" | "no" | "off" | "n" => Some(false),
        _ => None,
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
            visitor.$visit(self.scalar("a whole number", integer)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Values<'_, 'de> {
    type Error = ValueError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        match &self.0.value {
            Value::Null => visitor.visit_unit(),
            Value::List(_) => self.deserialize_seq(visitor),
            Value::Map(_) => self.deserialize_map(visitor),
            Value::Scalar { text, plain: false } => visitor.visit_str(text),
            Value::Scalar { text, .. } => {
                // Rust also parses words such as `inf` as numbers.
                let is_number = text.ends_with(|last: char| last.is_ascii_digit());
                if let Ok(number) = text.parse() {
                    visitor.visit_i64(number)
                } else if let (true, Ok(number)) = (is_number, text.parse()) {
                    visitor.visit_f64(number)
                } else if let Ok(truth) = text.to_ascii_lowercase().parse() {
                    visitor.visit_bool(truth)
                } else {
                    visitor.visit_str(text)
                }
            }
        }
    }

    integers! {
        deserialize_i8 visit_i8, deserialize_i16 visit_i16, deserialize_i32 visit_i32, deserialize_i64 visit_i64,
        deserialize_u8 visit_u8, deserialize_u16 visit_u16, deserialize_u32 visit_u32, deserialize_u64 visit_u64,
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        visitor.visit_f64(self.scalar("a number", |text| text.parse().ok())?)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        visitor.visit_bool(self.scalar("true or false", truth)?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        visitor.visit_str(self.text("a text")?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        match self.0.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        let items = match &self.0.value {
            Value::List(items) => items.as_slice(),
            Value::Null => &[],
            Value::Scalar { .. } | Value::Map(_) => return Err(self.is_not("a list")),
        };
        visitor.visit_seq(Items {
            items: items.iter().enumerate(),
        })
    }

    /// A map with names that the user chose, such as labels. It keeps entries with an empty value.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        visitor.visit_map(self.entries(false)?)
    }

    /// A map with known fields. A field with an empty value is unset.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        visitor.visit_map(self.entries(true)?).map_err(|mut error| {
            if let Kind::Missing { field, is_empty } = &mut error.kind
                && error.path.is_empty()
                && let Some(value) = self.0.get(field)
            {
                *is_empty = true;
                error.line = Some(value.line);
            }
            error
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        if let Value::Map(_) = self.0.value {
            return visitor.visit_enum(MapAccessDeserializer::new(self.entries(false)?));
        }
        let variant: StrDeserializer<'_, ValueError> = self.text("a text")?.into_deserializer();
        visitor.visit_enum(variant)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! { i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct }
}

struct Items<'a, 'de> {
    items: std::iter::Enumerate<std::slice::Iter<'a, Rc<Node<'de>>>>,
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = ValueError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, ValueError> {
        let Some((at, item)) = self.items.next() else {
            return Ok(None);
        };
        let value = seed.deserialize(Values(item));
        value
            .map(Some)
            .map_err(|error| error.within(format!("[{at}]"), item))
    }
}

struct Entries<'a, 'de> {
    entries: std::slice::Iter<'a, (Cow<'de, str>, Rc<Node<'de>>)>,
    value: Option<(&'a str, &'a Node<'de>)>,
    skips_empty: bool,
}

fn is_empty(node: &Node<'_>) -> bool {
    match &node.value {
        Value::Null => true,
        Value::Scalar { text, .. } => text.is_empty(),
        Value::List(_) | Value::Map(_) => false,
    }
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = ValueError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ValueError> {
        let skips_empty = self.skips_empty;
        let next = self.entries.find(|(_, value)| !(skips_empty && is_empty(value)));
        let Some((key, value)) = next else {
            return Ok(None);
        };
        self.value = Some((key, value));
        let key: StrDeserializer<'_, ValueError> = key.as_ref().into_deserializer();
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, ValueError> {
        let (key, value) = self
            .value
            .take()
            .ok_or_else(|| <ValueError as de::Error>::custom("a value was read before its key"))?;
        seed.deserialize(Values(value))
            .map_err(|error| error.within(key.to_owned(), value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::super::tree::parse;
    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Sample {
        name: String,
        #[serde(default)]
        port: u16,
        #[serde(default)]
        ready: bool,
        #[serde(default)]
        protocol: Option<Protocol>,
        #[serde(default)]
        labels: BTreeMap<String, String>,
        #[serde(default)]
        items: Vec<Item>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Protocol {
        Tcp,
        Udp,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Item {
        size: Size,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Size {
        Number(i64),
        Text(String),
    }

    fn read(text: &str) -> Result<Sample, (Option<u32>, String)> {
        let tree = parse(text, 1).unwrap();
        Sample::deserialize(Values(&tree)).map_err(|error| (error.line, error.to_string()))
    }

    #[test]
    fn empty_field_is_unset() {
        let unset = read("name: a").unwrap();
        for empty in ["", "~", "null", "''", "\"\""] {
            let text = format!(
                "name: a\nport: {empty}\nready: {empty}\nprotocol: {empty}\nlabels: {empty}\nitems: {empty}\n"
            );
            assert_eq!(read(&text).unwrap(), unset, "{text}");
        }
        let labels = read("name: a\nlabels: {a: , b: ''}").unwrap().labels;
        assert_eq!(
            labels,
            ["a", "b"].map(|key| (key.to_owned(), String::new())).into()
        );
    }

    #[test]
    fn numbers_and_truth_values_have_several_spellings() {
        for text in ["8080", "'8080'", "8080.0", " 8080 "] {
            assert_eq!(
                read(&format!("name: a\nport: {text}")).unwrap().port,
                8080,
                "{text}"
            );
        }
        for text in ["true", "True", "yes", "on"] {
            assert!(read(&format!("name: a\nready: {text}")).unwrap().ready, "{text}");
        }
        assert_eq!(read("name: 1.10").unwrap().name, "1.10");
        let sizes = read("name: a\nitems: [{size: 5}, {size: '5'}, {size: 5Mi}]")
            .unwrap()
            .items;
        let sizes: Vec<Size> = sizes.into_iter().map(|item| item.size).collect();
        assert_eq!(
            sizes,
            [Size::Number(5), Size::Text("5".into()), Size::Text("5Mi".into())]
        );
    }

    #[test]
    fn errors_name_the_field() {
        for (text, line, reason) in [
            ("port: 1\n", None, "name is missing"),
            ("port: 1\nname:\n", Some(2), "name is empty"),
            ("name: a\nport: x\n", Some(2), "port is 'x'; write a whole number"),
            (
                "name: a\nprotocol: tcp\n",
                Some(2),
                "protocol is 'tcp'; use Tcp, Udp",
            ),
            (
                "name: a\nitems:\n- size: 1\n- {}\n",
                Some(4),
                "items[1].size is missing",
            ),
            ("name: a\nitems: x\n", Some(2), "items is 'x'; write a list"),
            ("[a]\n", None, "the document is a list; write a map"),
        ] {
            assert_eq!(read(text).unwrap_err(), (line, reason.to_owned()), "{text}");
        }
    }
}
