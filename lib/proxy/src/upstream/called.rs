//! The address that an application has called, as its sidecar tells it to an egress gateway. Pure.

use std::fmt;
use std::net::IpAddr;

use tombolo_traffic::egress::Answer;

/// Has a [`Called`].
pub(crate) const CALLED_HEADER: &str = "x-tombolo-called";

/// The gateway uses the address only if its own answers of DNS have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Called {
    pub(crate) ip: IpAddr,
    pub(crate) binding: Binding,
}

/// How much the address matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Binding {
    /// The call names its host, so each address of the host can serve it.
    Preference,
    /// The call has no name. If the gateway knows the address, no other server may get the call.
    Server,
    /// The host has left the address. No other server may get the call in any case.
    FormerServer,
}

/// Where the gateway sends a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// To the called address, and to the other ones of the name if that fails.
    CalledFirst,
    CalledOnly,
    Name,
    Nowhere,
}

const WORDS: [(Binding, &str); 3] = [
    (Binding::Preference, "preference"),
    (Binding::Server, "server"),
    (Binding::FormerServer, "former-server"),
];

impl Called {
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let (ip, word) = str::from_utf8(value).ok()?.split_once("; ")?;
        let (binding, _) = WORDS.into_iter().find(|(_, own)| *own == word)?;

        Some(Self {
            ip: ip.parse().ok()?,
            binding,
        })
    }

    /// `answer` is that for the host. `is_listed`: the entry has the address.
    pub(crate) fn choice(self, answer: &Answer, is_listed: bool) -> Choice {
        match self.binding {
            _ if is_listed && answer.addresses.is_empty() => Choice::CalledOnly,
            Binding::Preference if answer.leads_to(self.ip) => Choice::CalledFirst,
            Binding::Server | Binding::FormerServer if answer.has_led_to(self.ip) => Choice::CalledOnly,
            Binding::Preference | Binding::Server => Choice::Name,
            Binding::FormerServer => Choice::Nowhere,
        }
    }
}

impl fmt::Display for Called {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = WORDS.into_iter().find(|(own, _)| *own == self.binding);
        write!(f, "{}; {}", self.ip, word.map_or("", |(_, word)| word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_without_a_name_reaches_no_other_server_of_its_host() {
        use Choice::{CalledFirst, CalledOnly, Name, Nowhere};

        let [current, former, other] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let answer = Answer {
            addresses: [current].into(),
            former: [former].into(),
            ..Answer::default()
        };
        let table = [
            (Binding::Preference, [CalledFirst, Name, Name]),
            (Binding::Server, [CalledOnly, CalledOnly, Name]),
            (Binding::FormerServer, [CalledOnly, CalledOnly, Nowhere]),
        ];

        for (binding, expected) in table {
            let received = |ip| Called::parse(Called { ip, binding }.to_string().as_bytes()).unwrap();
            assert_eq!(
                [current, former, other].map(|ip| received(ip).choice(&answer, false)),
                expected
            );
            assert_eq!(received(other).choice(&Answer::default(), true), CalledOnly);
        }
    }
}
