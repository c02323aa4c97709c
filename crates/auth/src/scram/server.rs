//! The server's side of a SCRAM exchange.

use std::fmt;

use super::account::Account;
use super::messages::{ClientFinal, ClientFirst, PLAIN_HEADER, base64};
use super::{hash, mac, nonce, xor};
use crate::{ScramMechanism, SecurityState};

/// An exchange that waits for the client's proof.
pub struct ServerExchange {
    user: String,
    account: Account,
    header: String,
    client_nonce: String,
    nonce: String,
    /// The first two messages, as the signatures cover them.
    transcript: String,
}

impl fmt::Debug for ServerExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerExchange")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

impl ServerExchange {
    /// Takes the client's first message, and returns the exchange and the server's first message.
    /// An unknown user gets one too. The error is a reason that the client may be told.
    pub fn start(
        state: &SecurityState,
        mechanism: ScramMechanism,
        first: &[u8],
    ) -> Result<(Self, String), &'static str> {
        let server_nonce = nonce().map_err(|_| "the server has no entropy")?;
        Self::with_nonce(state, mechanism, first, &server_nonce)
    }

    pub(crate) fn with_nonce(
        state: &SecurityState,
        mechanism: ScramMechanism,
        first: &[u8],
        server_nonce: &str,
    ) -> Result<(Self, String), &'static str> {
        let first = ClientFirst::decode(first)?;
        let account = Account::for_scram(state, &first.user, mechanism);
        let nonce = format!("{}{server_nonce}", first.nonce);
        let (salt, iterations) = (base64(&account.salt), account.iterations);
        let message = format!("r={nonce},s={salt},i={iterations}");
        let exchange = Self {
            user: first.user,
            account,
            header: first.header.to_owned(),
            client_nonce: first.nonce.to_owned(),
            nonce,
            transcript: format!("{},{message}", first.bare),
        };
        Ok((exchange, message))
    }

    /// The name that the client claims.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Checks the client's proof. Returns the user's id and the server's final message, or the
    /// reason for the audit log.
    pub fn finish(
        &self,
        state: &SecurityState,
        message: &[u8],
    ) -> Result<(u64, String), &'static str> {
        let last = ClientFinal::decode(message)?;
        // Accept the usual header too. Kafka ignores this field, so clients may send the usual
        // header whatever their own was.
        if last.header != self.header.as_bytes() && last.header != PLAIN_HEADER.as_bytes() {
            return Err("the channel binding is not the GS2 header");
        }
        // Older versions of librdkafka repeat their own nonce before the combined one.
        let repeated = last.nonce.strip_suffix(&self.nonce);
        if !repeated.is_some_and(|start| start.is_empty() || start == self.client_nonce) {
            return Err("the nonce is not that of this exchange");
        }
        let (account, mechanism) = (&self.account, self.account.mechanism);
        let signed = format!("{},{}", self.transcript, last.without_proof);
        let signature = mac(mechanism, &account.stored_key, signed.as_bytes());
        if last.proof.len() != signature.len() {
            return Err("the proof has the wrong length");
        }
        let stored_key = hash(mechanism, &xor(&last.proof, &signature));
        let id = account.admit(&stored_key)?;
        // The client chooses how long the exchange takes, so the credential may be outdated.
        if Account::for_scram(state, &self.user, mechanism).admit(&stored_key) != Ok(id) {
            return Err("the user was deleted or changed during the login");
        }
        let signature = mac(mechanism, &account.server_key, signed.as_bytes());
        Ok((id, format!("v={}", base64(&signature))))
    }
}
