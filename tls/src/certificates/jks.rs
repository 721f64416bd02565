//! Java keystores of the types JKS and JCEKS. They differ in the encryption of keys.

use super::store::{Content, Keys, PrivateKey, StoreError};
use super::{asn1, encryption};
use crate::crypto::{self, Hash};

/// `0xfeedfeed` or `0xcececece`.
const MAGIC_BYTES: usize = 4;
const KEY: u32 = 1;
const CERTIFICATE: u32 = 2;
const SECRET_KEY: u32 = 3;
/// The algorithm with which JKS encrypts keys.
const JKS_PROTECTION: &[u8] = &[0x2b, 6, 1, 4, 1, 0x2a, 2, 17, 1, 1];
const DIGEST_BYTES: usize = 20;

/// Reads a keystore. Without a password, only the trusted certificates are of use, and their integrity is not
/// checked, as in Java.
pub fn read(
    store: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    keys: Keys,
) -> Result<Content, StoreError> {
    let body = store.len().checked_sub(DIGEST_BYTES).ok_or(StoreError::Damaged)?;
    let (body, digest) = store.split_at(body);
    if let Some(password) = password {
        let wanted = crypto::digest(Hash::Sha1, &[&utf16(password), b"Mighty Aphrodite", body]);
        if !crypto::equal(&wanted, digest) {
            return Err(StoreError::WrongPassword);
        }
    }
    let mut rest = Fields(body.get(MAGIC_BYTES..).ok_or(StoreError::Damaged)?);
    let version = rest.number()?;
    if !matches!(version, 1 | 2) {
        return Err(StoreError::Damaged);
    }
    let count = rest.number()?;
    let mut content = Content::default();
    for _ in 0..count {
        let kind = rest.number()?;
        rest.short()?; // alias
        rest.take(8)?; // creation time
        match kind {
            KEY => {
                let encrypted = rest.long()?;
                let mut chain = Vec::new();
                for _ in 0..rest.number()? {
                    chain.push(certificate(&mut rest, version)?);
                }
                let key = match (keys, key_password.or(password)) {
                    (Keys::Decrypt, Some(password)) => Some(private_key(encrypted, password)?),
                    _ => None,
                };
                content.keys.push(PrivateKey { key, chain });
            }
            CERTIFICATE => content.trusted.push(certificate(&mut rest, version)?),
            SECRET_KEY => return Err(StoreError::Unsupported("a secret key in a JCEKS store")),
            _ => return Err(StoreError::Damaged),
        }
    }
    Ok(content)
}

fn certificate(rest: &mut Fields<'_>, version: u32) -> Result<Vec<u8>, StoreError> {
    if version > 1 {
        rest.short()?; // "X.509"
    }
    Ok(rest.long()?.to_vec())
}

/// Java's own encryption: a stream of SHA-1 digests, with a digest of the key behind it.
fn private_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (id, data) = asn1::sequence(encrypted, |fields| {
        Ok((asn1::leading(fields, asn1::id)?, asn1::octets(fields)?))
    })?;
    if id != JKS_PROTECTION {
        return encryption::private_key(encrypted, password).map_err(StoreError::of_key);
    }
    let (salt, data) = data.split_at_checked(DIGEST_BYTES).ok_or(StoreError::Damaged)?;
    let length = data.len().checked_sub(DIGEST_BYTES).ok_or(StoreError::Damaged)?;
    let (data, check) = data.split_at(length);
    let password = utf16(password);
    let mut key = data.to_vec();
    let mut digest = salt.to_vec();
    for part in key.chunks_mut(DIGEST_BYTES) {
        digest = crypto::digest(Hash::Sha1, &[&password, &digest]);
        part.iter_mut().zip(&digest).for_each(|(byte, mask)| *byte ^= mask);
    }
    let correct = crypto::equal(&crypto::digest(Hash::Sha1, &[&password, &key]), check);
    if correct { Ok(key) } else { Err(StoreError::WrongKeyPassword) }
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// Numbers and fields with a length before them.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], StoreError> {
        let (taken, rest) = self.0.split_at_checked(bytes).ok_or(StoreError::Damaged)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<u32, StoreError> {
        Ok(self.take(4)?.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    fn long(&mut self) -> Result<&'a [u8], StoreError> {
        let bytes = self.number()? as usize;
        self.take(bytes)
    }

    fn short(&mut self) -> Result<&'a [u8], StoreError> {
        let bytes = self.take(2)?;
        self.take(usize::from(bytes[0]) << 8 | usize::from(bytes[1]))
    }
}
