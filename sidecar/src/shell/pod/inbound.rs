//! Incoming connections of the pod.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::mesh::PROBES_VARIABLE;
use tombolo_daemon::Seams;
use tombolo_daemon::seam::net::Stream;
use tombolo_proxy::inbound::{Application, Inbound, Probe};
use tombolo_proxy::outbound::Outbound;
use tombolo_proxy::upstream::DialSource;
use tombolo_sidecar_core::pod::PodConfig;
use tombolo_wire::local::SnapshotFeed;

use crate::shell::capture::ends;

/// Ports of the pod that callers have used. Only ports with a listening socket are redirected, so there are few.
const APPLICATIONS_MAX: usize = 1_024;

/// The applications of the pod, by the address that callers use.
#[derive(Debug)]
pub(super) struct Applications {
    probes: Vec<Probe>,
    /// For each address of the pod, where the connections to it come from.
    sources: Vec<(IpAddr, DialSource)>,
    proxy: Arc<Outbound>,
    snapshots: SnapshotFeed,
    known: Mutex<HashMap<SocketAddr, Arc<Inbound>>>,
}

impl Applications {
    pub(super) async fn new(
        config: &PodConfig,
        proxy: Arc<Outbound>,
        snapshots: SnapshotFeed,
        seams: &Seams,
    ) -> Self {
        let probes = std::env::var(PROBES_VARIABLE).unwrap_or_default();

        let mut sources = Vec::new();
        for own in &config.ips {
            sources.push((*own, DialSource::of_pod(&*seams.network, *own).await));
        }

        Self {
            sources,
            probes: probes.lines().filter_map(Probe::parse).collect(),
            proxy,
            snapshots,
            known: Mutex::default(),
        }
    }

    /// The application that `client` has called.
    ///
    /// # Errors
    /// The reason to reset the connection.
    pub(super) fn called(&self, stream: &Stream, client: SocketAddr) -> Result<Arc<Inbound>, String> {
        let ends =
            ends(stream, client).map_err(|error| format!("cannot read the original destination: {error}"))?;
        if ends.original == ends.local {
            return Err("the connection was not redirected, but opened to the sidecar's own port".to_owned());
        }
        self.snapshots.current().ok_or("there is no snapshot yet")?;
        Ok(self.at(ends.original))
    }

    /// The application at this address.
    pub(super) fn at(&self, called: SocketAddr) -> Arc<Inbound> {
        let mut known = self.known.lock();
        if known.len() >= APPLICATIONS_MAX && !known.contains_key(&called) {
            known.clear();
        }
        let new = || {
            let probes = self.probes.iter().filter(|probe| probe.port() == called.port());
            let application = Application {
                listen: called,
                address: called,
                is_strict: false,
                source: self.source(called),
                probes: probes.cloned().collect(),
            };
            Inbound::new(Arc::clone(&self.proxy), application)
        };
        Arc::clone(known.entry(called).or_insert_with(new))
    }

    /// A further interface can have an address of a family that Kubernetes does not list for the pod.
    fn source(&self, called: SocketAddr) -> DialSource {
        let of_family = self
            .sources
            .iter()
            .find(|(own, _)| own.is_ipv4() == called.is_ipv4());
        of_family
            .or(self.sources.first())
            .map_or(DialSource::Host, |(_, source)| *source)
    }
}
