//! Percentages of requests.

use std::fmt;
use std::str::FromStr;

/// A share of requests, in steps of 0.01 %.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Share(u16);

impl Share {
    /// All requests, in steps.
    const ALL: u16 = 10_000;

    /// The error budget of drills that have no other one.
    pub const ONE_PERCENT: Self = Self(100);

    /// A share of `steps` times 0.01 %. None if that is more than 100 %.
    #[must_use]
    pub fn of_steps(steps: u32) -> Option<Self> {
        u16::try_from(steps)
            .ok()
            .filter(|steps| *steps <= Self::ALL)
            .map(Self)
    }

    /// The number of steps of 0.01 %.
    #[must_use]
    pub fn steps(self) -> u32 {
        self.0.into()
    }

    /// The share, 0 to 1.
    #[must_use]
    pub fn part(self) -> f64 {
        f64::from(self.0) / f64::from(Self::ALL)
    }

    /// Whether `count` is more than this share of `all`.
    pub(crate) fn is_exceeded(self, count: u64, all: u64) -> bool {
        u128::from(count) * u128::from(Self::ALL) > u128::from(all) * u128::from(self.0)
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} %", f64::from(self.0) / 100.0)
    }
}

impl FromStr for Share {
    type Err = String;

    /// Parses a percentage such as `20%` or `0.5%`.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("'{text}' is not a percentage; use 0% to 100%, for example 20% or 0.5%");
        let number = text.strip_suffix('%').ok_or_else(invalid)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number(whole) || !is_number(fraction) || fraction.len() > 2 {
            return Err(invalid());
        }
        let steps = format!("{whole}{fraction:0<2}").parse().map_err(|_| invalid())?;
        Self::of_steps(steps).ok_or_else(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_percentages_with_two_decimals() {
        for (text, steps) in [
            ("0%", Some(0)),
            ("20%", Some(2_000)),
            ("0.5%", Some(50)),
            ("0.05%", Some(5)),
            ("100.00%", Some(10_000)),
            ("100.01%", None),
            ("0.005%", None),
            ("20", None),
            ("%", None),
            (".5%", None),
            ("-1%", None),
            ("+1%", None),
            ("99999999999999999999%", None),
        ] {
            assert_eq!(text.parse().ok().map(Share::steps), steps, "{text}");
        }
        assert_eq!(Share(50).to_string(), "0.5 %");
    }
}
