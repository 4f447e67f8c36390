//! Reads the options of brokers that have no ConfigMap with options. Their other objects show most of them.

use k8s_openapi::api::core::v1::Service;

use super::{Installed, values_of_set};
use crate::brokers::BrokerValues;
use crate::objects::FIELD_MANAGER;

pub(super) fn values_of_objects(installed: &Installed) -> BrokerValues {
    let count = u8::try_from(installed.services.len()).ok();
    let group = BrokerValues {
        clusterset: installed.clusterset.clone(),
        brokers: count.filter(|count| count % 2 == 1),
        ..BrokerValues::default()
    };

    let set = installed.sets.values().find_map(|set| set.spec.as_ref());
    let service = installed.services.values().next();
    group
        .over(set.map(values_of_set).unwrap_or_default())
        .over(service.map(values_of_service).unwrap_or_default())
}

fn values_of_service(service: &Service) -> BrokerValues {
    let spec = service.spec.as_ref();
    let ranges = spec.and_then(|spec| spec.load_balancer_source_ranges.as_ref());
    // Skip annotations that the cloud's controllers have added.
    let is_ours = |key: &str| {
        let entries = service.metadata.managed_fields.iter().flatten();
        let mut ours = entries.filter(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER));
        ours.any(|entry| {
            let fields = entry.fields_v1.as_ref();
            let annotations = fields.and_then(|fields| fields.0.get("f:metadata")?.get("f:annotations"));
            annotations.is_some_and(|annotations| annotations.get(format!("f:{key}")).is_some())
        })
    };
    BrokerValues {
        annotations: service
            .metadata
            .annotations
            .iter()
            .flatten()
            .filter(|(key, _)| is_ours(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        load_balancer_class: spec.and_then(|spec| spec.load_balancer_class.clone()),
        source_ranges: ranges
            .into_iter()
            .flatten()
            .filter_map(|range| range.parse().ok())
            .collect(),
        ..BrokerValues::default()
    }
}
