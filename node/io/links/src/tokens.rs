//! The OAuth token with which a node or a command logs in.

use crate::http::{Endpoint, Limits, Url};
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{fs, now, wall_clock};
use flowstone_tls::oauth::{DOCUMENT_BYTES_MAX, Source, Token};
use flowstone_types::Instant;
use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

const LIMITS: Limits = Limits { body_bytes: DOCUMENT_BYTES_MAX, time: Duration::from_secs(10) };
/// The pause after an attempt that has failed.
const RETRY: Duration = Duration::from_secs(1);

/// The current token of one shard's connections.
pub struct Tokens {
    /// One link asks for a token, and the others wait for it.
    turn: Semaphore,
    kept: RefCell<Option<Token>>,
    /// When and why the last attempt has failed.
    failure: RefCell<Option<(Instant, String)>>,
}

impl Default for Tokens {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), kept: RefCell::default(), failure: RefCell::default() }
    }
}

impl Tokens {
    /// A token for a new connection. While there is no new one, the last one is used until it ends.
    pub async fn get(&self, source: &Source) -> Result<Token, String> {
        let _turn = self.turn.acquire().await;
        let kept = self.kept.borrow().clone();
        if let Some(token) = kept.as_ref().filter(|token| wall_clock() < token.stale) {
            return Ok(token.clone());
        }
        let recent = self.failure.borrow().clone().filter(|(at, _)| now().since(*at) < RETRY);
        let why = match recent {
            Some((_, why)) => why,
            None => match fetch(source).await {
                Ok(token) => {
                    self.kept.replace(Some(token.clone()));
                    return Ok(token);
                }
                Err(why) => {
                    self.failure.replace(Some((now(), why.clone())));
                    why
                }
            },
        };
        kept.filter(|token| wall_clock() < token.ends).ok_or(why)
    }

    /// The next call gets a new token.
    pub fn forget(&self) {
        self.kept.take();
    }

    /// A peer has refused the token. The next login has a new one.
    pub(crate) fn refused(&self, why: &str) {
        if self.kept.take().is_some() {
            self.failure.replace(Some((now(), why.to_owned())));
        }
    }
}

async fn fetch(source: &Source) -> Result<Token, String> {
    match source {
        Source::Unsigned(claims, seconds) => Ok(Token::unsigned(claims, *seconds, wall_clock())),
        Source::File(path) => {
            let bytes = fs::read(Path::new(path)).await.map_err(|why| why.to_string());
            let token = bytes.and_then(|bytes| Token::of_file(&bytes, wall_clock()));
            token.map_err(|why| format!("{path}: {why}"))
        }
        Source::Endpoint(request) => {
            let failed = |why: String| format!("sasl.oauthbearer.token.endpoint.url: {why}");
            let url = request.url.parse::<Url>().map_err(|why| failed(why.to_string()))?;
            let endpoint = Endpoint::new(url, request.tls.clone());
            let answer = endpoint.post(&request.headers(), request.body.as_bytes(), LIMITS).await;
            let answer = answer.map_err(|why| failed(why.to_string()))?;
            Token::of_response(answer.status, &answer.body, wall_clock())
        }
    }
}
