//! Encrypts AES keys with RSA, for tiered storage.
//!
//! The scheme is Bouncy Castle's `OAEPWithSHA3-512AndMGF1Padding`, where MGF1 uses SHA3-512 too. `ring` has no RSA
//! encryption, so both builds use libcrypto.

use crate::certificates::pem;
use crate::crypto;
use flowstone_types::text::decode_lossy;
use openssl::error::ErrorStack;
use openssl::md::Md;
use openssl::pkey::{Id, PKey, Private, Public};
use openssl::pkey_ctx::PkeyCtx;
use openssl::rsa::{Padding, Rsa};
use openssl::x509::X509;
use std::fmt;
use thiserror::Error;

/// An RSA key pair that has encrypted and decrypted a key once.
pub struct RsaKeyPair(PKey<Private>);

/// Why key files cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RsaKeyError {
    /// The private key is absent, damaged or in an unknown format.
    #[error(
        "the private key file must hold one private key as PEM or DER; openssl genrsa -out FILE 3072 creates one"
    )]
    NoPrivateKey,
    /// No configuration key has a password for it.
    #[error("the private key has a password; remove it with openssl pkey -in OLD -out NEW")]
    Encrypted,
    /// The key has another type, or is too short.
    #[error("the private key must be an RSA key with at least {BITS_MIN} bits")]
    Unsupported,
    /// The public key is absent or damaged, or belongs to another private key.
    #[error(
        "the public key file does not hold the public key of the private key; \
         openssl pkey -in PRIVATE -pubout prints that key"
    )]
    OtherPublicKey,
    /// The trial has failed.
    #[error(
        "libcrypto cannot use the key for RSA-OAEP with SHA3-512; check it with openssl pkey -in FILE -check"
    )]
    Refused,
}

impl RsaKeyPair {
    /// Reads the contents of key files. A private key includes its public key, so `public` is only compared with it.
    pub fn parse(private: &[u8], public: Option<&[u8]>) -> Result<Self, RsaKeyError> {
        crypto::prepare_libcrypto();
        let key = private_key(private)?;
        if key.id() != Id::RSA || key.bits() < BITS_MIN {
            return Err(RsaKeyError::Unsupported);
        }
        if public.is_some_and(|file| !public_keys(file).any(|public| public.public_eq(&key))) {
            return Err(RsaKeyError::OtherPublicKey);
        }
        let pair = Self(key);
        let trial = crypto::random();
        let works = pair.encrypt(&trial).is_ok_and(|it| pair.unwrap_key(&it) == Some(trial));
        works.then_some(pair).ok_or(RsaKeyError::Refused)
    }

    /// Encrypts a key.
    pub fn wrap_key(&self, key: &[u8; 32]) -> Vec<u8> {
        self.encrypt(key).expect("the pair has passed its trial")
    }

    /// Decrypts a key. `None` if another pair has encrypted it, or if a byte has changed.
    pub fn unwrap_key(&self, wrapped: &[u8]) -> Option<[u8; 32]> {
        let mut key = Vec::new();
        self.oaep(|it| it.decrypt_init()).ok()?.decrypt_to_vec(wrapped, &mut key).ok()?;
        key.try_into().ok()
    }

    fn encrypt(&self, key: &[u8; 32]) -> Result<Vec<u8>, ErrorStack> {
        let mut wrapped = Vec::new();
        self.oaep(|it| it.encrypt_init())?.encrypt_to_vec(key, &mut wrapped)?;
        Ok(wrapped)
    }

    fn oaep(
        &self,
        begin: fn(&mut PkeyCtx<Private>) -> Result<(), ErrorStack>,
    ) -> Result<PkeyCtx<Private>, ErrorStack> {
        let mut context = PkeyCtx::new(&self.0)?;
        begin(&mut context)?;
        context.set_rsa_padding(Padding::PKCS1_OAEP)?;
        context.set_rsa_oaep_md(Md::sha3_512())?;
        context.set_rsa_mgf1_md(Md::sha3_512())?;
        Ok(context)
    }
}

impl fmt::Debug for RsaKeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RSA with {} bits", self.0.bits())
    }
}

/// PKCS #8 or PKCS #1. The label is not trusted, because the plugin ignores it.
fn private_key(file: &[u8]) -> Result<PKey<Private>, RsaKeyError> {
    let entries = entries(file);
    if entries.iter().any(|it| it.is_encrypted || it.label == "ENCRYPTED PRIVATE KEY") {
        return Err(RsaKeyError::Encrypted);
    }
    let mut keys = entries.iter().filter_map(|it| PKey::private_key_from_der(&it.content).ok());
    match (keys.next(), keys.next()) {
        (Some(key), None) => Ok(key),
        _ => Err(RsaKeyError::NoPrivateKey),
    }
}

/// X.509's form of a key, PKCS #1, or a certificate.
fn public_keys(file: &[u8]) -> impl Iterator<Item = PKey<Public>> {
    entries(file).into_iter().filter_map(|pem::Entry { content, .. }| {
        PKey::public_key_from_der(&content)
            .or_else(|_| PKey::from_rsa(Rsa::public_key_from_der_pkcs1(&content)?))
            .or_else(|_| X509::from_der(&content)?.public_key())
            .ok()
    })
}

/// A file without PEM is taken as DER.
fn entries(file: &[u8]) -> Vec<pem::Entry> {
    let der =
        || vec![pem::Entry { label: String::new(), content: file.to_vec(), is_encrypted: false }];
    pem::entries(&decode_lossy(file)).ok().filter(|entries| !entries.is_empty()).unwrap_or_else(der)
}

/// NIST SP 800-56B allows no shorter key.
const BITS_MIN: u32 = 2048;
