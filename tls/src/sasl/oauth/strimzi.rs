//! The `oauth.*` options of Strimzi's `JaasServerOauthValidatorCallbackHandler`, and its check of a signed token.
//!
//! An option that is unknown or cannot be honoured is refused: it may be there to keep somebody out.

use super::jwt::{InvalidToken, Object, time};
use super::place::Place;
use super::validator::texts;
use crate::sasl::jaas::LoginModule;
use crate::settings::Settings;
use flowstone_types::Timestamp;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Strimzi does not check `nbf`. Here it has the tolerance of Kafka's handler.
const EARLY_MS_MAX: i64 = 30_000;

/// The options that [`Strimzi::new`] reads, but for [`OF_TLS`]. All lists are without `oauth.`.
const READ: &str = "jwks.endpoint.uri jwks.refresh.seconds jwks.expiry.seconds jwks.ignore.key.use valid.issuer.uri check.issuer \
    check.audience client.id check.access.token.type validation.skip.type.check access.token.is.jwt tokens.not.jwt username.claim \
    username.prefix fallback.username.claim fallback.username.prefix force.jsonpath.username.extraction";
/// These mean what Kafka's keys of the same name mean.
const OF_TLS: &str = "ssl.truststore.location ssl.truststore.certificates ssl.truststore.password ssl.truststore.type \
    ssl.endpoint.identification.algorithm";
/// These tune Strimzi's calls and metrics, or are for its client. They keep nobody out.
const NOT_NEEDED: &str = "jwks.refresh.min.pause.seconds fail.fast connect.timeout.seconds read.timeout.seconds http.retries \
    http.retry.pause.millis include.accept.header enable.metrics config.id ssl.secure.random.implementation \
    crypto.provider.bouncycastle crypto.provider.bouncycastle.position client.secret client.credentials.grant.type \
    token.endpoint.uri scope audience";
const SIGNED_ONLY: &str = "tokens are checked by their signature only; let the provider issue JWTs, and set oauth.jwks.endpoint.uri instead";
const NO_PATHS: &str = "JsonPath is not supported; name a claim at the top of the token";
/// Options that cannot be honoured, with the way out.
const REFUSED: [(&str, &str); 4] = [
    (
        "introspection.endpoint.uri introspection.token.param.name userinfo.endpoint.uri valid.token.type",
        SIGNED_ONLY,
    ),
    (
        "custom.claim.check",
        "check the claims in a Rego policy (flowstone.opa.policy.path), or give ACLs to their values \
         (flowstone.claims.principals); then remove it",
    ),
    ("groups.claim groups.claim.delimiter", "set flowstone.claims.principals=Group:CLAIM instead"),
    (
        "server.bearer.token server.bearer.token.location",
        "keys are fetched without credentials; remove it, and use a file: URL if the provider needs them",
    ),
];

/// Which tokens Strimzi's handler takes.
#[derive(Debug)]
pub struct Strimzi {
    issuer: Option<String>,
    audience: Option<String>,
    checks_type: bool,
    /// The first of these claims that a token has names the user, behind its prefix.
    users: Vec<(String, String)>,
    /// Whether a key counts only with `"use": "sig"`.
    pub(super) needs_key_use: bool,
    /// Where the keys are.
    pub place: Place,
    /// How often they are fetched.
    pub refresh: Duration,
    /// How long they count after a fetch.
    pub expiry: Duration,
}

/// The options of a JAAS line. As in Strimzi, a variable of the environment comes first.
struct Options<'a> {
    module: &'a LoginModule,
    variable: &'a dyn Fn(&str) -> Option<String>,
}

impl Options<'_> {
    fn value(&self, name: &str) -> Option<String> {
        let name = format!("oauth.{name}");
        let set = (self.variable)(&name.to_ascii_uppercase().replace('.', "_"));
        set.or_else(|| (self.variable)(&name)).or_else(|| self.module.options.get(&name).cloned())
    }

    fn text(&self, name: &str) -> Option<String> {
        self.value(name).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
    }

    fn is_on(&self, name: &str, default: bool) -> Result<bool, String> {
        match self.text(name).map(|text| text.to_ascii_lowercase()).as_deref() {
            None => Ok(default),
            Some("true" | "yes" | "y" | "1") => Ok(true),
            Some("false" | "no" | "n" | "0") => Ok(false),
            Some(_) => Err(format!("oauth.{name} must be true or false")),
        }
    }

    fn seconds(&self, name: &str, default: u32) -> Result<Duration, String> {
        let seconds = self.text(name).map_or(Some(default), |text| text.parse().ok());
        let seconds = seconds.filter(|seconds| *seconds > 0);
        let seconds = seconds.ok_or_else(|| format!("oauth.{name} must be 1 or more"))?;
        Ok(Duration::from_secs(seconds.into()))
    }

    /// The value of an option that the option `by` needs.
    fn needed(&self, name: &str, by: &str) -> Result<String, String> {
        self.text(name).ok_or_else(|| format!("oauth.{name} is missing; oauth.{by} needs it"))
    }

    fn check(&self) -> Result<(), String> {
        let refuse = |name: &str, why: &str| Err(format!("oauth.{name} cannot be used: {why}"));
        for (names, why) in REFUSED {
            if let Some(name) = names.split(' ').find(|name| self.value(name).is_some()) {
                return refuse(name, why);
            }
        }
        for (name, default, why) in [
            ("access.token.is.jwt", true, SIGNED_ONLY),
            ("tokens.not.jwt", false, SIGNED_ONLY),
            ("force.jsonpath.username.extraction", false, NO_PATHS),
        ] {
            if self.is_on(name, default)? != default {
                return refuse(name, why);
            }
        }
        let is_known = |name: &str| {
            [READ, OF_TLS, NOT_NEEDED].iter().any(|all| all.split(' ').any(|one| one == name))
        };
        let mut names = self.module.options.keys().filter_map(|name| name.strip_prefix("oauth."));
        let unknown = names.find(|name| !is_known(name));
        unknown.map_or(Ok(()), |name| refuse(name, "it is unknown; correct or remove it"))
    }

    fn users(&self) -> Result<Vec<(String, String)>, String> {
        let mut users = Vec::new();
        for of in ["username", "fallback.username"] {
            let claim = format!("{of}.claim");
            let prefix = format!("{of}.prefix");
            let before = self.value(&prefix).unwrap_or_default();
            if self.text(&claim).is_some() || !before.is_empty() {
                let name = self.needed(&claim, &prefix)?;
                self.needed("username.claim", &claim)?;
                if name.starts_with('[') {
                    return Err(format!("oauth.{claim} cannot be used: {NO_PATHS}"));
                }
                users.push((name, before));
            }
        }
        Ok(if users.is_empty() { vec![("sub".to_owned(), String::new())] } else { users })
    }
}

impl Strimzi {
    /// The class of the handler.
    pub const HANDLER: &str =
        "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler";
    /// The option with the URL of the keys.
    pub const URL: &str = "oauth.jwks.endpoint.uri";

    /// Reads a JAAS line. `variable` gives a variable of the environment. `settings` read a truststore; without one, the host's `cas`
    /// are trusted.
    pub fn new(
        module: &LoginModule,
        variable: &dyn Fn(&str) -> Option<String>,
        settings: &Settings<'_>,
        cas: &str,
    ) -> Result<Self, String> {
        let options = Options { module, variable };
        options.check()?;
        let issuer = options.text("valid.issuer.uri");
        if issuer.is_none() && options.is_on("check.issuer", true)? {
            return Err("set oauth.valid.issuer.uri, or oauth.check.issuer=\"false\"".to_owned());
        }
        let audience = options.is_on("check.audience", false)?;
        let audience = audience.then(|| options.needed("client.id", "check.audience"));
        let skips_type = options.is_on("validation.skip.type.check", false)?;
        let refresh = options.seconds("jwks.refresh.seconds", 300)?;
        let expiry = options.seconds("jwks.expiry.seconds", 360)?;
        if expiry <= refresh {
            return Err("oauth.jwks.expiry.seconds must be above oauth.jwks.refresh.seconds".into());
        }
        let mut of_tls = LoginModule { name: String::new(), options: BTreeMap::new() };
        for name in OF_TLS.split(' ') {
            if let Some(value) = options.value(name) {
                of_tls.options.insert(name.to_owned(), value);
            }
        }
        let url = |_: &str| options.text("jwks.endpoint.uri");
        Ok(Self {
            issuer,
            audience: audience.transpose()?,
            checks_type: options.is_on("check.access.token.type", !skips_type)?,
            users: options.users()?,
            needs_key_use: !options.is_on("jwks.ignore.key.use", false)?,
            place: Place::new(Self::URL, &of_tls, &Settings { value: &url, ..*settings }, cas)?,
            refresh,
            expiry,
        })
    }

    /// Checks the claims of a token, but for its end. Returns the user.
    pub(super) fn check(&self, claims: &Object, now: Timestamp) -> Result<String, InvalidToken> {
        if time(claims, "nbf")?.is_some_and(|begins| begins > now.0.saturating_add(EARLY_MS_MAX)) {
            return Err(InvalidToken::Early);
        }
        let text = |name| claims.get(name).and_then(Value::as_str);
        if self.issuer.is_some() && text("iss") != self.issuer.as_deref() {
            return Err(InvalidToken::Fails("iss", "oauth.valid.issuer.uri"));
        }
        let kind = if claims.contains_key("typ") { "typ" } else { "token_type" };
        if self.checks_type && text(kind) != Some("Bearer") {
            return Err(InvalidToken::Fails("typ", "oauth.check.access.token.type"));
        }
        if let Some(own) = &self.audience
            && !texts(claims, "aud")?.unwrap_or_default().contains(&own.as_str())
            && !text("aud").is_some_and(|all| all.split(' ').any(|one| one == own))
        {
            return Err(InvalidToken::Fails("aud", "oauth.check.audience"));
        }
        let user = self.users.iter().find_map(|(claim, prefix)| match claims.get(claim)? {
            Value::String(name) if !name.is_empty() => Some(format!("{prefix}{name}")),
            name @ (Value::Number(_) | Value::Bool(_)) => Some(format!("{prefix}{name}")),
            _ => None,
        });
        user.ok_or_else(|| InvalidToken::Claim(self.users[0].0.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::jaas;
    use serde_json::json;

    const USUAL: &str = r#"oauth.jwks.endpoint.uri="file:/k" oauth.valid.issuer.uri=idp"#;

    fn read(options: &str, variable: (&str, &str)) -> Result<Strimzi, String> {
        let module = jaas::parse(&format!("a.B required {options};")).unwrap();
        let value = &|_: &str| None;
        let read = &|_: &str| Ok(Vec::new());
        let settings = Settings { value, read, revocation_lists: &[], clock: || Timestamp(0) };
        let variable = |name: &str| (name == variable.0).then(|| variable.1.to_owned());
        Strimzi::new(&module, &variable, &settings, "")
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_by_its_name() {
        for option in [
            "oauth.introspection.endpoint.uri=a",
            "oauth.custom.claim.check=a",
            "oauth.groups.claim=a",
            "oauth.access.token.is.jwt=false",
            "oauth.check.audiance=true",
            "oauth.check.audience=true",
            "oauth.check.audience=ture",
            "oauth.username.claim=\"['a'].['b']\"",
            "oauth.username.prefix=a",
            "oauth.fallback.username.claim=a",
            "oauth.jwks.expiry.seconds=300",
            "oauth.valid.issuer.uri=\"\"",
        ] {
            let why = read(&format!("{USUAL} {option}"), ("", "")).unwrap_err();
            assert!(why.contains(option.split_once('=').unwrap().0), "{why}");
        }
        assert!(read(USUAL, ("OAUTH_CUSTOM_CLAIM_CHECK", "a")).is_err());
    }

    #[test]
    fn claims_are_checked_as_the_options_say() {
        let user = |options: &str, changes: Value| {
            let mut claims = json!({"iss": "idp", "typ": "Bearer", "aud": "account", "sub": "7"});
            let claims = claims.as_object_mut().unwrap();
            claims.extend(changes.as_object().unwrap().clone());
            claims.retain(|_, value| !value.is_null());
            let rules = read(&format!("{USUAL} {options}"), ("", "")).unwrap();
            rules.check(claims, Timestamp(0)).unwrap_or_default()
        };
        let audience = "oauth.check.audience=yes oauth.client.id=kafka oauth.client.secret=s";
        let names = "oauth.username.claim=name oauth.username.prefix=u- \
                     oauth.fallback.username.claim=client oauth.fallback.username.prefix=c-";
        for (options, changes, wanted) in [
            ("", json!({}), "7"),
            ("", json!({"nbf": 31}), ""),
            ("oauth.check.issuer=false", json!({"iss": "other"}), ""),
            ("", json!({"typ": "ID", "token_type": "Bearer"}), ""),
            ("", json!({"typ": null, "token_type": "Bearer"}), "7"),
            ("", json!({"typ": null}), ""),
            ("oauth.check.access.token.type=false", json!({"typ": null}), "7"),
            (audience, json!({}), ""),
            (audience, json!({"aud": "a kafka"}), "7"),
            (audience, json!({"aud": ["a", "kafka"]}), "7"),
            (names, json!({"name": "anna", "client": "shop"}), "u-anna"),
            (names, json!({"name": "", "client": "shop"}), "c-shop"),
            (names, json!({}), ""),
        ] {
            assert_eq!(user(options, changes.clone()), wanted, "{options} {changes}");
        }
    }
}
