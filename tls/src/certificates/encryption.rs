//! Decrypts what keystores and key files encrypt with a password: PBES2 (RFC 8018) and the older algorithms of
//! PKCS #12 (RFC 7292), which Java 8 and 11 and many tools still write.

use super::der::{INTEGER, NotDer, OBJECT_ID, OCTET_STRING, SEQUENCE, Value, Values};
use super::store::StoreError;
use crate::crypto::{self, Cipher, Hash, NotDecrypted};
use std::num::NonZeroU32;

/// The most iterations of a key derivation: about two seconds. Java has the same limit for PKCS #12.
pub const ITERATIONS_MAX: u32 = 5_000_000;

const PBES2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 13];
const PBKDF2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 12];
/// The algorithms of PKCS #12 have this and a number.
const PKCS12_PBE: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 1];
/// HMAC algorithms have this and a number.
const HMACS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2];
/// AES has this and a number.
const AES: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1];

/// Decrypts an `EncryptedPrivateKeyInfo` (PKCS #8).
pub fn private_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let mut fields = Values(encrypted).inside(SEQUENCE)?;
    let algorithm = fields.expect(SEQUENCE)?;
    decrypt(&algorithm, fields.expect(OCTET_STRING)?.content, password)
}

/// Decrypts `data`. `algorithm` is an `AlgorithmIdentifier`.
pub fn decrypt(algorithm: &Value<'_>, data: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let mut algorithm = Values(algorithm.content);
    let id = algorithm.expect(OBJECT_ID)?.content;
    let mut parameters = algorithm.inside(SEQUENCE)?;
    if id == PBES2 {
        return pbes2(&mut parameters, data, password);
    }
    let salt = parameters.expect(OCTET_STRING)?.content;
    let iterations = iterations(&mut parameters)?;
    let derive =
        |purpose, bytes| pkcs12_key(Hash::Sha1, purpose, password, salt, iterations, bytes);
    let iv = || derive(Purpose::Iv, 8);
    match id.strip_prefix(PKCS12_PBE) {
        Some([3]) => cbc(Cipher::TripleDes, &derive(Purpose::Key, 24), &iv(), data),
        Some([5]) => cbc(Cipher::Rc2, &derive(Purpose::Key, 16), &iv(), data),
        Some([6]) => cbc(Cipher::Rc2, &derive(Purpose::Key, 5), &iv(), data),
        _ => Err(StoreError::Unsupported("its encryption")),
    }
}

fn pbes2(parameters: &mut Values<'_>, data: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let mut derivation = parameters.inside(SEQUENCE)?;
    if derivation.expect(OBJECT_ID)?.content != PBKDF2 {
        return Err(StoreError::Unsupported("its key derivation"));
    }
    let mut derivation = derivation.inside(SEQUENCE)?;
    let salt = derivation.expect(OCTET_STRING)?.content;
    let iterations = iterations(&mut derivation)?;
    derivation.optional(INTEGER)?; // The key length, which the cipher tells too.
    let hash = match derivation.optional(SEQUENCE)? {
        None => Hash::Sha1,
        Some(algorithm) => {
            let id = Values(algorithm.content).expect(OBJECT_ID)?.content;
            match id.strip_prefix(HMACS) {
                Some([7]) => Hash::Sha1,
                Some([9]) => Hash::Sha256,
                Some([10]) => Hash::Sha384,
                Some([11]) => Hash::Sha512,
                _ => return Err(StoreError::Unsupported("its key derivation")),
            }
        }
    };
    let mut scheme = parameters.inside(SEQUENCE)?;
    let cipher = scheme.expect(OBJECT_ID)?.content;
    let iv = scheme.expect(OCTET_STRING)?.content;
    let derive = |bytes| crypto::pbkdf2(hash, password.as_bytes(), salt, iterations, bytes);
    match cipher.strip_prefix(AES) {
        Some([2]) => cbc(Cipher::Aes128, &derive(16), iv, data),
        Some([22]) => cbc(Cipher::Aes192, &derive(24), iv, data),
        Some([42]) => cbc(Cipher::Aes256, &derive(32), iv, data),
        _ if cipher == [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 3, 7] => {
            cbc(Cipher::TripleDes, &derive(24), iv, data)
        }
        _ => Err(StoreError::Unsupported("its encryption")),
    }
}

fn iterations(parameters: &mut Values<'_>) -> Result<NonZeroU32, StoreError> {
    let iterations = NonZeroU32::new(parameters.number()?).ok_or(NotDer)?;
    if iterations.get() > ITERATIONS_MAX {
        return Err(StoreError::Unsupported("its number of iterations"));
    }
    Ok(iterations)
}

fn cbc(cipher: Cipher, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, StoreError> {
    crypto::decrypt(cipher, key, iv, data).map_err(|why| match why {
        NotDecrypted::Parameters => StoreError::Damaged,
        NotDecrypted::Padding => StoreError::WrongPassword,
        #[cfg(feature = "fips")]
        NotDecrypted::NotApproved => StoreError::CipherNotApproved,
    })
}

/// What a key of PKCS #12 is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Key = 1,
    Iv = 2,
    Mac = 3,
}

/// Derives a key as in RFC 7292, appendix B.
pub fn pkcs12_key(
    hash: Hash,
    purpose: Purpose,
    password: &str,
    salt: &[u8],
    iterations: NonZeroU32,
    bytes: usize,
) -> Vec<u8> {
    // The block size of the hash function.
    let block = if matches!(hash, Hash::Sha384 | Hash::Sha512) { 128 } else { 64 };
    let fill = |from: &[u8]| -> Vec<u8> {
        let length = from.len().next_multiple_of(block);
        from.iter().copied().cycle().take(length).collect()
    };
    let password: Vec<u8> = password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
    let diversifier = vec![purpose as u8; block];
    let mut input = [fill(salt), fill(&password)].concat();
    let mut key = Vec::with_capacity(bytes);
    loop {
        let mut digest = crypto::digest(hash, &[&diversifier, &input]);
        for _ in 1..iterations.get() {
            digest = crypto::digest(hash, &[&digest]);
        }
        key.extend_from_slice(&digest[..digest.len().min(bytes - key.len())]);
        if key.len() == bytes {
            return key;
        }
        // Each block of the input grows by the digest, repeated, and one.
        let addend: Vec<u8> = digest.iter().copied().cycle().take(block).collect();
        for part in input.chunks_mut(block) {
            let mut carry = 1;
            for (byte, add) in part.iter_mut().zip(&addend).rev() {
                carry += u16::from(*byte) + u16::from(*add);
                *byte = carry as u8;
                carry >>= 8;
            }
        }
    }
}
