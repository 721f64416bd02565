//! The logins that a listener takes, made from its configuration.

use super::decoys::LastDecoys;
use super::signing_keys::{SigningKeys, Times};
use crate::delegation::Delegation;
use anyhow::{Context, Error, ensure};
use flowstone_config::{Config, JAAS, List, SaslMechanism, Value, mechanism_key};
use flowstone_gssapi::Acceptor;
use flowstone_runtime::wall_clock;
use flowstone_tls::account::{self, Account};
use flowstone_tls::delegation::SecretKey;
use flowstone_tls::jaas::{self, LoginModule};
use flowstone_tls::kerberos::{Identity, Rules};
use flowstone_tls::oauth::{self, Place, Signed, Strimzi, Unsigned, Validator};
use flowstone_tls::plain::PlainUsers;
use flowstone_tls::scram::{self, Credential};
use flowstone_tls::{Settings, cas_of_host};
use flowstone_wire::frame::UNAUTHENTICATED_BYTES_MAX;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::warn;

/// The login module of SCRAM. The credentials are in the metadata log.
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

/// Kafka's handler for signed tokens.
const SIGNED_HANDLER: &str =
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";
/// Kafka's handler for unsigned tokens.
const UNSIGNED_HANDLER: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";

/// The key with the URL of the identity provider's keys.
const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

/// As often as clients accept at least, and Kafka's tools choose.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

/// The answer must come before the time for a login is over.
const FAILURE_DELAY_MAX: Duration = Duration::from_secs(20);

/// The logins that a listener takes.
#[derive(Debug)]
pub struct Logins {
    /// The mechanisms of `sasl.enabled.mechanisms`.
    pub mechanisms: Vec<Enabled>,
    /// Largest request before a client has logged in.
    pub request_bytes_max: usize,
    /// `connection.failed.authentication.delay.ms`.
    pub failure_delay: Duration,
}

/// A mechanism that is on.
#[derive(Debug)]
pub struct Enabled {
    /// The mechanism.
    pub mechanism: SaslMechanism,
    /// How its clients are checked.
    pub method: Method,
    /// `connections.max.reauth.ms`, if clients have to log in again.
    pub session_max: Option<Duration>,
}

/// How the clients of a mechanism are checked.
#[derive(Debug)]
pub enum Method {
    /// PLAIN, with its users.
    Plain(PlainUsers),
    /// SCRAM.
    Scram(Box<Scram>),
    /// OAUTHBEARER.
    Bearer(Arc<Bearer>),
    /// GSSAPI.
    Kerberos(Arc<Kerberos>),
}

/// Who can log in by SCRAM, besides the users in the metadata log.
#[derive(Debug)]
pub struct Scram {
    /// Its hash.
    pub mechanism: scram::Mechanism,
    /// On a listener for controllers: the user that the nodes log in as, by their own configuration.
    pub nodes: Option<NodesUser>,
    /// The key of delegation tokens.
    pub secret_key: Option<SecretKey>,
    /// The challenges for all others.
    pub decoys: LastDecoys,
}

/// Which OAuth tokens are taken.
#[derive(Debug)]
pub struct Bearer {
    /// The rules.
    pub validator: Validator,
    /// The keys for signed tokens.
    pub keys: Option<Arc<SigningKeys>>,
}

/// Which Kerberos tickets are taken.
#[derive(Debug)]
pub struct Kerberos {
    /// Whom they must be for.
    pub identity: Identity,
    /// Make user names.
    pub rules: Rules,
}

/// The user that controllers log in as. Its password in this node's configuration is right beside that in the metadata
/// log, which is known only once the controllers have talked to each other, and may be old until then.
#[derive(Debug)]
pub struct NodesUser {
    account: Account,
    mechanism: scram::Mechanism,
    /// The last credential that was made of the password, since making one is slow.
    made: Mutex<Credential>,
}

impl NodesUser {
    /// The user in the JAAS line of this mechanism.
    pub fn new(mechanism: scram::Mechanism, account: Account) -> Self {
        let salt = scram::nonce();
        let made = Credential::new(mechanism, &account.password, salt.as_bytes(), ITERATIONS);
        Self { account, mechanism, made: Mutex::new(made) }
    }

    /// Its name.
    pub fn user(&self) -> &String {
        &self.account.user
    }

    /// The credential of the password, with the salt and the iterations of `known`.
    pub fn credential(&self, known: Option<&Credential>) -> Credential {
        let mut made = self.made.lock().expect("no shard panics and lives");
        if let Some(known) = known
            && (&known.salt, known.iterations) != (&made.salt, made.iterations)
        {
            let iterations = NonZeroU32::new(known.iterations).expect("the controller checks it");
            *made =
                Credential::new(self.mechanism, &self.account.password, &known.salt, iterations);
        }
        made.clone()
    }
}

impl Logins {
    /// The logins of a listener. `None` if its clients do not log in.
    pub fn of_listener(config: &Config, listener: &str) -> anyhow::Result<Option<Arc<Self>>> {
        if !config.protocol_of(listener).has_sasl() {
            return Ok(None);
        }
        let enabled = config.sasl_mechanisms(listener).into_iter();
        let enabled = enabled.map(|mechanism| {
            let ms = config.mechanism_number(listener, mechanism, "connections.max.reauth.ms");
            let method = method(config, listener, mechanism);
            Ok(Enabled {
                mechanism,
                method: method.with_context(|| mechanism_key(listener, mechanism, JAAS))?,
                session_max: u64::try_from(ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis),
            })
        });
        let mechanisms = enabled.collect::<anyhow::Result<_>>()?;
        let number = |key| {
            let text = config.listener_text(listener, key);
            text.and_then(|text| text.trim().parse::<u32>().ok()).expect("it is checked")
        };
        let request_bytes_max = number("sasl.server.max.receive.size") as usize;
        let delay_ms = number("connection.failed.authentication.delay.ms");
        Ok(Some(Arc::new(Self {
            mechanisms,
            request_bytes_max: request_bytes_max.min(UNAUTHENTICATED_BYTES_MAX),
            failure_delay: Duration::from_millis(delay_ms.into()).min(FAILURE_DELAY_MAX),
        })))
    }

    /// The keys of the identity provider, if the listener takes signed tokens.
    pub fn signing_keys(&self) -> Option<Arc<SigningKeys>> {
        self.mechanisms.iter().find_map(|enabled| match &enabled.method {
            Method::Bearer(bearer) => bearer.keys.clone(),
            _ => None,
        })
    }
}

/// Calls `read` with the keys of a mechanism, and with the host's CAs if OAuth may need them. It reads files, and is for the
/// start of the node.
pub fn with_settings<T>(
    config: &Config,
    listener: &str,
    mechanism: SaslMechanism,
    read: impl FnOnce(&Settings<'_>, &str) -> T,
) -> T {
    let value = |key: &str| {
        let text = config.mechanism_text(listener, mechanism, key)?.trim();
        (!text.is_empty()).then(|| text.to_owned())
    };
    let file = |path: &str| std::fs::read(path);
    let cas = (mechanism == SaslMechanism::OAuthBearer).then(|| cas_of_host(file));
    let cas = cas.flatten().unwrap_or_default();
    read(&Settings { value: &value, read: &file, revocation_lists: &[], clock: wall_clock }, &cas)
}

/// Reads the JAAS line and the keys of a mechanism.
fn method(config: &Config, listener: &str, mechanism: SaslMechanism) -> anyhow::Result<Method> {
    let module = config.mechanism_text(listener, mechanism, JAAS).map(jaas::parse).transpose()?;
    let needed = || module.as_ref().expect("a configuration without the line is refused");
    let hash = match mechanism {
        SaslMechanism::Plain => return Ok(Method::Plain(PlainUsers::new(needed())?)),
        SaslMechanism::OAuthBearer => {
            return Ok(Method::Bearer(Arc::new(bearer(config, listener, needed())?)));
        }
        SaslMechanism::Gssapi => {
            return Ok(Method::Kerberos(Arc::new(kerberos(config, listener, needed())?)));
        }
        SaslMechanism::ScramSha256 => scram::Mechanism::Sha256,
        SaslMechanism::ScramSha512 => scram::Mechanism::Sha512,
    };
    if let Some(module) = &module {
        module.must_be(SCRAM_MODULE, "SCRAM").map_err(Error::msg)?;
    }
    let for_controllers = config.controller_listeners.iter().any(|it| it.listener == listener);
    let own = module.filter(|_| for_controllers);
    let own = own.and_then(|module| Account::new(account::Mechanism::Scram(hash), &module).ok());
    if let Some(account) = &own {
        flowstone_tls::check_secret(account.password.as_bytes()).context("the SCRAM password")?;
    }
    Ok(Method::Scram(Box::new(Scram {
        mechanism: hash,
        nodes: own.map(|account| NodesUser::new(hash, account)),
        secret_key: Delegation::of(config).map(|delegation| delegation.key),
        decoys: LastDecoys::default(),
    })))
}

fn bearer(config: &Config, listener: &str, module: &LoginModule) -> anyhow::Result<Bearer> {
    const HANDLER: &str = "sasl.server.callback.handler.class";
    const OWN: SaslMechanism = SaslMechanism::OAuthBearer;
    module.must_be(oauth::MODULE, oauth::NAME).map_err(Error::msg)?;
    let handler = config.mechanism_text(listener, OWN, HANDLER).unwrap_or_default();
    let name = |key| format!("sasl.oauthbearer.{key}");
    let text = |key| config.mechanism_text(listener, OWN, &name(key)).unwrap_or_default().trim();
    let number = |key| config.mechanism_number(listener, OWN, &name(key)).max(0);
    let time = |key| Duration::from_millis(number(key).unsigned_abs());
    let times = Times {
        refresh: time("jwks.endpoint.refresh.ms"),
        retry: time("jwks.endpoint.retry.backoff.ms"),
        retry_max: time("jwks.endpoint.retry.backoff.max.ms"),
        expiry: None,
    };
    if handler.trim() == Strimzi::HANDLER {
        let rules = with_settings(config, listener, OWN, |settings, cas| {
            Strimzi::new(module, &|name| std::env::var(name).ok(), settings, cas)
        });
        let rules = Box::new(rules.map_err(Error::msg)?);
        let times = Times { refresh: rules.refresh, expiry: Some(rules.expiry), ..times };
        let keys = SigningKeys::new(Strimzi::URL, rules.place.clone(), times);
        return Ok(Bearer { validator: Validator::Strimzi(rules), keys: Some(keys) });
    }
    let handler_key = mechanism_key(listener, OWN, HANDLER);
    ensure!(
        !handler.trim().is_empty() || text("jwks.endpoint.url").is_empty(),
        "{KEYS_URL} is set, but listener {listener} has no handler that checks signatures, so anybody could authenticate as any \
         user. Set {handler_key}={SIGNED_HANDLER}. For unsigned tokens, set that key to {UNSIGNED_HANDLER}"
    );
    if !handler.trim().ends_with(".OAuthBearerValidatorCallbackHandler") {
        warn!(
            "listener {listener} accepts unsigned OAuth tokens: anybody can authenticate as any user. For signed \
             tokens, set {handler_key} to {SIGNED_HANDLER}, and {KEYS_URL}"
        );
        let validator = Validator::Unsigned(Unsigned::new(module).map_err(Error::msg)?);
        return Ok(Bearer { validator, keys: None });
    }
    let signed = Signed {
        issuer: Some(text("expected.issuer").to_owned()).filter(|issuer| !issuer.is_empty()),
        audiences: List::parse(text("expected.audience")).unwrap_or_default().0,
        skew_ms: number("clock.skew.seconds") * 1000,
        user_claim: text("sub.claim.name").to_owned(),
        scope_claim: text("scope.claim.name").to_owned(),
    };
    check_expected_claims(config, listener, &signed)?;
    let place = with_settings(config, listener, OWN, |settings, cas| {
        Place::new(KEYS_URL, module, settings, cas)
    });
    let keys = SigningKeys::new(KEYS_URL, place.map_err(Error::msg)?, times);
    Ok(Bearer { validator: Validator::Signed(signed), keys: Some(keys) })
}

/// A provider's keys also sign the tokens of its other tenants and services. So, as in Kafka 4.4, the issuer and the audience
/// each need an expected value or an opt-out. The error names all that is missing.
fn check_expected_claims(config: &Config, listener: &str, signed: &Signed) -> anyhow::Result<()> {
    let claims = [
        ("issuer", "iss", signed.issuer.is_some()),
        ("audience", "aud", !signed.audiences.is_empty()),
    ];
    let mut steps = Vec::new();
    for (name, claim, _) in claims.into_iter().filter(|(.., is_set)| !is_set) {
        let key = format!("sasl.oauthbearer.expected.{name}");
        let opt_out = format!("sasl.oauthbearer.allow.unverified.{name}");
        let allowed = config.mechanism_text(listener, SaslMechanism::OAuthBearer, &opt_out);
        if allowed.is_some_and(|text| text.trim().eq_ignore_ascii_case("true")) {
            warn!(
                "listener {listener} accepts OAuth tokens with any {name}. To check it, set {key}"
            );
        } else {
            steps.push(format!(
                "Set {key} to the \"{claim}\" claim of your tokens, or accept any {name} with {opt_out}=true"
            ));
        }
    }
    ensure!(
        steps.is_empty(),
        "listener {listener} does not know which OAuth tokens are meant for this cluster. {}",
        steps.join(". ")
    );
    Ok(())
}

fn kerberos(config: &Config, listener: &str, module: &LoginModule) -> anyhow::Result<Kerberos> {
    const RULES: &str = "sasl.kerberos.principal.to.local.rules";
    let identity = Identity::new(module).map_err(Error::msg)?;
    let rules = config.mechanism_text(listener, SaslMechanism::Gssapi, RULES).and_then(List::parse);
    let rules = Rules::parse(&rules.unwrap_or_default().0, &flowstone_gssapi::default_realm()?)?;
    Acceptor::new(&identity)?; // The keytab has a key of the principal.
    Ok(Kerberos { identity, rules })
}
