//! What an agent stores about the outages of one service, so that a restart does not end a gradual failback.

use std::collections::BTreeMap;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::balance::failback::Outage;

/// The clusters that have no pods, or have returned with fewer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outages(pub(crate) BTreeMap<ClusterId, Outage>);

impl Outages {
    /// Reads the result of [`Self::to_text`]. Invalid words are left out, because an operator may have edited it.
    #[must_use]
    pub fn from_text(text: &str) -> Self {
        let outage = |word: &str| {
            let (cluster, outage) = word.split_once('=')?;
            let (pods, returned_ms) = match outage.split_once('@') {
                Some((pods, time)) => (pods, Some(time.parse().ok()?)),
                None => (outage, None),
            };
            // No cluster has more pods, and sums of these cannot overflow.
            let earlier_pods = pods.parse::<u32>().ok()? as usize;

            Some((
                ClusterId::parse(cluster).ok()?,
                Outage {
                    earlier_pods,
                    returned_ms,
                },
            ))
        };
        Self(text.split(' ').filter_map(outage).collect())
    }

    /// Like `east=10 west=6@1767225600000`: the pods before each outage, and when the cluster has returned.
    #[must_use]
    pub fn to_text(&self) -> String {
        let words = self.0.iter().map(|(cluster, outage)| match outage.returned_ms {
            Some(time) => format!("{cluster}={}@{time}", outage.earlier_pods),
            None => format!("{cluster}={}", outage.earlier_pods),
        });
        words.collect::<Vec<_>>().join(" ")
    }

    /// Whether no cluster has an outage.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_words_are_left_out() {
        let outages = Outages::from_text("east=10 North=1 south=-1 far=2@x west=6@1767225600000 near");
        assert_eq!(outages.to_text(), "east=10 west=6@1767225600000");
    }
}
