//! Reads the objects of an API server with the parser of files.
//!
//! Only files have limits on texts, addresses, the number of ports and exported bytes. An object that the API server has
//! accepted is in use, and refusing it would withdraw a working service.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};

use super::scalar::{Family, PortNumber, Transport};
use super::{ExportManifest, ServiceManifest, SliceManifest, export, service, slice};

/// Manifests from files have line numbers; API objects do not.
pub const NO_LINE: u32 = 0;

/// Reads a Service.
///
/// # Errors
/// What is wrong with it.
pub fn service(object: &impl Serialize) -> Result<ServiceManifest, String> {
    parse::<service::Raw<String>>(object)?.into_manifest(NO_LINE)
}

/// Reads an EndpointSlice. Its endpoints keep their order, and have no labels.
///
/// # Errors
/// What is wrong with it.
pub fn slice(object: &impl Serialize) -> Result<SliceManifest, String> {
    parse::<slice::Raw<String, String>>(object)?.into_manifest(NO_LINE)
}

/// Reads a ServiceExport. If its loss policy is invalid, the default is used and the second value explains the error.
///
/// # Errors
/// What else is wrong with it.
pub fn export(object: &impl Serialize) -> Result<(ExportManifest, Option<String>), String> {
    parse::<export::Raw>(object)?.into_manifest(NO_LINE)
}

/// The protocol with this name, or the default. None if it is unknown.
#[must_use]
pub fn protocol(name: Option<&str>) -> Option<Protocol> {
    let transport = name.map_or(Ok(Transport::default()), |name| name.to_owned().try_into());
    Some(transport.ok()?.0)
}

/// The port with this number. None if it is out of range.
#[must_use]
pub fn port_number(number: i32) -> Option<u16> {
    Some(PortNumber::try_from(i64::from(number)).ok()?.0)
}

/// The IP family with this name. None if it is unknown.
#[must_use]
pub fn family(name: &str) -> Option<IpFamily> {
    Some(Family::try_from(name.to_owned()).ok()?.0)
}

/// Converts through a JSON text. Unlike a `serde_json::Value`, it needs no allocation for each field.
fn parse<T: DeserializeOwned>(object: &impl Serialize) -> Result<T, String> {
    let parsed = serde_json::to_string(object).and_then(|json| serde_json::from_str(&json));
    parsed.map_err(|error| {
        // The user has never seen that text.
        let position = format!(" at line {} column {}", error.line(), error.column());
        error.to_string().trim_end_matches(&position).to_owned()
    })
}
