//! Messages and attributes of netlink (`linux/netlink.h`), and the kernel's answers.

use nix::errno::Errno;
use nix::libc;

/// Messages and attributes begin at multiples of this.
const ALIGNMENT: usize = 4;

/// A value in a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    /// In network byte order.
    Number(u32),
    /// Ends with a zero byte.
    Text(&'static str),
    Bytes(Vec<u8>),
    Nested(Vec<Attribute>),
}

/// A value with its type.
pub(crate) type Attribute = (u16, Value);

/// The header of a message of netfilter (`linux/netfilter/nfnetlink.h`).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub(crate) kind: i32,
    pub(crate) flags: i32,
    pub(crate) family: u8,
    pub(crate) resource: u16,
}

/// Appends a message of netfilter.
pub(crate) fn append(out: &mut Vec<u8>, header: Header, sequence: u32, attributes: &[Attribute]) {
    let [high, low] = header.resource.to_be_bytes();
    let fields = [header.family, 0, high, low];
    append_with_fields(out, header.kind, header.flags, sequence, &fields, attributes);
}

/// Appends a message of any protocol. `fields` are the header of that protocol.
pub(crate) fn append_with_fields(
    out: &mut Vec<u8>,
    kind: i32,
    flags: i32,
    sequence: u32,
    fields: &[u8],
    attributes: &[Attribute],
) {
    let start = out.len();
    out.extend([0; 4]); // The length, which is not known yet.
    out.extend(short(kind).to_ne_bytes());
    out.extend(short(flags | libc::NLM_F_REQUEST).to_ne_bytes());
    out.extend(sequence.to_ne_bytes());
    out.extend([0; 4]); // The sender: the kernel knows it.
    out.extend(fields);
    append_attributes(out, attributes);
    let length = u32::try_from(out.len() - start).expect("a message is shorter than 4 GiB");
    out[start..start + 4].copy_from_slice(&length.to_ne_bytes());
}

fn append_attributes(out: &mut Vec<u8>, attributes: &[Attribute]) {
    for (kind, value) in attributes {
        let start = out.len();
        out.extend([0; 4]);
        let mut kind = *kind;
        match value {
            Value::Number(number) => out.extend(number.to_be_bytes()),
            Value::Text(text) => out.extend(text.bytes().chain([0])),
            Value::Bytes(bytes) => out.extend(bytes),
            Value::Nested(attributes) => {
                kind |= short(libc::NLA_F_NESTED);
                append_attributes(out, attributes);
            }
        }
        let length = u16::try_from(out.len() - start).expect("an attribute is shorter than 64 KiB");
        out[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        out[start + 2..start + 4].copy_from_slice(&kind.to_ne_bytes());
        out.resize(out.len().next_multiple_of(ALIGNMENT), 0);
    }
}

/// The sequence number of a message and the kernel's answer to it. `None` if `bytes` are something else.
pub(crate) fn answer(bytes: &[u8]) -> Option<(u32, Result<(), Errno>)> {
    let field = |at: usize| <[u8; 4]>::try_from(bytes.get(at..at + 4)?).ok();
    let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
    if kind != short(libc::NLMSG_ERROR) {
        return None;
    }
    let sequence = u32::from_ne_bytes(field(8)?);
    let answer = match i32::from_ne_bytes(field(16)?) {
        0 => Ok(()),
        code => Err(Errno::from_raw(code.saturating_neg())),
    };
    Some((sequence, answer))
}

/// A constant of the kernel in the width of its field.
fn short(constant: i32) -> u16 {
    u16::try_from(constant).expect("types and flags have 16 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_aligned_and_their_lengths_are_not() {
        let mut out = Vec::new();
        append_attributes(
            &mut out,
            &[(
                1,
                Value::Nested(vec![(2, Value::Text("ab")), (3, Value::Number(7))]),
            )],
        );
        let mut expected = Vec::new();
        for field in [20, 0x8001, 7, 2] {
            expected.extend(u16::to_ne_bytes(field));
        }
        expected.extend(*b"ab\0\0");
        expected.extend([8, 3].map(u16::to_ne_bytes).concat());
        expected.extend([0, 0, 0, 7]);
        assert_eq!(out, expected);
    }

    #[test]
    fn answers_name_the_message_and_the_error() {
        let answer_with = |kind: u16, code: i32| {
            let mut bytes = vec![0; 36];
            bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
            bytes[8..12].copy_from_slice(&5_u32.to_ne_bytes());
            bytes[16..20].copy_from_slice(&code.to_ne_bytes());
            bytes
        };
        assert_eq!(answer(&answer_with(2, 0)), Some((5, Ok(()))));
        assert_eq!(answer(&answer_with(2, -1)), Some((5, Err(Errno::EPERM))));
        assert_eq!(answer(&answer_with(3, 0)), None);
        assert_eq!(answer(&answer_with(2, 0)[..18]), None);
    }
}
