//! Keystores and truststores of every type that Kafka reads: JKS, JCEKS, PKCS12 and PEM.
//!
//! The type is taken from the content, as Java does for JKS and PKCS12: many files called `keystore.jks` are
//! PKCS12.

use super::asn1::{self, Malformed, SEQUENCE};
use super::{encryption, jks, pem, pkcs12};
use crate::{crypto, fips};
use bcder::Mode;
use flowstone_types::text::decode_lossy;
use thiserror::Error;

/// Why a store cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum StoreError {
    /// The password of the store is wrong, or the store is damaged: they look the same.
    #[error("the password is wrong, or the store is damaged")]
    WrongPassword,
    /// The store opens, but the key inside does not.
    #[error(
        "the password of the private key is wrong; set ssl.key.password if the key has its own"
    )]
    WrongKeyPassword,
    /// The FIPS module does not take the password.
    #[error(transparent)]
    ShortPassword(#[from] fips::ShortSecret),
    /// The private key is encrypted.
    #[error("a password is needed")]
    PasswordMissing,
    /// It is none of the known types.
    #[error("it is no JKS, PKCS12 or PEM store")]
    UnknownType,
    /// It is of a type or uses an algorithm that is not supported.
    #[error(
        "{0} is not supported; convert a store with keytool -importkeystore -srckeystore OLD -destkeystore NEW \
         -deststoretype PKCS12, and a PEM key with openssl pkcs8 -topk8 -in OLD -out NEW"
    )]
    Unsupported(&'static str),
    /// The algorithms that protect JKS and PKCS12 stores are not approved.
    #[error(
        "the FIPS build takes PEM only; make PKCS12 of JKS with keytool -importkeystore -srckeystore OLD -destkeystore \
         NEW.p12 -deststoretype PKCS12, and PEM of PKCS12 with openssl pkcs12 -in NEW.p12 -nodes -out NEW.pem"
    )]
    TypeNotApproved,
    /// The cipher of a PEM key is not approved.
    #[error(
        "the FIPS build takes keys that are encrypted with AES, or not at all; convert it with openssl pkcs8 -topk8 \
         -v2 aes-256-cbc -in OLD -out NEW"
    )]
    CipherNotApproved,
    /// It is cut off or was changed.
    #[error("the store is damaged")]
    Damaged,
    /// A PEM entry cannot be decoded.
    #[error("a PEM entry is damaged or has no end")]
    DamagedPem,
    /// There is no private key.
    #[error("it has no private key")]
    NoKey,
    /// There is no certificate.
    #[error("it has no certificate")]
    NoCertificate,
    /// The private key is of another type or too short.
    #[error("the private key is not supported; use {}", crypto::KEYS)]
    UnsupportedKey,
    /// The certificate is for another private key.
    #[error("the private key and the certificate do not belong together")]
    OtherKey,
    /// PEM can hold several keys, but it is unclear which one is meant.
    #[error("it has more than one private key")]
    SeveralKeys,
    /// There is PEM, but no revocation list.
    #[error("it has no X509 CRL entry")]
    NoRevocationList,
}

impl StoreError {
    /// The same error for a key inside a store that has opened.
    pub(super) fn of_key(self) -> Self {
        if self == Self::WrongPassword { Self::WrongKeyPassword } else { self }
    }
}

impl From<Malformed> for StoreError {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}

/// What to do with encrypted private keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    Decrypt,
    /// They are not needed, and the password for them may be unknown.
    Skip,
}

/// What a JKS or PKCS12 store holds. Certificates are encoded as DER.
#[derive(Default)]
pub struct Content {
    pub keys: Vec<PrivateKey>,
    pub trusted: Vec<Vec<u8>>,
}

/// A private key with its certificates.
pub struct PrivateKey {
    /// PKCS #8, PKCS #1 or SEC 1. `None` if it was not decrypted.
    pub key: Option<Vec<u8>>,
    /// Its own certificate first.
    pub chain: Vec<Vec<u8>>,
}

/// Reads a JKS or PKCS12 store. `None` if it may be PEM.
fn read(
    store: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    keys: Keys,
) -> Result<Option<Content>, StoreError> {
    match store {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] | [SEQUENCE, ..]
            if fips::IS_BUILD =>
        {
            Err(StoreError::TypeNotApproved)
        }
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
            jks::read(store, password, key_password, keys).map(Some)
        }
        [SEQUENCE, ..] => pkcs12::read(store, password, key_password, keys).map(Some),
        _ => Ok(None),
    }
}

/// Reads the private keys of a keystore.
pub fn read_keys(
    store: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
) -> Result<Vec<PrivateKey>, StoreError> {
    if let Some(content) = read(store, password, key_password, Keys::Decrypt)? {
        return Ok(content.keys);
    }
    let text = decode_lossy(store);
    Ok(vec![pem_key(&text, &text, key_password.or(password))?])
}

/// Reads the certificates of a truststore. As in Java, those of its private keys are trusted too.
pub fn read_trusted(store: &[u8], password: Option<&str>) -> Result<Vec<Vec<u8>>, StoreError> {
    let Some(mut content) = read(store, password, None, Keys::Skip)? else {
        return pem_certificates(&decode_lossy(store));
    };
    let own = content.keys.into_iter().filter_map(|key| key.chain.into_iter().next());
    content.trusted.extend(own);
    if content.trusted.is_empty() { Err(StoreError::NoCertificate) } else { Ok(content.trusted) }
}

/// The certificates in a PEM text.
pub fn pem_certificates(text: &str) -> Result<Vec<Vec<u8>>, StoreError> {
    let entries = pem_entries(text)?;
    let found = entries.iter().filter(|entry| entry.label.ends_with("CERTIFICATE"));
    // `TRUSTED CERTIFICATE` has more behind the certificate.
    let first = |entry: &pem::Entry| Mode::Ber.decode(entry.content.as_slice(), asn1::encoded).ok();
    let found: Option<Vec<_>> = found.map(first).collect();
    let found = found.ok_or(StoreError::DamagedPem)?;
    if found.is_empty() { Err(StoreError::NoCertificate) } else { Ok(found) }
}

/// The private key in one PEM text with the certificates in another. They may be the same.
pub fn pem_key(
    certificates: &str,
    key: &str,
    password: Option<&str>,
) -> Result<PrivateKey, StoreError> {
    let mut keys = pem_entries(key)?;
    keys.retain(|entry| entry.label.ends_with("PRIVATE KEY"));
    let key = match keys.len() {
        0 => return Err(StoreError::NoKey),
        1 => keys.remove(0),
        _ => return Err(StoreError::SeveralKeys),
    };
    if key.is_encrypted {
        return Err(StoreError::Unsupported("the old encryption of the private key"));
    }
    let key = if key.label == "ENCRYPTED PRIVATE KEY" {
        encryption::private_key(&key.content, password.ok_or(StoreError::PasswordMissing)?)?
    } else {
        key.content
    };
    Ok(PrivateKey { key: Some(key), chain: pem_certificates(certificates)? })
}

/// The revocation lists in a PEM text.
pub fn revocation_lists(file: &[u8]) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut entries = pem_entries(&decode_lossy(file))?;
    entries.retain(|entry| entry.label == "X509 CRL");
    if entries.is_empty() {
        return Err(StoreError::NoRevocationList);
    }
    Ok(entries.into_iter().map(|entry| entry.content).collect())
}

fn pem_entries(text: &str) -> Result<Vec<pem::Entry>, StoreError> {
    let entries = pem::entries(text).map_err(|_| StoreError::DamagedPem)?;
    if entries.is_empty() { Err(StoreError::UnknownType) } else { Ok(entries) }
}
