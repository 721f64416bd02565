//! The authenticated ciphers of the FIPS build. The tests of the other build compare them with `ring`'s.
#![expect(unsafe_code, reason = "calls into libcrypto")]

use super::aes_gcm::{NONCE_LEN, TAG_LEN};
use super::algorithms::Aead;
use foreign_types::ForeignType;
use openssl::cipher::Cipher;
use openssl::cipher_ctx::CipherCtx;
use openssl::error::ErrorStack;
use openssl_sys::EVP_CIPHER_CTX;
use std::ffi::{c_int, c_void};

const WORKS: &str = "libcrypto has the cipher";

unsafe extern "C" {
    fn EVP_CIPHER_CTX_get_original_iv(
        state: *mut EVP_CIPHER_CTX,
        iv: *mut c_void,
        len: usize,
    ) -> c_int;
}

/// Encrypts `data` in place with AES-256-GCM. Returns the nonce and the tag.
///
/// Outside TLS, FIPS 140-3 requires that the module generates the nonce. It does so if it is given none.
pub fn seal_with_own_nonce(
    key: &[u8; 32],
    context: &[u8],
    data: &mut [u8],
) -> ([u8; NONCE_LEN], [u8; TAG_LEN]) {
    let mut key = RecordKey::new(Aead::Aes256Gcm, key);
    key.pass(context, data).expect(WORKS);
    let mut tag = [0; TAG_LEN];
    key.0.tag(&mut tag).expect(WORKS);
    let mut nonce = [0; NONCE_LEN];
    // SAFETY: the state is alive, and the call writes at most `NONCE_LEN` bytes.
    let result = unsafe {
        EVP_CIPHER_CTX_get_original_iv(key.0.as_ptr(), nonce.as_mut_ptr().cast(), NONCE_LEN)
    };
    assert_eq!(result, 1, "libcrypto tells the nonce that it has generated");
    (nonce, tag)
}

/// The key of one direction of a connection.
pub struct RecordKey(CipherCtx);

impl RecordKey {
    pub fn new(aead: Aead, key: &[u8]) -> Self {
        let name = match aead {
            Aead::Aes128Gcm => "AES-128-GCM",
            Aead::Aes256Gcm => "AES-256-GCM",
            Aead::ChaCha20Poly1305 => "ChaCha20-Poly1305",
        };
        let cipher = Cipher::fetch(None, name, None).expect(WORKS);
        let mut state = CipherCtx::new().expect(WORKS);
        state.encrypt_init(Some(&cipher), Some(key), None).expect(WORKS);
        Self(state)
    }

    /// Encrypts `data` in place. Returns the tag.
    pub fn seal(
        &mut self,
        nonce: [u8; NONCE_LEN],
        context: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        let mut tag = [0; TAG_LEN];
        self.0.encrypt_init(None, None, Some(&nonce)).expect(WORKS);
        self.pass(context, data).expect(WORKS);
        self.0.tag(&mut tag).expect(WORKS);
        tag
    }

    /// Decrypts data that ends with its tag, in place. Returns whether it is authentic.
    pub fn open(&mut self, nonce: [u8; NONCE_LEN], context: &[u8], tagged: &mut [u8]) -> bool {
        let Some((data, tag)) = tagged.split_last_chunk_mut::<TAG_LEN>() else { return false };
        self.0.decrypt_init(None, None, Some(&nonce)).expect(WORKS);
        self.0.set_tag(tag).expect(WORKS);
        self.pass(context, data).is_ok()
    }

    fn pass(&mut self, context: &[u8], data: &mut [u8]) -> Result<usize, ErrorStack> {
        let bytes = data.len();
        self.0.cipher_update(context, None)?;
        self.0.cipher_update_inplace(data, bytes)?;
        self.0.cipher_final(&mut [0; TAG_LEN])
    }
}

#[cfg(all(test, feature = "ring"))]
mod tests {
    use super::*;

    #[test]
    fn libcrypto_generates_a_new_nonce_for_each_message() {
        let by_ring = crate::crypto::AesGcm::new(&[7; 32]);
        let mut nonces = std::collections::BTreeSet::new();
        for context in [&b""[..], b"here"] {
            for len in [0, 1, 1, 70_000] {
                let mut data = vec![9; len];
                let (nonce, tag) = seal_with_own_nonce(&[7; 32], context, &mut data);
                let sealed = [&nonce[..], &data, &tag].concat();
                assert_eq!(by_ring.open(context, &sealed), Some(vec![9; len]));
                assert!(nonces.insert(nonce));
            }
        }
    }

    #[test]
    fn both_back_ends_make_the_same_records() {
        for (aead, bytes) in
            [(Aead::Aes128Gcm, 16), (Aead::Aes256Gcm, 32), (Aead::ChaCha20Poly1305, 32)]
        {
            let key = vec![7; bytes];
            let mut by_ring = crate::crypto::RecordKey::new(aead, &key);
            let mut sender = RecordKey::new(aead, &key);
            let mut receiver = RecordKey::new(aead, &key);
            for len in [0, 1, 16_387, 17] {
                let nonce = [len as u8; NONCE_LEN];
                let plain = vec![9; len];
                let mut sealed = plain.clone();
                let mut wanted = plain.clone();
                let tag = sender.seal(nonce, b"header", &mut sealed);
                assert_eq!(tag, by_ring.seal(nonce, b"header", &mut wanted));
                assert_eq!(sealed, wanted);
                sealed.extend(tag);
                assert!(!receiver.open(nonce, b"other", &mut sealed.clone()));
                assert!(receiver.open(nonce, b"header", &mut sealed));
                assert_eq!(sealed[..len], plain);
            }
        }
    }
}
