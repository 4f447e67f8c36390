//! Rules for upgrades. A release works with the one before it, and upgrades only from that. The brokers are upgraded first.

use std::fmt;

/// The label with the release of an object of Tombolo.
pub(crate) const VERSION_LABEL: &str = "app.kubernetes.io/version";

/// Maximum difference in minor releases between compatible roles.
const MINOR_RELEASES_APART_MAX: u64 = 1;
/// Tags with a larger first number are dates, for example `2026.12.18`.
const FIRST_YEAR: u64 = 1000;

/// A release: `major.minor.patch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u64,
    minor: u64,
    patch: u64,
}

impl Release {
    pub(crate) const fn new(major: u64, minor: u64, patch: u64) -> Self {
        Self { major, minor, patch }
    }

    /// Parses `0.8.1`; a suffix after `-` or `+` is ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let without_suffix = text.split(['-', '+']).next()?;
        let mut numbers = without_suffix.splitn(3, '.').map(|part| part.parse().ok());
        let release = Self {
            major: numbers.next()??,
            minor: numbers.next()??,
            patch: numbers.next()??,
        };
        Some(release)
    }

    /// The oldest release that works with this one.
    pub(crate) fn oldest_peer(self) -> Self {
        Self::new(self.major, self.minor.saturating_sub(MINOR_RELEASES_APART_MAX), 0)
    }

    /// Whether this build has a later minor or major version.
    #[must_use]
    pub fn is_of_earlier_series(self) -> bool {
        own_release().is_ok_and(|own| (self.major, self.minor) < (own.major, own.minor))
    }

    /// The version without its patch number, such as `0.8`.
    pub(crate) fn series(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// Checks whether this build can upgrade an installation with the version label `installed`. Returns that
/// version.
///
/// # Errors
/// The reason, and what to do.
pub fn check_upgrade_from(installed: &str) -> Result<Release, String> {
    let from = Release::parse(installed)
        .ok_or_else(|| format!("the version label of the installation is invalid: '{installed}'"))?;
    check_upgrade(from, own_release()?)?;
    Ok(from)
}

/// Checks that the tag of `image` matches this build, because the objects are labelled with this build's
/// version. Images without a version tag are accepted.
///
/// # Errors
/// The reason, and what to do.
pub fn check_image_tag(image: &str) -> Result<(), String> {
    let own_release = own_release()?;
    match of_image(image).filter(|tagged| *tagged != own_release) {
        None => Ok(()),
        Some(tagged) => Err(format!(
            "image {image} has version {tagged}, but this is tombolo {own_release}; pass an image of version {own_release} with --image, or use tombolo {tagged}"
        )),
    }
}

/// The release in the tag of `image`, if it has one.
pub(crate) fn of_image(image: &str) -> Option<Release> {
    Release::parse(tag(image)?).filter(|tagged| tagged.major < FIRST_YEAR)
}

fn own_release() -> Result<Release, String> {
    Release::parse(crate::VERSION)
        .ok_or_else(|| format!("this build has an invalid version: {}", crate::VERSION))
}

/// The tag without a leading `v`: `0.8.1` for `registry:5000/tombolo:v0.8.1@sha256:…`.
fn tag(image: &str) -> Option<&str> {
    let (_, name) = image.rsplit_once('/').unwrap_or(("", image));
    let (name, _) = name.split_once('@').unwrap_or((name, ""));
    let (_, tag) = name.split_once(':')?;
    Some(tag.strip_prefix('v').unwrap_or(tag))
}

/// Checks whether an upgrade from `from` to `to` is possible in one step.
///
/// # Errors
/// The reason, and what to do.
pub fn check_upgrade(from: Release, to: Release) -> Result<(), String> {
    if to < from {
        return Err(format!(
            "version {from} is installed and this is tombolo {to}; downgrades are not supported, because older versions may not read newer data. Use tombolo {from} or later"
        ));
    }
    if from < to.oldest_peer() {
        return Err(format!(
            "version {from} is installed and this is tombolo {to}; a release upgrades only from the one before it. Upgrade all brokers, clusters and sidecars to {} first",
            to.oldest_peer().series()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_upgrades_only_from_the_one_before_it() {
        let table = [
            ("0.8.0", "0.8.0", None),
            ("0.8.0", "0.8.3", None),
            ("0.7.0", "0.8.3", None),
            ("0.7.9", "0.8.0", None),
            ("0.6.9", "0.8.0", Some("to 0.7 first")),
            ("0.3.0", "0.8.0", Some("to 0.7 first")),
            ("0.8.0", "0.7.9", Some("downgrades are not supported")),
            ("0.8.1", "0.8.0", Some("downgrades are not supported")),
            ("0.9.0", "1.0.0", Some("first")),
        ];
        for (from, to, expected) in table {
            let outcome = check_upgrade(Release::parse(from).unwrap(), Release::parse(to).unwrap());
            match expected {
                None => assert_eq!(outcome, Ok(()), "{from} {to}"),
                Some(part) => assert!(outcome.unwrap_err().contains(part), "{from} {to}"),
            }
        }
    }

    #[test]
    fn image_of_another_version_is_rejected() {
        let own = crate::VERSION;
        let digest = "sha256:00";
        let table = [
            (format!("registry.example/tombolo:{own}"), None),
            (
                format!("registry.example:5000/tombolo:v{own}-arm64@{digest}"),
                None,
            ),
            (format!("registry.example:5000/tombolo@{digest}"), None),
            ("registry.example:5000/tombolo".to_owned(), None),
            ("tombolo:dev".to_owned(), None),
            ("tombolo:1".to_owned(), None),
            ("tombolo:2026.12.18".to_owned(), None),
            ("tombolo:99.0.1".to_owned(), Some("use tombolo 99.0.1")),
            (
                format!("registry.example:5000/a/tombolo:v99.0.1@{digest}"),
                Some("use tombolo 99.0.1"),
            ),
        ];
        for (image, expected) in table {
            match expected {
                None => assert_eq!(check_image_tag(&image), Ok(()), "{image}"),
                Some(part) => assert!(check_image_tag(&image).unwrap_err().contains(part), "{image}"),
            }
        }
    }

    #[test]
    fn only_valid_releases_are_parsed() {
        assert_eq!(Release::parse("1.2.3-rc.1").unwrap().to_string(), "1.2.3");
        for text in ["", "1", "1.2", "a.b.c", "latest"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
        assert!(Release::parse(crate::VERSION).is_some());
    }
}
