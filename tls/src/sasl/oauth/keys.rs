//! The public keys of an identity provider (JWKS, RFC 7517), and the signatures that they verify (RFC 7518).
//!
//! A token chooses among these keys only. Keys and URLs in its own header (`jwk`, `jku`, `x5u`, `x5c`) are never used.

use super::jwt::{InvalidToken, Jwt, decode, shown};
use super::without_mark;
use crate::certificates::der::{self, INTEGER, SEQUENCE};
use crate::crypto;
use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm, alg_id};
use serde_json::Value;
use std::sync::LazyLock;

/// Most keys that are tried for a token, if several fit.
const TRIED_MAX: usize = 8;
const TAKEN: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA";

/// The keys of an identity provider.
#[derive(Default, Debug)]
pub struct KeySet(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that it is for, if it says so.
    algorithm: Option<String>,
    /// Whether it says that it is for signatures.
    has_use: bool,
    kind: AlgorithmIdentifier,
    /// As in a certificate.
    bytes: Vec<u8>,
}

impl KeySet {
    /// Reads a JWKS. Keys of other types, and those for encryption, are left out.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_slice(without_mark(bytes))
            .map_err(|why| format!("it is not JSON: {why}"))?;
        let keys = document["keys"].as_array();
        let keys =
            keys.ok_or("it has no list \"keys\"; the URL must be the provider's jwks_uri")?;
        Ok(Self(keys.iter().filter_map(Key::parse).collect()))
    }

    /// Whether it has no key that can verify a signature.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether newer keys could verify a token for which these have no key.
    pub fn lacks_key_of(&self, token: &Jwt) -> bool {
        verifier(&token.algorithm)
            .is_some_and(|verifier| self.fitting(token, verifier).next().is_none())
    }

    /// With `needs_use`, only keys with `"use": "sig"` count.
    pub(super) fn verify(&self, token: &Jwt, needs_use: bool) -> Result<(), InvalidToken> {
        let name = &token.algorithm;
        let verifier = verifier(name).ok_or_else(|| InvalidToken::Algorithm(shown(name), TAKEN))?;
        let keys = self.fitting(token, verifier).filter(|key| key.has_use || !needs_use);
        let mut keys = keys.take(TRIED_MAX).peekable();
        if keys.peek().is_none() {
            let id = shown(token.key_id.as_deref().unwrap_or_default());
            return Err(InvalidToken::UnknownKey(id, name.clone()));
        }
        let signature = match (name.as_str(), token.signature.len()) {
            ("ES256", 64) | ("ES384", 96) => {
                let (r, s) = token.signature.split_at(token.signature.len() / 2);
                two_numbers(r, s)
            }
            ("ES256" | "ES384", _) => return Err(InvalidToken::Signature),
            _ => token.signature.clone(),
        };
        let signed = token.signed.as_bytes();
        let is_right =
            keys.any(|key| verifier.verify_signature(&key.bytes, signed, &signature).is_ok());
        if is_right { Ok(()) } else { Err(InvalidToken::Signature) }
    }

    fn fitting(&self, token: &Jwt, verifier: Verifier) -> impl Iterator<Item = &Key> {
        self.0.iter().filter(move |key| {
            key.kind == verifier.public_key_alg_id()
                && (token.key_id.is_none() || key.id == token.key_id)
                && key.algorithm.as_ref().is_none_or(|only| *only == token.algorithm)
        })
    }
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key[name].as_str();
        let bytes = |name| decode(text(name)?);
        let verifies = |operations: &Vec<Value>| operations.iter().any(|one| one == "verify");
        if text("use").is_some_and(|it| it != "sig")
            || !key["key_ops"].as_array().is_none_or(verifies)
        {
            return None;
        }
        // Some providers leave out leading zeros, and some add one.
        let point = |length: usize| {
            let coordinate = |name| {
                let digits = bytes(name)?;
                let digits = significant(&digits);
                Some([&vec![0; length.checked_sub(digits.len())?], digits].concat())
            };
            Some([vec![4], coordinate("x")?, coordinate("y")?].concat())
        };
        let (kind, bytes) = match (text("kty")?, text("crv")) {
            ("RSA", _) => (alg_id::RSA_ENCRYPTION, two_numbers(&bytes("n")?, &bytes("e")?)),
            ("EC", Some("P-256")) => (alg_id::ECDSA_P256, point(32)?),
            ("EC", Some("P-384")) => (alg_id::ECDSA_P384, point(48)?),
            ("OKP", Some("Ed25519")) => (alg_id::ED25519, bytes("x")?),
            _ => return None,
        };
        let owned = |name| text(name).map(str::to_owned);
        Some(Self {
            id: owned("kid"),
            algorithm: owned("alg"),
            has_use: text("use").is_some(),
            kind,
            bytes,
        })
    }
}

type Verifier = &'static dyn SignatureVerificationAlgorithm;

/// The back end's algorithm with this name in a token. There is none for `none` and for HMAC.
fn verifier(name: &str) -> Option<Verifier> {
    static ALL: LazyLock<&[Verifier]> =
        LazyLock::new(|| crypto::provider().signature_verification_algorithms.all);
    let rsa = alg_id::RSA_ENCRYPTION;
    let wanted = match name {
        "RS256" => (rsa, alg_id::RSA_PKCS1_SHA256),
        "RS384" => (rsa, alg_id::RSA_PKCS1_SHA384),
        "RS512" => (rsa, alg_id::RSA_PKCS1_SHA512),
        "PS256" => (rsa, alg_id::RSA_PSS_SHA256),
        "PS384" => (rsa, alg_id::RSA_PSS_SHA384),
        "PS512" => (rsa, alg_id::RSA_PSS_SHA512),
        "ES256" => (alg_id::ECDSA_P256, alg_id::ECDSA_SHA256),
        "ES384" => (alg_id::ECDSA_P384, alg_id::ECDSA_SHA384),
        "EdDSA" => (alg_id::ED25519, alg_id::ED25519),
        _ => return None,
    };
    ALL.iter().copied().find(|one| (one.public_key_alg_id(), one.signature_alg_id()) == wanted)
}

/// Two unsigned numbers in DER: an RSA key, or a signature of ECDSA.
fn two_numbers(first: &[u8], second: &[u8]) -> Vec<u8> {
    let number = |digits| {
        let digits = significant(digits);
        let sign: &[u8] =
            if digits.first().is_none_or(|first| *first >= 0x80) { &[0] } else { &[] };
        der::encode(INTEGER, &[sign, digits])
    };
    der::encode(SEQUENCE, &[&number(first), &number(second)])
}

fn significant(digits: &[u8]) -> &[u8] {
    &digits[digits.iter().take_while(|digit| **digit == 0).count()..]
}
