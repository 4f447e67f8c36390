//! The demo clusters, built into the program for starts outside the repository.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::layout::Layout;

/// Where `up` looks for clusters without `--clusters`.
const LOCAL_CLUSTERS: &str = "clusters/local";

/// The ports of the demo's services.
const PORTS: [u16; 5] = [8080, 8081, 8082, 8083, 18081];

macro_rules! files {
    ($($name:literal,)*) => {
        [$(($name, include_str!(concat!("../../../clusters/local/", $name))),)*]
    };
}

/// The files of `clusters/local`.
const FILES: [(&str, &str); 17] = files![
    "aks-westeurope/cluster.toml",
    "aks-westeurope/manifests/canary.yaml",
    "aks-westeurope/manifests/checkout.yaml",
    "aks-westeurope/manifests/gateway.yaml",
    "aks-westeurope/manifests/internal.yaml",
    "aks-westeurope/manifests/ledger.yaml",
    "eks-us-east-1/cluster.toml",
    "eks-us-east-1/manifests/access.yaml",
    "eks-us-east-1/manifests/checkout.yaml",
    "eks-us-east-1/manifests/gateway.yaml",
    "eks-us-east-1/manifests/invoices.yaml",
    "eks-us-east-1/manifests/limits.yaml",
    "gke-us-central1/cluster.toml",
    "gke-us-central1/manifests/checkout.yaml",
    "gke-us-central1/manifests/gateway.yaml",
    "gke-us-central1/manifests/ledger.yaml",
    "gke-us-central1/manifests/telemetry.yaml",
];

/// The folder with the clusters to start: `chosen`, or else `clusters/local` below `here`, or else the demo in the data directory.
/// The demo is written once, so that its manifests can be edited.
pub(crate) fn clusters(chosen: Option<&Path>, here: &Path, layout: &Layout) -> Result<PathBuf> {
    if let Some(chosen) = chosen {
        return Ok(chosen.to_owned());
    }
    let local = here.join(LOCAL_CLUSTERS);
    if local.is_dir() {
        return Ok(local);
    }
    let demo = layout.demo();
    if !demo.is_dir() {
        write(&demo).with_context(|| {
            format!(
                "cannot write the demo clusters to {}; choose another --data-dir, or your own clusters with --clusters",
                demo.display()
            )
        })?;
    }
    Ok(demo)
}

/// Each port of the demo that another program has taken on all addresses, with a free one for it.
pub(crate) fn replacements_of_ports() -> Vec<(u16, u16)> {
    // No cluster has this address, so only such a program is in the way. Another demo is not.
    let is_free = |port: &u16| {
        let bound = TcpListener::bind((Ipv4Addr::new(127, 10, 255, 254), *port));
        !bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };
    let replace = |port| {
        Some((
            port,
            [20_000, 21_000, 22_000]
                .map(|step| port + step)
                .into_iter()
                .find(is_free)?,
        ))
    };

    PORTS
        .into_iter()
        .filter(|port| !is_free(port))
        .filter_map(replace)
        .collect()
}

/// Copies the clusters in `from` to `to`, with other ports.
pub(crate) fn copy_with_ports(from: &Path, to: &Path, ports: &[(u16, u16)]) -> io::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir_all(to)?;

    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        let is_text = ["toml", "yaml", "yml", "json"]
            .map(OsStr::new)
            .map(Some)
            .contains(&source.extension());

        // `data` is a cluster's own state, after a start by hand.
        if source.is_dir() && !source.ends_with("data") {
            copy_with_ports(&source, &target, ports)?;
        } else if is_text {
            fs::write(target, with_ports(&fs::read_to_string(source)?, ports))?;
        }
    }
    Ok(())
}

fn with_ports(text: &str, ports: &[(u16, u16)]) -> String {
    // Without root, the edge serves the port 80 of a Gateway at 8080.
    let of_gateway = ports
        .iter()
        .find(|(old, _)| *old == 8080)
        .map_or(80, |(_, new)| *new);
    let text = text.replace("port: 80\n", &format!("port: {of_gateway}\n"));

    let replace = |piece: &str| {
        let number = piece.trim_end_matches(|letter: char| !letter.is_ascii_digit());
        let new = ports.iter().find(|(old, _)| number.parse() == Ok(*old));
        new.map_or_else(
            || piece.to_owned(),
            |(_, new)| piece.replacen(number, &new.to_string(), 1),
        )
    };
    text.split_inclusive(|letter: char| !letter.is_ascii_digit())
        .map(replace)
        .collect()
}

/// Writes the demo. After an interruption, the next start writes it again.
fn write(folder: &Path) -> Result<()> {
    let unfinished = folder.with_extension("new");
    for (name, content) in FILES {
        let file = unfinished.join(name);
        fs::create_dir_all(file.parent().unwrap_or(&unfinished))?;
        fs::write(&file, content)?;
    }
    fs::rename(&unfinished, folder)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::Site;

    #[test]
    fn demo_is_used_only_without_other_clusters() {
        let folder = tempfile::tempdir().expect("a folder");
        let here = folder.path();
        let layout = Layout::new(&folder.path().join("data"));
        let clusters = |chosen: Option<&Path>| clusters(chosen, here, &layout).expect("clusters");
        assert_eq!(clusters(Some(Path::new("mine"))), Path::new("mine"));
        assert!(!layout.demo().exists());
        let demo = clusters(None);
        assert_eq!(demo, layout.demo());
        let sites = Site::load_all(&demo, &layout.cluster_root()).expect("valid clusters");
        assert_eq!(sites.len(), 3);
        let edited = demo.join(FILES[0].0);
        fs::write(&edited, "# edited\n").expect("written");
        clusters(None);
        assert_eq!(fs::read_to_string(&edited).expect("read"), "# edited\n");
        fs::create_dir_all(here.join(LOCAL_CLUSTERS)).expect("a folder");
        assert_eq!(clusters(None), here.join(LOCAL_CLUSTERS));
    }

    #[test]
    fn only_whole_numbers_are_replaced() {
        let text = "listen = \"127.12.1.3:8081\"\ntarget = \"127.12.1.3:18081\"\nports: [8080,8081] # ü 8081";
        let expected =
            "listen = \"127.12.1.3:28081\"\ntarget = \"127.12.1.3:18081\"\nports: [8080,28081] # ü 28081";

        assert_eq!(with_ports(text, &[(8081, 28081)]), expected);
        assert_eq!(
            with_ports("port: 80\n127.11.80.0", &[(8080, 28080)]),
            "port: 28080\n127.11.80.0"
        );
    }

    #[test]
    fn demo_has_every_file_of_the_repository() {
        let local = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clusters/local");
        let mut found = Vec::new();
        let mut folders = vec![local.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).expect("readable") {
                let path = entry.expect("readable").path();
                // A cluster's own data, after a start by hand.
                if path.is_dir() && !path.ends_with("data") {
                    folders.push(path);
                } else if path.is_file() {
                    let name = path.strip_prefix(&local).expect("inside");
                    found.push(name.to_str().expect("UTF-8").to_owned());
                }
            }
        }
        found.sort();
        assert_eq!(found, FILES.map(|(name, _)| name));
    }
}
