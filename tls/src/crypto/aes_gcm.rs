//! Authenticated encryption of fields, backups and tiered segments.

use super::back_end;

pub const NONCE_LEN: usize = 12;
pub const TAG_LEN: usize = 16;

/// AES-256-GCM with random nonces. One key may seal at most 2^32 messages (NIST SP 800-38D, section 8.3).
pub struct AesGcm(back_end::GcmKey);

impl AesGcm {
    /// A cipher with this key.
    pub fn new(key: &[u8; 32]) -> Self {
        Self(back_end::GcmKey::new(key))
    }

    /// Appends a nonce, the encrypted `data` and the tag to `out`. `context` is authenticated, but not stored.
    pub fn seal(&self, context: &[u8], data: &[u8], out: &mut Vec<u8>) {
        out.reserve(NONCE_LEN + data.len() + TAG_LEN);
        out.extend_from_slice(&[0; NONCE_LEN]);
        let start = out.len();
        out.extend_from_slice(data);
        let (nonce, tag) = self.0.seal(context, &mut out[start..]);
        out[start - NONCE_LEN..start].copy_from_slice(&nonce);
        out.extend_from_slice(&tag);
    }

    /// The data that was sealed. `None` if the key or the context is another, or if a byte has changed.
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut data = Vec::new();
        self.open_into(context, sealed, &mut data).map(|()| data)
    }

    /// Appends the data that was sealed to `out`. If that fails, `out` is as before.
    pub fn open_into(&self, context: &[u8], sealed: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let (nonce, tagged) = sealed.split_first_chunk()?;
        let (data, tag) = tagged.split_last_chunk()?;
        let start = out.len();
        out.extend_from_slice(data);
        let is_authentic = self.0.open(*nonce, context, &mut out[start..], *tag);
        if !is_authentic {
            out.truncate(start);
        }
        is_authentic.then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test case 14 of the GCM specification: key, nonce and data are zeros.
    #[test]
    fn a_known_message_opens() {
        let data = 0xcea7_403d_4d60_6b6e_074e_c5d3_baf3_9d18_u128.to_be_bytes();
        let tag = 0xd0d1_c8a7_9999_6bf0_265b_98b5_d48a_b919_u128.to_be_bytes();
        let sealed = [&[0; NONCE_LEN][..], &data, &tag].concat();
        assert_eq!(AesGcm::new(&[0; 32]).open(b"", &sealed), Some(vec![0; 16]));
    }

    #[test]
    fn a_message_opens_only_unchanged_and_in_its_context() {
        let cipher = AesGcm::new(&[7; 32]);
        let mut sealed = Vec::new();
        cipher.seal(b"here", b"text", &mut sealed);
        assert_eq!(cipher.open(b"here", &sealed).as_deref(), Some(&b"text"[..]));
        assert_eq!(cipher.open(b"there", &sealed), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(
                (cipher.open(b"here", &changed), cipher.open(b"here", &sealed[..at])),
                (None, None)
            );
        }
    }
}
