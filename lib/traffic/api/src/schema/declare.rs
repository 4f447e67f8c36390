//! Declares the struct that reads an object together with the table of its fields.

use std::collections::BTreeMap;

use super::{Field, Shape};

/// Most bytes in the name of a field.
const NAME_MAX: usize = 48;

/// Declares structs that implement `Deserialize`, each with its table in `FIELDS`. Names in YAML are in camel case.
///
/// ```text
/// struct Retries {
///     - port: Option<u16>,                        // only in the struct; such lines come first
///     max_attempts: Option<u32>,                  // the shape follows from the type
///     backoff: Option<String> = Shape::Duration,  // another shape
///     kind as "type": String,                     // another name in YAML
///     codes: Vec<u16> => not(&["statuses"]),      // methods of `Field`
///     + ignored("jitter", "it is always on"),     // only in the table
/// }
/// ```
macro_rules! declare_fields {
    (@name $field:ident $name:literal) => { $name };
    (@name $field:ident) => {{
        const NAME: &$crate::schema::CamelCase = &$crate::schema::CamelCase::of(stringify!($field));
        NAME.as_str()
    }};

    (@shape $type:ty, $shape:expr) => { $shape };
    (@shape $type:ty) => { <$type as $crate::schema::HasShape>::SHAPE };

    ($(
        $(#[$attribute:meta])*
        $visibility:vis struct $object:ident {
            $(- $(#[$unlisted_attribute:meta])* $unlisted:ident: $unlisted_type:ty,)*
            $(+ $leading:expr,)*
            $(
                $(#[$field_attribute:meta])*
                $field_visibility:vis $field:ident $(as $name:literal)?: $type:ty
                    $(= $shape:expr)? $(=> $($method:ident($($argument:expr)?)).+)?,
                $(+ $following:expr,)*
            )*
        }
    )+) => {$(
        #[derive(Debug, serde::Deserialize)]
        $(#[$attribute])*
        #[serde(rename_all = "camelCase")]
        $visibility struct $object {
            $($(#[$unlisted_attribute])* $unlisted: $unlisted_type,)*
            $($(#[$field_attribute])* $(#[serde(rename = $name)])? $field_visibility $field: $type,)*
        }

        impl $object {
            const FIELDS: &'static [$crate::schema::Field] = &[
                $($leading,)*
                $(
                    $crate::schema::applied(
                        $crate::schema::declare_fields!(@name $field $($name)?),
                        $crate::schema::declare_fields!(@shape $type $(, $shape)?),
                    )$($(.$method($($argument)?))+)?,
                    $($following,)*
                )*
            ];
        }

        impl $crate::schema::HasShape for $object {
            const SHAPE: $crate::schema::Shape = $crate::schema::Shape::One(Self::FIELDS);
        }
    )+};
}
pub(crate) use declare_fields;

/// A type that implies the content of its field.
pub(crate) trait HasShape {
    const SHAPE: Shape;
}

macro_rules! has_shape {
    ($shape:ident: $($type:ty),+) => {$(
        impl HasShape for $type {
            const SHAPE: Shape = Shape::$shape;
        }
    )+};
}
has_shape!(Text: String, Box<str>);
has_shape!(Count: u8, u16, u32, u64);
has_shape!(Number: f64);
has_shape!(Flag: bool);

impl<T: HasShape> HasShape for Option<T> {
    const SHAPE: Shape = T::SHAPE;
}

impl<T: HasShape> HasShape for Vec<T> {
    const SHAPE: Shape = match T::SHAPE {
        Shape::Text => Shape::Texts,
        Shape::Count => Shape::Counts,
        Shape::One(fields) => Shape::Many(fields),
        _ => panic!("a list of this type has no shape"),
    };
}

impl<T: HasShape> HasShape for BTreeMap<String, T> {
    const SHAPE: Shape = match T::SHAPE {
        Shape::Text => Shape::Map,
        Shape::Count => Shape::Numbers,
        Shape::One(fields) => Shape::Each(fields),
        _ => panic!("a map of this type has no shape"),
    };
}

/// The `fields` before the one called `name`, for a place that allows only a part of an object.
pub(crate) const fn before(name: &str, fields: &'static [Field]) -> &'static [Field] {
    let mut count = 0;
    // `==` cannot compare texts in a constant.
    while !fields[count].name.eq_ignore_ascii_case(name) {
        count += 1;
    }
    fields.split_at(count).0
}

/// The name that serde gives a field, as a constant.
pub(crate) struct CamelCase {
    bytes: [u8; NAME_MAX],
    len: usize,
}

impl CamelCase {
    pub(crate) const fn of(snake_case: &str) -> Self {
        let mut bytes = [0; NAME_MAX];
        let mut len = 0;
        let mut rest = snake_case.as_bytes();

        loop {
            (bytes[len], rest) = match rest {
                [] => return Self { bytes, len },
                [b'_', letter, rest @ ..] => (letter.to_ascii_uppercase(), rest),
                [letter, rest @ ..] => (*letter, rest),
            };
            len += 1;
        }
    }

    pub(crate) const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.len).0) {
            Ok(name) => name,
            Err(_) => panic!("only ASCII letters were changed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::{applied, ignored};

    declare_fields! {
        struct Retries {
            - port: u16,
            max_5xx_errors: Vec<u32> => not(&["errors"]),
            + ignored("jitter", "it is always on"),
            kind as "type": String = Shape::Name,
        }
    }

    #[test]
    fn the_struct_reads_the_names_of_its_table() {
        let table = [
            applied("max5xxErrors", Shape::Counts).not(&["errors"]),
            ignored("jitter", "it is always on"),
            applied("type", Shape::Name),
        ];
        assert_eq!(format!("{:?}", Retries::FIELDS), format!("{table:?}"));
        assert_eq!(before("type", Retries::FIELDS).len(), 2);

        let written = json!({"port": 80, "max5xxErrors": [3], "jitter": true, "type": "a"});
        let read: Retries = serde_json::from_value(written).unwrap();
        assert_eq!((read.port, read.max_5xx_errors, &*read.kind), (80, vec![3], "a"));
    }
}
