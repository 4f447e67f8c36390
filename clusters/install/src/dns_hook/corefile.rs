//! Adds, replaces and removes Tombolo's server block in a Corefile. The rest of the file is not changed.

use super::{DOMAIN, HookError, Servers};

/// The line before the block.
pub const BLOCK_BEGIN: &str = "# BEGIN tombolo: written by `tombolo join`, taken out by `tombolo leave`";
/// The line after the block.
pub const BLOCK_END: &str = "# END tombolo";

/// The server block. It has no `cache`, because CoreDNS caches for at least 5 s, which is longer than a
/// failover.
pub(super) fn block(dns: Servers, bind: Option<&str>) -> String {
    let bind = bind.map(|line| format!("    {line}\n")).unwrap_or_default();
    let Servers { ready, fallback, .. } = dns;
    let forward = match fallback {
        Some(fallback) => format!("{ready} {fallback} {{\n        policy sequential\n    }}"),
        None => ready.to_string(),
    };
    format!("{BLOCK_BEGIN}\n{DOMAIN}:53 {{\n    errors\n{bind}    forward . {forward}\n}}\n{BLOCK_END}\n")
}

/// `text` with one block: it replaces an existing one, or is appended.
pub(super) fn with_block(place: &'static str, text: &str, block: &str) -> Result<String, HookError> {
    let (before, after) = split_at_block(place, text)?;
    check_domain_is_free(place, &before)?;
    check_domain_is_free(place, &after)?;
    let gap = if before.is_empty() || before.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    Ok(format!("{before}{gap}{block}{after}"))
}

/// `text` without the block.
pub(super) fn without_block(place: &'static str, text: &str) -> Result<String, HookError> {
    let (before, after) = split_at_block(place, text)?;
    Ok(before + &after)
}

/// The `bind` line of the first server block. The node-local cache needs it in every block.
pub(super) fn bind_of(text: &str) -> Option<&str> {
    text.lines().map(str::trim).find(|line| line.starts_with("bind "))
}

/// Whether the Corefile imports the server blocks of the ConfigMap `coredns-custom`.
pub(super) fn imports_custom_servers(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.any(|line| line.starts_with("import ") && line.ends_with("custom/*.server"))
}

/// The text before and after the block. Without a block, everything is in the first part.
fn split_at_block(place: &'static str, text: &str) -> Result<(String, String), HookError> {
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let is_line = |mark: &str| {
        let mark = mark.to_owned();
        move |line: &&str| line.trim() == mark
    };
    // The text after the prefix may differ between versions.
    let begin = lines
        .iter()
        .position(|line| line.trim().starts_with("# BEGIN tombolo"));
    let end = lines.iter().position(is_line(BLOCK_END));
    match (begin, end) {
        (None, None) => Ok((text.to_owned(), String::new())),
        (Some(begin), Some(end)) if begin < end => Ok((lines[..begin].concat(), lines[end + 1..].concat())),
        _ => Err(HookError::Unreadable {
            place,
            reason: format!(
                "the lines '# BEGIN tombolo' and '{BLOCK_END}' are incomplete or in the wrong order"
            ),
        }),
    }
}

/// Fails if another server block or plugin is configured for the domain.
pub(super) fn check_domain_is_free(place: &'static str, text: &str) -> Result<(), HookError> {
    let mut depth = 0_usize;
    for line in text.lines() {
        let line = line.split('#').next().unwrap_or_default().trim();
        let mut words = line
            .split([' ', '\t', ','])
            .filter(|word| !word.is_empty() && *word != "{");
        let in_use = if depth == 0 {
            words.any(|word| zone(word) == DOMAIN)
        } else {
            words.next() == Some("multicluster") && words.any(|word| zone(word) == DOMAIN)
        };
        if in_use {
            return Err(HookError::DomainInUse {
                place,
                found: line.to_owned(),
            });
        }
        // Braces inside a word belong to templates or variables ({$NAME}).
        let braces = line.split_whitespace();
        for word in braces {
            match word {
                "{" => depth += 1,
                "}" => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
    }
    Ok(())
}

/// The zone in the address of a server block, without scheme, port and trailing dot.
fn zone(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    let address = address.split_once(':').map_or(address, |(zone, _)| zone);
    address.trim_end_matches('.')
}
