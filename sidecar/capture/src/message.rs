//! Rules as netlink messages of nftables. The numbers of attributes are those of `linux/netfilter/nf_tables.h`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use nix::libc;
use tombolo_clusterset::mesh::{
    ACCEPT_PRIORITY, REFUSAL_LIFE_MS, REFUSE_PRIORITY, SIDECAR_UID, SWAP_PORT_MASK, SWAP_PRIORITY,
};

use crate::netlink::Value::{Bytes, Nested, Number, Text};
use crate::netlink::{Attribute, Header, Value, append};
use crate::rules::{Family, Match, Refusal, Rule};

/// Name of the table with all rules.
const TABLE: &str = "tombolo";

/// The register through which the expressions of a rule pass values.
const REGISTER: Value = Number(libc::NFT_REG_1.cast_unsigned());

/// Flag of `redir`: the port is given.
const NF_NAT_RANGE_PROTO_SPECIFIED: u32 = 2;

/// The register for the port of `nat`, beside the one for its address.
const PORT_REGISTER: Value = Number(libc::NFT_REG_2.cast_unsigned());

/// Key of `socket`: whether the socket has `IP_TRANSPARENT`.
const NFT_SOCKET_TRANSPARENT: u32 = 0;

/// Keys of `ct`: the destination address of IPv4 and of IPv6.
const NFT_CT_DST_IP: u32 = 20;
const NFT_CT_DST_IP6: u32 = 22;

/// Direction of `ct`: that of the first packet.
const IP_CT_DIR_ORIGINAL: u8 = 0;

/// Operations of `dynset`.
const NFT_DYNSET_OP_UPDATE: u32 = 1;
const NFT_DYNSET_OP_DELETE: u32 = 2;

/// Room in a set of refused destinations. The sidecar refuses fewer, but expired entries stay for a moment.
const REFUSED_MAX: u32 = 1_024;

/// A chain of rules at a hook of the kernel.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) name: &'static str,
    /// `NF_INET_…`
    pub(crate) hook: i32,
    /// Whether it sees every packet, after the translation of addresses. Other chains translate the first packet of a connection.
    pub(crate) is_filter: bool,
    pub(crate) rules: Vec<Rule>,
}

/// What one message asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// To begin or to apply the transaction.
    Transaction,
    Table,
    Set,
    Chain,
    Rule(Rule),
}

/// What happens if the table exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    Replace,
    /// The transaction fails with `EEXIST`.
    Keep,
}

/// Messages that the kernel applies together or not at all. It answers only those that fail.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    pub(crate) bytes: Vec<u8>,
    /// What each message asks for, by sequence number.
    pub(crate) steps: Vec<Step>,
}

impl Transaction {
    /// Writes the table, with a set of refused destinations for each family in `refusable`.
    pub(crate) fn table(chains: &[Chain], refusable: &[Family], existing: Existing) -> Self {
        let mut transaction = Self::default();
        transaction.border(libc::NFNL_MSG_BATCH_BEGIN);
        let table = [(1, Text(TABLE))];
        if existing == Existing::Replace {
            // Deleting fails if there is no table. Creating does not fail if there is one.
            transaction.change(Step::Table, libc::NFT_MSG_NEWTABLE, &table);
            transaction.change(Step::Table, libc::NFT_MSG_DELTABLE, &table);
        }
        let mut exclusive = header(libc::NFT_MSG_NEWTABLE);
        exclusive.flags |= libc::NLM_F_EXCL;
        transaction.append(Step::Table, exclusive, &table);
        for family in refusable {
            transaction.change(Step::Set, libc::NFT_MSG_NEWSET, &set_attributes(*family));
        }

        for chain in chains {
            transaction.change(Step::Chain, libc::NFT_MSG_NEWCHAIN, &chain_attributes(chain));
            for rule in &chain.rules {
                let rule_attributes = [
                    (1, Text(TABLE)),
                    (2, Text(chain.name)),
                    (4, Nested(expressions(rule))),
                ];
                transaction.change(Step::Rule(rule.clone()), libc::NFT_MSG_NEWRULE, &rule_attributes);
            }
        }
        transaction.border(libc::NFNL_MSG_BATCH_END);
        transaction
    }

    /// Deletes the table, if there is one.
    pub(crate) fn removal() -> Self {
        let mut transaction = Self::default();
        transaction.border(libc::NFNL_MSG_BATCH_BEGIN);
        for action in [libc::NFT_MSG_NEWTABLE, libc::NFT_MSG_DELTABLE] {
            transaction.change(Step::Table, action, &[(1, Text(TABLE))]);
        }
        transaction.border(libc::NFNL_MSG_BATCH_END);
        transaction
    }

    /// Begins or ends the transaction.
    fn border(&mut self, kind: i32) {
        let subsystem = u16::try_from(libc::NFNL_SUBSYS_NFTABLES).expect("the number is small");
        let header = Header {
            kind,
            flags: 0,
            family: 0,
            resource: subsystem,
        };
        self.append(Step::Transaction, header, &[]);
    }

    fn change(&mut self, step: Step, action: i32, attributes: &[Attribute]) {
        self.append(step, header(action), attributes);
    }

    fn append(&mut self, step: Step, header: Header, attributes: &[Attribute]) {
        let sequence = u32::try_from(self.steps.len()).expect("lists of rules are short");
        append(&mut self.bytes, header, sequence, attributes);
        self.steps.push(step);
    }
}

fn header(action: i32) -> Header {
    Header {
        kind: libc::NFNL_SUBSYS_NFTABLES << 8 | action,
        flags: libc::NLM_F_CREATE | libc::NLM_F_APPEND,
        family: u8::try_from(libc::NFPROTO_INET).expect("the number is small"),
        resource: 0,
    }
}

fn chain_attributes(chain: &Chain) -> [Attribute; 4] {
    let priority = match chain.hook {
        _ if chain.is_filter => libc::NF_IP_PRI_FILTER,
        libc::NF_INET_POST_ROUTING => libc::NF_IP_PRI_NAT_SRC,
        _ => libc::NF_IP_PRI_NAT_DST,
    };
    let hook = vec![
        (1, Number(chain.hook.cast_unsigned())),
        (2, Number(priority.cast_unsigned())),
    ];
    [
        (1, Text(TABLE)),
        (3, Text(chain.name)),
        (4, Nested(hook)),
        (7, Text(if chain.is_filter { "filter" } else { "nat" })),
    ]
}

fn expressions(rule: &Rule) -> Vec<Attribute> {
    match rule {
        Rule::Pass(connections) => [conditions(connections), vec![verdict(libc::NFT_RETURN)]].concat(),
        Rule::Redirect(connections, port) => [conditions(connections), redirect(*port)].concat(),
        Rule::Drop(packets) => [conditions(packets), vec![verdict(libc::NF_DROP)]].concat(),
        Rule::SwapDestination(family) => [marked(*family, SWAP_PRIORITY), swap_destination(*family)].concat(),
        Rule::SwapSource(family) => [marked(*family, SWAP_PRIORITY), swap_source(*family)].concat(),
        Rule::Refuse(step, family) => refuse(*step, *family),
    }
}

/// `meta l4proto tcp meta skuid 7474 meta priority … meta nfproto …`
fn marked(family: Family, priority: u8) -> Vec<Attribute> {
    let own = vec![
        meta(libc::NFT_META_PRIORITY),
        compare(libc::NFT_CMP_EQ, u32::from(priority).to_ne_bytes().to_vec()),
    ];
    [
        conditions(&Match::Tcp),
        conditions(&Match::Of(SIDECAR_UID)),
        own,
        of_family(family),
    ]
    .concat()
}

fn of_family(family: Family) -> Vec<Attribute> {
    vec![
        meta(libc::NFT_META_NFPROTO),
        compare(libc::NFT_CMP_EQ, vec![protocol(family).to_le_bytes()[0]]),
    ]
}

fn set_name(family: Family) -> Value {
    Text(match family {
        Family::V4 => "refused4",
        Family::V6 => "refused6",
    })
}

/// `type ipv4_addr . inet_service; flags dynamic, timeout`. Only the program `nft` reads the number of the type.
fn set_attributes(family: Family) -> [Attribute; 8] {
    const PORT_TYPE: u32 = 13;
    let (address_type, key_bytes) = match family {
        Family::V4 => (7, 8),
        Family::V6 => (8, 20),
    };

    [
        (1, Text(TABLE)),
        (2, set_name(family)),
        (
            3,
            Number((libc::NFT_SET_TIMEOUT | libc::NFT_SET_EVAL).cast_unsigned()),
        ),
        (4, Number(address_type << 6 | PORT_TYPE)),
        (5, Number(key_bytes)),
        (9, Nested(vec![(1, Number(REFUSED_MAX))])),
        (10, Number(protocol(family))),
        (11, Bytes(REFUSAL_LIFE_MS.to_be_bytes().to_vec())),
    ]
}

/// `update`, `delete` or a lookup of `ip daddr . tcp dport`, and then `reject with tcp reset`.
fn refuse(step: Refusal, family: Family) -> Vec<Attribute> {
    let change = |operation| {
        expression(
            "dynset",
            [(1, set_name(family)), (3, Number(operation)), (4, REGISTER)],
        )
    };
    let (mut rule, with_set) = match step {
        Refusal::Begin => (marked(family, REFUSE_PRIORITY), change(NFT_DYNSET_OP_UPDATE)),
        Refusal::End => (marked(family, ACCEPT_PRIORITY), change(NFT_DYNSET_OP_DELETE)),
        Refusal::Apply => (
            [conditions(&Match::Tcp), of_family(family)].concat(),
            expression("lookup", [(1, set_name(family)), (2, REGISTER)]),
        ),
    };

    // The port follows the address in the registers.
    let (offset, length, next_register) = match family {
        Family::V4 => (16, 4, libc::NFT_REG32_01),
        Family::V6 => (24, 16, libc::NFT_REG_2),
    };
    rule.extend([
        payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, length),
        payload_into(
            Number(next_register.cast_unsigned()),
            libc::NFT_PAYLOAD_TRANSPORT_HEADER,
            2,
            2,
        ),
        with_set,
        expression("reject", [(1, Number(libc::NFT_REJECT_TCP_RST.cast_unsigned()))]),
    ]);
    rule
}

fn protocol(family: Family) -> u32 {
    match family {
        Family::V4 => libc::NFPROTO_IPV4.cast_unsigned(),
        Family::V6 => libc::NFPROTO_IPV6.cast_unsigned(),
    }
}

/// `dnat to ip saddr : tcp dport ^ 0xffff`
fn swap_destination(family: Family) -> Vec<Attribute> {
    let (offset, length) = match family {
        Family::V4 => (12, 4),
        Family::V6 => (8, 16),
    };
    let flipped = [
        (1, REGISTER),
        (2, PORT_REGISTER),
        (3, Number(2)),
        (4, data(vec![0xff; 2])),
        (5, data(SWAP_PORT_MASK.to_be_bytes().to_vec())),
    ];
    let to = [
        (1, Number(libc::NFT_NAT_DNAT.cast_unsigned())),
        (2, Number(protocol(family))),
        (3, REGISTER),
        (5, PORT_REGISTER),
    ];
    vec![
        payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2),
        expression("bitwise", flipped),
        payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, length),
        expression("nat", to),
    ]
}

/// `snat to ct original ip daddr`
fn swap_source(family: Family) -> Vec<Attribute> {
    let key = match family {
        Family::V4 => NFT_CT_DST_IP,
        Family::V6 => NFT_CT_DST_IP6,
    };
    let dialled = [
        (1, REGISTER),
        (2, Number(key)),
        (3, Bytes(vec![IP_CT_DIR_ORIGINAL])),
    ];
    let to = [
        (1, Number(libc::NFT_NAT_SNAT.cast_unsigned())),
        (2, Number(protocol(family))),
        (3, REGISTER),
    ];
    vec![expression("ct", dialled), expression("nat", to)]
}

fn conditions(connections: &Match) -> Vec<Attribute> {
    let tcp = || {
        let protocol = libc::IPPROTO_TCP.to_le_bytes()[0];
        vec![
            meta(libc::NFT_META_L4PROTO),
            compare(libc::NFT_CMP_EQ, vec![protocol]),
        ]
    };
    match connections {
        Match::Tcp => tcp(),
        Match::Ports(ports) => [tcp(), destination_port(ports)].concat(),
        Match::Listened => [tcp(), listened()].concat(),
        Match::Continued => [tcp(), not_opening()].concat(),
        Match::FromLoopback => vec![
            meta(libc::NFT_META_IIFTYPE),
            compare(libc::NFT_CMP_EQ, libc::ARPHRD_LOOPBACK.to_ne_bytes().to_vec()),
        ],
        Match::To(range) => destination(range),
        Match::Of(user) => vec![
            meta(libc::NFT_META_SKUID),
            compare(libc::NFT_CMP_EQ, user.to_ne_bytes().to_vec()),
        ],
    }
}

/// `tcp flags & (syn | ack) != syn`
fn not_opening() -> Vec<Attribute> {
    const SYN: u8 = 0x02;
    const ACK: u8 = 0x10;
    let masked = [
        (1, REGISTER),
        (2, REGISTER),
        (3, Number(1)),
        (4, data(vec![SYN | ACK])),
        (5, data(vec![0])),
    ];

    vec![
        payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 13, 1),
        expression("bitwise", masked),
        compare(libc::NFT_CMP_NEQ, vec![SYN]),
    ]
}

fn destination_port(ports: &RangeInclusive<u16>) -> Vec<Attribute> {
    let first = ports.start().to_be_bytes();
    let last = ports.end().to_be_bytes();
    let port = payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2);
    match first == last {
        true => vec![port, compare(libc::NFT_CMP_EQ, first.to_vec())],
        false => vec![
            port,
            compare(libc::NFT_CMP_GTE, first.to_vec()),
            compare(libc::NFT_CMP_LTE, last.to_vec()),
        ],
    }
}

/// `socket transparent <= 1`: `socket` matches only if there is a socket, and the value is 0 or 1.
///
/// Only this key also matches a socket in TIME_WAIT. The application has such sockets with the addresses of its callers, so with another
/// key, a caller with the right source port would pass the sidecar by.
fn listened() -> Vec<Attribute> {
    let key = [(1, Number(NFT_SOCKET_TRANSPARENT)), (2, REGISTER)];
    vec![expression("socket", key), compare(libc::NFT_CMP_LTE, vec![1])]
}

/// The offsets are those of the destination address in the IP header.
fn destination(range: &IpNet) -> Vec<Attribute> {
    let (family, offset) = match range {
        IpNet::V4(_) => (libc::NFPROTO_IPV4, 16),
        IpNet::V6(_) => (libc::NFPROTO_IPV6, 24),
    };
    let bytes = |address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let network = bytes(range.network());
    let mask = bytes(range.netmask());
    let length = u32::from(range.max_prefix_len() / 8);
    let masked = [
        (1, REGISTER),
        (2, REGISTER),
        (3, Number(length)),
        (4, data(mask)),
        (5, data(vec![0; network.len()])),
    ];
    vec![
        meta(libc::NFT_META_NFPROTO),
        compare(libc::NFT_CMP_EQ, vec![family.to_le_bytes()[0]]),
        payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, length),
        expression("bitwise", masked),
        compare(libc::NFT_CMP_EQ, network),
    ]
}

fn redirect(port: u16) -> Vec<Attribute> {
    let port = [(1, REGISTER), (2, data(port.to_be_bytes().to_vec()))];
    let to = [(1, REGISTER), (3, Number(NF_NAT_RANGE_PROTO_SPECIFIED))];
    vec![expression("immediate", port), expression("redir", to)]
}

fn verdict(code: i32) -> Attribute {
    let verdict = Nested(vec![(1, Number(code.cast_unsigned()))]);
    let to = Number(libc::NFT_REG_VERDICT.cast_unsigned());
    expression("immediate", [(1, to), (2, Nested(vec![(2, verdict)]))])
}

fn meta(key: i32) -> Attribute {
    expression("meta", [(1, REGISTER), (2, Number(key.cast_unsigned()))])
}

fn payload(header: i32, offset: u32, length: u32) -> Attribute {
    payload_into(REGISTER, header, offset, length)
}

fn payload_into(register: Value, header: i32, offset: u32, length: u32) -> Attribute {
    let header = Number(header.cast_unsigned());
    expression(
        "payload",
        [
            (1, register),
            (2, header),
            (3, Number(offset)),
            (4, Number(length)),
        ],
    )
}

fn compare(operator: i32, value: Vec<u8>) -> Attribute {
    let operator = Number(operator.cast_unsigned());
    expression("cmp", [(1, REGISTER), (2, operator), (3, data(value))])
}

fn expression(name: &'static str, attributes: impl Into<Vec<Attribute>>) -> Attribute {
    (1, Nested(vec![(1, Text(name)), (2, Nested(attributes.into()))]))
}

fn data(value: Vec<u8>) -> Value {
    Nested(vec![(1, Bytes(value))])
}
