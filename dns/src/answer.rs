//! Answers one question by the rules of the MCS DNS specification 1.0.0, and by the DNS RFCs where the specification is silent.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use rand::RngExt;

use crate::service::{Srv, TTL_VIRTUAL};
use crate::zone::{Lookup, Zone};

/// Record types this server knows, by number.
pub mod rtype {
    /// RFC 1035.
    pub const A: u16 = 1;
    /// RFC 1035.
    pub const NS: u16 = 2;
    /// RFC 1035.
    pub const SOA: u16 = 6;
    /// RFC 1035.
    pub const PTR: u16 = 12;
    /// RFC 1035.
    pub const HINFO: u16 = 13;
    /// RFC 1035.
    pub const TXT: u16 = 16;
    /// RFC 3596.
    pub const AAAA: u16 = 28;
    /// RFC 2782.
    pub const SRV: u16 = 33;
    /// RFC 6891. It is not a valid question type.
    pub const OPT: u16 = 41;
    /// RFC 2930, RFC 8945, RFC 1995, RFC 5936: all refused.
    pub const TKEY: u16 = 249;
    /// Whole-zone transfer.
    pub const AXFR: u16 = 252;
    /// RFC 1035.
    pub const ANY: u16 = 255;
}

/// Class IN (RFC 1035 §3.2.4).
pub const CLASS_IN: u16 = 1;

/// The TXT record of `dns-version.clusterset.local` (MCS DNS specification §2.2).
pub const SCHEMA_VERSION: &str = "1.0.0";

/// TTL of negative answers in seconds (RFC 2308 §5). It is short because a new export must be visible in every cluster within a
/// second.
pub const TTL_NEGATIVE: u32 = 1;

/// `ns.dns`, below the apex: the name server of NS and SOA.
pub const SERVER: &[u8] = b"\x02ns\x03dns";

/// `hostmaster`, below the apex: the mailbox of the SOA.
pub const MAILBOX: &[u8] = b"\x0ahostmaster";

/// SOA refresh, retry and expire in seconds. These are the customary values; zone transfers are refused.
pub const SOA_TIMERS: [u32; 3] = [7_200, 1_800, 86_400];

/// A question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Question<'q> {
    /// Wire form, lower case, without the root label.
    pub name: &'q [u8],
    /// Type.
    pub rtype: u16,
    /// Class.
    pub class: u16,
}

/// The answer to a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer<'z> {
    /// The name is outside this zone: refuse the query or ask an upstream.
    Outside,
    /// The data to decide whether the name exists has not arrived. The response is SERVFAIL, so that the resolver retries or asks
    /// another server.
    NotLoaded,
    /// The class or type is refused.
    Refused,
    /// The type is not valid in a question.
    Malformed,
    /// The records.
    Records(RecordSet<'z>),
    /// The name exists, without such records (RFC 2308 §2.2): SOA in the authority section.
    NoData,
    /// The name does not exist (RFC 2308 §2.1): SOA in the authority section.
    NoSuchName,
}

/// Records of one type. Their owner is the name of the question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordSet<'z> {
    /// Addresses, and their TTL in seconds.
    A(&'z [Ipv4Addr], u32),
    /// Addresses, and their TTL in seconds.
    Aaaa(&'z [Ipv6Addr], u32),
    /// Service locations, and their TTL in seconds; the targets' addresses go to the additional section.
    Srv(&'z [Srv], u32),
    /// The schema version.
    Version,
    /// Name server of the zone.
    Ns,
    /// Start of authority.
    Soa,
    /// A reverse name's target.
    Ptr(&'z Arc<[u8]>),
    /// The answer to ANY: a single HINFO record instead of all records (RFC 8482 §4.2).
    AnyRefusal,
}

impl RecordSet<'_> {
    /// TTL, seconds.
    #[must_use]
    pub fn ttl(&self) -> u32 {
        match self {
            RecordSet::A(_, ttl) | RecordSet::Aaaa(_, ttl) | RecordSet::Srv(_, ttl) => *ttl,
            RecordSet::Version
            | RecordSet::Ns
            | RecordSet::Soa
            | RecordSet::Ptr(_)
            | RecordSet::AnyRefusal => TTL_VIRTUAL,
        }
    }
}

/// Answers `question` from `zone`.
#[must_use]
pub fn answer<'z>(zone: &'z Zone, question: Question<'_>) -> Answer<'z> {
    if question.rtype == rtype::OPT {
        return Answer::Malformed;
    }
    if question.class != CLASS_IN || (rtype::TKEY..=rtype::AXFR).contains(&question.rtype) {
        return Answer::Refused;
    }
    match zone.lookup(question.name) {
        Lookup::Outside => Answer::Outside,
        Lookup::Unknown => Answer::NotLoaded,
        Lookup::Absent => Answer::NoSuchName,
        Lookup::Apex => match question.rtype {
            rtype::SOA => Answer::Records(RecordSet::Soa),
            rtype::NS => Answer::Records(RecordSet::Ns),
            rtype::ANY => Answer::Records(RecordSet::AnyRefusal),
            _ => Answer::NoData,
        },
        Lookup::Version => match question.rtype {
            rtype::TXT => Answer::Records(RecordSet::Version),
            rtype::ANY => Answer::Records(RecordSet::AnyRefusal),
            _ => Answer::NoData,
        },
        // This server is not authoritative for the reverse zones, only for single PTR records.
        Lookup::Pointer(target) => match question.rtype {
            rtype::PTR => Answer::Records(RecordSet::Ptr(target)),
            _ => Answer::Outside,
        },
        Lookup::Records(records) => {
            let v4 = &records.addresses.v4;
            let v6 = &records.addresses.v6;
            match question.rtype {
                rtype::A if !v4.is_empty() => Answer::Records(RecordSet::A(v4, records.ttl)),
                rtype::AAAA if !v6.is_empty() => Answer::Records(RecordSet::Aaaa(v6, records.ttl)),
                rtype::SRV if !records.srv.is_empty() => {
                    Answer::Records(RecordSet::Srv(&records.srv, records.ttl))
                }
                rtype::ANY if !v4.is_empty() || !v6.is_empty() || !records.srv.is_empty() => {
                    Answer::Records(RecordSet::AnyRefusal)
                }
                _ => Answer::NoData,
            }
        }
    }
}

/// Response codes this server gives (RFC 1035 §4.1.1, RFC 6891 §9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rcode {
    /// Success, also without records.
    NoError,
    /// The query cannot be read.
    FormErr,
    /// Cannot answer now.
    ServFail,
    /// No such name.
    NxDomain,
    /// Operation not known.
    NotImp,
    /// Will not answer.
    Refused,
    /// EDNS version not known.
    BadVers,
}

impl Rcode {
    /// The number on the wire.
    #[must_use]
    pub fn number(self) -> u16 {
        match self {
            Rcode::NoError => 0,
            Rcode::FormErr => 1,
            Rcode::ServFail => 2,
            Rcode::NxDomain => 3,
            Rcode::NotImp => 4,
            Rcode::Refused => 5,
            Rcode::BadVers => 16,
        }
    }
}

impl Answer<'_> {
    /// The response code. [`Answer::Outside`] is REFUSED, for servers without upstreams.
    #[must_use]
    pub fn rcode(&self) -> Rcode {
        match self {
            Answer::Records(_) | Answer::NoData => Rcode::NoError,
            Answer::NoSuchName => Rcode::NxDomain,
            Answer::NotLoaded => Rcode::ServFail,
            Answer::Malformed => Rcode::FormErr,
            Answer::Outside | Answer::Refused => Rcode::Refused,
        }
    }

    /// Whether the AA bit is set. It is set only for names of the zone.
    #[must_use]
    pub fn is_authoritative(&self) -> bool {
        matches!(self, Answer::Records(_) | Answer::NoData | Answer::NoSuchName)
    }
}

/// Chooses the order of `count` records, of which at most `limit` fit. The chosen records are evenly spaced from a random start
/// and then shuffled. Each record is equally likely to be chosen, and because neighbours usually belong to one cluster, the
/// choice covers several clusters. `scratch` is overwritten; reusing it avoids allocations.
pub fn order<'s>(
    count: usize,
    limit: usize,
    rng: &mut impl rand::Rng,
    scratch: &'s mut Vec<usize>,
) -> &'s [usize] {
    scratch.clear();
    let start = if count > 1 { rng.random_range(0..count) } else { 0 };
    let chosen = count.min(limit);
    scratch.extend((0..chosen).map(|at| (start + at * count / chosen) % count));
    rand::seq::SliceRandom::shuffle(scratch.as_mut_slice(), rng);
    scratch
}
