//! The commands that `up` suggests when everything is ready.

use std::path::Path;

use crate::args::GlobalOptions;
use crate::site::Site;

/// The data directory that commands use without `--data-dir`.
const DEFAULT_DATA_DIR: &str = ".tombolo";

pub(super) fn text(target: &GlobalOptions, sites: &[Site]) -> String {
    let data_dir = match target.data_dir == Path::new(DEFAULT_DATA_DIR) {
        true => String::new(),
        false => format!(" --data-dir {}", target.data_dir.display()),
    };
    let Some(first) = sites.first() else {
        return String::new();
    };
    let dns = first.dns.listen;
    let cluster = &first.site.cluster;
    let lines = [
        format!(
            "dig @{} -p {} checkout.shop.svc.clusterset.local",
            dns.ip(),
            dns.port()
        ),
        format!("tombolo explain shop/checkout --from {cluster}{data_dir}"),
        format!("tombolo drill run --kind service-down --target {cluster} --service shop/checkout{data_dir}"),
    ];

    let unset_hint = match target.is_remote() {
        true => "\n  unset TOMBOLO_BROKER TOMBOLO_IDENTITY          # they select another clusterset",
        false => "",
    };
    format!("\nTry:{unset_hint}\n  {}\n", lines.join("\n  "))
}
