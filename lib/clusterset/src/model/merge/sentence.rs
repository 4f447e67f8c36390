//! Messages about conflicts: which value wins, and which clusters have other values. Their length is limited.

use std::fmt::{self, Display, Formatter};

use super::MESSAGE_MAX;
use crate::listed::shortened_list;
use crate::model::name::ClusterId;

/// Maximum number of clusters named in one message. Further ones are only counted.
pub(super) const NAMED_MAX: usize = 4;

/// Maximum length of one value in bytes. Sets of labels can be long.
const VALUE_MAX: usize = 96;

/// The value that one cluster has for a property.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pub(super) cluster: &'a ClusterId,
    value: String,
}

impl Display for Claim<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", truncated(&self.value, VALUE_MAX), self.cluster)
    }
}

impl<'a> Claim<'a> {
    pub(super) fn new(cluster: &'a ClusterId, value: String) -> Self {
        Self { cluster, value }
    }
}

/// The message `SUBJECT is V in WINNER (oldest, wins) but W in A, B and X in C`. None if all claims equal the first one, which
/// wins. `oldest` is false if the winner is not the oldest export of the service but only the oldest one with this property.
pub(super) fn disagreement(subject: &str, oldest: bool, claims: &[Claim<'_>]) -> Option<String> {
    let (winner, others) = claims.split_first()?;
    let losers: Vec<&Claim<'_>> = others
        .iter()
        .filter(|claim| claim.value != winner.value)
        .collect();
    if losers.is_empty() {
        return None;
    }
    let age = if oldest { "oldest" } else { "older" };
    let value = truncated(&winner.value, VALUE_MAX);
    Some(format!(
        "{subject} is {value} in {} ({age}, wins) but {}",
        winner.cluster,
        shortened_list(&losers, NAMED_MAX)
    ))
}

/// Joins sentences into one message of at most [`MESSAGE_MAX`] bytes. Sentences that do not fit are counted.
pub(super) fn join_sentences(sentences: &[String]) -> String {
    let mut message = String::new();
    for (at, sentence) in sentences.iter().enumerate() {
        // Leaves room for "; and NNNNN more" at the end.
        if at > 0 && message.len() + sentence.len() + 24 > MESSAGE_MAX {
            message.push_str(&format!("; and {} more", sentences.len() - at));
            break;
        }
        if at > 0 {
            message.push_str("; ");
        }
        message.push_str(sentence);
    }
    truncated(&message, MESSAGE_MAX)
}

/// Truncates `text` to at most `max` bytes at a character boundary, and marks the truncation with an ellipsis.
fn truncated(text: &str, max: usize) -> String {
    const ELLIPSIS: char = '…';
    if text.len() <= max {
        return text.to_owned();
    }
    let cut = text.floor_char_boundary(max - ELLIPSIS.len_utf8());
    format!("{}{ELLIPSIS}", &text[..cut])
}
