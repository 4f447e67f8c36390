//! Join tokens: single-use, expiring, stored as hashes.

use tombolo_clusterset::ClusterId;
use tombolo_trust::{Fingerprint, OperatorName, SecretHash, TokenId};

use super::{Entry, Refusal, State, Verdict};
use crate::command::Reply;
use crate::limits::{TOKEN_RETENTION, TOKEN_TTL_MAX, TOKENS_MAX};

/// A join token as stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRecord {
    /// The cluster that may join with it.
    pub cluster: ClusterId,
    /// Hash of its secret.
    pub hash: [u8; 32],
    /// When it expires, milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The key that joined with it; None while it is unused.
    pub used_by: Option<Fingerprint>,
    /// The operator that has created it. None for a join hash, and if a broker of 0.7 was running.
    pub creator: Option<OperatorName>,
}

impl TokenRecord {
    /// When this record is deleted, milliseconds since the Unix epoch.
    #[must_use]
    pub fn deletion_ms(&self) -> u64 {
        self.expires_ms.saturating_add(millis(TOKEN_RETENTION))
    }
}

impl State {
    /// The token that `cluster` presents, also if it is used or expired. Only a holder of the secret gets the record.
    ///
    /// # Errors
    /// Unknown token, wrong secret, wrong cluster, in this order: without the secret, a caller learns only whether the token
    /// exists.
    pub fn check_token_holder(
        &self,
        id: TokenId,
        hash: &[u8; 32],
        cluster: &ClusterId,
    ) -> Result<&TokenRecord, Refusal> {
        let token = self
            .tokens
            .get(&id)
            .ok_or_else(|| Refusal::TokenUnknown(id.to_string()))?;
        if !SecretHash::from_bytes(token.hash).matches(&SecretHash::from_bytes(*hash)) {
            return Err(Refusal::TokenWrongSecret(id.to_string()));
        }
        if token.cluster != *cluster {
            let made_for = token.cluster.clone();
            let asked = cluster.clone();
            return Err(Refusal::TokenWrongCluster {
                token: id.to_string(),
                made_for,
                asked,
            });
        }
        Ok(token)
    }

    /// The token that `cluster` presents, if the cluster may join with it now. `key` is the key to be certified. The
    /// same key may use the token again, because an answer can get lost.
    ///
    /// # Errors
    /// Those of [`State::check_token_holder`], then used, expired.
    pub fn check_token(
        &self,
        id: TokenId,
        hash: &[u8; 32],
        cluster: &ClusterId,
        key: Fingerprint,
        now_ms: u64,
    ) -> Result<&TokenRecord, Refusal> {
        let token = self.check_token_holder(id, hash, cluster)?;
        match token.used_by {
            Some(by) if by == key => return Ok(token),
            Some(_) => return Err(Refusal::TokenUsed(id.to_string())),
            None => {}
        }
        if token.expires_ms <= now_ms {
            return Err(Refusal::TokenExpired(
                id.to_string(),
                (now_ms - token.expires_ms) / 1000,
            ));
        }
        Ok(token)
    }
}

impl Entry<'_> {
    pub(super) fn create_token(
        &mut self,
        id: TokenId,
        hash: [u8; 32],
        cluster: ClusterId,
        ttl_ms: u64,
        creator: Option<OperatorName>,
    ) -> Verdict {
        // The revocation can reach the log between the check of the operator's certificate and this command.
        if let Some(creator) = creator.as_ref().filter(|name| self.state.is_revoked(name)) {
            return Err(Refusal::OperatorRevoked(creator.clone()));
        }
        if !(1_000..=millis(TOKEN_TTL_MAX)).contains(&ttl_ms) {
            return Err(Refusal::TokenTtl(ttl_ms));
        }
        if let Some(known) = self.state.tokens.get(&id) {
            // The command was repeated because its answer got lost.
            let same = known.hash == hash && known.cluster == cluster;
            return if same {
                Ok(Reply::Done)
            } else {
                Err(Refusal::TokenExists(id.to_string()))
            };
        }
        let now = self.state.clock_ms;
        let outstanding = self
            .state
            .tokens
            .values()
            .filter(|token| token.used_by.is_none() && token.expires_ms > now);
        if outstanding.count() >= TOKENS_MAX {
            return Err(Refusal::TooManyTokens);
        }
        let expires_ms = now.saturating_add(ttl_ms);
        self.state.tokens.insert(
            id,
            TokenRecord {
                cluster,
                hash,
                expires_ms,
                used_by: None,
                creator,
            },
        );
        Ok(Reply::Done)
    }

    pub(super) fn revoke_token(&mut self, id: TokenId) -> Verdict {
        self.state
            .tokens
            .remove(&id)
            .map(|_| Reply::Done)
            .ok_or_else(|| Refusal::TokenUnknown(id.to_string()))
    }

    /// Deletes the unused tokens of revoked operators. A used one stays, so that a cluster whose answer got lost can ask again.
    pub(super) fn delete_tokens_of_revoked(&mut self) {
        let mut tokens = std::mem::take(&mut self.state.tokens);
        let is_revoked = |name: &OperatorName| self.state.is_revoked(name);

        tokens.retain(|_, token| token.used_by.is_some() || !token.creator.as_ref().is_some_and(is_revoked));
        self.state.tokens = tokens;
    }

    pub(super) fn expire_tokens(&mut self) {
        let now = self.state.clock_ms;
        self.state.tokens.retain(|_, token| token.deletion_ms() > now);
    }
}

/// Milliseconds of a duration; `u64::MAX` if it does not fit.
pub(crate) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
