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
    /// Holds no lock while it gets a token, so that logins do not queue behind an endpoint that does not answer.
    fn begin(&self) -> Result<Box<dyn Conversation>, String> {
        if let Some(token) = self.last.lock().as_ref().filter(|token| clock() < token.stale) {
            return Ok(self.client.conversation(token));
        }
        let token = fetch(&self.client.source, clock())?;
        Ok(self.client.conversation(self.last.lock().insert(token)))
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
