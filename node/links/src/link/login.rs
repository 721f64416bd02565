//! Logs in to a peer whose listener has SASL (KIP-43, KIP-152).

use super::Inner;
use crate::ApiVersions;
use crate::connection::Open;
use bytes::Bytes;
use flowstone_runtime::{now, offload, sleep};
use flowstone_schema::{Request, schema};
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

schema! {
    /// Chooses the mechanism.
    message SaslHandshakeRequest = 17, versions 0..=1, flexible never {
        /// Its name.
        mechanism: String,
    }

    /// Answers [`SaslHandshakeRequest`].
    message SaslHandshakeResponse = 17, versions 0..=1, flexible never {
        /// The error.
        error_code: i16,
        /// The mechanisms that the peer takes.
        mechanisms: Vec<String>,
    }

    /// A message of the mechanism.
    message SaslAuthenticateRequest = 36, versions 0..=2, flexible 2 {
        /// The message.
        auth_bytes: Bytes,
    }

    /// Answers [`SaslAuthenticateRequest`].
    message SaslAuthenticateResponse = 36, versions 0..=2, flexible 2 {
        /// The error.
        error_code: i16,
        /// What went wrong.
        error_message: Option<String>,
        /// The peer's message.
        auth_bytes: Bytes,
        /// How long the connection can be used; 0 has no limit.
        session_lifetime_ms: i64 [since(1).ignorable()],
    }
}

impl Request for SaslHandshakeRequest {
    type Response = SaslHandshakeResponse;
}

impl Request for SaslAuthenticateRequest {
    type Response = SaslAuthenticateResponse;
}

impl Inner {
    /// Logs in on a new connection. Returns when another one is needed. An error says why the login failed.
    pub(super) async fn log_in(
        &self,
        open: &Open,
        versions: &ApiVersions,
        account: &Credentials,
    ) -> Result<Instant, String> {
        let mechanism = account.mechanism();
        let failed = |why: &str| format!("the login of {account} failed: {why}");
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
        let (mut conversation, mut message) = first.map_err(|why| failed(&why))?;
        let request =
            SaslHandshakeRequest { mechanism: mechanism.to_owned(), ..Default::default() };
        let answer =
            self.ask(open, &request, 1).await.map_err(|error| failed(&error.to_string()))?;
        if answer.error_code != 0 {
            let enabled = answer.mechanisms.join(", ");
            return Err(failed(&format!("the peer takes {enabled} only")));
        }
        let version = versions.in_common::<SaslAuthenticateRequest>();
        let version = version.ok_or_else(|| failed("the peer has no SaslAuthenticate"))?;
        loop {
            let request =
                SaslAuthenticateRequest { auth_bytes: message.into(), ..Default::default() };
            let answer = self.ask(open, &request, version).await;
            let answer = answer.map_err(|error| failed(&error.to_string()))?;
            if answer.error_code != 0 {
                let code = answer.error_code;
                let why = answer.error_message.unwrap_or_else(|| format!("error {code}"));
                self.security.tokens().refused(&why);
                return Err(failed(&why));
            }
            // Hashing the password takes milliseconds.
            let challenge = answer.auth_bytes;
            let next;
            (conversation, next) = offload(move || {
                let next = conversation.answer(&challenge);
                (conversation, next)
            })
            .await;
            let Some(next) = next.map_err(|why| failed(&why))? else {
                let session = u64::try_from(answer.session_lifetime_ms).unwrap_or(0);
                let usable = Duration::from_millis(session) / 10 * SESSION_TENTHS;
                return Ok(if session == 0 { Instant::NEVER } else { now().after(usable) });
            };
            message = next;
        }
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
            return Err("other logins still wait for the KDC".to_owned());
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
