//! Logs in to a peer whose listener has SASL (KIP-43, KIP-152).

use super::{Connection, Inner};
use crate::CallError;
use bytes::Bytes;
use flowstone_client::SaslError;
use flowstone_runtime::{now, offload, sleep};
use flowstone_tls::credentials::{self, Conversation, Credentials};
use flowstone_types::Instant;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A new connection replaces one whose login is about to expire: after this many tenths of the session.
const SESSION_TENTHS: u32 = 8;
/// Most threads of the process that wait for a KDC. The other threads of `offload` stay free while it is away.
const KDC_CALLS_MAX: usize = 2;
/// How often a link looks whether it may ask the KDC.
const KDC_LOOK: Duration = Duration::from_millis(10);
/// How long it looks.
const KDC_WAIT_MAX: Duration = Duration::from_secs(5);

impl Inner {
    /// Logs in on a new connection. Returns when another one is needed. An error says why the login failed.
    pub(super) async fn log_in(
        &self,
        open: &Connection,
        account: &Credentials,
    ) -> Result<Instant, String> {
        let failed = |why: &str| format!("authentication of {account} failed: {why}");
        let conversation = match account {
            Credentials::Password(account) => credentials::with_password(account),
            Credentials::Token(client) => {
                let token = self.security.tokens().get(&client.source).await;
                client.conversation(&token.map_err(|why| failed(&why))?)
            }
            Credentials::Kerberos(identity, service) => {
                flowstone_gssapi::initiator(identity, service, &self.to.host)
            }
        };
        let first = begin(conversation, matches!(account, Credentials::Kerberos(..))).await;
        let (conversation, first) = first.map_err(|why| failed(&why))?;
        let mut kept = Some(conversation);
        let answer = async |challenge: Bytes| {
            let mut conversation = kept.take().expect("each step puts it back");
            // Hashing the password takes milliseconds.
            let step = offload(move || (conversation.answer(&challenge), conversation));
            let (next, conversation) = step.await;
            kept = Some(conversation);
            next
        };
        let why = match open.authenticate(account.mechanism(), first, answer).await {
            Ok(None) => return Ok(Instant::NEVER),
            Ok(Some(session)) => return Ok(now().after(session / 10 * SESSION_TENTHS)),
            Err(SaslError::Call(error)) => CallError::new(&self.to, error).to_string(),
            Err(SaslError::Handshake { enabled, .. }) => {
                format!("the peer takes {} only", enabled.join(", "))
            }
            Err(SaslError::Refused { code, message }) => {
                let why = message.unwrap_or_else(|| format!("error {code}"));
                self.security.tokens().refused(&why);
                why
            }
            Err(SaslError::Mechanism(why)) => why,
        };
        Err(failed(&why))
    }
}

/// Makes the first message of a login. Only that of Kerberos can block.
async fn begin(
    mut conversation: Box<dyn Conversation>,
    asks_kdc: bool,
) -> Result<(Box<dyn Conversation>, Vec<u8>), String> {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let first = move || {
        let message = conversation.answer(&[])?.expect("the client begins");
        Ok((conversation, message))
    };
    if !asks_kdc {
        return first();
    }
    let one_more = |calls| (calls < KDC_CALLS_MAX).then_some(calls + 1);
    let until = now().after(KDC_WAIT_MAX);
    while CALLS.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_err() {
        if now() > until {
            return Err("other authentications are still waiting for the KDC".to_owned());
        }
        sleep(KDC_LOOK).await;
    }
    offload(move || {
        let first = first();
        CALLS.fetch_sub(1, Ordering::Relaxed);
        first
    })
    .await
}
