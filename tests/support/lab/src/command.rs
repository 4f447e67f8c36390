//! Runs local command line tools. None of them waits for the network, so there are no timeouts.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::wide_area::Node;

/// Runs commands with `ip -batch`, in the namespace of `node` or of the bridge.
pub fn ip(node: Option<Node>, lines: &str) -> Result<()> {
    let mut args = vec!["-batch", "-"];
    if let Some(node) = node {
        args = vec!["-n", node.name, "-batch", "-"];
    }
    with_input("ip", &args, lines).map(drop)
}

/// Replaces a table of nftables in one transaction, in the namespace of `node` or of the bridge.
pub fn set_table(node: Option<Node>, name: &str, chains: &str) -> Result<()> {
    let rules = format!("table ip {name}\ndelete table ip {name}\ntable ip {name} {{\n{chains}\n}}\n");

    match node {
        Some(node) => with_input("ip", &["netns", "exec", node.name, "nft", "-f", "-"], &rules).map(drop),
        None => with_input("nft", &["-f", "-"], &rules).map(drop),
    }
}

/// Runs a program and returns its output.
///
/// # Errors
/// The program cannot be started or fails. The error contains its output.
pub fn run(program: &str, args: &[&str]) -> Result<String> {
    with_input(program, args, "")
}

/// Like [`run`], with input.
pub fn with_input(program: &str, args: &[&str], input: &str) -> Result<String> {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start `{program}`; `make tools` installs it"))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin
            .write_all(input.as_bytes())
            .with_context(|| format!("`{program}` does not read its input"))?;
    }
    let output = child
        .wait_with_output()
        .with_context(|| format!("cannot wait for `{program}`"))?;
    if !output.status.success() {
        bail!(
            "`{program} {}` failed ({}): {}{}",
            args.join(" "),
            output.status,
            String::from_utf8_lossy(&output.stderr).trim(),
            if input.is_empty() {
                String::new()
            } else {
                format!("\nits input was:\n{input}")
            }
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
