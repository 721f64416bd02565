//! All cryptography, by one of two back ends. A cargo feature chooses it: `ring` or `fips`. Both leave signatures of peers
//! to libcrypto (`signatures`), which has the FIPS module behind it in the FIPS build.

#[cfg(all(feature = "ring", feature = "fips"))]
compile_error!("the FIPS build must not have ring: add --no-default-features");
#[cfg(not(any(feature = "ring", feature = "fips")))]
compile_error!("flowstone-tls needs one of the features ring and fips");

mod aes_gcm;
mod algorithms;
#[cfg(any(test, feature = "fips"))]
mod libcrypto_aead;
#[cfg(feature = "fips")]
mod loading;
#[cfg(feature = "fips")]
mod openssl;
#[cfg(feature = "ring")]
mod ring;
pub(crate) mod signatures;

#[cfg(feature = "fips")]
use self::openssl as back_end;
#[cfg(not(feature = "fips"))]
use self::ring as back_end;
use crate::fips::{ShortSecret, Status, Unusable};
pub use aes_gcm::AesGcm;
pub(crate) use aes_gcm::{NONCE_LEN, TAG_LEN};
pub(crate) use algorithms::{Aead, Cipher, Hash, NotDecrypted};
pub(crate) use back_end::{
    KEYS, RecordKey, decrypt, digest, hmac, own_signing_key, pbkdf2, prepare_libcrypto, provider,
};
use std::num::NonZeroU32;
use subtle::ConstantTimeEq;

/// In the FIPS build, the first call loads the module and tests it. A program calls this before anything else of this
/// crate, and ends if it fails.
pub fn fips_status() -> Result<Status<'static>, &'static Unusable> {
    back_end::module().map(Status)
}

/// Whether HMAC and PBKDF2 take this key or password. Call it for each one from outside: their own failure ends the process.
pub fn check_secret(secret: &[u8]) -> Result<(), ShortSecret> {
    if back_end::takes_secret(secret) { Ok(()) } else { Err(ShortSecret) }
}

/// Compares secrets in a time that depends on their lengths only.
pub fn equal(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

/// The SHA-256 hash of a text that is no secret.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest(Hash::Sha256, &[bytes]).try_into().expect("SHA-256 has 32 bytes")
}

/// A hash, a token or other bytes in hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// HMAC with SHA-256.
pub fn hmac_sha256(key: &[u8], message: &[u8]) -> Vec<u8> {
    hmac(Hash::Sha256, key, message)
}

/// PBKDF2 with HMAC and SHA-256: a key of 32 bytes.
pub fn pbkdf2_sha256(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
    pbkdf2(Hash::Sha256, password, salt, iterations, 32)
}

/// Random bytes for nonces, salts and keys.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    back_end::fill_random(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answers are those of Python's `hmac` and `hashlib`.
    #[test]
    fn keys_passwords_and_salts_may_be_empty() {
        assert_eq!(hmac(Hash::Sha256, b"", b"")[..4], [0xb6, 0x13, 0x67, 0x9a]);
        let once = NonZeroU32::MIN;
        assert_eq!(pbkdf2(Hash::Sha256, b"", b"", once, 32)[..4], [0xf7, 0xce, 0x0b, 0x65]);
    }
}
