//! The default back end: `ring`, and the ciphers of keystores that it lacks.

use super::aes_gcm::{NONCE_LEN, TAG_LEN};
use super::algorithms::{Aead, Cipher, Hash, NotDecrypted};
use crate::fips::{Module, Unusable};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use ring::rand::SecureRandom;
use ring::{aead, digest, hmac, pbkdf2, rand};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use std::num::NonZeroU32;
use std::sync::Arc;

/// The private keys that it takes.
pub const KEYS: &str = "RSA or RSASSA-PSS with 2048 to 16384 bits, EC with the curve P-256, P-384 or P-521, Ed25519 or Ed448";

#[expect(clippy::unnecessary_wraps, reason = "the other back end can fail")]
pub fn module() -> Result<Option<&'static Module>, &'static Unusable> {
    Ok(None)
}

pub fn provider() -> CryptoProvider {
    #[expect(
        deprecated,
        reason = "rustls prefers a back end with post-quantum key exchange, which ring lacks"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    // A client offers the first one. rustls has P-384 there, which costs both sides a millisecond.
    provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    provider
}

/// libcrypto initializes itself at its first use.
pub fn prepare_libcrypto() {}

/// A key that `ring` signs with, which is faster than libcrypto. `None` if `ring` lacks its type or its encoding.
pub fn own_signing_key(secret: &[u8]) -> Option<Arc<dyn SigningKey>> {
    provider().key_provider.load_private_key(PrivateKeyDer::try_from(secret.to_vec()).ok()?).ok()
}

pub fn digest(hash: Hash, parts: &[&[u8]]) -> Vec<u8> {
    let mut context = digest::Context::new(match hash {
        Hash::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        Hash::Sha256 => &digest::SHA256,
        Hash::Sha384 => &digest::SHA384,
        Hash::Sha512 => &digest::SHA512,
    });
    for part in parts {
        context.update(part);
    }
    context.finish().as_ref().to_vec()
}

pub const fn takes_secret(_secret: &[u8]) -> bool {
    true
}

pub fn hmac(hash: Hash, key: &[u8], message: &[u8]) -> Vec<u8> {
    let algorithm = match hash {
        Hash::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        Hash::Sha256 => hmac::HMAC_SHA256,
        Hash::Sha384 => hmac::HMAC_SHA384,
        Hash::Sha512 => hmac::HMAC_SHA512,
    };
    hmac::sign(&hmac::Key::new(algorithm, key), message).as_ref().to_vec()
}

/// PBKDF2 with HMAC (RFC 8018).
pub fn pbkdf2(
    hash: Hash,
    password: &[u8],
    salt: &[u8],
    iterations: NonZeroU32,
    bytes: usize,
) -> Vec<u8> {
    let algorithm = match hash {
        Hash::Sha1 => pbkdf2::PBKDF2_HMAC_SHA1,
        Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        Hash::Sha384 => pbkdf2::PBKDF2_HMAC_SHA384,
        Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let mut key = vec![0; bytes];
    pbkdf2::derive(algorithm, iterations, salt, password, &mut key);
    key
}

/// Decrypts in the mode CBC, and removes the padding.
pub fn decrypt(
    cipher: Cipher,
    key: &[u8],
    iv: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, NotDecrypted> {
    match cipher {
        Cipher::Aes128 => cbc::<aes::Aes128>(key, iv, data),
        Cipher::Aes192 => cbc::<aes::Aes192>(key, iv, data),
        Cipher::Aes256 => cbc::<aes::Aes256>(key, iv, data),
        Cipher::TripleDes => cbc::<des::TdesEde3>(key, iv, data),
        Cipher::Rc2 => cbc::<rc2::Rc2>(key, iv, data),
    }
}

fn cbc<C>(key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, NotDecrypted>
where
    C: BlockCipherDecrypt + KeyInit,
{
    let cipher =
        cbc::Decryptor::<C>::new_from_slices(key, iv).map_err(|_| NotDecrypted::Parameters)?;
    let mut data = data.to_vec();
    let bytes = cipher.decrypt_padded::<Pkcs7>(&mut data).map_err(|_| NotDecrypted::Padding)?.len();
    data.truncate(bytes);
    Ok(data)
}

/// A key of AES-256-GCM.
pub struct GcmKey(aead::LessSafeKey);

impl GcmKey {
    pub fn new(key: &[u8; 32]) -> Self {
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, key).expect("it has 32 bytes");
        Self(aead::LessSafeKey::new(key))
    }

    /// Encrypts `data` in place. Returns the random nonce and the tag.
    pub fn seal(&self, context: &[u8], data: &mut [u8]) -> ([u8; NONCE_LEN], [u8; TAG_LEN]) {
        let nonce = super::random();
        (nonce, seal(&self.0, nonce, context, data))
    }

    /// Decrypts `data` in place. Returns whether it is authentic.
    pub fn open(
        &self,
        nonce: [u8; NONCE_LEN],
        context: &[u8],
        data: &mut [u8],
        tag: [u8; TAG_LEN],
    ) -> bool {
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let context = aead::Aad::from(context);
        self.0.open_in_place_separate_tag(nonce, context, tag.into(), data, 0..).is_ok()
    }
}

/// The key of one direction of a TLS connection.
pub struct RecordKey(aead::LessSafeKey);

impl RecordKey {
    pub fn new(cipher: Aead, key: &[u8]) -> Self {
        let algorithm = match cipher {
            Aead::Aes128Gcm => &aead::AES_128_GCM,
            Aead::Aes256Gcm => &aead::AES_256_GCM,
            Aead::ChaCha20Poly1305 => &aead::CHACHA20_POLY1305,
        };
        Self(aead::LessSafeKey::new(
            aead::UnboundKey::new(algorithm, key).expect("it is for this cipher"),
        ))
    }

    /// Encrypts `data` in place. Returns the tag.
    pub fn seal(
        &mut self,
        nonce: [u8; NONCE_LEN],
        context: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        seal(&self.0, nonce, context, data)
    }

    /// Decrypts data that ends with its tag, in place. Returns whether it is authentic.
    pub fn open(&mut self, nonce: [u8; NONCE_LEN], context: &[u8], tagged: &mut [u8]) -> bool {
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        self.0.open_in_place(nonce, aead::Aad::from(context), tagged).is_ok()
    }
}

fn seal(
    key: &aead::LessSafeKey,
    nonce: [u8; NONCE_LEN],
    context: &[u8],
    data: &mut [u8],
) -> [u8; TAG_LEN] {
    let nonce = aead::Nonce::assume_unique_for_key(nonce);
    let tag = key.seal_in_place_separate_tag(nonce, aead::Aad::from(context), data);
    tag.expect("the data is below 64 GiB").as_ref().try_into().expect("a tag has 16 bytes")
}

pub fn fill_random(bytes: &mut [u8]) {
    rand::SystemRandom::new().fill(bytes).expect("the kernel has random numbers");
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_client_offers_the_cheapest_key_exchange() {
        assert_eq!(super::provider().kx_groups[0].name(), rustls::NamedGroup::X25519);
    }
}
