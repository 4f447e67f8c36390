//! The replicated state of the brokers, read from the event stream of `Operator.View`.

use std::collections::BTreeMap;

use tombolo_clusterset::model::policy::Grants;
use tombolo_clusterset::model::snapshot::Snapshot;
use tombolo_clusterset::{ClusterId, ClusterView, Drill, Export, ExportRecord, Namespace, ServiceKey};
use tombolo_wire::convert::{InvalidField, cluster_id, service_key};
use tombolo_wire::v1;

/// A member of the clusterset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberRecord {
    pub(crate) view: ClusterView,
    /// Last acknowledged revision of the trust bundle; 0 if unknown.
    pub(crate) trust_acked: u64,
}

/// The replicated state, and the entries that could not be read.
#[derive(Debug, Clone, Default)]
pub(crate) struct BrokerRecords {
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
    /// Whether a quorum confirmed this state.
    pub(crate) fresh: bool,
    /// When a quorum last confirmed this state, milliseconds since the Unix epoch; 0 if never.
    pub(crate) unix_ms: u64,
    pub(crate) members: BTreeMap<ClusterId, MemberRecord>,
    pub(crate) exports: BTreeMap<(ServiceKey, ClusterId), ExportRecord>,
    pub(crate) grants: Grants,
    pub(crate) trust: Option<v1::TrustBundle>,
    pub(crate) drill: Option<Drill>,
    /// Entries that this version cannot read, with the reason.
    pub(crate) unreadable: Vec<String>,
}

impl BrokerRecords {
    /// Applies the next event. Returns true when the state is complete.
    pub(crate) fn apply_event(&mut self, event: v1::WatchEvent) -> bool {
        use v1::watch_event::Event;
        match event.event {
            Some(Event::Init(init)) => {
                *self = Self {
                    incarnation: init.incarnation,
                    ..Self::default()
                };
                false
            }
            Some(Event::Apply(apply)) => {
                let read = match apply.decoded() {
                    Ok(v1::Entry { entry: Some(entry) }) => {
                        self.apply(entry).map_err(|invalid| invalid.to_string())
                    }
                    Ok(v1::Entry { entry: None }) => Ok(()),
                    Err(error) => Err(error.to_string()),
                };
                self.unreadable.extend(read.err());
                false
            }
            // A view is a single full state and contains no deletions.
            Some(Event::Delete(_) | Event::Endpoints(_)) | None => false,
            Some(Event::InitDone(progress) | Event::Progress(progress)) => {
                self.incarnation = progress.incarnation;
                self.revision = progress.revision;
                self.fresh = progress.fresh;
                self.unix_ms = progress.unix_ms;
                true
            }
        }
    }

    fn apply(&mut self, entry: v1::entry::Entry) -> Result<(), InvalidField> {
        use v1::entry::Entry;
        match entry {
            Entry::Member(member) => {
                let view = member
                    .view
                    .as_ref()
                    .ok_or_else(|| InvalidField::new("member.view", "is missing"))?;
                let view = ClusterView::try_from(view).map_err(|invalid| invalid.within("member.view"))?;
                self.members.insert(
                    view.id.clone(),
                    MemberRecord {
                        view,
                        trust_acked: member.trust_acked,
                    },
                );
            }
            Entry::Export(record) => {
                let record = ExportRecord::try_from(&record).map_err(|invalid| invalid.within("export"))?;
                self.exports
                    .insert((record.export.key.clone(), record.export.cluster.clone()), record);
            }
            Entry::Grant(grant) => {
                let key = service_key("grant.key", grant.key.as_ref())?;
                let importers = clusters("grant.importers", &grant.importers)?;
                self.grants
                    .by_export
                    .insert((key, cluster_id("grant.exporter", &grant.exporter)?), importers);
            }
            Entry::Reservation(reservation) => {
                let namespace = Namespace::parse(&reservation.namespace)
                    .map_err(|error| InvalidField::new("reservation.namespace", error.to_string()))?;
                let clusters = clusters("reservation.clusters", &reservation.clusters)?;
                self.grants.reserved.insert(namespace, clusters);
            }
            Entry::Confinement(confinement) => {
                let namespace = Namespace::parse(&confinement.namespace)
                    .map_err(|error| InvalidField::new("confinement.namespace", error.to_string()))?;
                self.grants.confined.insert(namespace, confinement.label);
            }
            Entry::Trust(trust) => self.trust = Some(trust),
            Entry::Drill(drill) => {
                self.drill = Some(Drill::try_from(&drill).map_err(|invalid| invalid.within("drill"))?);
            }
            Entry::Brokers(_) | Entry::Kept(_) => {}
        }
        Ok(())
    }

    /// The state as known to one agent. `records` are the exports that the agent merged.
    pub(crate) fn from_agent(snapshot: &Snapshot, records: &[v1::ExportRecord]) -> Self {
        let mut result = Self {
            incarnation: snapshot.version.incarnation,
            revision: snapshot.version.revision,
            fresh: snapshot.fresh,
            unix_ms: snapshot.confirmed_unix_ms,
            ..Self::default()
        };
        for (id, view) in &snapshot.clusters {
            let lease = snapshot.lease(id).unwrap_or_default();
            let view = ClusterView {
                lease,
                ..view.clone()
            };
            result
                .members
                .insert(id.clone(), MemberRecord { view, trust_acked: 0 });
        }
        for record in records {
            if let Err(invalid) = result.apply(v1::entry::Entry::Export(record.clone())) {
                result.unreadable.push(invalid.to_string());
            }
        }
        result
    }

    pub(crate) fn member_views(&self) -> Vec<&ClusterView> {
        self.members.values().map(|member| &member.view).collect()
    }

    /// The exports of each service.
    pub(crate) fn services(&self) -> BTreeMap<&ServiceKey, Vec<&Export>> {
        let mut services: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ExportRecord { export, .. } in self.exports.values() {
            services.entry(&export.key).or_default().push(export);
        }
        services
    }

    /// All exports of one service.
    pub(crate) fn exports_of(&self, key: &ServiceKey) -> Vec<&ExportRecord> {
        self.exports
            .values()
            .filter(|record| &record.export.key == key)
            .collect()
    }
}

fn clusters(field: &str, ids: &[String]) -> Result<std::collections::BTreeSet<ClusterId>, InvalidField> {
    ids.iter().map(|id| cluster_id(field, id)).collect()
}

#[cfg(test)]
mod tests {
    use v1::watch_event::Event;

    use super::*;

    fn apply(entry: v1::entry::Entry) -> v1::WatchEvent {
        v1::WatchEvent {
            event: Some(Event::Apply(v1::WatchApply::new(entry, 1))),
        }
    }

    fn member(id: &str) -> v1::Member {
        let view = v1::ClusterView {
            id: id.into(),
            locality: Some(v1::Locality::default()),
            network: "net".into(),
            gateways: vec!["127.0.0.1:7443".into()],
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            lease: v1::Lease::Alive.into(),
            labels: Default::default(),
            steering: Default::default(),
            platform: Default::default(),
        };
        v1::Member {
            view: Some(view),
            trust_acked: 7,
            ..v1::Member::default()
        }
    }

    #[test]
    fn invalid_entry_is_reported_and_others_are_kept() {
        let mut records = BrokerRecords::default();
        let init = v1::WatchEvent {
            event: Some(Event::Init(v1::WatchInit { incarnation: 3 })),
        };
        assert!(!records.apply_event(init));
        assert!(!records.apply_event(apply(v1::entry::Entry::Member(member("west")))));
        assert!(!records.apply_event(apply(v1::entry::Entry::Member(member("Not A Label")))));
        let grant = v1::Grant {
            key: Some(v1::ServiceKey {
                namespace: "shop".into(),
                name: "checkout".into(),
            }),
            exporter: "west".into(),
            importers: vec!["east".into()],
        };
        assert!(!records.apply_event(apply(v1::entry::Entry::Grant(grant))));
        let done = v1::WatchProgress {
            incarnation: 3,
            revision: 9,
            fresh: true,
            unix_ms: 5,
        };
        assert!(records.apply_event(v1::WatchEvent {
            event: Some(Event::InitDone(done))
        }));
        assert_eq!(
            records
                .members
                .keys()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            ["west"]
        );
        assert_eq!(records.grants.by_export.len(), 1);
        assert_eq!(
            (records.incarnation, records.revision, records.fresh),
            (3, 9, true)
        );
        assert_eq!(records.unreadable.len(), 1);
        assert!(
            records.unreadable[0].starts_with("field member.view.id:"),
            "{}",
            records.unreadable[0]
        );
    }
}
