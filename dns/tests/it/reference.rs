//! A reference implementation of complete answers with `hickory-proto`. The tests compare the server's own encoder to it.

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, HINFO, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record};
use tombolo_dns::answer::{
    Answer, MAILBOX, Question, RecordSet, SCHEMA_VERSION, SERVER, SOA_TIMERS, TTL_NEGATIVE, answer,
};
use tombolo_dns::edns::PAYLOAD_MAX;
use tombolo_dns::encode::{SRV_PRIORITY, SRV_WEIGHT};
use tombolo_dns::name::{APEX, Labels};
use tombolo_dns::service::Addresses;
use tombolo_dns::zone::Zone;

/// The answer to `query` without a size limit.
pub(crate) fn expected(zone: &Zone, query: &Message) -> Message {
    let question = &query.queries[0];
    let mut reply = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
    reply.metadata.recursion_desired = query.metadata.recursion_desired;
    reply.metadata.checking_disabled = query.metadata.checking_disabled;
    reply.queries.push(question.clone());
    reply.edns = query.edns.as_ref().map(|asked| {
        let mut edns = Edns::new();
        edns.set_max_payload(PAYLOAD_MAX)
            .set_dnssec_ok(asked.flags().dnssec_ok);
        edns
    });
    let answer = answer(
        zone,
        Question {
            name: &wire(question.name()),
            rtype: question.query_type().into(),
            class: question.query_class().into(),
        },
    );
    reply.metadata.authoritative = answer.is_authoritative();
    reply.metadata.response_code = ResponseCode::from(0, u8::try_from(answer.rcode().number()).unwrap());
    match answer {
        Answer::Records(set) => fill(&mut reply, question.name(), set, zone),
        Answer::NoData | Answer::NoSuchName => {
            // The apex, in the case that the question uses.
            reply
                .authorities
                .push(soa(zone, question.name().trim_to(2), TTL_NEGATIVE));
        }
        Answer::Outside | Answer::NotLoaded | Answer::Refused | Answer::Malformed => {}
    }
    reply
}

fn fill(reply: &mut Message, owner: &Name, set: RecordSet<'_>, zone: &Zone) {
    let ttl = set.ttl();
    let record = |data: RData| Record::from_rdata(owner.clone(), ttl, data);
    match set {
        RecordSet::A(addresses, _) => {
            reply.answers = addresses.iter().map(|v4| record(RData::A(A(*v4)))).collect();
        }
        RecordSet::Aaaa(addresses, _) => {
            reply.answers = addresses
                .iter()
                .map(|v6| record(RData::AAAA(AAAA(*v6))))
                .collect();
        }
        RecordSet::Srv(records, _) => {
            let mut given: Vec<&[u8]> = Vec::new();
            for srv in records {
                let target = name(&srv.target);
                let data = SRV::new(SRV_PRIORITY, SRV_WEIGHT, srv.port, target.clone());
                reply.answers.push(record(RData::SRV(data)));
                if !given.contains(&&*srv.target) {
                    given.push(&srv.target);
                    reply
                        .additionals
                        .extend(address_records(&target, &srv.addresses, ttl));
                }
            }
        }
        RecordSet::Version => reply.answers.push(record(RData::TXT(
            TXT::try_new([SCHEMA_VERSION.as_bytes()].into_iter()).unwrap(),
        ))),
        RecordSet::AnyRefusal => {
            let data = HINFO::from_bytes(Box::from(*b"RFC8482"), Box::default());
            reply.answers.push(record(RData::HINFO(data)));
        }
        RecordSet::Ptr(target) => reply.answers.push(record(RData::PTR(PTR(name(target))))),
        RecordSet::Ns => {
            let server = below_apex(SERVER);
            reply.answers.push(record(RData::NS(NS(server.clone()))));
            reply
                .additionals
                .extend(address_records(&server, zone.server(), ttl));
        }
        RecordSet::Soa => reply.answers.push(soa(zone, owner.clone(), ttl)),
    }
}

fn address_records(owner: &Name, addresses: &Addresses, ttl: u32) -> Vec<Record> {
    let v4 = addresses.v4.iter().map(|address| RData::A(A(*address)));
    let v6 = addresses.v6.iter().map(|address| RData::AAAA(AAAA(*address)));
    v4.chain(v6)
        .map(|data| Record::from_rdata(owner.clone(), ttl, data))
        .collect()
}

fn soa(zone: &Zone, owner: Name, ttl: u32) -> Record {
    let [refresh, retry, expire] = SOA_TIMERS.map(|timer| i32::try_from(timer).unwrap());
    let server = below_apex(SERVER);
    let mailbox = below_apex(MAILBOX);
    let data = SOA::new(
        server,
        mailbox,
        zone.serial(),
        refresh,
        retry,
        expire,
        TTL_NEGATIVE,
    );
    Record::from_rdata(owner, ttl, RData::SOA(data))
}

fn below_apex(wire: &[u8]) -> Name {
    name(&[wire, APEX].concat())
}

fn name(wire: &[u8]) -> Name {
    let labels = Labels::of(wire).unwrap();
    let mut name = Name::from_labels((1..=labels.count()).rev().map(|n| labels.text(n))).unwrap();
    name.set_fqdn(true);
    name
}

fn wire(name: &Name) -> Vec<u8> {
    let mut wire = Vec::with_capacity(name.len());
    for label in name.iter() {
        wire.push(u8::try_from(label.len()).unwrap());
        wire.extend(label.iter().map(u8::to_ascii_lowercase));
    }
    wire
}
