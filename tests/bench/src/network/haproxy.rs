//! A pair of HAProxy with mTLS, on the link of the lab.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result};
use tokio::process::{Child, Command};
use tombolo_lab::command;
use tombolo_lab::layout::put;
use tombolo_lab::pair::{CALLER, PORT, SERVER};
use tombolo_lab::wide_area::Node;

/// Where clients connect.
pub(super) const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 9001);

const DEFAULTS: &str = "defaults\n mode tcp\n timeout connect 10s\n timeout client 5m\n timeout server 5m";

/// Starts both, with their files in `folder`. They are killed when they are dropped.
pub(super) fn start(folder: &Path) -> Result<[Child; 2]> {
    let [key, certificate] =
        ["haproxy.pem.key", "haproxy.pem"].map(|name| folder.join(name).display().to_string());
    let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab";
    let arguments = Vec::from_iter(options.split(' ').chain(["-keyout", &key, "-out", &certificate]));
    command::run("openssl", &arguments)?;

    let tls = format!("ssl crt {certificate} ca-file {certificate} verify required ssl-min-ver TLSv1.3");
    let far = format!("{} {tls}", SERVER.at(ADDRESS.port()));
    Ok([
        spawn(folder, SERVER, &far, &SERVER.at(PORT).to_string())?,
        spawn(folder, CALLER, &ADDRESS.to_string(), &far)?,
    ])
}

fn spawn(folder: &Path, node: Node, bind: &str, server: &str) -> Result<Child> {
    let config = folder.join(format!("{}.cfg", node.name));
    put(
        &config,
        &format!("{DEFAULTS}\nlisten calls\n bind {bind}\n server next {server}\n"),
    )?;

    Command::new("ip")
        .args(["netns", "exec", node.name, "haproxy", "-q", "-db", "-f"])
        .arg(config)
        .kill_on_drop(true)
        .spawn()
        .context("cannot start haproxy")
}
