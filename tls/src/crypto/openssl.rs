//! The back end of the FIPS build: the FIPS module of OpenSSL. Each function first makes sure that it is loaded.

use super::aes_gcm::{NONCE_LEN, TAG_LEN};
use super::algorithms::{Cipher, Hash, NotDecrypted};
pub use super::libcrypto_aead::RecordKey;
use super::loading;
use super::signatures::named;
use crate::fips::{Module, SALT_BYTES_MIN, SECRET_BYTES_MIN, Unusable};
use openssl::hash::Hasher;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use openssl::{pkcs5, rand, symm};
use rustls::crypto::CryptoProvider;
use rustls::sign::SigningKey;
use rustls_openssl::kx_group;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};

/// The private keys that it takes.
pub const KEYS: &str = "RSA with at least 2048 bits, or EC with the curve P-256, P-384 or P-521";

/// A module that fails after its self-tests has stopped for good, and the node must not go on without it.
const WORKS: &str = "the FIPS module works";

static MODULE: LazyLock<Result<Module, Unusable>> = LazyLock::new(|| {
    let module = loading::load()?;
    check_answers()?;
    let provider = approved();
    if !provider.fips() || provider.cipher_suites.is_empty() {
        return Err(Unusable::Test("TLS has no approved algorithms"));
    }
    Ok(module)
});

pub fn module() -> Result<Option<&'static Module>, &'static Unusable> {
    MODULE.as_ref().map(Some)
}

fn ensure_loaded() {
    if let Err(why) = module() {
        panic!("programs ask for the module before they use it: {why}");
    }
}

pub fn provider() -> CryptoProvider {
    ensure_loaded();
    approved()
}

/// The module 3.1.2 also has X25519, which is not approved.
fn approved() -> CryptoProvider {
    let mut suites = rustls_openssl::available_cipher_suites();
    suites.retain(rustls::SupportedCipherSuite::fips);
    let groups = vec![kx_group::SECP256R1, kx_group::SECP384R1];
    rustls_openssl::custom_provider(suites, groups)
}

/// The module must be loaded before any other use of libcrypto.
pub fn prepare_libcrypto() {
    ensure_loaded();
}

/// All keys sign through libcrypto.
pub fn own_signing_key(_secret: &[u8]) -> Option<Arc<dyn SigningKey>> {
    None
}

pub fn digest(hash: Hash, parts: &[&[u8]]) -> Vec<u8> {
    ensure_loaded();
    try_digest(hash, parts).expect(WORKS)
}

type Tried = Result<Vec<u8>, openssl::error::ErrorStack>;

fn try_digest(hash: Hash, parts: &[&[u8]]) -> Tried {
    let mut hasher = Hasher::new(named(hash))?;
    parts.iter().try_for_each(|part| hasher.update(part))?;
    Ok(hasher.finish()?.to_vec())
}

pub fn takes_secret(secret: &[u8]) -> bool {
    ensure_loaded();
    let salt = [0; SALT_BYTES_MIN];
    secret.len() >= SECRET_BYTES_MIN
        || try_hmac(Hash::Sha256, secret, b"").is_ok()
            && try_pbkdf2(Hash::Sha256, secret, &salt, 1000, 32).is_ok()
}

pub fn hmac(hash: Hash, key: &[u8], message: &[u8]) -> Vec<u8> {
    ensure_loaded();
    try_hmac(hash, key, message).expect(WORKS)
}

fn try_hmac(hash: Hash, key: &[u8], message: &[u8]) -> Tried {
    // OpenSSL takes no empty key. HMAC fills keys with zeros, so this is the same one.
    let key = PKey::hmac(if key.is_empty() { &[0] } else { key })?;
    let mut signer = Signer::new(named(hash), &key)?;
    signer.update(message)?;
    signer.sign_to_vec()
}

/// PBKDF2 with HMAC (RFC 8018).
pub fn pbkdf2(
    hash: Hash,
    password: &[u8],
    salt: &[u8],
    iterations: NonZeroU32,
    bytes: usize,
) -> Vec<u8> {
    ensure_loaded();
    try_pbkdf2(hash, password, salt, iterations.get(), bytes).expect(WORKS)
}

fn try_pbkdf2(hash: Hash, password: &[u8], salt: &[u8], iterations: u32, bytes: usize) -> Tried {
    let mut key = vec![0; bytes];
    pkcs5::pbkdf2_hmac(password, salt, iterations as usize, named(hash), &mut key)?;
    Ok(key)
}

/// Decrypts in the mode CBC, and removes the padding.
pub fn decrypt(
    cipher: Cipher,
    key: &[u8],
    iv: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, NotDecrypted> {
    ensure_loaded();
    let cipher = match cipher {
        Cipher::Aes128 => symm::Cipher::aes_128_cbc(),
        Cipher::Aes192 => symm::Cipher::aes_192_cbc(),
        Cipher::Aes256 => symm::Cipher::aes_256_cbc(),
        Cipher::TripleDes | Cipher::Rc2 => return Err(NotDecrypted::NotApproved),
    };
    if (key.len(), Some(iv.len())) != (cipher.key_len(), cipher.iv_len()) {
        return Err(NotDecrypted::Parameters);
    }
    symm::decrypt(cipher, key, Some(iv), data).map_err(|_| NotDecrypted::Padding)
}

/// A key of AES-256-GCM.
pub struct GcmKey([u8; 32]);

impl GcmKey {
    pub fn new(key: &[u8; 32]) -> Self {
        ensure_loaded();
        Self(*key)
    }

    /// Encrypts `data` in place. Returns the random nonce and the tag.
    pub fn seal(&self, context: &[u8], data: &mut [u8]) -> ([u8; NONCE_LEN], [u8; TAG_LEN]) {
        super::libcrypto_aead::seal_with_own_nonce(&self.0, context, data)
    }

    /// Decrypts `data` in place. Returns whether it is authentic.
    pub fn open(
        &self,
        nonce: [u8; NONCE_LEN],
        context: &[u8],
        data: &mut [u8],
        tag: [u8; TAG_LEN],
    ) -> bool {
        let cipher = symm::Cipher::aes_256_gcm();
        let opened = symm::decrypt_aead(cipher, &self.0, Some(&nonce), context, data, &tag);
        opened.map(|opened| data.copy_from_slice(&opened)).is_ok()
    }
}

pub fn fill_random(bytes: &mut [u8]) {
    ensure_loaded();
    rand::rand_priv_bytes(bytes).expect(WORKS);
}

/// The module has tested itself. This tests the way to it: approved algorithms give the known answers, and others are
/// not there.
fn check_answers() -> Result<(), Unusable> {
    let is = |made: Tried, start: u128| made.is_ok_and(|it| it.starts_with(&start.to_be_bytes()));
    let salt = b"saltSALTsaltSALTsaltSALTsaltSALTsalt";
    let checks = [
        (openssl::md::Md::fetch(None, "MD5", None).is_err(), "MD5 is available"),
        (
            openssl::cipher::Cipher::fetch(None, "ChaCha20-Poly1305", None).is_err(),
            "ChaCha20 is available",
        ),
        // FIPS 180-4.
        (
            is(try_digest(Hash::Sha256, &[b"abc"]), 0xba78_16bf_8f01_cfea_4141_40de_5dae_2223),
            "SHA-256 is wrong",
        ),
        // RFC 4231, case 1.
        (
            is(
                try_hmac(Hash::Sha256, &[0x0b; 20], b"Hi There"),
                0xb034_4c61_d8db_3853_5ca8_afce_af0b_f12b,
            ),
            "HMAC is wrong",
        ),
        // The input of RFC 6070, with SHA-256.
        (
            is(
                try_pbkdf2(Hash::Sha256, b"passwordPASSWORDpassword", salt, 4096, 32),
                0x348c_89db_cbd3_2b2f_32d8_14b8_116e_84cf,
            ),
            "PBKDF2 is wrong",
        ),
        (rand::rand_priv_bytes(&mut [0; 16]).is_ok(), "there are no random numbers"),
    ];
    checks.into_iter().try_for_each(|(holds, why)| holds.then_some(()).ok_or(Unusable::Test(why)))
}
