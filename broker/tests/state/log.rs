//! A state machine that applies one command per log entry.

use tombolo_broker::stored::{decode_batch, encode_batch};

use super::*;

/// The state, the index of the last log entry, and the leader's clock.
pub(crate) struct Log {
    pub(crate) state: State,
    pub(crate) index: u64,
    pub(crate) now: u64,
}

impl Log {
    pub(crate) fn empty() -> Self {
        Self {
            state: State::default(),
            index: 0,
            now: NOW,
        }
    }

    pub(crate) fn with_clusterset() -> Self {
        let mut log = Self::empty();
        log.done(Command::CreateClusterset {
            clusterset: Label::parse("demo").unwrap(),
            trust_domain: TrustDomain::parse("demo-aaaa2222").unwrap(),
            root: root(1),
            broker: 1,
            addresses: addresses(1),
        });
        log
    }

    /// A clusterset with the members west, east and north. Each exports shop/cart under epoch 1.
    pub(crate) fn busy() -> Self {
        let mut log = Self::with_clusterset();
        for (byte, name) in (1..).zip(["west", "east", "north"]) {
            log.done(create(byte, name));
            log.done(join(byte, name));
            log.done(open(name, 0));
            log.done(upsert(name, "shop/cart", 1));
        }
        log
    }

    pub(crate) fn decide(&mut self, command: Command) -> Verdict {
        self.index += 1;
        let batch = Batch {
            unix_ms: self.now,
            commands: vec![command],
        };
        let stored = decode_batch(encode_batch(&batch));

        let verdict = apply(&mut self.state, self.index, batch).verdicts.pop().unwrap();
        assert!(
            verdict.is_err() || stored.is_ok(),
            "the log cannot store it: {stored:?}"
        );
        verdict
    }

    /// The format in which the state is stored. It is the first field of the message.
    pub(crate) fn format(&self) -> u8 {
        let stored = encode_state(&self.state);
        assert_eq!(decode_state(stored.clone().into()).as_ref(), Ok(&self.state));
        stored[1]
    }

    pub(crate) fn done(&mut self, command: Command) -> Reply {
        self.decide(command).unwrap()
    }

    /// Applies a command that must be refused, and checks that the state is unchanged.
    pub(crate) fn refused(&mut self, command: Command) -> Refusal {
        self.done(Command::Tick);
        let before = self.state.clone();
        let refusal = self.decide(command.clone()).expect_err(&format!("{command:?}"));
        self.state.applied = before.applied;
        assert_eq!(self.state, before, "{command:?}");
        refusal
    }
}
