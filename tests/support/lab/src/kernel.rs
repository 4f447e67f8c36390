//! Makes this machine's kernel look like that of a user's node. `preload.c` does it inside each process.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

/// Linux got this setting together with `TCP_RTO_MAX_MS`.
const RTO_MAX: &str = "/proc/sys/net/ipv4/tcp_rto_max_ms";

/// What the kernel offers to the processes of a clusterset. TCP always begins with CUBIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kernel {
    /// Whether a process can set `TCP_RTO_MAX_MS` and choose BBR.
    pub is_recent: bool,
    /// Whether transparent huge pages are `always` on.
    pub has_huge_pages: bool,
}

impl Kernel {
    /// Linux 5.15 to 6.12, as AKS and Debian configure it.
    pub const COMMON: Self = Self {
        is_recent: false,
        has_huge_pages: true,
    };

    /// Fails if this machine cannot imitate the kernel.
    pub(crate) fn probe(self) -> Result<()> {
        ensure!(
            !self.is_recent || Path::new(RTO_MAX).exists(),
            "this test needs TCP_RTO_MAX_MS, which Linux has since 6.15"
        );
        ensure!(
            !self.has_huge_pages
                || fs::read_to_string(HUGE_PAGES).is_ok_and(|modes| !modes.contains("[never]")),
            "this test needs transparent huge pages; write `madvise` to {HUGE_PAGES}"
        );
        Ok(())
    }

    /// The variables that `preload.c` looks for.
    pub(crate) fn variables(self) -> impl Iterator<Item = &'static str> {
        let old = (!self.is_recent).then_some("LAB_OLD_KERNEL");
        old.into_iter()
            .chain(self.has_huge_pages.then_some("LAB_HUGE_PAGES"))
    }
}
