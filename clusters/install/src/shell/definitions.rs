//! Reads CustomResourceDefinitions, and whether they have objects.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};

use super::cluster::Cluster;
use super::error::Error;
use super::progress::Progress;
use crate::definitions::foreign_owner;
use crate::istio::{self, Presence};
use crate::objects::{Object, crds};

/// The definitions that only Tombolo needs. One of the MCS API stays if another tool has written it, and `progress` names that tool.
pub(super) async fn own(cluster: &Cluster, progress: &mut dyn Progress) -> Result<Vec<Object>, Error> {
    let mut own = Vec::new();
    for definition in crds() {
        let owner = if definition.name.ends_with(".tombolo.io") {
            None
        } else {
            read(cluster, &definition.name)
                .await?
                .as_ref()
                .and_then(foreign_owner)
        };

        match owner {
            Some(owner) => progress.done(&format!("kept {definition}, because {owner} has written it")),
            None => own.push(definition),
        }
    }

    own.extend(own_of_istio_kinds(cluster).await?);
    Ok(own)
}

/// The definitions of Istio's kinds that Tombolo has created.
async fn own_of_istio_kinds(cluster: &Cluster) -> Result<Vec<Object>, Error> {
    let mut found = Vec::new();
    for definition in istio::definitions() {
        found.extend(read(cluster, &definition.name).await?);
    }
    let all = istio::presence(&found).into_iter();
    let own = all.filter(|(_, presence)| *presence == Presence::Own);
    Ok(own.map(|(definition, _)| definition).collect())
}

/// Whether objects of the definition `name` (`<plural>.<group>`) exist. Deleting the definition would delete them too.
pub(super) async fn has_objects(cluster: &Cluster, name: &str) -> Result<bool, Error> {
    let Some(CustomResourceDefinition { spec, .. }) = read(cluster, name).await? else {
        return Ok(false);
    };
    // Nobody can tell without a version to ask for.
    let Some(version) = spec.versions.iter().find(|version| version.served) else {
        return Ok(true);
    };
    let kind = GroupVersionKind::gvk(&spec.group, &version.name, &spec.names.kind);
    let resource = ApiResource::from_gvk_with_plural(&kind, &spec.names.plural);
    let api = Api::<DynamicObject>::all_with(cluster.client(), &resource);
    let page = api.list_metadata(&ListParams::default().limit(1)).await;
    let page = page.map_err(|error| Error::api(format!("list {name}"), &error))?;
    Ok(!page.items.is_empty())
}

async fn read(cluster: &Cluster, name: &str) -> Result<Option<CustomResourceDefinition>, Error> {
    let found = Api::all(cluster.client()).get_opt(name).await;
    found.map_err(|error| Error::api(format!("read CustomResourceDefinition {name}"), &error))
}
