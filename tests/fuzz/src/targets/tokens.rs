//! Texts that are copied by people or sent by peers: join tokens, SPIFFE IDs and names.
//!
//! A parsed value is printed as a text that is parsed to the same value. An error message is short, whatever the length of
//! the input.

use std::fmt::{Debug, Display};

use tombolo_clusterset::{ClusterId, Label, Namespace, ServiceKey, ServiceName};
use tombolo_trust::token::TOKEN_MAX;
use tombolo_trust::{JoinToken, OperatorName, SpiffeId, TokenId, TrustDomain};

use super::REASON_MAX;
use crate::Target;

/// A few copies of the text.
pub const TARGET: Target = Target {
    name: "tokens",
    run,
    input_max: 16 * 1024,
    memory_max: 1 << 20,
};

fn run(input: &[u8]) {
    let Some((what, text)) = input.split_first() else {
        return;
    };
    let Ok(text) = std::str::from_utf8(text) else {
        return;
    };
    match what % 10 {
        0 => token(text),
        1 => check_round_trip(text, SpiffeId::parse),
        2 => check_round_trip(text, TrustDomain::parse),
        3 => check_round_trip(text, ClusterId::parse),
        4 => check_round_trip(text, Namespace::parse),
        5 => check_round_trip(text, ServiceName::parse),
        6 => check_round_trip(text, Label::parse),
        7 => check_round_trip(text, ServiceKey::parse),
        8 => check_round_trip(text, OperatorName::parse),
        _ => {
            if let Some(id) = TokenId::parse(text) {
                assert_eq!(id.to_string(), text);
            }
        }
    }
}

/// Checks that a parsed name is printed unchanged.
fn check_round_trip<T: Display + Debug, E: Display + Debug>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) {
    match parse(text) {
        Ok(name) => {
            assert_eq!(name.to_string(), text);
            parse(&name.to_string()).expect("the printed text can be parsed");
        }
        Err(error) => check_length(&error),
    }
}

fn token(text: &str) {
    match JoinToken::parse(text) {
        Ok(token) => {
            assert!(text.trim().len() <= TOKEN_MAX);
            let again = JoinToken::parse(&token.to_text()).expect("the printed text can be parsed");
            assert_eq!(
                (again.id(), again.secret(), again.root_pin()),
                (token.id(), token.secret(), token.root_pin())
            );
            assert_eq!(
                (again.trust_domain(), again.cluster()),
                (token.trust_domain(), token.cluster())
            );
            let shown = format!("{token:?}");
            assert!(
                !shown.contains(&format!("{:?}", token.secret())),
                "the secret is printed"
            );
        }
        Err(error) => check_length(&error),
    }
}

fn check_length(error: &impl Display) {
    let length = error.to_string().len();
    assert!(length <= REASON_MAX, "the message has {length} bytes");
}
