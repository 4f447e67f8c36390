//! Partitions and firewalls as nftables rules.

use std::net::SocketAddr;

use super::Node;

/// Packets that are dropped silently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Everything from one node to another, in this direction only.
    OneWay {
        /// The sender.
        from: Node,
        /// The receiver.
        to: Node,
    },
    /// Everything from and to a node.
    Isolated(Node),
    /// UDP between two nodes, in both directions.
    Udp(Node, Node),
    /// The same for TCP.
    Tcp(Node, Node),
    /// Everything to one TCP port.
    Port(SocketAddr),
}

impl Fault {
    /// Drops everything between `a` and `b`, in both directions.
    #[must_use]
    pub fn cut(a: Node, b: Node) -> [Self; 2] {
        [Self::OneWay { from: a, to: b }, Self::OneWay { from: b, to: a }]
    }

    fn matches(self) -> Vec<String> {
        let pair = |from: Node, to: Node| format!("ip saddr {} ip daddr {}", from.subnet(), to.subnet());
        match self {
            Self::OneWay { from, to } => vec![pair(from, to)],
            Self::Isolated(node) => vec![
                format!("ip saddr {}", node.subnet()),
                format!("ip daddr {}", node.subnet()),
            ],
            Self::Udp(a, b) => [pair(a, b), pair(b, a)]
                .map(|pair| format!("{pair} meta l4proto udp"))
                .to_vec(),
            Self::Tcp(a, b) => [pair(a, b), pair(b, a)]
                .map(|pair| format!("{pair} meta l4proto tcp"))
                .to_vec(),
            Self::Port(to) => vec![format!("ip daddr {} tcp dport {}", to.ip(), to.port())],
        }
    }
}

/// The chain of nftables for `faults`. It drops packets when they leave the relay, so packets in flight are lost too.
pub(super) fn chain(faults: &[Fault]) -> String {
    let packets = faults.iter().flat_map(|fault| fault.matches());
    let rules =
        String::from_iter(packets.map(|packets| format!("iifname \"relay0\" {packets} counter drop\n")));

    format!("chain forward {{\ntype filter hook forward priority 0;\n{rules}}}")
}

#[cfg(test)]
mod tests {
    use super::super::{AKS, GKE};
    use super::*;

    #[test]
    fn each_fault_has_its_rules() {
        let table: [(&[Fault], &[&str]); 5] = [
            (&[], &[]),
            (
                &[Fault::OneWay { from: AKS, to: GKE }],
                &["ip saddr 10.90.1.0/24 ip daddr 10.90.3.0/24"],
            ),
            (
                &Fault::cut(AKS, GKE),
                &[
                    "ip saddr 10.90.1.0/24 ip daddr 10.90.3.0/24",
                    "ip saddr 10.90.3.0/24 ip daddr 10.90.1.0/24",
                ],
            ),
            (
                &[Fault::Isolated(AKS)],
                &["ip saddr 10.90.1.0/24", "ip daddr 10.90.1.0/24"],
            ),
            (
                &[Fault::Udp(AKS, GKE)],
                &[
                    "ip saddr 10.90.1.0/24 ip daddr 10.90.3.0/24 meta l4proto udp",
                    "ip saddr 10.90.3.0/24 ip daddr 10.90.1.0/24 meta l4proto udp",
                ],
            ),
        ];
        for (faults, expected) in table {
            let ruleset = chain(faults);
            let rules: Vec<&str> = ruleset
                .lines()
                .filter_map(|line| line.trim().strip_prefix("iifname \"relay0\" "))
                .filter_map(|line| line.strip_suffix(" counter drop"))
                .collect();
            assert_eq!(rules, expected, "{faults:?}");
        }
    }
}
