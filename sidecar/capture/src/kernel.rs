//! Sends the rules to the kernel.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto, socket,
};

use crate::Exclusions;
use crate::message::{Chain, Existing, Step, Transaction};
use crate::netlink;
use crate::route;
use crate::rules::{self, Family, Match, Rule};

/// The start of an answer, with the error. The rest repeats the message.
const ANSWER_BYTES: usize = 64;

/// The rules apply. Each field has the kernel's answer if it lacks the feature.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KernelSupport {
    /// The sidecar accepts connections to closed ports too, because the kernel cannot look up sockets.
    pub without_socket_lookup: Option<Errno>,
    /// The application sees a stand-in instead of the caller's address, because the kernel cannot swap addresses.
    pub without_address_swap: Option<Errno>,
    /// The application sees a reset instead of a refusal, because the kernel cannot reject by a set.
    pub without_refusal: Option<Errno>,
}

impl KernelSupport {
    /// What the missing features mean for users.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let lookup = self.without_socket_lookup.map(|reason| {
            format!(
                "the kernel cannot tell open ports from closed ones ({reason}; it needs Linux 5.10 and the module \
                 nft_socket). Connections to closed ports are accepted, and then reset"
            )
        });
        let swap = self.without_address_swap.map(|reason| {
            format!(
                "the kernel cannot swap addresses ({reason}; it needs the modules nft_nat and nft_ct). The application sees \
                 127.0.0.6 or ::6 instead of the caller's address"
            )
        });
        let refusal = self.without_refusal.map(|reason| { format!(
                "the kernel cannot refuse connections ({reason}; it needs Linux 5.4 and the module nft_reject_inet). For clients \
                 that try their next host only after a refusal, set tombolo.io/exclude-outbound-ports"
            ) });
        lookup.into_iter().chain(swap).chain(refusal).collect()
    }
}

/// Why no rule applies.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process may not change firewall rules.
    #[error(
        "the kernel does not permit firewall rules (EPERM); the container needs the capability NET_ADMIN. \
         Namespaces with the pod security level `baseline` or `restricted` forbid it"
    )]
    NotPermitted,
    /// The kernel lacks a feature.
    #[error(
        "the kernel cannot redirect connections with nftables ({0}); the node needs Linux 5.2 or later with the modules \
         nf_tables, nft_chain_nat and nft_redir"
    )]
    Unsupported(Errno),
    /// Any other answer.
    #[error("the kernel rejects the firewall rules ({answer}) at this step: {step}")]
    Rejected {
        /// The kernel's answer.
        answer: Errno,
        /// What it answers.
        step: String,
    },
    /// There is no answer.
    #[error("cannot send firewall rules to the kernel: {0}")]
    Netlink(#[from] io::Error),
}

/// Redirects new TCP connections of this network namespace to the sidecar. Replaces the rules of an earlier call.
///
/// # Errors
/// The kernel refuses. Then the rules from before still apply.
pub fn load(exclusions: &Exclusions) -> Result<KernelSupport, Error> {
    load_table(exclusions, Existing::Replace, Pod::New)
}

/// Like [`load`], but open connections continue as they are.
///
/// # Errors
/// The kernel refuses. Then the rules from before still apply.
pub fn load_for_running_pod(exclusions: &Exclusions) -> Result<KernelSupport, Error> {
    load_table(exclusions, Existing::Replace, Pod::Running)
}

/// Removes all rules. That breaks the connections which they have redirected.
///
/// # Errors
/// The kernel refuses.
pub fn unload() -> Result<(), Error> {
    commit(&Transaction::removal())?.map_err(explain)?;
    Ok(change_route(&route::removal())?)
}

/// Like [`load`], but keeps the rules of an earlier call and then returns None.
///
/// # Errors
/// The kernel refuses.
pub fn load_once(exclusions: &Exclusions) -> Result<Option<KernelSupport>, Error> {
    match load_table(exclusions, Existing::Keep, Pod::New) {
        Err(Error::Rejected {
            answer: Errno::EEXIST,
            ..
        }) => Ok(None),
        loaded => loaded.map(Some),
    }
}

/// Whether a pod can have connections from before its rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pod {
    New,
    Running,
}

fn load_table(exclusions: &Exclusions, existing: Existing, pod: Pod) -> Result<KernelSupport, Error> {
    let mut loaded = KernelSupport::default();
    // Each repetition leaves out one of the optional features.
    while let Err((step, answer)) = send(exclusions, loaded, existing, pod)? {
        let missing = match step {
            _ if !is_unknown(answer) => return Err(explain((step, answer))),
            Step::Rule(Rule::Redirect(Match::Listened, _)) => &mut loaded.without_socket_lookup,
            Step::Rule(Rule::SwapDestination(_) | Rule::SwapSource(_)) => &mut loaded.without_address_swap,
            Step::Set | Step::Rule(Rule::Refuse(..)) => &mut loaded.without_refusal,
            _ => return Err(explain((step, answer))),
        };
        *missing = Some(answer);
    }

    change_route(&route::addition())?;
    Ok(loaded)
}

/// The kernel's answer does not matter. The route may exist already, or the pod may lack IPv6. The sidecar checks what works.
fn change_route(message: &[u8]) -> io::Result<()> {
    let socket = open(SockProtocol::NetlinkRoute)?;
    sendto(
        socket.as_raw_fd(),
        message,
        &NetlinkAddr::new(0, 0),
        MsgFlags::empty(),
    )?;
    Ok(())
}

/// Sends the table, without the features that the kernel lacks. Returns the first step that failed and the kernel's answer.
fn send(
    exclusions: &Exclusions,
    loaded: KernelSupport,
    existing: Existing,
    pod: Pod,
) -> io::Result<Result<(), (Step, Errno)>> {
    let redirected = loaded
        .without_socket_lookup
        .map_or(Match::Listened, |_| Match::Tcp);
    let swapped = (Family::ALL.into_iter()).filter(|_| loaded.without_address_swap.is_none());
    let refusable = loaded.without_refusal.map_or(&Family::ALL[..], |_| &[]);
    let mut chains = vec![
        Chain {
            name: "outgoing",
            hook: libc::NF_INET_LOCAL_OUT,
            is_filter: false,
            rules: (swapped.clone().map(Rule::SwapDestination))
                .chain(rules::outgoing(exclusions, refusable))
                .collect(),
        },
        Chain {
            name: "incoming",
            hook: libc::NF_INET_PRE_ROUTING,
            is_filter: false,
            rules: rules::incoming(exclusions, redirected),
        },
        Chain {
            name: "callers",
            hook: libc::NF_INET_POST_ROUTING,
            is_filter: false,
            rules: swapped.map(Rule::SwapSource).collect(),
        },
    ];
    if pod == Pod::Running {
        let outgoing = spare_open_connections(&mut chains[0], "outgoing-guard");
        let mut incoming = spare_open_connections(&mut chains[1], "incoming-guard");
        incoming.rules.insert(0, Rule::Pass(Match::FromLoopback));
        chains.extend([outgoing, incoming]);
    }

    commit(&Transaction::table(&chains, refusable, existing))
}

/// Lets `chain` redirect only at a SYN, and returns the chain that guards it.
fn spare_open_connections(chain: &mut Chain, name: &'static str) -> Chain {
    chain.rules.insert(0, Rule::Pass(Match::Continued));

    Chain {
        name,
        hook: chain.hook,
        is_filter: true,
        rules: rules::guard(&chain.rules),
    }
}

fn commit(transaction: &Transaction) -> io::Result<Result<(), (Step, Errno)>> {
    let socket = match open(SockProtocol::NetlinkNetFilter) {
        Err(answer) => return Ok(Err((Step::Transaction, answer))),
        Ok(socket) => socket,
    };
    let kernel = NetlinkAddr::new(0, 0);
    sendto(socket.as_raw_fd(), &transaction.bytes, &kernel, MsgFlags::empty())?;
    let failed = first_failure(&socket)?;
    Ok(failed.map_or(Ok(()), |(sequence, answer)| {
        let step = usize::try_from(sequence)
            .ok()
            .and_then(|at| transaction.steps.get(at));
        Err((step.cloned().unwrap_or(Step::Transaction), answer))
    }))
}

fn open(protocol: SockProtocol) -> nix::Result<OwnedFd> {
    socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        protocol,
    )
}

/// The kernel's first error. The kernel handles messages while they are sent, so all answers are there by now.
fn first_failure(socket: &OwnedFd) -> io::Result<Option<(u32, Errno)>> {
    let mut buffer = [0; ANSWER_BYTES];
    loop {
        let length = match recv(socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
            Err(Errno::EAGAIN) => return Ok(None),
            // There are more answers than the queue holds. The first ones are in it.
            Err(Errno::ENOBUFS) => continue,
            length => length?,
        };
        if let Some((sequence, Err(answer))) = netlink::answer(&buffer[..length.min(ANSWER_BYTES)]) {
            return Ok(Some((sequence, answer)));
        }
    }
}

/// Whether the kernel does not know what a message names.
fn is_unknown(answer: Errno) -> bool {
    matches!(
        answer,
        Errno::ENOENT | Errno::EOPNOTSUPP | Errno::EPROTONOSUPPORT | Errno::EAFNOSUPPORT
    )
}

fn explain((step, answer): (Step, Errno)) -> Error {
    match answer {
        Errno::EPERM | Errno::EACCES => Error::NotPermitted,
        answer if is_unknown(answer) => Error::Unsupported(answer),
        answer => Error::Rejected {
            answer,
            step: format!("{step:?}"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_say_what_to_do() {
        for (step, answer, advice) in [
            (Step::Transaction, Errno::EPERM, "NET_ADMIN"),
            (Step::Transaction, Errno::EPROTONOSUPPORT, "nf_tables"),
            (Step::Chain, Errno::ENOENT, "nft_chain_nat"),
            (
                Step::Rule(Rule::Redirect(Match::Tcp, 1)),
                Errno::ENOMEM,
                "Redirect(Tcp, 1)",
            ),
        ] {
            let text = explain((step, answer)).to_string();
            assert!(
                text.contains(advice) && text.contains(&format!("{answer:?}")),
                "{text}"
            );
        }
    }
}
