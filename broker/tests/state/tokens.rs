//! Join tokens end with their creator.

use super::*;

fn create_by(byte: u8, name: &str, operator: &str) -> Command {
    let mut command = create(byte, name);
    if let Command::CreateToken { creator, .. } = &mut command {
        *creator = Some(operator.parse().unwrap());
    }
    command
}

#[test]
fn a_revocation_deletes_the_unused_tokens_of_the_operator() {
    let revoke = Command::RevokeOperator {
        name: "kim".parse().unwrap(),
        by: "admin".parse().unwrap(),
    };

    for (operator, revocation) in [("kim", revoke), ("of-broker-2", Command::RemoveBroker { id: 2 })] {
        let mut log = Log::with_clusterset();
        log.done(Command::AddBroker {
            id: 2,
            addresses: addresses(2),
        });
        log.done(create_by(1, "west", operator));
        log.done(join(1, "west"));
        log.done(create_by(2, "east", operator));
        log.done(create_by(3, "north", "admin"));
        log.done(create(4, "south"));
        assert_eq!(log.format(), 13);

        assert_eq!(format_of(&revocation), 12);
        log.done(revocation);
        assert_eq!(
            log.refused(join(2, "east")),
            Refusal::TokenUnknown(token(2).to_string())
        );
        assert_eq!(
            Vec::from_iter(log.state.tokens.keys().copied()),
            [1, 3, 4].map(token)
        );

        let late = create_by(5, "east", operator);
        assert_eq!(format_of(&late), 13);
        assert_eq!(
            log.refused(late),
            Refusal::OperatorRevoked(operator.parse().unwrap())
        );
    }
}
