//! Trace contexts in the headers of requests: W3C Trace Context and Zipkin's B3. Pure.
//!
//! A request leaves with the formats in which it came. The caller's decision about sampling stays in force.

use rand::{Rng, RngExt};
use tombolo_traffic::Request;
use tombolo_traffic::model::Share;

const TRACEPARENT: &str = "traceparent";
const B3: &str = "b3";
const B3_TRACE: &str = "x-b3-traceid";
const B3_SPAN: &str = "x-b3-spanid";
const B3_PARENT: &str = "x-b3-parentspanid";
const B3_SAMPLED: &str = "x-b3-sampled";

/// A header for requests of the sidecar itself. The sidecar of a collector would otherwise trace each export.
pub const NOT_SAMPLED: (&str, &str) = (B3, "0");

/// The span of a request in one sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// The trace.
    pub trace: u128,
    /// The span of the caller. None if the trace begins here.
    pub parent: Option<u64>,
    /// This span.
    pub id: u64,
}

/// What a request says about its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Context {
    /// The trace and the span of the caller.
    ids: Option<(u128, u64)>,
    /// None: the caller leaves the decision to others.
    is_sampled: Option<bool>,
}

/// Whether `request` has a header that says something about its trace.
#[must_use]
pub fn has_context(request: &dyn Request) -> bool {
    [TRACEPARENT, B3, B3_TRACE, B3_SAMPLED]
        .iter()
        .any(|name| request.header(name).is_some())
}

/// Begins the span of `request`, if it is sampled. Returns it, and the headers to set.
pub fn begin(
    request: &dyn Request,
    share: Share,
    rng: &mut impl Rng,
) -> (Option<Span>, Vec<(&'static str, String)>) {
    let text = |name: &str| std::str::from_utf8(request.header(name)?).ok().map(str::trim);
    let of_w3c = text(TRACEPARENT).and_then(w3c);
    let of_single = text(B3).and_then(b3_single);
    let of_multiple = b3_multiple(text);
    let context = of_w3c.or(of_single).or(of_multiple);
    let decided = context.and_then(|context| context.is_sampled);
    if decided == Some(false) {
        return (None, Vec::new());
    }
    let is_sampled = decided.unwrap_or_else(|| share.draw(rng));
    let ids = context.and_then(|context| context.ids);
    let span = Span {
        trace: ids.map_or_else(|| rng.random::<u128>().max(1), |(trace, _)| trace),
        parent: ids.map(|(_, parent)| parent),
        id: rng.random::<u64>().max(1),
    };
    let Span { trace, parent, id } = span;
    let flag = u8::from(is_sampled);
    let mut headers = Vec::new();
    if of_w3c.is_some() || context.is_none() {
        headers.push((TRACEPARENT, traceparent(span, is_sampled)));
    }
    // Clients with ids of 64 bits may not understand longer ones.
    let b3_trace = || {
        if trace >> 64 == 0 {
            format!("{trace:016x}")
        } else {
            format!("{trace:032x}")
        }
    };
    if of_single.is_some() {
        headers.push((B3, format!("{}-{id:016x}-{flag}", b3_trace())));
    }
    if of_multiple.is_some() {
        headers.extend([
            (B3_TRACE, b3_trace()),
            (B3_SPAN, format!("{id:016x}")),
            (B3_SAMPLED, flag.to_string()),
        ]);
        headers.extend(parent.map(|parent| (B3_PARENT, format!("{parent:016x}"))));
    }
    (is_sampled.then_some(span), headers)
}

/// The value of the header for W3C. Each request needs one, so it is written without `format!`.
fn traceparent(span: Span, is_sampled: bool) -> String {
    let mut text = String::with_capacity(55);
    for (number, digits) in [
        (0, 2),
        (span.trace, 32),
        (span.id.into(), 16),
        (is_sampled.into(), 2),
    ] {
        let digit = |at: u32| char::from(b"0123456789abcdef"[(number >> (4 * at)) as usize & 15]);
        text.extend((!text.is_empty()).then_some('-'));
        text.extend((0..digits).rev().map(digit));
    }
    text
}

/// `VERSION-TRACE-SPAN-FLAGS` (W3C Trace Context §3.2). Later versions may add fields.
fn w3c(text: &str) -> Option<Context> {
    let mut fields = text.split('-');
    let version = hex(fields.next()?, &[2]).filter(|version| *version != 0xff)?;
    let trace = hex(fields.next()?, &[32])?;
    let ids = ids(trace, fields.next()?)?;
    let flags = hex(fields.next()?, &[2])?;
    (version > 0 || fields.next().is_none()).then_some(Context {
        ids: Some(ids),
        is_sampled: Some(flags & 1 == 1),
    })
}

/// `TRACE-SPAN[-SAMPLED[-PARENT]]`, or only `SAMPLED`.
fn b3_single(text: &str) -> Option<Context> {
    if let Some(is_sampled) = sampled(text) {
        return Some(Context {
            ids: None,
            is_sampled: Some(is_sampled),
        });
    }
    let mut fields = text.split('-');
    let ids = ids(hex(fields.next()?, &[16, 32])?, fields.next()?)?;
    Some(Context {
        ids: Some(ids),
        is_sampled: fields.next().and_then(sampled),
    })
}

fn b3_multiple<'r>(text: impl Fn(&str) -> Option<&'r str>) -> Option<Context> {
    let ids = text(B3_TRACE).and_then(|trace| ids(hex(trace, &[16, 32])?, text(B3_SPAN)?));
    let is_debug = ids.is_some() && text("x-b3-flags") == Some("1");
    let is_sampled = is_debug
        .then_some(true)
        .or_else(|| text(B3_SAMPLED).and_then(sampled));
    (ids.is_some() || is_sampled.is_some()).then_some(Context { ids, is_sampled })
}

fn sampled(text: &str) -> Option<bool> {
    match text {
        "1" | "d" | "true" => Some(true),
        "0" | "false" => Some(false),
        _ => None,
    }
}

/// Ids that are all zero are not valid.
fn ids(trace: u128, span: &str) -> Option<(u128, u64)> {
    let span = u64::try_from(hex(span, &[16])?).ok()?;
    (trace != 0 && span != 0).then_some((trace, span))
}

/// A number with one of these `lengths`, in lower-case hexadecimal digits.
fn hex(text: &str, lengths: &[usize]) -> Option<u128> {
    let digit = |byte: u8| {
        char::from(byte)
            .to_digit(16)
            .filter(|_| !byte.is_ascii_uppercase())
    };
    let mut bytes = lengths.contains(&text.len()).then(|| text.bytes())?;
    bytes.try_fold(0, |number: u128, byte| {
        Some(number << 4 | u128::from(digit(byte)?))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[derive(Debug)]
    struct Headers(Vec<(&'static str, String)>);

    impl Request for Headers {
        fn method(&self) -> &str {
            "GET"
        }
        fn authority(&self) -> &str {
            "web"
        }
        fn path(&self) -> &str {
            "/"
        }
        fn query(&self) -> Option<&str> {
            None
        }
        fn header(&self, name: &str) -> Option<&[u8]> {
            self.0
                .iter()
                .find(|(own, _)| *own == name)
                .map(|(_, value)| value.as_bytes())
        }
    }

    fn pass(
        headers: Vec<(&'static str, String)>,
        percent: f64,
    ) -> (Option<Span>, Vec<(&'static str, String)>) {
        begin(
            &Headers(headers),
            Share::of_percent(percent).unwrap(),
            &mut StdRng::seed_from_u64(1),
        )
    }

    #[test]
    fn a_request_leaves_with_the_formats_in_which_it_came() {
        const TRACE: &str = "0123456789abcdef0123456789abcdef";
        const CALLER: &str = "00000000000000aa";
        // T is the trace, P the span of the caller, and N a new id.
        for (sent, percent, parent, expected) in [
            (
                &[(TRACEPARENT, "00-T-P-01")][..],
                0.0,
                Some(true),
                "traceparent: 00-T-N-01",
            ),
            (
                &[(TRACEPARENT, "07-T-P-03-later")],
                0.0,
                Some(true),
                "traceparent: 00-T-N-01",
            ),
            (&[(TRACEPARENT, "00-T-P-00")], 100.0, None, ""),
            (
                &[(TRACEPARENT, "00-T-0000000000000000-01")],
                100.0,
                Some(false),
                "traceparent: 00-N-N-01",
            ),
            (&[(TRACEPARENT, "ff-T-P-01")], 0.0, None, "traceparent: 00-N-N-00"),
            (&[], 100.0, Some(false), "traceparent: 00-N-N-01"),
            (&[(B3, "T-P-d-00000000000000bb")], 0.0, Some(true), "b3: T-N-1"),
            (&[(B3, "T-P")], 0.0, None, "b3: T-N-0"),
            (&[(B3, "P-P-1")], 0.0, Some(true), "b3: P-N-1"),
            (&[NOT_SAMPLED], 100.0, None, ""),
            (&[(B3_SAMPLED, "0")], 100.0, None, ""),
            (
                &[(B3_TRACE, "T"), (B3_SPAN, "P"), (B3_SAMPLED, "1")],
                0.0,
                Some(true),
                "x-b3-traceid: T, x-b3-spanid: N, x-b3-sampled: 1, x-b3-parentspanid: P",
            ),
            (
                &[(TRACEPARENT, "00-T-P-01"), (B3, "P-P-0")],
                0.0,
                Some(true),
                "traceparent: 00-T-N-01, b3: T-N-1",
            ),
        ] {
            let written = sent
                .iter()
                .map(|(name, value)| (*name, value.replace('T', TRACE).replace('P', CALLER)));
            let (span, headers) = pass(written.collect(), percent);
            let short = |field: &'_ str| match field {
                TRACE => "T".to_owned(),
                CALLER => "P".to_owned(),
                _ if field.len() >= 16 => "N".to_owned(),
                _ => field.to_owned(),
            };
            let line = |(name, value): &(&str, String)| {
                format!(
                    "{name}: {}",
                    value.split('-').map(short).collect::<Vec<_>>().join("-")
                )
            };
            assert_eq!(
                headers.iter().map(line).collect::<Vec<_>>().join(", "),
                expected,
                "{sent:?}"
            );
            assert_eq!(span.map(|span| span.parent == Some(0xaa)), parent, "{sent:?}");
        }
    }

    proptest! {
        #[test]
        fn the_next_sidecar_continues_the_trace(
            name in proptest::sample::select(&[TRACEPARENT, B3, B3_SAMPLED][..]),
            value in "(00-)?[0-9a-f]{16}([0-9a-f]{16})?-[0-9a-f]{16}(-0?[01d])?|.{0,60}",
        ) {
            let (first, headers) = pass(vec![(name, value)], 100.0);
            if let Some(first) = first {
                let second = pass(headers, 0.0).0.unwrap();
                prop_assert_eq!((second.trace, second.parent), (first.trace, Some(first.id)));
            }
        }
    }
}
