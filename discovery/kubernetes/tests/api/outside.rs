//! A member without Kubernetes: it stands for any other cluster.

use std::path::PathBuf;

use tombolo_clusterset::Endpoint;
use tombolo_daemon::Seams;
use tombolo_discovery::config::{DirectorySection, PlatformSection};
use tombolo_discovery::{Config, JoinArgs, Section, Source};

use tombolo_wire::local::{FileLayout, Interest, SnapshotFeed};

use super::clusterset::{Clusterset, Part, address, free, gateway, site};
use super::objects::key;

/// Where it imports to; nothing listens there but its gateway.
const VIPS: &str = "127.250.0.0/20";

/// A cluster without Kubernetes: it stands for any other member.
pub(crate) struct Outside {
    manifests: PathBuf,
    snapshots: SnapshotFeed,
    _gateway: Part,
    _agent: Part,
}

impl Outside {
    /// Joins as `name` on `network`, and runs agent and gateway.
    pub(crate) fn join(clusterset: &Clusterset, name: &str, network: &str) -> Self {
        let folder = clusterset.folder(name);
        let manifests = folder.join("manifests");
        std::fs::create_dir_all(&manifests).unwrap();
        let ip = address();
        let range = VIPS.parse().unwrap();
        let listen = free(ip);
        let site = site(name, network, &folder.join("data"));
        let config = Config {
            site: site.clone(),
            section: Section {
                platform: PlatformSection::Directory(DirectorySection {
                    manifests: manifests.clone(),
                    vip_range: range,
                    vip_range_v6: None,
                }),
                admin: free(ip),
                brokers: Vec::new(),
                mesh_socket: None,
                leaf_ttl_hours: 12,
            },
            gateways: vec![listen.into()],
            layout: FileLayout::Shared,
            has_health_path: false,
        };
        let args = JoinArgs {
            credential: tombolo_discovery::JoinCredential::Token(clusterset.token(name)),
            brokers: vec![clusterset.broker.into()],
            config: config.clone(),
            replace: false,
        };
        clusterset
            .runtime
            .block_on(tombolo_discovery::join(args, &Seams::host()))
            .unwrap();
        let source = Source::Directory {
            manifests: manifests.clone(),
            ranges: vec![range],
        };
        let agent = Part::start(|seams, shutdown| async move {
            tombolo_discovery::run(config, source, seams, shutdown)
                .await
                .map_err(|error| error.to_string())
        });
        let snapshots = {
            let _inside = clusterset.runtime.enter();
            SnapshotFeed::start(
                &site.agent(&Seams::host()),
                site.cluster.clone(),
                Interest::default(),
                Seams::host(),
            )
        };
        Self {
            manifests,
            snapshots,
            _gateway: gateway(site, listen, false),
            _agent: agent,
        }
    }

    /// Exports `namespace/name` with a TCP port `http`, whose endpoints serve it at 8080.
    pub(crate) fn export(&self, name: &str, port: u16, endpoints: &[&str]) {
        self.offer(name, &format!("ports: [{{name: http, port: {port}}}]"), endpoints);
    }

    /// The same as a headless Service; its endpoints are named `pod-0`, `pod-1` and so on.
    pub(crate) fn export_headless(&self, name: &str, endpoints: &[&str]) {
        let spec = "clusterIP: None, ports: [{name: http, port: 8080}]";
        self.offer(name, spec, endpoints);
    }

    fn offer(&self, name: &str, spec: &str, endpoints: &[&str]) {
        let (namespace, service) = name.split_once('/').unwrap();
        let meta = format!("{{name: {service}, namespace: {namespace}}}");
        let endpoint =
            |(at, address): (usize, &&str)| format!("{{addresses: ['{address}'], hostname: pod-{at}}}");
        let list: Vec<String> = endpoints.iter().enumerate().map(endpoint).collect();
        let text = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {meta}\nspec: {{{spec}}}\n---\n\
             apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\n\
             metadata: {{name: {service}-1, namespace: {namespace}, labels: {{kubernetes.io/service-name: {service}}}}}\n\
             addressType: IPv4\nports: [{{name: http, port: 8080}}]\nendpoints: [{}]\n---\n\
             apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {meta}\n",
            list.join(", ")
        );
        // The agent reads `.yaml` alone, and so never half a file.
        let written = self.file(name).with_extension("part");
        std::fs::write(&written, text).unwrap();
        std::fs::rename(written, self.file(name)).unwrap();
    }

    /// Exports `namespace/name` no more.
    pub(crate) fn unexport(&self, name: &str) {
        std::fs::remove_file(self.file(name)).unwrap();
    }

    /// The endpoints of `cluster` that this one has in its snapshot for `name`, sorted.
    pub(crate) fn sees(&self, name: &str, cluster: &str) -> Vec<String> {
        let endpoints = self.endpoints(name, cluster).into_iter();
        endpoints.map(|endpoint| endpoint.address.to_string()).collect()
    }

    /// The same with everything that is known of them.
    pub(crate) fn endpoints(&self, name: &str, cluster: &str) -> Vec<Endpoint> {
        let snapshot = self.snapshots.current();
        let import = snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.imports.get(&key(name)));
        let imported = import.and_then(|import| import.clusters.get(cluster));
        let slices = imported.into_iter().flat_map(|imported| &imported.slices);
        let mut found: Vec<Endpoint> = slices.flat_map(|slice| slice.endpoints.clone()).collect();
        found.sort_by_key(|endpoint| endpoint.address.to_string());
        found
    }

    fn file(&self, name: &str) -> PathBuf {
        self.manifests.join(format!("{}.yaml", name.replace('/', "-")))
    }
}
