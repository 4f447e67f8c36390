//! Makes this machine's kernel look like that of a user's node. `preload.c` does it inside each process.

use std::fs;

use anyhow::{Result, ensure};

const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

const CONGESTION_CONTROLS: &str = "/proc/sys/net/ipv4/tcp_available_congestion_control";

/// What the kernel offers to the processes of a clusterset. TCP always begins with CUBIC, and has no `TCP_RTO_MAX_MS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kernel {
    /// Whether a process can choose BBR.
    pub has_bbr: bool,
    /// Whether transparent huge pages are `always` on.
    pub has_huge_pages: bool,
}

impl Kernel {
    /// Linux 5.15 to 6.12, as AKS and Debian configure it.
    pub const COMMON: Self = Self {
        has_bbr: false,
        has_huge_pages: true,
    };

    /// Fails if this machine cannot imitate the kernel.
    pub(crate) fn probe(self) -> Result<()> {
        ensure!(
            !self.has_bbr || fs::read_to_string(CONGESTION_CONTROLS).is_ok_and(|names| names.contains("bbr")),
            "this test needs BBR; run `modprobe tcp_bbr`"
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
        let no_bbr = (!self.has_bbr).then_some("LAB_NO_BBR");
        let huge_pages = self.has_huge_pages.then_some("LAB_HUGE_PAGES");

        no_bbr.into_iter().chain(huge_pages)
    }
}
