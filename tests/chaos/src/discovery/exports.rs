//! What the exporter publishes, and what the importer's DNS server answers.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::time::Instant;
use tombolo_lab::layout::Layout;
use tombolo_lab::wait::{Fatal, until};
use tombolo_lab::{Port, Protocol, Service, dns};

use super::{EXPORTER, IMPORTER};

/// An endpoint has about so many bytes between agent and broker.
pub(super) const POD_BYTES: u32 = 55;

/// The address of pod 0.
const FIRST_POD: Ipv4Addr = Ipv4Addr::new(10, 100, 0, 1);

/// The DNS server is not behind a link, but its machine may be busy.
const QUERY_LIMIT: Duration = Duration::from_secs(10);

/// A small service whose only pod is replaced again and again. The pod's number is the version of the service.
#[derive(Debug)]
pub(super) struct Probe<'a> {
    layout: &'a Layout,
    exported: Cell<u32>,
    imported: Cell<Option<u32>>,
}

impl<'a> Probe<'a> {
    pub(super) fn new(layout: &'a Layout) -> Self {
        Self {
            layout,
            exported: Cell::new(0),
            imported: Cell::new(None),
        }
    }

    /// Replaces the pod. Returns how long it took until the importer had the new one. Fails if the import goes backwards.
    pub(super) async fn change(&self, limit: Duration) -> Result<Duration> {
        let version = self.exported.get() + 1;
        let began = Instant::now();
        self.exported.set(version);
        export(self.layout, "probe", ["probe".to_owned()], version..version + 1)?;

        let has_arrived = async || {
            let imported = first_pod("probe").await?;
            let before = self.imported.replace(imported);
            if imported < before {
                return Err(anyhow!("the import went back from {before:?} to {imported:?}").context(Fatal));
            }
            ensure!(imported == Some(version), "the import has {imported:?}");
            Ok(())
        };
        until(&format!("change {version} arrives"), limit, has_arrived).await?;
        Ok(began.elapsed())
    }
}

/// Writes the manifest `file` of the exporter: headless services that all have the same `pods`.
pub(super) fn export(
    layout: &Layout,
    file: &str,
    names: impl IntoIterator<Item = String>,
    pods: std::ops::Range<u32>,
) -> Result<()> {
    let objects = names.into_iter().flat_map(|name| {
        let service = Service {
            pods: pods.clone().map(address_of).collect(),
            is_headless: true,
            is_from_kubernetes: true,
            ..Service::new(&name, Port::new("http", 8080, Protocol::Http), 0)
        };
        service.objects()
    });
    layout.apply(EXPORTER, file, &Vec::from_iter(objects))
}

/// Fails unless the importer knows this pod of the service `name`.
pub(super) async fn check_pod(name: &str, pod: u32) -> Result<()> {
    let host = address_of(pod).to_string().replace('.', "-");
    let found = first_pod(&format!("{host}.{}.{name}", EXPORTER.name)).await?;

    ensure!(found == Some(pod), "pod {pod} of {name} is missing");
    Ok(())
}

fn address_of(pod: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_POD.to_bits() + pod)
}

/// The pod in the first address record of `name`.
async fn first_pod(name: &str) -> Result<Option<u32>> {
    let response = dns::query(IMPORTER, name, QUERY_LIMIT).await.context(Fatal)?;
    let mut addresses = response.addresses().iter();

    Ok(addresses.find_map(|address| address.to_bits().checked_sub(FIRST_POD.to_bits())))
}
