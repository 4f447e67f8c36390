//! Asks the API server which pods have a sidecar, with the permissions of the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Namespace as NamespaceObject, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::Resource;
use kube::api::{Api, ListParams};
use kube::core::{ApiResource, DynamicObject};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::mesh::MESH_LABEL;
use tombolo_clusterset::{EndpointSlice as Slice, Namespace, ServiceKey, ServicePort};
use tombolo_kubernetes::api::{ServiceExport, ServiceImport};
use tombolo_kubernetes::cache::policies::resource;
use tombolo_kubernetes::observe;
use tombolo_traffic::backend_port::KnownPorts;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::Object;
use tombolo_traffic_tools::backend_ports;
use tombolo_traffic_tools::canary::{self, Bypass, Route};

use super::cluster::Cluster;
use super::error::{Error, is_absent, reason};
use super::list;
use super::progress::Progress;
use super::workloads::sets_istio_kinds;
use crate::istio;
use crate::meshed::conditions::{self, Complaint};
use crate::meshed::coverage::{self, Backend, Mistake};
use crate::meshed::explain::{PodExplanation, explain};
use crate::meshed::modes::Modes;
use crate::meshed::network::MeshServer;
use crate::meshed::pod::{PodFacts, is_ending};
use crate::meshed::refused::{EVENT_REASON, Refused, refusals};
use crate::meshed::request::NamespaceLabel;
use crate::meshed::{Installation, Mesh, MeshedPod, pending};
use crate::objects::{NAME, selector};
use crate::omitted_ports::{Ports, omitted_ports};
use crate::options::DEFAULT_NAMESPACE;

/// Pause between two looks at the cluster while waiting for pods.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Number of parallel requests.
const PARALLEL_REQUESTS: usize = 8;
/// What is missing if the caller may not read the policies.
const MODES_UNKNOWN: &str = "the mTLS modes are unknown";

/// Where to look.
#[derive(Debug, Clone)]
pub struct Scope {
    /// Only pods of this namespace.
    pub namespace: Option<Namespace>,
    /// Namespace of Tombolo.
    pub system_namespace: Namespace,
}

/// The pods of the mesh.
#[derive(Debug, Clone)]
pub struct PodListing {
    /// What is installed.
    pub installation: Installation,
    /// The pods, by namespace and name.
    pub pods: Vec<MeshedPod>,
    /// What the caller may not read, each as a sentence.
    pub gaps: Vec<String>,
}

/// Lists the pods of the mesh, and those that should belong to it.
///
/// # Errors
/// If pods or namespaces cannot be read.
pub async fn list(cluster: &Cluster, scope: &Scope) -> Result<PodListing, Error> {
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };
    let mesh = reader.mesh().await?;
    let pods = reader.pods(&mesh).await?;
    reader.listed(mesh, &pods).await
}

/// Like [`list`], and also explains each of the pods.
///
/// # Errors
/// If pods or namespaces cannot be read.
pub async fn explain_all(
    cluster: &Cluster,
    scope: &Scope,
) -> Result<(PodListing, Vec<PodExplanation>), Error> {
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };
    let mesh = reader.mesh().await?;
    let pods = reader.pods(&mesh).await?;
    let mut policies: BTreeMap<String, Vec<NetworkPolicy>> = BTreeMap::new();
    for policy in reader.network_policies().await? {
        let namespace = policy.metadata.namespace.clone().unwrap_or_default();
        policies.entry(namespace).or_default().push(policy);
    }
    let server = reader.server().await?;
    let explained = pods.iter().map(|pod| {
        let own = policies.get(pod.namespace.as_str());
        explain(&mesh, pod, own.map_or(&[], Vec::as_slice), &server)
    });
    let explained = explained.collect();
    Ok((reader.listed(mesh, &pods).await?, explained))
}

/// Finds access policies that cover less than they seem to. The second value is what the caller may not read.
///
/// # Errors
/// If policies or Services cannot be read.
pub async fn review_access(cluster: &Cluster, scope: &Scope) -> Result<(Vec<Mistake>, Vec<String>), Error> {
    const UNCHECKED: &str = "the access policies are not checked";
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };
    let mut kinds = vec![Kind::AccessPolicy, Kind::HttpRoute, Kind::GrpcRoute];
    if reader.istio_kinds().await? == Some(true) {
        kinds.extend([Kind::AuthorizationPolicy, Kind::VirtualService]);
    }
    let policies = reader
        .policies(&kinds, BTreeSet::new(), UNCHECKED)
        .await?
        .unwrap_or_default();
    let read = |service: Service| {
        observe::service(&service)
            .ok()
            .map(|found| (found.key, found.ports))
    };
    let services = list::all(&reader.api::<Service>(), ListParams::default(), read).await;
    let services = reader.allowed(services, "list the Services", UNCHECKED)?;
    let services = services.into_iter().flatten();
    let mut backends: BTreeMap<ServiceKey, Backend> = services
        .map(|(key, ports)| {
            (
                key,
                Backend {
                    ports,
                    slices: Vec::new(),
                },
            )
        })
        .collect();
    for (service, slice) in reader.slices(UNCHECKED).await?.unwrap_or_default() {
        if let Some(backend) = backends.get_mut(&service) {
            backend.slices.push(slice);
        }
    }
    Ok((coverage::review(&policies, &backends), reader.gaps))
}

/// Finds the mistakes in the status of routes and of Tombolo's own policies. The second value is what the caller may not read.
///
/// # Errors
/// If policies cannot be read.
pub async fn review_status(cluster: &Cluster, scope: &Scope) -> Result<(Vec<Complaint>, Vec<String>), Error> {
    const UNCHECKED: &str = "the status of policies is not checked";
    const KINDS: [Kind; 5] = [
        Kind::AccessPolicy,
        Kind::TrafficPolicy,
        Kind::TelemetryPolicy,
        Kind::HttpRoute,
        Kind::GrpcRoute,
    ];
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };

    let read = |kind: Kind, policy: DynamicObject| {
        Some(conditions::review(
            &name_of(kind, &policy)?,
            policy.metadata.generation?,
            &policy.data["status"],
        ))
    };
    let complaints = reader.objects(&KINDS, BTreeSet::new(), UNCHECKED, read).await?;
    Ok((complaints.into_iter().flatten().flatten().collect(), reader.gaps))
}

/// Finds the canaries that ingress gateways bypass. The second value is what the caller may not read.
///
/// # Errors
/// If routes cannot be read.
pub async fn review_canaries(
    cluster: &Cluster,
    scope: &Scope,
) -> Result<(BTreeSet<Bypass>, Vec<String>), Error> {
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };
    let mut kinds = canary::KINDS.to_vec();
    if reader.istio_kinds().await? != Some(true) {
        kinds.retain(|kind| *kind != Kind::VirtualService);
    }

    let read = |kind, route: DynamicObject| Some(Route::read(name_of(kind, &route)?, &route.data["spec"]));
    let routes = reader
        .objects(&kinds, BTreeSet::new(), "canaries are not checked", read)
        .await?;
    Ok((canary::bypasses(&routes.unwrap_or_default()), reader.gaps))
}

/// Finds the VirtualServices whose destinations lack their port, each with a sentence about that port. Other routes have a condition for
/// this. The second value is what the caller may not read.
///
/// # Errors
/// If VirtualServices, Services or their imports cannot be read.
pub async fn review_destinations(
    cluster: &Cluster,
    scope: &Scope,
) -> Result<(Vec<(ObjectName, String)>, Vec<String>), Error> {
    const UNCHECKED: &str = "the ports in VirtualServices are not checked";
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };
    if reader.istio_kinds().await? != Some(true) {
        return Ok((Vec::new(), reader.gaps));
    }

    let read = |kind, route: DynamicObject| {
        let name = name_of(kind, &route)?;
        let ports = backend_ports::at_sidecars(kind, &name.namespace, &route.data["spec"]);
        Some((name, ports))
    };
    let routes = reader
        .objects(&[Kind::VirtualService], BTreeSet::new(), UNCHECKED, read)
        .await?;

    let ports = reader.service_ports().await;
    let ports = reader.allowed(ports, "list the Services and their imports", UNCHECKED)?;
    let ports = ports.unwrap_or_default();

    let mut wrong = Vec::new();
    for (route, named) in routes.unwrap_or_default() {
        let missing = named
            .iter()
            .filter_map(|port| port.missing(ports.of(&port.service)));
        wrong.extend(missing.map(|text| (route.clone(), text)));
    }

    Ok((wrong, reader.gaps))
}

/// Finds the container ports that exported headless Services omit. The second value is what the caller may not read.
///
/// # Errors
/// If Services, their exports or pods cannot be read.
pub async fn review_ports(
    cluster: &Cluster,
    scope: &Scope,
) -> Result<(BTreeMap<ServiceKey, Ports>, Vec<String>), Error> {
    let mut reader = Reader {
        cluster,
        scope,
        gaps: Vec::new(),
    };

    let found = reader.omitted_ports().await;
    let found = reader.allowed(
        found,
        "list the headless Services, their exports and pods",
        "the ports of headless Services are not checked",
    )?;
    Ok((found.unwrap_or_default(), reader.gaps))
}

/// Waits until every pod that should have a sidecar has a ready one. After `within`, returns the pods as they are then.
///
/// # Errors
/// If the cluster has no service mesh, or cannot be read.
pub async fn wait(
    cluster: &Cluster,
    scope: &Scope,
    within: Duration,
    progress: &mut dyn Progress,
) -> Result<PodListing, Error> {
    let mut reported = String::new();
    let ready = async {
        loop {
            let listed = list(cluster, scope).await?;
            if listed.installation == Installation::Absent {
                return Err(Error::Refused {
                    reason: format!(
                        "the service mesh is not installed; run `tombolo join --context {} --mesh`",
                        cluster.context()
                    ),
                });
            }
            let Some(text) = pending(&listed.pods) else {
                return Ok(listed);
            };
            if text != reported {
                progress.waiting(&text);
                reported = text;
            }
            sleep(LOOK_EVERY).await;
        }
    };
    match timeout(within, ready).await {
        Ok(listed) => listed,
        Err(_) => list(cluster, scope).await,
    }
}

/// Explains the sidecar of the pod `name`. The second value is what the caller may not read.
///
/// # Errors
/// If there is no such pod, or if it cannot be read.
pub async fn explain_pod(
    cluster: &Cluster,
    system_namespace: Namespace,
    namespace: Namespace,
    name: &str,
) -> Result<(PodExplanation, Vec<String>), Error> {
    let scope = Scope {
        namespace: Some(namespace.clone()),
        system_namespace,
    };
    let mut reader = Reader {
        cluster,
        scope: &scope,
        gaps: Vec::new(),
    };
    let pod = reader.api::<Pod>().get_opt(name).await;
    let pod = pod.map_err(|error| reader.failed(&format!("read the pod {namespace}/{name}"), &error))?;
    let pod = pod.as_ref().and_then(PodFacts::read).ok_or_else(|| Error::Refused {
        reason: format!(
            "there is no pod {namespace}/{name}; `tombolo get meshed --context {} --namespace {namespace}` also lists pods that \
             were refused",
            cluster.context()
        ),
    })?;
    let mesh = reader.mesh().await?;
    let policies = reader.network_policies().await?;
    let server = reader.server().await?;
    let explained = explain(&mesh, &pod, &policies, &server);
    Ok((explained, reader.gaps))
}

/// The ports of the Services and ServiceImports in a scope.
#[derive(Default)]
struct ServicePorts {
    services: BTreeMap<ServiceKey, Vec<ServicePort>>,
    imports: BTreeMap<ServiceKey, Vec<ServicePort>>,
}

impl ServicePorts {
    fn of(&self, service: &ServiceKey) -> KnownPorts<'_> {
        KnownPorts {
            service: self.services.get(service).map_or(&[], Vec::as_slice),
            import: self.imports.get(service).map_or(&[], Vec::as_slice),
        }
    }
}

/// Reads what the caller is allowed to read.
struct Reader<'a> {
    cluster: &'a Cluster,
    scope: &'a Scope,
    gaps: Vec<String>,
}

impl Reader<'_> {
    async fn mesh(&mut self) -> Result<Mesh, Error> {
        let istio_kinds = self.istio_kinds().await?;
        Ok(Mesh {
            system_namespace: self.scope.system_namespace.clone(),
            installation: self.installation().await?,
            namespaces: self.namespaces().await?.into_iter().collect(),
            modes: match istio_kinds {
                Some(istio_kinds) => self.modes(istio_kinds).await?,
                None => None,
            },
            istio_kinds,
        })
    }

    /// The pods that have a sidecar, or a label about one.
    async fn pods(&self, mesh: &Mesh) -> Result<Vec<PodFacts>, Error> {
        let is_relevant = |pod: &PodFacts| {
            pod.sidecar.is_some()
                || pod.node_mode.status.is_some()
                || pod.labels.contains_key(MESH_LABEL)
                || mesh.namespaces.contains_key(&pod.namespace)
        };
        let read = |pod: Pod| {
            let facts = PodFacts::read(&pod).filter(|_| !is_ending(&pod))?;
            is_relevant(&facts).then_some(facts)
        };
        let pods = list::all(&self.api::<Pod>(), ListParams::default(), read).await;
        pods.map_err(|error| self.failed("list the pods", &error))
    }

    async fn listed(mut self, mesh: Mesh, pods: &[PodFacts]) -> Result<PodListing, Error> {
        let refused = self.refused(&mesh).await?;
        Ok(PodListing {
            pods: mesh.list(pods, &refused),
            installation: mesh.installation,
            gaps: self.gaps,
        })
    }

    async fn service_ports(&self) -> Result<ServicePorts, kube::Error> {
        let of_service = |service: Service| {
            let service = observe::service(&service).ok()?;
            Some((service.key, service.ports))
        };
        let services = list::all(&self.api(), ListParams::default(), of_service).await?;

        let of_import = |import: ServiceImport| {
            let key = observe::key("ServiceImport", &import.metadata).ok()?;
            Some((key, observe::ports(&json!(import.spec))))
        };
        let imports = match list::all(&self.api(), ListParams::default(), of_import).await {
            Err(error) if is_absent(&error) => Vec::new(),
            imports => imports?,
        };

        Ok(ServicePorts {
            services: services.into_iter().collect(),
            imports: imports.into_iter().collect(),
        })
    }

    async fn omitted_ports(&self) -> Result<BTreeMap<ServiceKey, Ports>, kube::Error> {
        let headless = |service: Service| {
            let spec = service
                .spec
                .filter(|spec| spec.cluster_ip.as_deref() == Some("None"))?;
            Some((observe::key("Service", &service.metadata).ok()?, spec))
        };
        let services = BTreeMap::from_iter(list::all(&self.api(), ListParams::default(), headless).await?);
        if services.is_empty() {
            return Ok(BTreeMap::new());
        }

        let with_service = |export: ServiceExport| {
            let (export, _) = observe::export(&export).ok()?;
            Some((services.get(&export.key)?, export))
        };
        let exports = match list::all(&self.api(), ListParams::default(), with_service).await {
            Err(error) if is_absent(&error) => Vec::new(),
            exports => exports?,
        };

        let mut omitted = BTreeMap::new();
        for neighbours in exports.chunk_by(|(_, a), (_, b)| a.key.namespace == b.key.namespace) {
            let api = Api::<Pod>::namespaced(self.cluster.client(), neighbours[0].1.key.namespace.as_str());
            let pods = list::all(&api, ListParams::default(), Some).await?;

            for (service, export) in neighbours {
                let ports: Ports = pods
                    .iter()
                    .flat_map(|pod| omitted_ports(service, &export.annotations, pod))
                    .collect();
                omitted.extend((!ports.is_empty()).then(|| (export.key.clone(), ports)));
            }
        }
        Ok(omitted)
    }

    async fn network_policies(&mut self) -> Result<Vec<NetworkPolicy>, Error> {
        let policies = list::all(&self.api::<NetworkPolicy>(), ListParams::default(), Some).await;
        let policies = self.allowed(
            policies,
            "list the NetworkPolicies",
            "NetworkPolicies are not considered",
        )?;
        Ok(policies.unwrap_or_default())
    }

    async fn installation(&mut self) -> Result<Installation, Error> {
        let namespace = self.scope.system_namespace.as_str();
        let deployment = Api::<Deployment>::namespaced(self.cluster.client(), namespace)
            .get_opt(NAME)
            .await;
        let what = format!("read the Deployment {namespace}/{NAME}");
        let Some(deployment) =
            self.allowed(deployment, &what, "sidecars of other versions are not marked")?
        else {
            return Ok(Installation::Unknown);
        };
        let version = deployment.and_then(|deployment| {
            let spec = deployment.spec?.template.spec?;
            let has_mesh = spec.containers.iter().any(|container| container.name == "mesh");
            let labels = deployment.metadata.labels?;
            labels
                .get("app.kubernetes.io/version")
                .filter(|_| has_mesh)
                .cloned()
        });
        Ok(version.map_or(Installation::Absent, Installation::Version))
    }

    /// Whether the installation has Istio's kinds. None if the caller may not read it.
    async fn istio_kinds(&mut self) -> Result<Option<bool>, Error> {
        let namespace = self.scope.system_namespace.as_str();
        let api = Api::<ConfigMap>::namespaced(self.cluster.client(), namespace);
        let config = self.allowed(
            api.get_opt(NAME).await,
            &format!("read the ConfigMap {namespace}/{NAME}"),
            &format!("{MODES_UNKNOWN}, and so is the effect of Istio's labels"),
        )?;
        Ok(config.map(|config| config.is_some_and(sets_istio_kinds)))
    }

    /// The namespaces with a label that requests sidecars.
    async fn namespaces(&self) -> Result<Vec<(Namespace, NamespaceLabel)>, Error> {
        let api = Api::<NamespaceObject>::all(self.cluster.client());
        let labelled = |namespace: NamespaceObject| {
            let label = NamespaceLabel::of(&namespace.metadata.labels?)?;
            Some((Namespace::parse(&namespace.metadata.name?).ok()?, label))
        };
        let Some(only) = &self.scope.namespace else {
            let found = list::all(&api, ListParams::default(), labelled).await;
            return found.map_err(|error| self.failed("list the namespaces", &error));
        };
        let found = api.get(only.as_str()).await;
        let found = found.map_err(|error| self.failed(&format!("read the namespace {only}"), &error))?;
        Ok(labelled(found).into_iter().collect())
    }

    async fn modes(&mut self, istio_kinds: bool) -> Result<Option<Modes>, Error> {
        let mut kinds = vec![Kind::AccessPolicy];
        // Policies of these namespaces are for the whole mesh.
        let mut namespaces = BTreeSet::from([DEFAULT_NAMESPACE]);
        if istio_kinds {
            kinds.push(Kind::PeerAuthentication);
            namespaces.insert(istio::ROOT_NAMESPACE);
        }
        let Some(policies) = self.policies(&kinds, namespaces, MODES_UNKNOWN).await? else {
            return Ok(None);
        };
        let slices = self.slices(MODES_UNKNOWN).await?;
        Ok(slices.map(|slices| Modes::new(&policies, slices, self.scope.system_namespace.clone())))
    }

    /// The policies of the scope and of `namespaces`. None if the caller may not read them, which has `consequence`.
    async fn policies(
        &mut self,
        kinds: &[Kind],
        namespaces: BTreeSet<&str>,
        consequence: &str,
    ) -> Result<Option<Vec<Object>>, Error> {
        // An invalid policy counts as sidecars get it.
        let read = |kind: Kind, policy: DynamicObject| Some(observe::policy(kind, &policy).ok()?.object);
        self.objects(kinds, namespaces, consequence, read).await
    }

    /// What `read` returns for each of these policies.
    async fn objects<T>(
        &mut self,
        kinds: &[Kind],
        namespaces: BTreeSet<&str>,
        consequence: &str,
        read: impl Fn(Kind, DynamicObject) -> Option<T>,
    ) -> Result<Option<Vec<T>>, Error> {
        let scope = self.scope;
        let mut namespaces = namespaces;
        namespaces.extend(scope.namespace.as_ref().map(Namespace::as_str));
        let client = self.cluster.client();
        let apis = |kind: Kind| -> Vec<Api<DynamicObject>> {
            let of = |namespace: &&str| Api::namespaced_with(client.clone(), namespace, &resource(kind));
            match scope.namespace {
                None => vec![Api::all_with(client.clone(), &resource(kind))],
                Some(_) => namespaces.iter().map(of).collect(),
            }
        };
        let mut policies = Vec::new();
        for &kind in kinds {
            for api in apis(kind) {
                let found = match list::all(&api, ListParams::default(), |policy| read(kind, policy)).await {
                    Err(error) if is_absent(&error) => Ok(Vec::new()),
                    found => found,
                };
                let doing = format!("list the objects of the kind {}", kind.as_str());
                let Some(found) = self.allowed(found, &doing, consequence)? else {
                    return Ok(None);
                };
                policies.extend(found);
            }
        }
        Ok(Some(policies))
    }

    async fn slices(&mut self, consequence: &str) -> Result<Option<Vec<(ServiceKey, Slice)>>, Error> {
        let read = |slice: EndpointSlice| {
            let found = observe::slice(&slice).ok()??;
            Some((found.service, found.slice))
        };
        let slices = list::all(&self.api::<EndpointSlice>(), ListParams::default(), read).await;
        self.allowed(slices, "list the EndpointSlices", consequence)
    }

    /// The objects whose pods are refused now.
    async fn refused(&mut self, mesh: &Mesh) -> Result<Vec<Refused>, Error> {
        let by_reason = ListParams::default().fields(&format!("reason={EVENT_REASON}"));
        let events = list::all(&self.api::<Event>(), by_reason, Some).await;
        let events = self.allowed(events, "list the events", "refused pods are not listed")?;
        let client = self.cluster.client();
        let refused = stream::iter(refusals(&events.unwrap_or_default())).map(|refused| {
            let client = client.clone();
            async move {
                let kind = kind_of(&refused);
                let api = Api::<DynamicObject>::namespaced_with(client, refused.namespace.as_str(), &kind);
                let applies = match api.get_opt(&refused.name).await {
                    Ok(owner) => owner.is_some_and(|owner| {
                        serde_json::to_value(owner).is_ok_and(|owner| refused.applies(mesh, Some(&owner)))
                    }),
                    // The event is the last that is known.
                    Err(_) => refused.applies(mesh, None),
                };
                applies.then_some(refused)
            }
        });
        let refused: Vec<Option<Refused>> = refused.buffered(PARALLEL_REQUESTS).collect().await;
        Ok(refused.into_iter().flatten().collect())
    }

    /// The pods that serve sidecars. What the caller may not read is as the installation creates it.
    async fn server(&mut self) -> Result<MeshServer, Error> {
        let namespace = self.scope.system_namespace.as_str();
        let client = self.cluster.client();
        let own_labels = selector();
        let selector: Vec<String> = own_labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let selected = ListParams::default().labels(&selector.join(","));
        let pods = list::all(
            &Api::<Pod>::namespaced(client.clone(), namespace),
            selected,
            |pod| PodFacts::read(&pod),
        )
        .await;
        let pods = unless_forbidden(pods).map_err(|error| self.failed("list Tombolo's pods", &error))?;
        let found = unless_forbidden(Api::<NamespaceObject>::all(client).get_opt(namespace).await);
        let found = found.map_err(|error| self.failed(&format!("read the namespace {namespace}"), &error))?;
        let by_name = || BTreeMap::from([("kubernetes.io/metadata.name".to_owned(), namespace.to_owned())]);
        let pods = pods.unwrap_or_default();
        Ok(MeshServer {
            namespace_labels: found
                .flatten()
                .and_then(|found| found.metadata.labels)
                .unwrap_or_else(by_name),
            pod_labels: pods.first().map_or(own_labels, |pod| pod.labels.clone()),
            ips: pods.into_iter().flat_map(|pod| pod.ips).collect(),
        })
    }

    /// All objects of a kind in the scope.
    fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        match &self.scope.namespace {
            Some(namespace) => Api::namespaced(self.cluster.client(), namespace.as_str()),
            None => Api::all(self.cluster.client()),
        }
    }

    /// The answer, or None if the caller is not allowed to ask. `consequence` says what is missing then.
    fn allowed<T>(
        &mut self,
        answer: Result<T, kube::Error>,
        doing: &str,
        consequence: &str,
    ) -> Result<Option<T>, Error> {
        match answer {
            Err(error) if is_forbidden(&error) => {
                self.gaps.push(format!("{consequence}: {}", reason(&error)));
                Ok(None)
            }
            Err(error) => Err(self.failed(doing, &error)),
            Ok(answer) => Ok(Some(answer)),
        }
    }

    fn failed(&self, doing: &str, error: &kube::Error) -> Error {
        let hint = if is_forbidden(error) && self.scope.namespace.is_none() {
            ". With `--namespace NAME`, permissions in that namespace are enough"
        } else {
            ""
        };
        Error::Api {
            doing: doing.to_owned(),
            reason: format!("{}{hint}", reason(error)),
        }
    }
}

fn name_of(kind: Kind, policy: &DynamicObject) -> Option<ObjectName> {
    Some(ObjectName {
        kind,
        namespace: Namespace::parse(policy.metadata.namespace.as_deref()?).ok()?,
        name: policy.metadata.name.as_deref()?.into(),
    })
}

fn kind_of(refused: &Refused) -> ApiResource {
    let (group, version) = refused
        .api_version
        .split_once('/')
        .unwrap_or(("", &refused.api_version));
    ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version: refused.api_version.clone(),
        kind: refused.kind.clone(),
        plural: format!("{}s", refused.kind.to_lowercase()),
    }
}

fn is_forbidden(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403)
}

fn unless_forbidden<T>(answer: Result<T, kube::Error>) -> Result<Option<T>, kube::Error> {
    match answer {
        Err(error) if is_forbidden(&error) => Ok(None),
        answer => answer.map(Some),
    }
}
