//! The public keys of an identity provider (JWKS, RFC 7517), and the signatures that they verify (RFC 7518).
//!
//! A token chooses among these keys only. Keys and URLs in its own header (`jwk`, `jku`, `x5u`, `x5c`) are never used.

use super::jwt::{InvalidToken, Jwt, decode, shown};
use crate::crypto;
use crate::crypto::signatures::{KeyType, Scheme};
use flowstone_types::text::decode_lossy;
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::ecdsa::EcdsaSig;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Public};
use openssl::rsa::Rsa;
use serde_json::Value;

/// Most keys that are tried for a token, if several fit.
const TRIED_MAX: usize = 8;
const TAKEN: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512 and EdDSA";

/// The keys of an identity provider.
#[derive(Default, Debug)]
pub struct KeySet {
    keys: Vec<Key>,
    /// One sentence for each signing key that cannot be used, for the log.
    pub dropped: Vec<String>,
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that it is for, if it says so.
    algorithm: Option<String>,
    /// Whether it says that it is for signatures.
    has_use: bool,
    kind: KeyType,
    public: PKey<Public>,
}

impl KeySet {
    /// Reads a JWKS. Keys of other types, and those for encryption, are left out.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_str(&decode_lossy(bytes))
            .map_err(|why| format!("it is not JSON: {why}"))?;
        let keys = document["keys"].as_array();
        let keys =
            keys.ok_or("it has no list \"keys\"; the URL must be the provider's jwks_uri")?;
        crypto::prepare_libcrypto();
        let mut set = Self::default();
        for key in keys.iter().filter(|key| is_for_signatures(key)) {
            match Key::parse(key) {
                Some(key) => set.keys.push(key),
                None => set.dropped.push(format!(
                    "key {:?} of type {:?} is not used: it is malformed, or is none of {}",
                    shown(key["kid"].as_str().unwrap_or_default()),
                    shown(key["kty"].as_str().unwrap_or_default()),
                    crypto::KEYS
                )),
            }
        }
        Ok(set)
    }

    /// Whether it has no key that can verify a signature.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether newer keys could verify a token for which these have no key.
    pub fn lacks_key_of(&self, token: &Jwt) -> bool {
        Scheme::of_token(&token.algorithm)
            .is_some_and(|it| self.fitting(token, it).next().is_none())
    }

    /// With `needs_use`, only keys with `"use": "sig"` count.
    pub(super) fn verify(&self, token: &Jwt, needs_use: bool) -> Result<(), InvalidToken> {
        let name = &token.algorithm;
        let scheme =
            Scheme::of_token(name).ok_or_else(|| InvalidToken::Algorithm(shown(name), TAKEN))?;
        let keys = self.fitting(token, scheme).filter(|key| key.has_use || !needs_use);
        let mut keys = keys.take(TRIED_MAX).peekable();
        if keys.peek().is_none() {
            let id = shown(token.key_id.as_deref().unwrap_or_default());
            return Err(InvalidToken::UnknownKey(id, name.clone()));
        }
        let signature = match (name.as_str(), token.signature.len()) {
            ("ES256", 64) | ("ES384", 96) | ("ES512", 132) => {
                encoded_ecdsa(&token.signature).ok_or(InvalidToken::Signature)?
            }
            ("ES256" | "ES384" | "ES512", _) => return Err(InvalidToken::Signature),
            _ => token.signature.clone(),
        };
        let signed = token.signed.as_bytes();
        let is_right = keys.any(|key| scheme.verifies(&key.public, signed, &signature));
        if is_right { Ok(()) } else { Err(InvalidToken::Signature) }
    }

    fn fitting(&self, token: &Jwt, scheme: Scheme) -> impl Iterator<Item = &Key> {
        self.keys.iter().filter(move |key| {
            key.kind == scheme.key
                && (token.key_id.is_none() || key.id == token.key_id)
                && key.algorithm.as_ref().is_none_or(|only| *only == token.algorithm)
        })
    }
}

fn is_for_signatures(key: &Value) -> bool {
    let verifies = |operations: &Vec<Value>| operations.iter().any(|one| one == "verify");
    key["use"].as_str().is_none_or(|it| it == "sig")
        && key["key_ops"].as_array().is_none_or(verifies)
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key[name].as_str();
        // Some providers use the standard alphabet of base64, which Kafka accepts.
        let bytes = |name| decode(&text(name)?.replace('+', "-").replace('/', "_"));
        let number = |name| BigNum::from_slice(&bytes(name)?).ok();
        let point = |curve| {
            let group = EcGroup::from_curve_name(curve).ok()?;
            let x = number("x")?;
            let y = number("y")?;
            PKey::from_ec_key(EcKey::from_public_key_affine_coordinates(&group, &x, &y).ok()?).ok()
        };
        let public = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                PKey::from_rsa(Rsa::from_public_components(number("n")?, number("e")?).ok()?).ok()
            }
            ("EC", Some("P-256")) => point(Nid::X9_62_PRIME256V1),
            ("EC", Some("P-384")) => point(Nid::SECP384R1),
            ("EC", Some("P-521")) => point(Nid::SECP521R1),
            ("OKP", Some("Ed25519")) => {
                PKey::public_key_from_raw_bytes(&bytes("x")?, Id::ED25519).ok()
            }
            _ => None,
        }?;
        let owned = |name| text(name).map(str::to_owned);
        Some(Self {
            id: owned("kid"),
            algorithm: owned("alg"),
            has_use: text("use").is_some(),
            kind: KeyType::of(&public)?,
            public,
        })
    }
}

/// A token has the two numbers of an ECDSA signature side by side. libcrypto needs them in DER.
fn encoded_ecdsa(signature: &[u8]) -> Option<Vec<u8>> {
    let (r, s) = signature.split_at(signature.len() / 2);
    let r = BigNum::from_slice(r).ok()?;
    let s = BigNum::from_slice(s).ok()?;
    EcdsaSig::from_private_components(r, s).ok()?.to_der().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    use openssl::bn::BigNumContext;
    use openssl::ec::PointConversionForm;

    #[test]
    fn es512_is_verified() {
        crypto::prepare_libcrypto();
        let group = EcGroup::from_curve_name(Nid::SECP521R1).unwrap();
        let key = EcKey::generate(&group).unwrap();
        let form = PointConversionForm::UNCOMPRESSED;
        let mut context = BigNumContext::new().unwrap();
        let point = key.public_key().to_bytes(&group, form, &mut context).unwrap();
        let (x, y) = (BASE64.encode(&point[1..67]), BASE64.encode(&point[67..]));
        let keys = format!(r#"{{"keys":[{{"kty":"EC","crv":"P-521","x":"{x}","y":"{y}"}}]}}"#);
        let keys = KeySet::parse(keys.as_bytes()).unwrap();
        let header = BASE64.encode(r#"{"alg":"ES512"}"#);
        let digest = crypto::digest(crypto::Hash::Sha512, &[header.as_bytes(), b".e30"]);
        let signed = EcdsaSig::sign(&digest, &key).unwrap();
        let signature = [signed.r(), signed.s()].map(|it| it.to_vec_padded(66).unwrap()).concat();
        let signature = BASE64.encode(signature);
        let check =
            |claims| keys.verify(&Jwt::read(&format!("{header}.{claims}.{signature}"))?, false);
        assert_eq!([check("e30"), check("e31")], [Ok(()), Err(InvalidToken::Signature)]);
    }
}
