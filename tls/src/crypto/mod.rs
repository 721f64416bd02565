//! All cryptography, by one of two back ends. A cargo feature chooses it: `ring` or `fips`. Both leave signatures of peers
//! to libcrypto (`signatures`), which has the FIPS module behind it in the FIPS build.

#[cfg(all(feature = "ring", feature = "fips"))]
compile_error!("the FIPS build must not have ring: add --no-default-features");
#[cfg(not(any(feature = "ring", feature = "fips")))]
compile_error!("flowstone-tls needs one of the features ring and fips");

mod aes_gcm;
mod algorithms;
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
use crate::fips::{Status, Unusable};
pub use aes_gcm::AesGcm;
pub(crate) use algorithms::{Cipher, Hash, NotDecrypted};
pub(crate) use back_end::{
    KEYS, decrypt, digest, hmac, own_signing_key, pbkdf2, prepare_libcrypto,
};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::{SupportedCipherSuite, Tls12CipherSuite};
use std::num::NonZeroU32;
use std::sync::LazyLock;
use subtle::ConstantTimeEq;

/// In the FIPS build, the first call loads the module and tests it. A program calls this before anything else of this
/// crate, and ends if it fails.
pub fn fips_status() -> Result<Status<'static>, &'static Unusable> {
    back_end::module().map(Status)
}

/// TLS: cipher suites, key exchange, signatures and random numbers.
pub(crate) fn provider() -> CryptoProvider {
    let cipher_suites = CIPHER_SUITES.clone();
    CryptoProvider { cipher_suites, ..back_end::provider() }
}

/// TLS 1.3 changes its keys after 2^24 records. TLS 1.2 cannot, so rustls would end the connection. As with Java, it goes
/// on instead.
static CIPHER_SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let suites = back_end::provider().cipher_suites.into_iter();
    let unlimited = |suite| match suite {
        SupportedCipherSuite::Tls12(Tls12CipherSuite {
            common,
            prf_provider,
            kx,
            sign,
            aead_alg,
        }) => {
            let CipherSuiteCommon { suite, hash_provider, .. } = *common;
            let common =
                CipherSuiteCommon { suite, hash_provider, confidentiality_limit: u64::MAX };
            let suite = Tls12CipherSuite {
                common,
                prf_provider: *prf_provider,
                kx: *kx,
                sign,
                aead_alg: *aead_alg,
            };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite))) // Once in a process.
        }
        SupportedCipherSuite::Tls13(_) => suite,
    };
    suites.map(unlimited).collect()
});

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

    #[test]
    fn a_connection_with_tls_1_2_has_no_last_record() {
        let limit = |suite: &SupportedCipherSuite| match suite {
            SupportedCipherSuite::Tls12(suite) => Some(suite.common.confidentiality_limit),
            SupportedCipherSuite::Tls13(_) => None,
        };
        let limits: Vec<u64> = provider().cipher_suites.iter().filter_map(limit).collect();
        assert_eq!(limits, vec![u64::MAX; if crate::fips::IS_BUILD { 4 } else { 6 }]);
    }

    /// The answers are those of Python's `hmac` and `hashlib`.
    #[test]
    fn keys_passwords_and_salts_may_be_empty() {
        assert_eq!(hmac(Hash::Sha256, b"", b"")[..4], [0xb6, 0x13, 0x67, 0x9a]);
        let once = NonZeroU32::MIN;
        assert_eq!(pbkdf2(Hash::Sha256, b"", b"", once, 32)[..4], [0xf7, 0xce, 0x0b, 0x65]);
    }
}
