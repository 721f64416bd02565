//! How the client of a schema registry authenticates. The keys are those of Confluent's clients.

use std::collections::BTreeMap;
use std::fs;

use base64::Engine;
use flowstone_links::Tokens;
use flowstone_tls::credentials::Credentials;
use flowstone_tls::jaas::LoginModule;
use flowstone_tls::oauth::{self, Source};
use flowstone_tls::{Settings, cas_of_host};

use super::clock;
use crate::record_json::BASE64;

const USER_INFO: &str = "basic.auth.user.info";
const TOKEN: &str = "bearer.auth.token";
const ISSUER: &str = "bearer.auth.issuer.endpoint.url";
/// Keys that name a way to authenticate: each supported value, and the key that it needs.
const SOURCES: [(&str, &[(&str, &str)]); 2] = [
    ("basic.auth.credentials.source", &[("USER_INFO", USER_INFO)]),
    ("bearer.auth.credentials.source", &[("STATIC_TOKEN", TOKEN), ("OAUTHBEARER", ISSUER)]),
];
/// The keys for a token endpoint, and Kafka's keys with the same meaning.
const OAUTH: [(&str, &str); 4] = [
    (ISSUER, "sasl.oauthbearer.token.endpoint.url"),
    ("bearer.auth.client.id", "sasl.oauthbearer.client.credentials.client.id"),
    ("bearer.auth.client.secret", "sasl.oauthbearer.client.credentials.client.secret"),
    ("bearer.auth.scope", "sasl.oauthbearer.scope"),
];
/// The keys that Confluent Cloud needs, and their headers.
const HEADERS: [(&str, &str); 2] = [
    ("bearer.auth.logical.cluster", "target-sr-cluster"),
    ("bearer.auth.identity.pool.id", "Confluent-Identity-Pool-Id"),
];

/// The credentials for a registry.
pub struct Login {
    fixed: Vec<(&'static str, String)>,
    source: Option<Source>,
    token: Tokens,
}

impl Login {
    /// Its keys below `schema.registry.`.
    pub fn keys() -> impl Iterator<Item = &'static str> {
        let paired = OAUTH.into_iter().chain(HEADERS).map(|(key, _)| key);
        [USER_INFO, TOKEN].into_iter().chain(SOURCES.map(|(key, _)| key)).chain(paired)
    }

    /// The login that these client properties describe.
    pub fn new(settings: &BTreeMap<String, String>) -> Result<Self, String> {
        for (key, supported) in SOURCES {
            let Some(value) = settings.get(key) else { continue };
            if !supported
                .iter()
                .any(|(name, needed)| name == value && settings.contains_key(*needed))
            {
                let ways: Vec<_> = supported
                    .iter()
                    .map(|(name, needed)| format!("{name} with {needed}"))
                    .collect();
                return Err(format!("schema.registry.{key}: use {}", ways.join(", or ")));
            }
        }
        let source = settings.contains_key(ISSUER).then(|| source_of(settings)).transpose()?;
        let basic = settings.get(USER_INFO).map(|it| format!("Basic {}", BASE64.encode(it)));
        let bearer = settings.get(TOKEN).map(|token| format!("Bearer {token}"));
        let authorization = basic.or(bearer).filter(|_| source.is_none());
        let fixed =
            HEADERS.into_iter().filter_map(|(key, name)| Some((name, settings.get(key)?.clone())));
        let fixed = fixed.chain(authorization.map(|value| ("Authorization", value))).collect();
        Ok(Self { fixed, source, token: Tokens::default() })
    }

    /// The headers of a request. A stale token is renewed.
    pub async fn headers(&self) -> Result<Vec<(&'static str, String)>, String> {
        let mut headers = self.fixed.clone();
        if let Some(source) = &self.source {
            let token = self.token.get(source).await.map_err(with_own_keys)?;
            headers.push(("Authorization", token.authorization()));
        }
        Ok(headers)
    }

    /// The registry has refused the credentials, so the next request gets a new token.
    pub fn refused(&self) {
        self.token.forget();
    }
}

fn source_of(keys: &BTreeMap<String, String>) -> Result<Source, String> {
    let value = |wanted: &str| match wanted {
        "sasl.login.callback.handler.class" => {
            Some(oauth::MODULE.replace("LoginModule", "LoginCallbackHandler"))
        }
        _ => keys.get(OAUTH.iter().find(|(_, key)| *key == wanted)?.0).cloned(),
    };
    let read = |path: &str| fs::read(path);
    let settings = Settings { value: &value, read: &read, revocation_lists: &[], clock };
    // The endpoint's `ssl.*` keys are options of the module.
    let module = LoginModule { name: oauth::MODULE.to_owned(), options: keys.clone() };
    let cas = cas_of_host(read).unwrap_or_default();
    match Credentials::new(oauth::NAME, &module, &settings, &cas).map_err(with_own_keys)? {
        Credentials::Token(client) => Ok(client.source),
        Credentials::Password(_) | Credentials::Kerberos(..) => {
            unreachable!("the mechanism has tokens")
        }
    }
}

/// An error of Kafka's OAuth client, without its advice on JAAS lines.
fn with_own_keys(why: String) -> String {
    let why = OAUTH
        .iter()
        .fold(why, |why, (own, kafkas)| why.replace(kafkas, &format!("schema.registry.{own}")));
    why.split(", or client").next().unwrap_or_default().replace(", in the JAAS line", "")
}
