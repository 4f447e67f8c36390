//! Splits a file into documents. Each is parsed separately, so that an invalid one does not affect the others.

use std::borrow::Cow;
use std::rc::Rc;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::tree::{Node, Problem, Value, line_number, parse};
use super::values::Values;

/// The text of a document and its position in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part<'a> {
    pub(super) text: &'a str,
    /// First line of `text` in the file, starting at 1.
    pub(super) line: u32,
}

/// The text of a file. Windows programs also write UTF-16, which begins with a byte order mark.
///
/// # Errors
/// The first line that cannot be decoded.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, (u32, String)> {
    let text = decode_characters(bytes)?;
    // Line ends of old Macs.
    let has_only_returns = text.contains('\r') && !text.contains('\n');
    Ok(if has_only_returns {
        text.replace('\r', "\n").into()
    } else {
        text
    })
}

fn decode_characters(bytes: &[u8]) -> Result<Cow<'_, str>, Problem> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            return std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
                let before = bytes.iter().take(error.valid_up_to());
                let line = 1 + before.filter(|byte| **byte == b'\n').count();
                (line_number(line), "is not UTF-8; save it as UTF-8".to_owned())
            });
        }
    };
    let (pairs, rest) = bytes[2..].as_chunks();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    match String::from_utf16(&units) {
        Ok(text) if rest.is_empty() => Ok(Cow::Owned(text)),
        _ => Err((0, "is not valid UTF-16; save it as UTF-8".to_owned())),
    }
}

/// Splits a file into documents. Drops those that contain only comments and directives.
pub(super) fn split(text: &str) -> Vec<Part<'_>> {
    let mut parts = json_objects(text).unwrap_or_else(|| yaml_documents(text));
    parts.retain(Part::has_content);
    parts
}

/// The objects of a JSON file. There can be several, for example one for each line. None if `text` is not JSON.
fn json_objects(text: &str) -> Option<Vec<Part<'_>>> {
    if !text.trim_start().starts_with('{') {
        return None;
    }
    let mut objects = Vec::new();
    let mut start = 0;
    let mut line = 1;
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    while let Some(object) = stream.next() {
        object.ok()?;
        let text = &text[start..stream.byte_offset()];
        objects.push(Part {
            text,
            line: line_number(line),
        });
        start = stream.byte_offset();
        line += text.matches('\n').count();
    }
    Some(objects)
}

/// The documents between the markers `---` and `...`. A marker is at the start of a line, and is followed by white space or the end
/// of the line (YAML 1.2.2 §9.1.2).
fn yaml_documents(text: &str) -> Vec<Part<'_>> {
    let mut documents = Vec::new();
    let mut start = 0;
    let mut start_line = 1;
    let mut offset = 0;
    for (at, line) in text.split_inclusive('\n').enumerate() {
        let is_marker = |marker: &str| {
            line.strip_prefix(marker)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
        };
        let (next, next_line) = match () {
            () if is_marker("---") => (offset, at + 1),
            () if is_marker("...") => (offset + line.len(), at + 2),
            () => (start, 0),
        };
        if next > start {
            documents.push(Part {
                text: &text[start..next],
                line: start_line,
            });
            start = next;
            start_line = line_number(next_line);
        }
        offset += line.len();
    }
    documents.push(Part {
        text: &text[start..],
        line: start_line,
    });
    documents
}

fn has_content(line: &str) -> bool {
    let bare = line.strip_prefix("---").unwrap_or(line).trim();
    !bare.is_empty() && !bare.starts_with('#') && !line.starts_with('%') && bare != "..."
}

impl<'a> Part<'a> {
    fn has_content(&self) -> bool {
        self.text.lines().any(has_content)
    }

    /// Parses the text.
    pub(super) fn parse(self) -> Result<Document<'a>, Problem> {
        Ok(Document {
            root: parse(self.text, self.line)?,
            inherited: Head::default(),
        })
    }
}

/// The fields that identify the kind of a document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Head {
    #[serde(default)]
    pub(super) api_version: String,
    #[serde(default)]
    pub(super) kind: String,
}

/// A parsed document, or an item of a list.
#[derive(Debug)]
pub(super) struct Document<'a> {
    root: Rc<Node<'a>>,
    /// What the list says about the kind of its items.
    inherited: Head,
}

impl<'a> Document<'a> {
    /// The line in the file at which the content begins.
    pub(super) fn first_line(&self) -> u32 {
        self.root.line
    }

    /// Reads the document as a `T`. Ignores unknown fields. An error has the line in the file.
    pub(super) fn parse<'de, T: Deserialize<'de>>(&'de self) -> Result<T, Problem> {
        T::deserialize(Values(&self.root))
            .map_err(|error| (error.line.unwrap_or(self.first_line()), error.to_string()))
    }

    pub(super) fn head(&self) -> Result<Head, Problem> {
        let own: Head = self.parse()?;
        let or = |own: String, inherited: &String| if own.is_empty() { inherited.clone() } else { own };
        Ok(Head {
            api_version: or(own.api_version, &self.inherited.api_version),
            kind: or(own.kind, &self.inherited.kind),
        })
    }

    /// The items of a list as `kubectl` and the API write it: a `List` of any objects, or for example a `ServiceList`, whose items do
    /// not say that they are Services. None for any other document.
    pub(super) fn items(&self, head: &Head) -> Option<Vec<Document<'a>>> {
        let kind = head.kind.strip_suffix("List")?;
        let items = match &self.root.get("items")?.value {
            Value::List(items) => items.as_slice(),
            Value::Null => &[],
            Value::Scalar { .. } | Value::Map(_) => return None,
        };
        let inherited = match kind {
            "" => Head::default(),
            kind => Head {
                api_version: head.api_version.clone(),
                kind: kind.to_owned(),
            },
        };
        let document = |root: &Rc<Node<'a>>| Document {
            root: Rc::clone(root),
            inherited: inherited.clone(),
        };
        Some(items.iter().map(document).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_split_into_documents() {
        let table: &[(&str, &[(u32, u32)])] = &[
            ("", &[]),
            ("# only a comment\n---\n---\n", &[]),
            ("a: 1\n", &[(1, 1)]),
            ("---\na: 1\n---\nb: 2\n", &[(1, 2), (3, 4)]),
            ("a: 1\n---   \n# words\nb: 2", &[(1, 1), (2, 4)]),
            ("%YAML 1.2\n---\na: 1\n...\n", &[(2, 3)]),
            ("a: 1\n...\nb: 2\n", &[(1, 1), (3, 3)]),
            ("a: |\n  ---\n  ---x\n---x: 1\n", &[(1, 1)]),
            ("a: 1\r\n---\r\nb: 2\r\n", &[(1, 1), (2, 3)]),
            ("--- {a: 1}\n", &[(1, 1)]),
            ("{\"a\": 1}\n{\"b\":\n 2} {\"c\": 3}", &[(1, 1), (1, 2), (3, 3)]),
            ("{a: 1}\n---\n{\"b\": 2}\n", &[(1, 1), (2, 3)]),
        ];
        for (text, expected) in table {
            let lines: Vec<(u32, u32)> = split(text)
                .into_iter()
                .map(|part| (part.line, part.parse().unwrap().first_line()))
                .collect();
            assert_eq!(&lines, expected, "{text:?}");
        }
    }

    #[test]
    fn text_can_be_utf_8_or_utf_16() {
        let text = "a: é\n";
        let units = || text.encode_utf16();
        let little = [0xfeff].into_iter().chain(units()).flat_map(u16::to_le_bytes);
        let big = [0xfeff].into_iter().chain(units()).flat_map(u16::to_be_bytes);
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            little.collect(),
            big.collect(),
            text.replace('\n', "\r").into_bytes(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"a: 1\nb: \xff\n").unwrap_err().0, 2);
    }
}
