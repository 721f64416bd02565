//! Logs in to a peer whose listener has SASL (KIP-43, KIP-152).

use crate::Security;
use bytes::Bytes;
use flowstone_client::{Connection, SaslError, Socket};
use flowstone_runtime::{now, offload_login, sleep};
use flowstone_tls::credentials::{self, Conversation, Credentials};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Most threads of the process that wait for a KDC. The other threads of `offload_login` stay free while it is away.
const KDC_CALLS_MAX: usize = 2;
/// How often a login checks whether it may ask the KDC.
const KDC_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a login waits for that.
const KDC_WAIT_MAX: Duration = Duration::from_secs(5);

/// Why a login has failed.
#[derive(Debug)]
pub enum LoginError {
    /// There is no token or no Kerberos ticket, for this reason. Nothing was sent.
    CannotBegin(String),
    /// The exchange with the peer has failed.
    Sasl(SaslError),
}

impl Security {
    /// Logs in on a new connection to `host`. Returns the lifetime of the session, if it has a limit.
    pub async fn log_in(
        &self,
        open: &Connection<impl Socket>,
        account: &Credentials,
        host: &str,
    ) -> Result<Option<Duration>, LoginError> {
        let conversation = match account {
            Credentials::Password(account) => credentials::with_password(account),
            Credentials::Token(client) => {
                let token = self.tokens().get(&client.source).await;
                client.conversation(&token.map_err(LoginError::CannotBegin)?)
            }
            Credentials::Kerberos(identity, service) => {
                flowstone_gssapi::initiator(identity, service, host)
            }
        };
        let first = begin(conversation, matches!(account, Credentials::Kerberos(..))).await;
        let (conversation, first) = first.map_err(LoginError::CannotBegin)?;
        let mut kept = Some(conversation);
        let answer = async |challenge: Bytes| {
            let mut conversation = kept.take().expect("each step puts it back");
            // Hashing the password takes milliseconds.
            let step = offload_login(move || (conversation.answer(&challenge), conversation));
            let (next, conversation) = step.await;
            kept = Some(conversation);
            next
        };
        open.authenticate(account.mechanism(), first, answer).await.map_err(LoginError::Sasl)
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
        sleep(KDC_POLL_INTERVAL).await;
    }
    offload_login(move || {
        let first = first();
        CALLS.fetch_sub(1, Ordering::Relaxed);
        first
    })
    .await
}
