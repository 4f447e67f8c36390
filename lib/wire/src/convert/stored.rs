//! Reads the Services in the snapshots that releases up to 0.7 have stored. These have the external IPs in an annotation.

use tombolo_clusterset::Import;

use super::InvalidField;
use crate::v1;

/// Holds the external IPs of a Service, separated by commas.
const EXTERNAL_IPS: &str = "tombolo.io/external-ips";

/// Reads a Service of this cluster. Do not pass an import: other clusters set its annotations.
///
/// # Errors
/// [`InvalidField`] if the message is invalid.
pub fn parse_service(message: &v1::Import) -> Result<Import, InvalidField> {
    let mut service = Import::try_from(message)?;

    if let Some(list) = service.spec.annotations.remove(EXTERNAL_IPS)
        && service.external_ips.is_empty()
    {
        service.external_ips = list.split(',').filter_map(|ip| ip.parse().ok()).collect();
    }
    Ok(service)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use tombolo_clusterset::{ServiceKey, Snapshot};

    use super::*;
    use crate::local::{decode_snapshot, encode_snapshot};

    /// A snapshot with a policy, and with a Service that has two external IPs.
    const STORED: &[u8] = include_bytes!("stored.snapshot");

    fn decode(bytes: &[u8]) -> Arc<Snapshot> {
        decode_snapshot("east".parse().unwrap(), bytes, |invalid| panic!("{invalid}")).unwrap()
    }

    fn web() -> ServiceKey {
        ServiceKey::parse("shop/web").unwrap()
    }

    #[test]
    fn a_stored_service_keeps_its_external_ips() {
        let snapshot = decode(STORED);
        let expected = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());

        assert_eq!(snapshot.services[&web()].external_ips, expected);
        assert!(snapshot.services[&web()].spec.annotations.is_empty());
        assert_eq!(decode(&encode_snapshot(&snapshot)), snapshot);
    }

    #[test]
    fn the_annotation_gives_an_import_no_external_ips() {
        let mut message = v1::Import::from(&*decode(STORED).services[&web()]);
        message.external_ips.clear();
        let annotations = &mut message.spec.as_mut().unwrap().annotations;
        annotations.insert(EXTERNAL_IPS.to_owned(), "192.0.2.1".to_owned());

        assert_eq!(parse_service(&message).unwrap().external_ips.len(), 1);
        assert!(Import::try_from(&message).unwrap().external_ips.is_empty());
    }
}
