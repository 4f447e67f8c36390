//! The commands that `up` suggests when everything is ready.

use std::cmp::Reverse;
use std::path::Path;

use tombolo_clusterset::{ClusterId, ServiceKey};

use crate::args::GlobalOptions;
use crate::operator::local::ObservedCluster;
use crate::site::Site;

/// The data directory that commands use without `--data-dir`.
const DEFAULT_DATA_DIR: &str = ".tombolo";

pub(super) fn text(target: &GlobalOptions, sites: &[Site], observed: &[ObservedCluster]) -> String {
    let data_dir = if target.data_dir == Path::new(DEFAULT_DATA_DIR) {
        String::new()
    } else {
        format!(" --data-dir {}", target.data_dir.display())
    };
    let Some((site, observed)) = sites.first().zip(observed.first()) else {
        return String::new();
    };
    let Some((service, exporter)) = example(observed) else {
        return String::new();
    };

    let dns = site.dns.listen;
    let name = format!("{}.{}.svc.clusterset.local", service.name, service.namespace);
    let lines = [
        format!("dig @{} -p {} {name}", dns.ip(), dns.port()),
        format!("tombolo explain {service} --from {}{data_dir}", observed.cluster),
        format!("tombolo drill run --kind service-down --target {exporter} --service {service}{data_dir}"),
    ];

    let unset_hint = if target.is_remote() {
        "\n  unset TOMBOLO_BROKER TOMBOLO_IDENTITY          # they select another clusterset"
    } else {
        ""
    };
    format!("\nTry:{unset_hint}\n  {}\n", lines.join("\n  "))
}

/// The import of a cluster that has the most exporters, and one of them. It is the cluster itself if possible.
fn example(observed: &ObservedCluster) -> Option<(&ServiceKey, &ClusterId)> {
    let imports = observed.snapshot.imports.values();
    let import = imports.min_by_key(|import| (Reverse(import.clusters.len()), &import.key))?;
    let exporter = import.clusters.keys().min_by_key(|id| **id != observed.cluster)?;

    Some((&import.key, exporter))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::get::fixtures;

    #[test]
    fn the_example_is_a_service_that_exists() {
        let mut west = fixtures::west();
        assert_eq!(example(&west), Some((&fixtures::key(), &west.cluster)));

        std::sync::Arc::make_mut(&mut west.snapshot).imports.clear();
        assert_eq!(example(&west), None);
    }
}
