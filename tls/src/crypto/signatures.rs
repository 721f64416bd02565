//! Signatures of handshakes and tokens, by libcrypto. It has the key types that `ring` lacks: P-521, RSASSA-PSS and Ed448.

use super::algorithms::Hash;
use crate::fips;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, Id, PKey, PKeyRef, Private, Public};
use openssl::rsa::Padding;
use openssl::sign::{RsaPssSaltlen, Signer, Verifier};
use rustls::sign::SigningKey;
use rustls::{SignatureAlgorithm, SignatureScheme};
use std::ops::RangeInclusive;

/// The lower limit is that of SP 800-131A, and the upper limit that of libcrypto.
const RSA_BITS: RangeInclusive<u32> = 2048..=16_384;

/// The types of keys that are accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyType {
    Rsa,
    RsaPss,
    P256,
    P384,
    P521,
    Ed25519,
    Ed448,
}

/// A way to sign.
#[derive(Clone, Copy, Debug)]
pub struct Scheme {
    /// Its number in TLS (RFC 8446, 4.2.3).
    number: u16,
    /// Its name in a token (RFC 7518, 3.1).
    token_name: Option<&'static str>,
    pub key: KeyType,
    /// EdDSA has none.
    hash: Option<Hash>,
    is_pss: bool,
}

/// In the order of preference.
const SCHEMES: [Scheme; 14] = {
    use Hash::{Sha256, Sha384, Sha512};
    use KeyType::{Ed448, Ed25519, P256, P384, P521, Rsa, RsaPss};
    const fn row(
        number: u16,
        token_name: Option<&'static str>,
        key: KeyType,
        hash: Option<Hash>,
        is_pss: bool,
    ) -> Scheme {
        Scheme { number, token_name, key, hash, is_pss }
    }
    [
        row(0x0403, Some("ES256"), P256, Some(Sha256), false),
        row(0x0503, Some("ES384"), P384, Some(Sha384), false),
        row(0x0603, Some("ES512"), P521, Some(Sha512), false),
        row(0x0807, Some("EdDSA"), Ed25519, None, false),
        row(0x0808, None, Ed448, None, false),
        row(0x0804, Some("PS256"), Rsa, Some(Sha256), true),
        row(0x0805, Some("PS384"), Rsa, Some(Sha384), true),
        row(0x0806, Some("PS512"), Rsa, Some(Sha512), true),
        row(0x0809, None, RsaPss, Some(Sha256), true),
        row(0x080a, None, RsaPss, Some(Sha384), true),
        row(0x080b, None, RsaPss, Some(Sha512), true),
        row(0x0401, Some("RS256"), Rsa, Some(Sha256), false),
        row(0x0501, Some("RS384"), Rsa, Some(Sha384), false),
        row(0x0601, Some("RS512"), Rsa, Some(Sha512), false),
    ]
};

impl KeyType {
    /// `None` if the key is too short or of another type.
    pub fn of(key: &PKeyRef<impl HasPublic>) -> Option<Self> {
        let found = match key.id() {
            Id::RSA if RSA_BITS.contains(&key.bits()) => Self::Rsa,
            Id::RSA_PSS if RSA_BITS.contains(&key.bits()) => Self::RsaPss,
            Id::EC => match key.ec_key().ok()?.group().curve_name()? {
                Nid::X9_62_PRIME256V1 => Self::P256,
                Nid::SECP384R1 => Self::P384,
                Nid::SECP521R1 => Self::P521,
                _ => return None,
            },
            Id::ED25519 => Self::Ed25519,
            Id::ED448 => Self::Ed448,
            _ => return None,
        };
        found.is_allowed().then_some(found)
    }

    /// EdDSA is not approved in the FIPS module.
    fn is_allowed(self) -> bool {
        !fips::IS_BUILD || !matches!(self, Self::Ed25519 | Self::Ed448)
    }

    fn algorithm(self) -> SignatureAlgorithm {
        match self {
            Self::Rsa | Self::RsaPss => SignatureAlgorithm::RSA,
            Self::P256 | Self::P384 | Self::P521 => SignatureAlgorithm::ECDSA,
            Self::Ed25519 => SignatureAlgorithm::ED25519,
            Self::Ed448 => SignatureAlgorithm::ED448,
        }
    }
}

impl Scheme {
    pub fn all() -> impl Iterator<Item = Self> {
        SCHEMES.into_iter().filter(|scheme| scheme.key.is_allowed())
    }

    pub fn of_tls(wanted: SignatureScheme) -> Option<Self> {
        Self::all().find(|scheme| scheme.in_tls() == wanted)
    }

    /// There is none for `none` and for HMAC.
    pub fn of_token(name: &str) -> Option<Self> {
        Self::all().find(|scheme| scheme.token_name == Some(name))
    }

    pub fn in_tls(self) -> SignatureScheme {
        self.number.into()
    }

    /// TLS 1.2 does not tie a hash to a curve.
    pub fn fits_in_tls12(self, key: KeyType) -> bool {
        self.key == key || [self.key, key].map(KeyType::algorithm) == [SignatureAlgorithm::ECDSA; 2]
    }

    /// TLS 1.3 has no signatures of PKCS #1 in handshakes.
    pub fn fits_in_tls13(self, key: KeyType) -> bool {
        self.key == key && (key != KeyType::Rsa || self.is_pss)
    }

    pub fn verifies(self, key: &PKeyRef<Public>, message: &[u8], signature: &[u8]) -> bool {
        let verify = || {
            let mut verifier = match self.hash {
                Some(hash) => Verifier::new(named(hash), key)?,
                None => Verifier::new_without_digest(key)?,
            };
            if self.is_pss {
                verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
                verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
            }
            verifier.verify_oneshot(signature, message)
        };
        verify().unwrap_or(false)
    }

    fn sign(self, key: &PKeyRef<Private>, message: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        let mut signer = match self.hash {
            Some(hash) => Signer::new(named(hash), key)?,
            None => Signer::new_without_digest(key)?,
        };
        if self.is_pss {
            signer.set_rsa_padding(Padding::PKCS1_PSS)?;
            signer.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        signer.sign_oneshot_to_vec(message)
    }
}

pub fn named(hash: Hash) -> MessageDigest {
    match hash {
        Hash::Sha1 => MessageDigest::sha1(),
        Hash::Sha256 => MessageDigest::sha256(),
        Hash::Sha384 => MessageDigest::sha384(),
        Hash::Sha512 => MessageDigest::sha512(),
    }
}

/// A private key that signs handshakes through libcrypto.
#[derive(Debug)]
pub struct LibcryptoKey {
    secret: PKey<Private>,
    kind: KeyType,
    schemes: Vec<Scheme>,
}

impl LibcryptoKey {
    /// `None` if the key is not of an accepted type.
    pub fn new(secret: PKey<Private>) -> Option<Self> {
        let kind = KeyType::of(&secret)?;
        // An RSASSA-PSS key may be restricted to one hash.
        let can_sign =
            |scheme: &Scheme| kind != KeyType::RsaPss || scheme.sign(&secret, b"").is_ok();
        let schemes = Scheme::all().filter(|scheme| scheme.key == kind).filter(can_sign).collect();
        Some(Self { secret, kind, schemes })
    }
}

impl SigningKey for LibcryptoKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn rustls::sign::Signer>> {
        let scheme = *self.schemes.iter().find(|scheme| offered.contains(&scheme.in_tls()))?;
        Some(Box::new(Signing { secret: self.secret.clone(), scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.kind.algorithm()
    }
}

#[derive(Debug)]
struct Signing {
    secret: PKey<Private>,
    scheme: Scheme,
}

impl rustls::sign::Signer for Signing {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.scheme
            .sign(&self.secret, message)
            .map_err(|why| rustls::Error::General(why.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme.in_tls()
    }
}
