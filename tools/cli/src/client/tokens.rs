//! The OAuth token with which the tool logs in.

use std::fs;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use flowstone_client::http::Response;
use flowstone_tls::credentials::Conversation;
use flowstone_tls::oauth::{Client, DOCUMENT_BYTES_MAX, Source, Token, TokenRequest};
use flowstone_types::Timestamp;

use super::clock;
use super::http::{Call, Endpoint};

/// For the connection, and for each part of the answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// The last token of a client. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LastToken(Arc<Mutex<Option<Token>>>);

impl LastToken {
    /// A login with this token. Its first step gets a new token if this one is stale.
    pub fn conversation(&self, client: &Client) -> Box<dyn Conversation> {
        Box::new(Login { client: client.clone(), last: self.clone(), begun: None })
    }

    /// This token, or a new one if it is stale. No lock is held meanwhile, so that logins do not queue behind an endpoint
    /// that does not answer.
    pub fn fresh(&self, source: &Source) -> Result<Token, String> {
        if let Some(token) = self.lock().as_ref().filter(|token| clock() < token.stale) {
            return Ok(token.clone());
        }
        let token = fetch(source, clock())?;
        Ok(self.lock().insert(token).clone())
    }

    pub fn forget(&self) {
        self.lock().take();
    }

    fn lock(&self) -> MutexGuard<'_, Option<Token>> {
        self.0.lock().expect("no holder panics")
    }
}

struct Login {
    client: Client,
    last: LastToken,
    begun: Option<Box<dyn Conversation>>,
}

impl Login {
    fn begin(&self) -> Result<Box<dyn Conversation>, String> {
        Ok(self.client.conversation(&self.last.fresh(&self.client.source)?))
    }
}

impl Conversation for Login {
    fn answer(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let begun = self.begun.take().map_or_else(|| self.begin(), Ok)?;
        self.begun.insert(begun).answer(message)
    }
}

fn fetch(source: &Source, now: Timestamp) -> Result<Token, String> {
    match source {
        Source::Unsigned(claims, seconds) => Ok(Token::unsigned(claims, *seconds, now)),
        Source::File(path) => {
            let bytes = fs::read(path).map_err(|why| why.to_string());
            let token = bytes.and_then(|bytes| Token::of_file(&bytes, now));
            token.map_err(|why| format!("{path}: {why}"))
        }
        Source::Endpoint(request) => {
            let answer = post(request);
            let Response { status, body } =
                answer.map_err(|why| format!("sasl.oauthbearer.token.endpoint.url: {why}"))?;
            Token::of_response(status, &body, now)
        }
    }
}

fn post(request: &TokenRequest) -> io::Result<Response> {
    let endpoint = Endpoint::parse(&request.url).map_err(io::Error::other)?;
    let call = Call {
        method: "POST",
        target: &endpoint.path,
        headers: &request.headers(),
        body: request.body.as_bytes(),
        response_bytes_max: DOCUMENT_BYTES_MAX,
        timeout: PATIENCE,
    };
    endpoint.call(request.tls.as_ref(), &call)
}
