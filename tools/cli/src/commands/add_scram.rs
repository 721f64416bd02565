//! The SCRAM credentials that a new cluster starts with: `--add-scram` in the syntax of kafka-storage (KIP-900), and the file of
//! `--scram-users`.

use super::users_file;
use crate::node_config::OUTSIDE;
use crate::record_json::BASE64;
use base64::Engine;
use flowstone_config::properties::{self, Property};
use flowstone_config::{Config, SaslMechanism, resolve_references};
use flowstone_metadata::records::UserScramCredentialRecord;
use flowstone_tls::check_secret;
use flowstone_tls::fips::{self, SALT_BYTES_MIN, ShortSecret};
use flowstone_tls::scram::{Credential, Mechanism, nonce};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

const EXPECTED: &str =
    "expected SCRAM-SHA-256=[name=USER,password=PASSWORD], or the same with SCRAM-SHA-512";
/// The number of iterations, unless it is given.
pub const ITERATIONS: u32 = 4096;
/// More keep the brokers busy.
pub const ITERATIONS_MAX: u32 = 16_384;
/// The mechanisms, with Kafka's numbers.
pub const MECHANISMS: [(Mechanism, i8); 2] = [(Mechanism::Sha256, 1), (Mechanism::Sha512, 2)];

/// The `config.providers` of a node, with which a password can be a reference such as `${file:PATH:KEY}`.
#[derive(Default)]
pub struct Providers(Vec<Property>);

impl Providers {
    /// Those of a `server.properties`. Loading that file reports its errors.
    pub fn of(file: &[u8]) -> Self {
        let mut all = properties::parse(&properties::decode(file)).unwrap_or_default();
        all.retain(|it| it.key.starts_with("config.providers"));
        Self(all)
    }

    /// The password that `text` stands for. A reference without a provider is refused: its text would become the password.
    fn password(&self, text: &str) -> Result<String, String> {
        let own = Property { key: "password".to_owned(), value: text.to_owned(), line: 0 };
        let mut all = [&self.0[..], &[own]].concat();
        resolve_references(&mut all, OUTSIDE)?;
        let password = all.pop().expect("it is the last").value;
        let inside = text.split_once("${").and_then(|(_, rest)| rest.split_once('}'));
        if password == text && inside.is_some_and(|(inside, _)| inside.contains(':')) {
            let why = "the password is a reference, but the node's file is missing, or its config.providers lacks this provider";
            return Err(why.to_owned());
        }
        Ok(password)
    }
}

/// Reads a properties file with a line `USER=PASSWORD` for each user. A user gets a credential for each SCRAM mechanism that a
/// listener of the node has, and else for SCRAM-SHA-512. Errors show no text of the file.
pub fn of_file(
    file: &[u8],
    config: &Config,
    providers: &Providers,
) -> Result<Vec<UserScramCredentialRecord>, String> {
    let listeners = config.listeners.iter().chain(&config.controller_listeners);
    let enabled = listeners.flat_map(|it| config.sasl_mechanisms(&it.listener));
    let mut mechanisms: BTreeSet<&str> =
        enabled.map(SaslMechanism::name).filter(|name| name.starts_with("SCRAM")).collect();
    if mechanisms.is_empty() {
        mechanisms.insert(SaslMechanism::ScramSha512.name());
    }
    let mut records = Vec::new();
    for Property { key: user, value, line } in users_file::parse(file)? {
        let password = providers.password(&value).map_err(|why| format!("line {line}: {why}"))?;
        if password.is_empty() {
            return Err(format!("line {line} refers to an empty password"));
        }
        for mechanism in &mechanisms {
            let record = of_password(mechanism, &user, &password);
            records.push(record.map_err(|why| format!("line {line}: {why}"))?);
        }
    }
    Ok(records)
}

/// Reads one value of `--add-scram`. Errors do not repeat it, since it has a password.
pub fn credential(text: &str, providers: &Providers) -> Result<UserScramCredentialRecord, String> {
    let (mechanism, options) = text.trim().split_once('=').ok_or(EXPECTED)?;
    let named = MECHANISMS.into_iter().find(|(known, _)| known.name() == mechanism);
    let (mechanism, number) = named.ok_or(EXPECTED)?;
    let options = options.strip_prefix('[').and_then(|options| options.strip_suffix(']'));
    let mut known = BTreeMap::new();
    for option in options.ok_or(EXPECTED)?.split(',') {
        let (name, value) = option.split_once('=').ok_or(EXPECTED)?;
        let quoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        known.insert(name, quoted.unwrap_or(value));
    }
    let bytes = |name: &str, value: &str| {
        BASE64.decode(value).map_err(|_| format!("{name} is not in base64"))
    };
    let user = known.remove("name").filter(|user| !user.is_empty()).ok_or("name is missing")?;
    let given_salt = known.remove("salt").map(|salt| bytes("salt", salt)).transpose()?;
    if fips::IS_BUILD && given_salt.as_ref().is_some_and(|salt| salt.len() < SALT_BYTES_MIN) {
        return Err(format!(
            "the FIPS build needs a salt of at least {SALT_BYTES_MIN} bytes; without salt, it makes one"
        ));
    }
    let iterations = match known.remove("iterations") {
        None => ITERATIONS,
        Some(count) => {
            let count = count.parse().ok().filter(|it| (ITERATIONS..=ITERATIONS_MAX).contains(it));
            count.ok_or_else(|| format!("iterations must be {ITERATIONS} to {ITERATIONS_MAX}"))?
        }
    };
    let iterations = NonZeroU32::new(iterations).expect("it is at least 4096");
    let password = known.remove("password");
    let salted = known.remove("saltedpassword");
    if let Some(name) = known.keys().next() {
        return Err(format!("{name:?} is unknown; {EXPECTED}"));
    }
    let made = match (password, salted) {
        (Some(password), _) => {
            let salt = given_salt.unwrap_or_else(|| nonce().into_bytes());
            let password = providers.password(password)?;
            derive(mechanism, &password, &salt, iterations).map_err(|why| why.to_string())?
        }
        (None, Some(salted)) => {
            let salt = given_salt.ok_or("saltedpassword needs salt")?;
            let salted = bytes("saltedpassword", salted)?;
            check_secret(&salted).map_err(|why| why.to_string())?;
            Credential::of_salted(mechanism, &salted, &salt, iterations)
        }
        (None, None) => return Err("password is missing".to_owned()),
    };
    Ok(record(user, number, made))
}

/// The credential of a password, which may have any characters. `mechanism` is the name of one of [`MECHANISMS`].
pub fn of_password(
    mechanism: &str,
    user: &str,
    password: &str,
) -> Result<UserScramCredentialRecord, ShortSecret> {
    let named = MECHANISMS.into_iter().find(|(known, _)| known.name() == mechanism);
    let (mechanism, number) = named.expect("a SCRAM mechanism");
    let iterations = NonZeroU32::new(ITERATIONS).expect("it is 4096");
    Ok(record(user, number, derive(mechanism, password, nonce().as_bytes(), iterations)?))
}

/// Whether this is a credential of that mechanism and password.
pub fn has_password(record: &UserScramCredentialRecord, mechanism: &str, password: &str) -> bool {
    let is_it = |it: &(Mechanism, i8)| it.0.name() == mechanism && it.1 == record.mechanism;
    let iterations = u32::try_from(record.iterations).ok().and_then(NonZeroU32::new);
    MECHANISMS.into_iter().find(is_it).zip(iterations).is_some_and(|((mechanism, _), count)| {
        let made = derive(mechanism, password, &record.salt, count);
        made.is_ok_and(|made| made.stored_key == record.stored_key[..])
    })
}

/// Fails for a password that the FIPS module refuses.
fn derive(
    mechanism: Mechanism,
    password: &str,
    salt: &[u8],
    iterations: NonZeroU32,
) -> Result<Credential, ShortSecret> {
    check_secret(password.as_bytes())?;
    Ok(Credential::new(mechanism, password, salt, iterations))
}

fn record(user: &str, number: i8, made: Credential) -> UserScramCredentialRecord {
    UserScramCredentialRecord {
        name: user.to_owned(),
        mechanism: number,
        salt: made.salt.into(),
        stored_key: made.stored_key.into(),
        server_key: made.server_key.into(),
        iterations: made.iterations as i32,
        ..UserScramCredentialRecord::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(text: &str) -> Result<UserScramCredentialRecord, String> {
        super::credential(text, &Providers::default())
    }

    #[test]
    fn a_credential_is_of_one_mechanism_and_one_password() {
        let record = of_password("SCRAM-SHA-512", "nodes", "a").unwrap();
        assert!(has_password(&record, "SCRAM-SHA-512", "a"));
        assert!(!has_password(&record, "SCRAM-SHA-512", "b"));
        assert!(!has_password(&record, "SCRAM-SHA-256", "a"));
    }

    /// RFC 7677, section 3: the keys of `pencil`, by its server signature and proof.
    #[test]
    fn credentials_are_those_of_the_password() {
        let salt = "W22ZaJ0SNY7soEsUEjb6gQ==";
        let given = |options: &str| {
            credential(&format!("SCRAM-SHA-256=[name=user,salt=\"{salt}\",{options}]")).unwrap()
        };
        let known = given("password=pencil");
        assert_eq!(
            BASE64.encode(&known.stored_key),
            "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY="
        );
        assert_eq!(
            BASE64.encode(&known.server_key),
            "wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
        );
        assert_eq!((known.mechanism, known.iterations, &*known.name), (1, 4096, "user"));
        let salted = "xKSVEDI6tPlSysH6mUQZOeeOp01r6B3fcJbodRPcYV0=";
        assert_eq!(given(&format!("saltedpassword={salted}")), known);
        let one = given("password=a");
        let other = credential("SCRAM-SHA-512=[name=a,password=a]");
        assert_ne!(one.stored_key, other.unwrap().stored_key);
    }

    #[test]
    fn errors_say_what_is_missing_and_no_password() {
        for (text, want) in [
            ("SCRAM-SHA-1=[name=a,password=secret]", "expected SCRAM-SHA-256="),
            ("SCRAM-SHA-256=name=a,password=secret", "expected SCRAM-SHA-256="),
            ("SCRAM-SHA-256=[name=a,secret]", "expected SCRAM-SHA-256="),
            ("SCRAM-SHA-256=[password=secret]", "name is missing"),
            ("SCRAM-SHA-256=[name=a]", "password is missing"),
            ("SCRAM-SHA-256=[name=a,password=${file:/secret:a}]", "lacks this provider"),
            ("SCRAM-SHA-256=[name=a,saltedpassword=secret]", "needs salt"),
            ("SCRAM-SHA-256=[name=a,password=secret,iterations=5]", "must be 4096 to 16384"),
            ("SCRAM-SHA-256=[name=a,password=secret,pass=x]", "\"pass\" is unknown"),
            ("SCRAM-SHA-256=[name=a,password=secret,salt=*]", "salt is not in base64"),
        ] {
            let refused = credential(text).unwrap_err();
            assert!(refused.contains(want) && !refused.contains("secret"), "{text}: {refused}");
        }
    }
}
