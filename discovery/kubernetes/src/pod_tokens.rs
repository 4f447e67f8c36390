//! What the API server says about service account tokens, and how long that holds. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::BASE64URL_NOPAD;
use k8s_openapi::api::authentication::v1::TokenReviewStatus;
use serde::Deserialize;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::name::excerpt;
use tombolo_discovery::shell::platform::PodIdentity;
use tombolo_trust::ServiceAccount;

/// Largest token. One of Kubernetes takes about 1 KB.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// How long an answer is used. A sidecar shows its token several times while it starts. The token of a deleted pod is accepted for
/// this time at most.
const ANSWER_LIFE: Duration = Duration::from_secs(180);

/// Most stored answers, about 300 bytes each. Further tokens are reviewed each time.
const ANSWERS_MAX: usize = 4_096;

/// Start of the user name of a service account.
const USER_PREFIX: &str = "system:serviceaccount:";

/// Field of a review with the pod that a token is bound to (`k8s.io/apiserver` PodNameKey).
const POD_NAME: &str = "authentication.kubernetes.io/pod-name";

/// Shortest part of a token that must not appear in a message.
const SECRET_CHARS: usize = 8;

/// The pod that `token` belongs to, according to the API server. The error is a sentence for the operator, without any part of
/// the token.
///
/// # Errors
/// If the token is not valid for `audience`, or not bound to a pod.
pub fn identity(status: &TokenReviewStatus, token: &str, audience: &str) -> Result<PodIdentity, String> {
    if status.authenticated != Some(true) {
        let reason = status.error.as_deref().unwrap_or_default();
        return Err(match reason.is_empty() || shows(reason, token) {
            true => "the API server does not accept the token".to_owned(),
            false => format!("the API server does not accept the token: {}", excerpt(reason)),
        });
    }
    // An API server that ignores audiences returns none.
    if !status.audiences.iter().flatten().any(|one| one == audience) {
        return Err(format!("the token is not for the audience {audience}"));
    }
    let user = status.user.as_ref();
    let account = user
        .and_then(|user| {
            user.username
                .as_deref()?
                .strip_prefix(USER_PREFIX)?
                .split_once(':')
        })
        .ok_or("the token does not belong to a service account")?;
    let namespace = Namespace::parse(account.0).map_err(|error| error.to_string())?;
    let service_account = ServiceAccount::parse(account.1).map_err(|error| error.to_string())?;
    let pod = user
        .and_then(|user| user.extra.as_ref()?.get(POD_NAME)?.first())
        .filter(|pod| !pod.is_empty())
        .ok_or("the token is not bound to a pod; mount one with a projected volume")?;
    Ok(PodIdentity {
        namespace,
        service_account: service_account.to_string(),
        pod: pod.clone(),
    })
}

/// Whether `text` contains a part of `token`.
fn shows(text: &str, token: &str) -> bool {
    let mut parts = token.split('.').filter(|part| part.len() >= SECRET_CHARS);
    parts.any(|part| text.contains(part))
}

/// Identifies a token without revealing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// The hash of `token`.
    #[must_use]
    pub fn of(token: &str) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
        Self(hash)
    }
}

/// When a token expires. None if it cannot be read. Only meaningful for a token that the API server has accepted.
#[must_use]
pub fn expiry(token: &str) -> Option<SystemTime> {
    #[derive(Deserialize)]
    struct Claims {
        exp: u64,
    }
    let claims = BASE64URL_NOPAD.decode(token.split('.').nth(1)?.as_bytes()).ok()?;
    let Claims { exp } = serde_json::from_slice(&claims).ok()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(exp))
}

/// Recent answers about valid tokens. Rejected tokens are reviewed each time.
#[derive(Debug, Default)]
pub struct Answers(BTreeMap<TokenHash, (PodIdentity, Instant)>);

impl Answers {
    /// The pod of a token, if the answer still holds at `now`.
    #[must_use]
    pub fn get(&self, token: &TokenHash, now: Instant) -> Option<&PodIdentity> {
        let (pod, until) = self.0.get(token)?;
        (now < *until).then_some(pod)
    }

    /// Stores the answer about a token that is valid for `rest`.
    pub fn insert(&mut self, token: TokenHash, pod: PodIdentity, rest: Duration, now: Instant) {
        if self.0.len() >= ANSWERS_MAX {
            self.0.retain(|_, (_, until)| now < *until);
        }
        if self.0.len() < ANSWERS_MAX {
            self.0.insert(token, (pod, now + rest.min(ANSWER_LIFE)));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use tombolo_clusterset::mesh::TOKEN_AUDIENCE;

    use super::*;

    const TOKEN: &str = "header-part.claims-part.signature-part";

    fn of(status: Value) -> Result<PodIdentity, String> {
        identity(&serde_json::from_value(status).unwrap(), TOKEN, TOKEN_AUDIENCE)
    }

    fn accepted(username: &str, extra: &Value) -> Value {
        json!({"authenticated": true, "audiences": [TOKEN_AUDIENCE], "user": {"username": username, "extra": extra}})
    }

    #[test]
    fn only_a_token_of_a_pod_for_the_audience_is_accepted() {
        let bound = json!({POD_NAME: ["web-1"]});
        let pod = of(accepted("system:serviceaccount:shop:web", &bound)).unwrap();
        assert_eq!(
            (
                pod.namespace.as_str(),
                pod.service_account.as_str(),
                pod.pod.as_str()
            ),
            ("shop", "web", "web-1")
        );
        let mut for_nobody = accepted("system:serviceaccount:shop:web", &bound);
        for_nobody["audiences"] = json!([]);
        let table = [
            (json!({}), "does not accept the token"),
            (
                json!({"authenticated": false, "error": "the token has expired"}),
                "has expired",
            ),
            (for_nobody, "not for the audience"),
            (
                accepted("system:serviceaccount:shop:web", &json!({})),
                "not bound to a pod",
            ),
            (accepted("system:serviceaccount:shop:Web_1", &bound), "Web_1"),
            (accepted("system:serviceaccount:SHOP:web", &bound), "SHOP"),
            (
                accepted("system:node:a", &bound),
                "does not belong to a service account",
            ),
        ];
        for (status, expected) in table {
            let error = of(status.clone()).unwrap_err();
            assert!(error.contains(expected), "{status}: {error}");
        }
    }

    #[test]
    fn no_message_shows_a_part_of_the_token() {
        for part in TOKEN.split('.') {
            let error = of(json!({"error": format!("cannot parse {part}")})).unwrap_err();
            assert!(!error.contains(part), "{error}");
        }
    }

    #[test]
    fn an_answer_holds_until_the_token_expires_or_some_minutes_pass() {
        let begin = Instant::now();
        let pod = of(accepted(
            "system:serviceaccount:shop:web",
            &json!({POD_NAME: ["web-1"]}),
        ))
        .unwrap();
        let mut answers = Answers::default();
        let known = |answers: &Answers, token, seconds| {
            let now = begin + Duration::from_secs(seconds);
            answers.get(&TokenHash::of(token), now).is_some()
        };
        for (token, rest) in [("short", 60), ("long", 3_600)] {
            answers.insert(
                TokenHash::of(token),
                pod.clone(),
                Duration::from_secs(rest),
                begin,
            );
        }
        assert!(known(&answers, "short", 59) && known(&answers, "long", 179));
        assert!(!known(&answers, "short", 60) && !known(&answers, "long", 180));
        assert!(!known(&answers, "other", 0));

        // A storm of restarts.
        for at in 0..2 * ANSWERS_MAX {
            answers.insert(TokenHash::of(&at.to_string()), pod.clone(), ANSWER_LIFE, begin);
        }
        assert_eq!(answers.0.len(), ANSWERS_MAX);
        answers.insert(TokenHash::of("late"), pod, ANSWER_LIFE, begin + ANSWER_LIFE);
        assert_eq!(answers.0.len(), 1);
    }

    #[test]
    fn the_expiry_is_read_from_the_claims() {
        let claims = BASE64URL_NOPAD.encode(br#"{"exp":1700000000,"sub":"x"}"#);
        let expected = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        assert_eq!(expiry(&format!("e30.{claims}.x")), Some(expected));
        for token in ["", "opaque", "a.b.c", TOKEN] {
            assert_eq!(expiry(token), None, "{token}");
        }
    }
}
