//! Reads what identifies the platform of a cluster.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams};

use super::cluster::Cluster;
use super::error::{Error, is_forbidden};
use super::list;
use crate::platform::{AWS_CONTROLLER, MARKER_DEFINITIONS, Platform};

/// The platform of the cluster. What the user may not read counts as absent.
///
/// # Errors
/// If the API server does not answer.
pub async fn detect(cluster: &Cluster) -> Result<Platform, Error> {
    let version = cluster.client().apiserver_version().await;
    let version = version
        .map_err(|error| Error::api(format!("reach the API server of {}", cluster.context()), &error))?;

    let nodes = match list::all(&Api::<Node>::all(cluster.client()), ListParams::default(), Some).await {
        Ok(nodes) => nodes,
        Err(error) if is_forbidden(&error) => Vec::new(),
        Err(error) => return Err(Error::api("list Nodes", &error)),
    };

    let api = Api::<CustomResourceDefinition>::all(cluster.client());
    let mut definitions = BTreeSet::new();
    for name in MARKER_DEFINITIONS {
        match api.get_metadata_opt(name).await {
            Ok(found) => definitions.extend(found.map(|_| name)),
            Err(error) if is_forbidden(&error) => {}
            Err(error) => {
                return Err(Error::api(
                    format!("read CustomResourceDefinition {name}"),
                    &error,
                ));
            }
        }
    }

    identify(cluster, &version.git_version, &nodes, definitions).await
}

/// [`Platform::detect`] without the `definitions` that nothing serves any more.
pub(super) async fn identify(
    cluster: &Cluster,
    release: &str,
    nodes: &[Node],
    mut definitions: BTreeSet<&str>,
) -> Result<Platform, Error> {
    // Helm leaves the definition behind when it uninstalls the controller.
    if definitions.contains(AWS_CONTROLLER) && lacks_aws_controller(cluster).await? {
        definitions.remove(AWS_CONTROLLER);
    }

    Ok(Platform::detect(release, nodes, &definitions))
}

/// Whether no pod is one of the AWS Load Balancer Controller. False if the user may not list pods.
async fn lacks_aws_controller(cluster: &Cluster) -> Result<bool, Error> {
    const NAME: &str = "aws-load-balancer-controller";
    // Its chart lets users change the value of the label, and a mirror can rename the image.
    let is_controller = |pod: Pod| {
        let mut labels = pod.metadata.labels?.into_values();
        let mut images = pod
            .spec?
            .containers
            .into_iter()
            .filter_map(|container| container.image);
        (labels.any(|value| value == NAME) || images.any(|image| image.contains(NAME))).then_some(())
    };

    let usual = ListParams::default().labels(&format!("app.kubernetes.io/name={NAME}"));
    for selection in [usual, ListParams::default()] {
        match list::all(&Api::all(cluster.client()), selection, is_controller).await {
            Ok(found) if found.is_empty() => {}
            Ok(_) => return Ok(false),
            Err(error) if is_forbidden(&error) => return Ok(false),
            Err(error) => return Err(Error::api("list the pods", &error)),
        }
    }
    Ok(true)
}
