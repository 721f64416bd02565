//! Decides whether a token lets a client in, as the callback handlers of Kafka and Strimzi do.

use super::jwt::{InvalidToken, Jwt, Object, shown, time};
use super::keys::KeySet;
use super::strimzi::Strimzi;
use crate::sasl::jaas::LoginModule;
use flowstone_types::Timestamp;
use serde_json::{Map, Value};

/// Which tokens a listener takes.
#[derive(Debug)]
pub enum Validator {
    /// `OAuthBearerValidatorCallbackHandler`.
    Signed(Signed),
    /// `OAuthBearerUnsecuredValidatorCallbackHandler`: everybody can make such a token.
    Unsigned(Unsigned),
    /// Strimzi's `JaasServerOauthValidatorCallbackHandler`.
    Strimzi(Box<Strimzi>),
}

/// The `sasl.oauthbearer.*` keys.
#[derive(Debug)]
pub struct Signed {
    /// `expected.issuer`. Without one, any issuer passes.
    pub issuer: Option<String>,
    /// `expected.audience`. Without any, any audience passes.
    pub audiences: Vec<String>,
    /// `clock.skew.seconds`, in milliseconds.
    pub skew_ms: i64,
    /// `sub.claim.name`.
    pub user_claim: String,
    /// `scope.claim.name`.
    pub scope_claim: String,
}

/// The `unsecuredValidator*` options of the JAAS line.
#[derive(Debug)]
pub struct Unsigned {
    user_claim: String,
    scope_claim: String,
    scopes: Vec<String>,
    skew_ms: i64,
}

/// A token that lets its client in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verified {
    /// The user.
    pub user: String,
    /// When the token ends.
    pub ends: Timestamp,
    /// All its claims.
    pub claims: Map<String, Value>,
}

impl Validator {
    /// Checks a token.
    pub fn check(
        &self,
        token: &Jwt,
        keys: &KeySet,
        now: Timestamp,
    ) -> Result<Verified, InvalidToken> {
        let skew_ms = match self {
            Self::Signed(signed) => {
                keys.verify(token, false)?;
                signed.skew_ms
            }
            Self::Strimzi(strimzi) => {
                keys.verify(token, strimzi.needs_key_use)?;
                0
            }
            Self::Unsigned(_) if token.algorithm != "none" || !token.signature.is_empty() => {
                let taken = "unsigned tokens only, since sasl.server.callback.handler.class is not \
                             OAuthBearerValidatorCallbackHandler";
                return Err(InvalidToken::Algorithm(shown(&token.algorithm), taken));
            }
            Self::Unsigned(unsigned) => unsigned.skew_ms,
        };
        let claims = token.claims()?;
        let ends = time(&claims, "exp")?.ok_or_else(|| wrong("exp"))?;
        if now.0.saturating_sub(skew_ms) >= ends {
            return Err(InvalidToken::Expired);
        }
        let named = |claim: &str| {
            let user = claims.get(claim).and_then(Value::as_str);
            user.filter(|user| !trimmed(user).is_empty()).ok_or_else(|| wrong(claim))
        };
        let latest = now.0.saturating_add(skew_ms);
        let user = match self {
            Self::Signed(signed) => {
                let user = named(&signed.user_claim)?;
                signed.check(&claims, ends, latest).map(|()| trimmed(user).to_owned())
            }
            Self::Unsigned(unsigned) => {
                let user = named(&unsigned.user_claim)?;
                unsigned.check(&claims, ends, latest).map(|()| user.to_owned())
            }
            Self::Strimzi(strimzi) => strimzi.check(&claims, now),
        };
        Ok(Verified { user: user?, ends: Timestamp(ends), claims })
    }
}

impl Signed {
    /// `latest` is the latest time that the issuer's clock may have.
    fn check(&self, claims: &Object, ends: i64, latest: i64) -> Result<(), InvalidToken> {
        time(claims, "iat")?.filter(|issued| *issued <= ends).ok_or_else(|| wrong("iat"))?;
        if time(claims, "nbf")?.is_some_and(|begins| begins > latest.min(ends)) {
            return Err(InvalidToken::Early);
        }
        let issuer = claims.get("iss").and_then(Value::as_str);
        if self.issuer.is_some() && issuer != self.issuer.as_deref() {
            return Err(InvalidToken::Issuer(shown(issuer.unwrap_or_default())));
        }
        let named = texts(claims, "aud")?.unwrap_or_default();
        let is_for_us = self.audiences.iter().any(|own| named.contains(&own.as_str()));
        if !self.audiences.is_empty() && !is_for_us {
            return Err(InvalidToken::Audience(shown(&named.join(","))));
        }
        // Kafka takes a scope of another type as none.
        let scopes = texts(claims, &self.scope_claim).ok().flatten().unwrap_or_default();
        let mut scopes: Vec<&str> = scopes.into_iter().map(trimmed).collect();
        scopes.sort_unstable();
        let is_valid = !scopes.contains(&"") && scopes.is_sorted_by(|a, b| a < b);
        if is_valid { Ok(()) } else { Err(wrong(&self.scope_claim)) }
    }
}

impl Unsigned {
    /// Reads a JAAS line.
    pub fn new(module: &LoginModule) -> Result<Self, String> {
        let option = |name: &str| module.option(&format!("unsecuredValidator{name}"));
        let skew_ms = option("AllowableClockSkewMs").map_or(Ok(0), str::parse::<u32>);
        let skew_ms =
            skew_ms.map_err(|_| "unsecuredValidatorAllowableClockSkewMs must be 0 or more")?;
        let scopes = option("RequiredScope").unwrap_or_default().split_whitespace();
        Ok(Self {
            user_claim: option("PrincipalClaimName").unwrap_or("sub").to_owned(),
            scope_claim: option("ScopeClaimName").unwrap_or("scope").to_owned(),
            scopes: scopes.map(str::to_owned).collect(),
            skew_ms: skew_ms.into(),
        })
    }

    fn check(&self, claims: &Object, ends: i64, latest: i64) -> Result<(), InvalidToken> {
        if time(claims, "iat")?.is_some_and(|issued| issued > latest || issued >= ends) {
            return Err(InvalidToken::Early);
        }
        let scopes = texts(claims, &self.scope_claim)?.unwrap_or_default();
        let has = |needed: &String| scopes.iter().any(|scope| trimmed(scope) == needed);
        if self.scopes.iter().all(has) {
            Ok(())
        } else {
            Err(InvalidToken::Scope(self.scopes.clone()))
        }
    }
}

/// A claim that is a text or a list of texts.
pub(super) fn texts<'a>(
    claims: &'a Object,
    name: &str,
) -> Result<Option<Vec<&'a str>>, InvalidToken> {
    let all = match claims.get(name) {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Array(all)) => all.as_slice(),
        Some(one) => std::slice::from_ref(one),
    };
    all.iter()
        .map(|one| one.as_str().ok_or_else(|| wrong(name)))
        .collect::<Result<_, _>>()
        .map(Some)
}

/// As Java's `String.trim`.
fn trimmed(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

fn wrong(claim: &str) -> InvalidToken {
    InvalidToken::Claim(claim.to_owned())
}
