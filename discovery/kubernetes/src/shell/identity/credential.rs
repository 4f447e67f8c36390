//! The Secret `tombolo-join`. It has either a `token` with `brokers`, or a `secret` whose hash is in the clusterset's settings.

use data_encoding::HEXLOWER;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tombolo_daemon::address::HostPort;
use tombolo_discovery::{Config, JoinArgs, JoinCredential};
use tombolo_trust::JoinSecret;

use crate::api::well_known::{IDENTITY_SECRET, JOIN_SECRET};

const SECRET_KEY: &str = "secret";

/// A Secret with a new random `secret`. The error says what is missing if `config` names no clusterset.
pub(super) fn new_join_secret(config: &Config) -> Result<Secret, String> {
    if config.section.join().is_none() {
        return Err(format!(
            "there is neither a Secret {IDENTITY_SECRET} nor a Secret {JOIN_SECRET} with a join token; run `tombolo join --context …`"
        ));
    }

    let mut random = [0; 32];
    aws_lc_rs::rand::fill(&mut random).map_err(|error| format!("cannot create a secret: {error}"))?;

    Ok(Secret {
        metadata: ObjectMeta {
            name: Some(JOIN_SECRET.to_owned()),
            ..ObjectMeta::default()
        },
        data: Some([(SECRET_KEY.to_owned(), ByteString(HEXLOWER.encode(&random).into()))].into()),
        type_: Some("Opaque".to_owned()),
        ..Secret::default()
    })
}

/// How to join with `secret`. A token comes first, because `tombolo join` adds one to an existing Secret.
pub(super) fn join_args(secret: &Secret, config: &Config) -> Result<JoinArgs, String> {
    let bytes = |name: &str| Some(secret.data.as_ref()?.get(name)?.0.as_slice());
    let text = |name: &str| {
        let text = std::str::from_utf8(bytes(name)?).ok()?.trim();
        (!text.is_empty()).then_some(text)
    };

    if let (None, Some(section)) = (text("token"), config.section.join()) {
        let own = bytes(SECRET_KEY).ok_or_else(|| {
            format!("the Secret {JOIN_SECRET} has no `{SECRET_KEY}`; add one, or delete the Secret to get a random one")
        })?;
        let own = JoinSecret::new(own).map_err(|error| format!("Secret {JOIN_SECRET}: {error}"))?;

        return Ok(JoinArgs {
            credential: JoinCredential::Secret(own, section.root.clone()),
            brokers: section.brokers.clone(),
            config: config.clone(),
            replace: section.replace,
        });
    }

    let missing = |name: &str| match bytes(SECRET_KEY) {
        Some(_) => format!(
            "the Secret {JOIN_SECRET} has a `{SECRET_KEY}`, which needs the values `join.root` and `join.brokers`"
        ),
        None => format!("the Secret {JOIN_SECRET} has no `{name}`; run `tombolo join --context …` again"),
    };
    let brokers = text("brokers").ok_or_else(|| missing("brokers"))?;

    Ok(JoinArgs {
        credential: JoinCredential::Token(text("token").ok_or_else(|| missing("token"))?.to_owned()),
        brokers: brokers.split(',').map(broker).collect::<Result<_, _>>()?,
        config: config.clone(),
        replace: text("replace") == Some("true"),
    })
}

fn broker(text: &str) -> Result<HostPort, String> {
    let text = text.trim();
    text.parse()
        .map_err(|_| format!("`brokers` of the Secret {JOIN_SECRET} names '{text}', which is not HOST:PORT"))
}
