//! The place of one export in the order of clusters. Callers prefer the lowest number, even to their own cluster.
//!
//! A cluster sets only its own number, and the default is the best one. So a cluster can give calls away, but it cannot move ahead
//! of another one.

use std::fmt;
use std::str::FromStr;

use crate::model::name::excerpt;

/// The annotation of a ServiceExport that sets its [`Priority`]. It holds only for the cluster of that export.
pub const PRIORITY_ANNOTATION: &str = "tombolo.io/priority";

/// The highest number.
const NUMBER_MAX: u8 = 9;

/// A number from 0 to 9. The lowest one comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Priority(u8);

/// [`PRIORITY_ANNOTATION`] has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{PRIORITY_ANNOTATION} is '{0}'; use a number from \"0\" to \"{NUMBER_MAX}\"")]
pub struct InvalidPriority(String);

impl Priority {
    /// The number 0, which is the default.
    pub const FIRST: Self = Self(0);

    /// The value of the annotation.
    #[must_use]
    pub fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<u32> for Priority {
    type Error = InvalidPriority;

    fn try_from(number: u32) -> Result<Self, InvalidPriority> {
        let valid = u8::try_from(number).ok().filter(|number| *number <= NUMBER_MAX);
        valid.map(Self).ok_or_else(|| InvalidPriority(number.to_string()))
    }
}

impl FromStr for Priority {
    type Err = InvalidPriority;

    fn from_str(text: &str) -> Result<Self, InvalidPriority> {
        let number: u32 = text.trim().parse().map_err(|_| InvalidPriority(excerpt(text)))?;
        Self::try_from(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_priority_is_a_number_from_0_to_9() {
        for (text, expected) in [
            ("0", Some(0)),
            (" 9 ", Some(9)),
            ("10", None),
            ("256", None),
            ("-1", None),
            ("1.5", None),
            ("high", None),
            ("", None),
        ] {
            assert_eq!(text.parse().ok().map(Priority::number), expected, "{text}");
        }
    }
}
