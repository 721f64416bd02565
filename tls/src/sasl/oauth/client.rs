//! The client's side of OAUTHBEARER: where it gets tokens, and how it logs in with one.

use super::jwt::{self, Jwt, Object, time};
use super::messages::{SEPARATOR, is_pair, is_token};
use super::place::Place;
use super::{MODULE, NAME};
use crate::sasl::credentials::Conversation;
use crate::sasl::jaas::LoginModule;
use crate::sasl::scram_messages::encode;
use crate::settings::Settings;
use flowstone_types::Timestamp;
use flowstone_types::text::decode_lossy;
use serde_json::Value;
use std::fmt;

const HANDLER: &str = "sasl.login.callback.handler.class";
const ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
/// A token is replaced after this many tenths of its life.
const LIFE_TENTHS: i64 = 8;
/// The life of a token that does not tell its end.
const UNKNOWN_LIFE_MS: i64 = 60_000;

/// A client of OAUTHBEARER.
#[derive(Clone)]
pub struct Client {
    /// Where it gets tokens.
    pub source: Source,
    /// Each with its separator behind it.
    extensions: String,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

/// Where a client gets tokens.
#[derive(Clone)]
pub enum Source {
    /// It makes unsigned ones with these claims and this life in seconds: see [`Token::unsigned`].
    Unsigned(serde_json::Map<String, Value>, u32),
    /// Another program keeps one in this file: see [`Token::of_file`].
    File(String),
    /// From a token endpoint: see [`Token::of_response`].
    Endpoint(TokenRequest),
}

/// A POST with client credentials (RFC 6749, section 4.4).
#[derive(Clone)]
pub struct TokenRequest {
    /// The token endpoint.
    pub url: String,
    /// For `https`.
    pub tls: Option<crate::ClientTls>,
    authorization: String,
    /// The form.
    pub body: String,
}

impl TokenRequest {
    /// The headers of the request.
    pub fn headers(&self) -> [(&str, &str); 3] {
        [
            ("Authorization", &self.authorization),
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("Accept", "application/json"),
        ]
    }
}

impl Client {
    pub(crate) fn new(
        module: &LoginModule,
        settings: &Settings<'_>,
        cas: &str,
    ) -> Result<Self, String> {
        module.must_be(MODULE, NAME)?;
        let handler = (settings.value)(HANDLER);
        let kafkas = handler.as_deref().map(|class| {
            class.strip_prefix("org.apache.kafka.common.security.oauthbearer.").unwrap_or_default()
        });
        let (source, prefix) = match kafkas {
            Some("OAuthBearerLoginCallbackHandler") => {
                (provided(module, settings, cas)?, "extension_")
            }
            None | Some("internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler") => {
                (unsigned(module)?, "unsecuredLoginExtension_")
            }
            Some(_) => {
                return Err(format!(
                    "{HANDLER}: Java classes cannot be loaded; use Kafka's OAuthBearerLoginCallbackHandler"
                ));
            }
        };
        let extensions = module.options.iter().filter_map(|(option, value)| {
            let key = option.strip_prefix(prefix)?;
            Some(if key != "auth" && is_pair(key, value) {
                Ok(format!("{key}={value}{SEPARATOR}"))
            } else {
                Err(format!("{option}: an extension has a name of letters, and a value in ASCII"))
            })
        });
        Ok(Self { source, extensions: extensions.collect::<Result<_, _>>()? })
    }

    /// A login with this token.
    pub fn conversation(&self, token: &Token) -> Box<dyn Conversation> {
        let token = &token.text;
        let extensions = &self.extensions;
        let first = format!("n,,{SEPARATOR}auth=Bearer {token}{SEPARATOR}{extensions}{SEPARATOR}");
        Box::new(WithToken(Some(first.into_bytes())))
    }
}

/// The source of `OAuthBearerLoginCallbackHandler`.
fn provided(module: &LoginModule, settings: &Settings<'_>, cas: &str) -> Result<Source, String> {
    let (url, tls) = match Place::new(ENDPOINT, module, settings, cas)? {
        Place::File(path) => return Ok(Source::File(path)),
        Place::Web(url, tls) => (url, tls),
    };
    let value = |key: &str| (settings.value)(&format!("sasl.oauthbearer.{key}"));
    let either = |key: &str, option: &str| value(key).or(module.option(option).map(str::to_owned));
    let is_encoded = value("header.urlencode").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    let needed = |key: &str, option: &str| -> Result<String, String> {
        let text = either(key, option).ok_or_else(|| {
            format!("set sasl.oauthbearer.{key}, or {option}=\"...\" in the JAAS line")
        })?;
        Ok(if is_encoded { form_encoded(&text) } else { text })
    };
    let id = needed("client.credentials.client.id", "clientId")?;
    let secret = needed("client.credentials.client.secret", "clientSecret")?;
    let authorization = format!("Basic {}", encode(format!("{id}:{secret}").as_bytes()));
    // Without `header.urlencode`, Kafka sends the scope as it is. So it may be encoded already.
    let scope = either("scope", "scope")
        .map(|scope| if is_encoded { form_encoded(&scope) } else { scope.replace(' ', "+") });
    let scope = scope.map_or_default(|scope| format!("&scope={scope}"));
    let body = format!("grant_type=client_credentials{scope}");
    Ok(Source::Endpoint(TokenRequest { url, tls, authorization, body }))
}

/// The source of `OAuthBearerUnsecuredLoginCallbackHandler`.
fn unsigned(module: &LoginModule) -> Result<Source, String> {
    let mut claims = Object::new();
    for (option, text) in &module.options {
        let claim = option.strip_prefix("unsecuredLogin").and_then(|it| it.split_once("Claim_"));
        let Some((kind, name)) = claim else { continue };
        let mut characters = text.chars();
        let value = match kind {
            "String" => Some(text.as_str().into()),
            "Number" => text.trim().parse::<f64>().ok().map(Value::from),
            // The first character separates the others.
            "List" => characters.next().map(|by| characters.as_str().split(by).collect()),
            _ => None,
        };
        claims.insert(name.to_owned(), value.ok_or_else(|| format!("{option} is not valid"))?);
    }
    if claims.is_empty() {
        return Err(format!(
            "it does not say where tokens come from: set {HANDLER} to \
             org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler, and {ENDPOINT}"
        ));
    }
    let life = module.option("unsecuredLoginLifetimeSeconds").map_or(Ok(3600), str::parse);
    Ok(Source::Unsigned(claims, life.map_err(|_| "unsecuredLoginLifetimeSeconds is not a number")?))
}

fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// A token of this client.
#[derive(Clone)]
pub struct Token {
    text: String,
    /// From when a new one should be used.
    pub stale: Timestamp,
    /// When it ends.
    pub ends: Timestamp,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("ends", &self.ends).finish_non_exhaustive()
    }
}

impl Token {
    /// A token without a signature.
    pub fn unsigned(claims: &serde_json::Map<String, Value>, seconds: u32, now: Timestamp) -> Self {
        let mut claims = claims.clone();
        let issued = now.0 / 1000;
        claims.insert("iat".to_owned(), issued.into());
        claims.insert("exp".to_owned(), (issued + i64::from(seconds)).into());
        let claims = jwt::encode(&Value::Object(claims).to_string());
        Self::new(format!("{}.{claims}.", jwt::encode(r#"{"alg":"none"}"#)), now)
    }

    /// The token in a file.
    pub fn of_file(bytes: &[u8], now: Timestamp) -> Result<Self, String> {
        let text = decode_lossy(bytes);
        let text = Some(text.trim()).filter(|it| is_token(it));
        Ok(Self::new(text.ok_or("the file must hold a token and nothing else")?.to_owned(), now))
    }

    /// The token in the answer of a token endpoint.
    pub fn of_response(status: u16, body: &[u8], now: Timestamp) -> Result<Self, String> {
        let answer: Value = serde_json::from_slice(body).unwrap_or_default();
        if !matches!(status, 200 | 201) {
            let error = jwt::shown(answer["error"].as_str().unwrap_or_default());
            return Err(format!("the token endpoint answered with status {status} {error:?}"));
        }
        let text = ["access_token", "id_token"].iter().find_map(|name| answer[name].as_str());
        let text = text.map(str::trim).filter(|text| is_token(text));
        Ok(Self::new(text.ok_or("the token endpoint answered without a token")?.to_owned(), now))
    }

    /// One of its claims, if that is a text. The signature is not checked.
    pub fn claim(&self, name: &str) -> Option<String> {
        let claims = Jwt::read(&self.text).ok()?.claims().ok()?;
        Some(claims.get(name)?.as_str()?.to_owned())
    }

    /// The value of the HTTP header `Authorization`.
    pub fn authorization(&self) -> String {
        format!("Bearer {}", self.text)
    }

    fn new(text: String, now: Timestamp) -> Self {
        let ends = Jwt::read(&text).and_then(|token| time(&token.claims()?, "exp")).ok().flatten();
        let ends = ends.unwrap_or(now.0 + UNKNOWN_LIFE_MS);
        let stale = now.0 + (ends - now.0) / 10 * LIFE_TENTHS;
        Self { text, stale: Timestamp(stale), ends: Timestamp(ends) }
    }
}

/// It has the first message until that is sent.
struct WithToken(Option<Vec<u8>>);

impl Conversation for WithToken {
    fn answer(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, String> {
        // Any other message of the server is an error. The server refuses the login once that is acknowledged.
        Ok(self.0.take().or_else(|| (!message.is_empty()).then(|| vec![SEPARATOR as u8])))
    }
}
