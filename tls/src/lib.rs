//! All cryptography: TLS, keystores, the names in certificates, and SASL mechanisms with secrets.
//!
//! This crate has no sockets and no files: callers pass bytes and the time. It does draw random
//! numbers, because they must come from the cryptographic library (`crypto`). The FIPS build also
//! loads its module from a file: see [`fips_status`].
//!
//! [`ServerTls`] and [`ClientTls`] are made from Kafka's `ssl.*` keys, and make a [`Session`] for
//! each connection. [`PrincipalRules`] make a principal from a client's certificate. [`scram`] and
//! [`plain`] check passwords, and [`jaas`] parses JAAS configurations. [`oauth`] checks OAuth
//! tokens, and [`kerberos`] maps Kerberos principals to user names. With [`credentials`], this node
//! authenticates to other nodes.

mod certificates;
mod crypto;
pub mod fips;
mod identity;
pub mod java_regex;
mod key_wrap;
mod names;
mod principal_rules;
mod refusal;
mod sasl;
mod session;
mod settings;
mod trial;
mod trust;

pub use certificates::name::printable;
pub use certificates::store::StoreError;
pub use crypto::{
    AesGcm, check_secret, equal, fips_status, hex, hmac_sha256, pbkdf2_sha256, random, sha256,
};
pub use key_wrap::{RsaKeyError, RsaKeyPair};
pub use names::{Names, OtherNames};
pub use principal_rules::{InvalidRules, NoRuleApplies, PrincipalRules};
pub use refusal::Refusal;
pub use sasl::{account, credentials, delegation, jaas, kerberos, oauth, plain, scram};
pub use session::{Agreed, Opened, RECORD_BYTES_MAX, Session, record_bytes};
pub use settings::{ClientTls, ServerTls, Settings, SettingsError, cas_of_host};
