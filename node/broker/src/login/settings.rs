//! The logins that a listener takes, made from its configuration.

use anyhow::{Context, ensure};
use flowstone_config::{Config, JAAS, SaslMechanism, mechanism_key};
use flowstone_tls::account::{self, Account};
use flowstone_tls::jaas;
use flowstone_tls::plain::PlainUsers;
use flowstone_tls::scram::{self, Credential};
use flowstone_wire::frame::UNAUTHENTICATED_BYTES_MAX;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The login module of SCRAM. The credentials are in the metadata log.
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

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
    /// The users of PLAIN. Empty for the others.
    pub plain: PlainUsers,
    /// On a listener for controllers: the user of SCRAM that the nodes log in as, by their own configuration.
    pub nodes: Option<NodesUser>,
    /// `connections.max.reauth.ms`, if clients have to log in again.
    pub session_max: Option<Duration>,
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
        let own = &config.controller_listeners;
        let for_controllers = own.iter().any(|endpoint| endpoint.listener == listener);
        let enabled = config.sasl_mechanisms(listener).into_iter();
        let enabled = enabled.map(|mechanism| {
            let ms = config.mechanism_number(listener, mechanism, "connections.max.reauth.ms");
            let (plain, nodes) = users(config, listener, mechanism)?;
            Ok(Enabled {
                mechanism,
                plain,
                nodes: nodes.filter(|_| for_controllers),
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
}

/// Whom this node logs in as at other nodes. `None` if their listener has no SASL.
#[derive(Debug)]
pub struct Accounts {
    /// At other brokers. An error says why that is impossible: a broker that is alone needs no account.
    pub to_brokers: Option<Result<Account, String>>,
    /// At controllers.
    pub to_controllers: Option<Account>,
}

impl Accounts {
    /// The accounts in the JAAS lines of both listeners.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let account = |listener: &str, key: &str| -> anyhow::Result<_> {
            let known = config.protocols.iter().find(|(name, _)| name == listener);
            if !known.is_some_and(|(_, protocol)| protocol.has_sasl()) {
                return Ok(None);
            }
            let name = config.listener_text(listener, key).unwrap_or_default();
            let mechanism = SaslMechanism::named(name).with_context(|| {
                format!("listener {listener}: nodes cannot log in by {name:?}: set {key}")
            })?;
            let jaas_key = || mechanism_key(listener, mechanism, JAAS);
            let Some(line) = config.mechanism_text(listener, mechanism, JAAS) else {
                let why = format!("{} is missing: it says whom this node logs in as", jaas_key());
                return Ok(Some(Err(why)));
            };
            let module = jaas::parse(line).with_context(jaas_key)?;
            let account = Account::new(client_mechanism(mechanism), &module);
            Ok(Some(account.map_err(|error| format!("{}: {error}", jaas_key()))))
        };
        let to_brokers = if config.calls_brokers() {
            account(&config.inter_broker_listener, "sasl.mechanism.inter.broker.protocol")?
        } else {
            None
        };
        let of_controllers = config.controller_listener_name();
        let to_controllers = account(&of_controllers, "sasl.mechanism.controller.protocol")?;
        let to_controllers = to_controllers.transpose().map_err(anyhow::Error::msg)?;
        Ok(Self { to_brokers, to_controllers })
    }
}

fn client_mechanism(mechanism: SaslMechanism) -> account::Mechanism {
    match mechanism {
        SaslMechanism::Plain => account::Mechanism::Plain,
        SaslMechanism::ScramSha256 => account::Mechanism::Scram(scram::Mechanism::Sha256),
        SaslMechanism::ScramSha512 => account::Mechanism::Scram(scram::Mechanism::Sha512),
    }
}

/// Reads the JAAS line of a mechanism: the users of PLAIN, and the user of SCRAM that this node logs in as.
fn users(
    config: &Config,
    listener: &str,
    mechanism: SaslMechanism,
) -> anyhow::Result<(PlainUsers, Option<NodesUser>)> {
    let Some(line) = config.mechanism_text(listener, mechanism, JAAS) else {
        return Ok((PlainUsers::default(), None));
    };
    let key = || mechanism_key(listener, mechanism, JAAS);
    let module = jaas::parse(line).with_context(key)?;
    let account::Mechanism::Scram(scram) = client_mechanism(mechanism) else {
        return Ok((PlainUsers::new(&module).with_context(key)?, None));
    };
    let name = &module.name;
    ensure!(name == SCRAM_MODULE, "{}: SCRAM needs {SCRAM_MODULE}, not {name}", key());
    let account = Account::new(account::Mechanism::Scram(scram), &module).ok();
    Ok((PlainUsers::default(), account.map(|account| NodesUser::new(scram, account))))
}
