//! Which sidecars need an object.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::external::Externals;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::mtls::Covers;
use tombolo_traffic::{Kind, ObjectName};

use super::index::Hosts;
use super::{Origin, Policies};
use crate::finding::Findings;
use crate::kinds::access_fields::is_root;
use crate::kinds::service_entry;
use crate::object::Object;

/// The sidecars that need an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// Those of a namespace.
    Namespace(Namespace),
    /// Those that call or serve a service.
    Service(ServiceKey),
}

impl Policies {
    /// The audiences of those `objects` that not every sidecar needs. The policies must be made from the same objects.
    #[must_use]
    pub fn audiences(&self, objects: &[Object]) -> BTreeMap<&ObjectName, Vec<Audience>> {
        let entries = objects
            .iter()
            .filter(|object| object.name.kind == Kind::ServiceEntry);
        let externals = Externals::new(
            entries.filter_map(|object| service_entry::entry(object, &mut Findings::default())),
        );
        // Sidecars do not ask for hosts outside the clusterset, whose names can look like those of services.
        let of_host = |host: &Host| {
            let service = host.service().filter(|_| !externals.describe(host))?;
            Some(Audience::Service(service.clone()))
        };
        let routes = (self.routes.iter())
            .map(|(origin, routes)| (origin, routes.hosts().map(of_host).collect::<Option<Vec<_>>>()));
        let settings = (self.settings.iter())
            .map(|(origin, settings)| (origin, settings.hosts().map(of_host).collect()));
        // Callers follow the mTLS modes of other namespaces.
        let with_modes: BTreeSet<&Origin> = self.modes.iter().map(|(origin, _)| origin).collect();
        let local = self.access.iter().map(|(origin, _)| origin);
        let local = (local.chain(self.tokens.iter().map(|(origin, _)| origin)))
            .chain(self.egress_rules.iter().map(|(origin, _)| origin))
            .chain(self.telemetry.iter().map(|(origin, _)| origin));
        let local = local.filter(|origin| !is_root(&origin.name.namespace) && !with_modes.contains(origin));
        // A Gateway enforces the policies of the routes of any namespace.
        let may_concern_edge = |object: &&Object| object.is_for_edge() || object.problems.is_some();
        let of_entries = self
            .access
            .iter()
            .filter(|(_, policy)| policy.covers.iter().any(|one| matches!(one, Covers::Edge(_))));
        let of_edge: BTreeSet<&ObjectName> = objects
            .iter()
            .filter(may_concern_edge)
            .map(|one| &one.name)
            .chain(of_entries.map(|(origin, _)| &origin.name))
            .collect();
        let local = local.filter(|origin| !of_edge.contains(&origin.name));
        let local = local.map(|origin| {
            (
                origin,
                Some(vec![Audience::Namespace(origin.name.namespace.clone())]),
            )
        });
        let all = routes.chain(settings).chain(local);
        all.filter_map(|(origin, audiences)| Some((&origin.name, audiences?)))
            .collect()
    }
}
