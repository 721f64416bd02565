//! The ciphers of TLS records in the FIPS build. The tests of the other build compare them with `ring`'s.

use super::aes_gcm::{NONCE_LEN, TAG_LEN};
use super::algorithms::Aead;
use openssl::cipher::Cipher;
use openssl::cipher_ctx::CipherCtx;
use openssl::error::ErrorStack;

const WORKS: &str = "libcrypto has the cipher of the handshake";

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
    fn both_back_ends_make_the_same_records() {
        for (aead, bytes) in
            [(Aead::Aes128Gcm, 16), (Aead::Aes256Gcm, 32), (Aead::ChaCha20Poly1305, 32)]
        {
            let key = vec![7; bytes];
            let mut by_ring = crate::crypto::RecordKey::new(aead, &key);
            let (mut sender, mut receiver) =
                (RecordKey::new(aead, &key), RecordKey::new(aead, &key));
            for len in [0, 1, 16_387, 17] {
                let (nonce, plain) = ([len as u8; NONCE_LEN], vec![9; len]);
                let (mut sealed, mut wanted) = (plain.clone(), plain.clone());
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
