//! The bundles of other trust domains.

use std::sync::Arc;

use tombolo_clusterset::model::foreign::ForeignBundles;

use super::InvalidField;
use crate::v1;

/// The messages for `bundles`.
#[must_use]
pub fn encode(bundles: &ForeignBundles) -> Vec<v1::ForeignBundle> {
    let messages = bundles.iter().map(|(domain, roots)| v1::ForeignBundle {
        domain: domain.to_string(),
        roots: roots.iter().map(|root| root.clone().into()).collect(),
    });
    messages.collect()
}

/// The bundles of `messages`.
///
/// # Errors
/// If the name of a domain is invalid.
pub fn decode(messages: &[v1::ForeignBundle]) -> Result<ForeignBundles, InvalidField> {
    let bundles = messages.iter().map(|bundle| match bundle.domain.parse() {
        Ok(domain) => Ok((domain, bundle.roots.iter().map(|root| root.to_vec()).collect())),
        Err(error) => Err(InvalidField::new("trust.foreign", format!("{error}"))),
    });
    bundles.collect::<Result<_, _>>().map(Arc::new)
}
