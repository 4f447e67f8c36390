//! Snapshot entries for releases before 0.4.
//!
//! These releases drop unknown fields when they relay or store a snapshot. So each typed field is sent together
//! with its earlier form, and readers fall back to that form.

use tombolo_clusterset::Import;

use super::InvalidField;
use crate::v1;
use crate::v1::snapshot_entry::Entry;
use crate::v1::snapshot_event::Event;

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

/// The message for a Service of this cluster.
pub(crate) fn service_message(service: &Import) -> v1::Import {
    let mut message = v1::Import::from(service);

    if let Some(spec) = &mut message.spec
        && !service.external_ips.is_empty()
    {
        let texts: Vec<String> = service.external_ips.iter().map(ToString::to_string).collect();
        spec.annotations.insert(EXTERNAL_IPS.to_owned(), texts.join(","));
    }
    message
}

/// Leaves what an earlier release reads of `event`. The meaning stays the same.
pub(crate) fn remove_typed_fields(event: &mut v1::SnapshotEvent) {
    let Some(Event::Apply(applied)) = &mut event.event else {
        return;
    };

    match &mut applied.entry {
        Some(Entry::Service(service)) => service.external_ips.clear(),
        Some(Entry::Policy(policy)) => policy.typed_document = None,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use tombolo_clusterset::model::snapshot::Change;
    use tombolo_clusterset::{ServiceKey, Snapshot};

    use super::*;
    use crate::convert::{SnapshotBatch, meta_of};
    use crate::local::{decode_snapshot, encode_snapshot, events_of_service, policy_event};

    /// A snapshot from a build without the typed fields. It has a Service with two external IPs, and a policy.
    const STORED: &[u8] = include_bytes!("compat.snapshot");

    const POLICY: &str = "AccessPolicy/shop/a";

    fn web() -> ServiceKey {
        ServiceKey::parse("shop/web").unwrap()
    }

    /// The stored snapshot, with a typed document for its policy.
    fn snapshot() -> Snapshot {
        let stored = decode_snapshot("east".parse().unwrap(), STORED, |invalid| panic!("{invalid}"));
        let mut snapshot = Arc::unwrap_or_clone(stored.unwrap());
        Arc::make_mut(&mut snapshot.policies[POLICY]).typed_document = Some("{}".to_owned());
        snapshot
    }

    /// What a subscriber has after `relay` has changed each event.
    fn receive(sent: &Snapshot, relay: fn(&mut v1::SnapshotEvent)) -> Arc<Snapshot> {
        let mut events = events_of_service(None, sent, &web());
        events.push(policy_event(&Change::Upsert(
            POLICY.to_owned(),
            Arc::clone(&sent.policies[POLICY]),
        )));
        events.push(Event::InitDone(meta_of(sent)).into());
        events.iter_mut().for_each(relay);

        let mut batch = SnapshotBatch::new(sent.cluster.clone());
        let take = |event| batch.take(event, |invalid| panic!("{invalid}")).unwrap();
        events.iter().find_map(take).unwrap()
    }

    #[test]
    fn the_earlier_form_is_read_and_written_unchanged() {
        let snapshot = snapshot();
        let expected = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());

        assert_eq!(snapshot.services[&web()].external_ips, expected);
        assert!(snapshot.services[&web()].spec.annotations.is_empty());
        assert_eq!(encode_snapshot(&snapshot), STORED);
    }

    #[test]
    fn a_relay_of_any_release_loses_nothing() {
        let sent = snapshot();
        assert_eq!(*receive(&sent, |_| {}), sent);

        let relayed = receive(&sent, remove_typed_fields);
        assert_eq!(relayed.services, sent.services);
        assert_eq!(relayed.policies[POLICY].document, sent.policies[POLICY].document);
    }

    #[test]
    fn the_annotation_gives_an_import_no_external_ips() {
        let mut message = service_message(&snapshot().services[&web()]);
        assert_eq!(Import::try_from(&message).unwrap().external_ips.len(), 2);

        message.external_ips.clear();
        assert!(Import::try_from(&message).unwrap().external_ips.is_empty());
    }
}
