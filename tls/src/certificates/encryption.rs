//! Decrypts what keystores and key files encrypt with a password: PBES2 (RFC 8018) and the older algorithms of
//! PKCS #12 (RFC 7292), which Java 8 and 11 and many tools still write.

use super::asn1::{self, Fields};
use super::store::StoreError;
use crate::crypto::{self, Cipher, Hash, NotDecrypted};
use openssl::hash::{MessageDigest, hash};
use std::num::NonZeroU32;

/// The most iterations of a key derivation: about two seconds. Java has the same limit for PKCS #12.
const ITERATIONS_MAX: u32 = 5_000_000;

const PBES2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 13];
const PBKDF2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 12];
/// The algorithms of PKCS #12 have this and a number.
const PKCS12_PBE: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 1];
/// HMAC algorithms have this and a number.
const HMACS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2];
const TRIPLE_DES: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 3, 7];
const JCEKS_PBE: &[u8] = &[0x2b, 6, 1, 4, 1, 0x2a, 2, 19, 1];
/// AES has this and a number.
const AES: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1];

/// Decrypts an `EncryptedPrivateKeyInfo` (PKCS #8).
pub fn private_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (algorithm, data) =
        asn1::sequence(encrypted, |fields| Ok((asn1::encoded(fields)?, asn1::octets(fields)?)))?;
    decrypt(&algorithm, &data, password)
}

/// Decrypts `data`. `algorithm` is an encoded `AlgorithmIdentifier`.
pub fn decrypt(algorithm: &[u8], data: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (id, parameters) = with_parameters(algorithm)?;
    if id == PBES2 {
        return pbes2(&parameters, data, password);
    }
    let (salt, iterations) = asn1::sequence(&parameters, salt_and_count)?;
    let iterations = iterations_of(iterations)?;
    if id == JCEKS_PBE {
        return jceks(&salt, iterations, data, password);
    }
    let derive =
        |purpose, bytes| pkcs12_key(Hash::Sha1, purpose, password, &salt, iterations, bytes);
    let iv = || derive(Purpose::Iv, 8);
    match id.strip_prefix(PKCS12_PBE) {
        Some([3]) => cbc(Cipher::TripleDes, &derive(Purpose::Key, 24), &iv(), data),
        Some([5]) => cbc(Cipher::Rc2, &derive(Purpose::Key, 16), &iv(), data),
        Some([6]) => cbc(Cipher::Rc2, &derive(Purpose::Key, 5), &iv(), data),
        _ => Err(StoreError::Unsupported("its encryption")),
    }
}

/// The identifier of an algorithm, and its encoded parameters.
fn with_parameters(algorithm: &[u8]) -> asn1::Decoded<(Vec<u8>, Vec<u8>)> {
    asn1::sequence(algorithm, |fields| Ok((asn1::id(fields)?, asn1::encoded(fields)?)))
}

fn salt_and_count(parameters: &mut Fields<'_, '_>) -> asn1::Decoded<(Vec<u8>, u32)> {
    Ok((asn1::octets(parameters)?, parameters.take_u32()?))
}

fn pbes2(parameters: &[u8], data: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (derivation, scheme) =
        asn1::sequence(parameters, |fields| Ok((asn1::encoded(fields)?, asn1::encoded(fields)?)))?;
    let (id, derivation) = with_parameters(&derivation)?;
    if id != PBKDF2 {
        return Err(StoreError::Unsupported("its key derivation"));
    }
    let ((salt, iterations), hmac) = asn1::sequence(&derivation, |fields| {
        let start = salt_and_count(fields)?;
        fields.take_opt_u32()?; // The key length, which the cipher tells too.
        Ok((start, asn1::each(fields, asn1::id)?.pop()))
    })?;
    let iterations = iterations_of(iterations)?;
    let hash = match hmac.as_ref().map(|id| id.strip_prefix(HMACS)) {
        None | Some(Some([7])) => Hash::Sha1,
        Some(Some([9])) => Hash::Sha256,
        Some(Some([10])) => Hash::Sha384,
        Some(Some([11])) => Hash::Sha512,
        Some(_) => return Err(StoreError::Unsupported("its key derivation")),
    };
    let id = asn1::sequence(&scheme, asn1::id)?;
    let (cipher, key_bytes) = match id.strip_prefix(AES) {
        Some([2]) => (Cipher::Aes128, 16),
        Some([22]) => (Cipher::Aes192, 24),
        Some([42]) => (Cipher::Aes256, 32),
        _ if id == TRIPLE_DES => (Cipher::TripleDes, 24),
        _ => return Err(StoreError::Unsupported("its encryption")),
    };
    let iv = asn1::sequence(&scheme, |fields| asn1::id(fields).and_then(|_| asn1::octets(fields)))?;
    crypto::check_secret(password.as_bytes())?;
    cbc(cipher, &crypto::pbkdf2(hash, password.as_bytes(), &salt, iterations, key_bytes), &iv, data)
}

/// Java's `PBEWithMD5AndTripleDES`. Each half of the salt gives half of the key and the initialization vector.
fn jceks(
    salt: &[u8],
    iterations: NonZeroU32,
    data: &[u8],
    password: &str,
) -> Result<Vec<u8>, StoreError> {
    let mut derived = Vec::new();
    for half in salt.chunks(4).take(2) {
        let mut digest = half.to_vec();
        for _ in 0..iterations.get() {
            digest.extend_from_slice(password.as_bytes());
            let next = hash(MessageDigest::md5(), &digest);
            digest = next.map_err(|_| StoreError::Unsupported("MD5 on this host"))?.to_vec();
        }
        derived.extend(digest);
    }
    let (key, iv) = derived.split_at_checked(24).ok_or(StoreError::Damaged)?;
    cbc(Cipher::TripleDes, key, iv, data)
}

/// Checks a number of iterations.
pub fn iterations_of(count: u32) -> Result<NonZeroU32, StoreError> {
    if count > ITERATIONS_MAX {
        return Err(StoreError::Unsupported("its number of iterations"));
    }
    NonZeroU32::new(count).ok_or(StoreError::Damaged)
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
