//! Keystores of type PKCS #12 (RFC 7292), as `keytool` and `openssl` write them.

use super::asn1::{self, Decoded, Fields};
use super::encryption::{Purpose, decrypt, iterations_of, pkcs12_key, private_key};
use super::store::{Content, Keys, PrivateKey, StoreError};
use super::x509;
use crate::crypto::{self, Hash};
use bcder::{OctetString, Tag};

const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
const ENCRYPTED_DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 6];
/// The types of entries have this and a number.
const BAGS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1];
const KEY_BAG: u8 = 1;
const ENCRYPTED_KEY_BAG: u8 = 2;
const CERTIFICATE_BAG: u8 = 3;
/// An attribute with the same value at a key and at its certificate.
const LOCAL_KEY_ID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 21];

/// An attribute that Java writes at trusted certificates.
const TRUSTED: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf9, 0x66, 0xad, 0xca, 0x7b, 1, 1];

/// Reads a keystore. Java and OpenSSL use the empty password for stores without one.
pub fn read(
    store: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    keys: Keys,
) -> Result<Content, StoreError> {
    // Whether it has the version 3.
    match asn1::sequence(store, |fields| Ok(fields.take_opt_u64()?.map(|it| it == 3)))? {
        Some(true) => {}
        Some(false) => return Err(StoreError::Damaged),
        None => return Err(StoreError::UnknownType), // Such as a certificate that is not in a store.
    }
    let (safe, mac) = asn1::sequence(store, |fields| {
        fields.take_u32()?;
        Ok((asn1::leading(fields, Part::read)?, asn1::each(fields, Mac::read)?.pop()))
    })?;
    let Part::Plain(safe) = safe else { return Err(StoreError::Unsupported("its signature")) };
    let given = password.is_some();
    let password = password.unwrap_or_default();
    if let Some(mac) = mac
        && !mac.is_of(&safe, password)?
    {
        return Err(if given { StoreError::WrongPassword } else { StoreError::PasswordMissing });
    }

    let key_password = (keys == Keys::Decrypt).then(|| key_password.unwrap_or(password));
    let mut bags = Bags { key_password, ..Bags::default() };
    for part in asn1::sequence(&safe, |parts| asn1::each(parts, Part::read))? {
        bags.read(&match part {
            Part::Plain(content) => content,
            Part::Encrypted { algorithm, data } => decrypt(&algorithm, &data, password)?,
            Part::Other => return Err(StoreError::Unsupported("its encryption with a public key")),
        })?;
    }
    Ok(bags.sort())
}

/// A `ContentInfo`.
enum Part {
    Plain(Vec<u8>),
    Encrypted { algorithm: Vec<u8>, data: Vec<u8> },
    Other,
}

impl Part {
    fn read(fields: &mut Fields<'_, '_>) -> Decoded<Self> {
        let encrypted = |fields: &mut Fields<'_, '_>| {
            fields.take_u32()?; // version
            asn1::leading(fields, |fields| {
                asn1::id(fields)?;
                let algorithm = asn1::encoded(fields)?;
                let data = fields.take_value_if(Tag::CTX_0, OctetString::from_content)?;
                Ok(Self::Encrypted { algorithm, data: data.to_bytes().to_vec() })
            })
        };
        match asn1::id(fields)?.as_slice() {
            DATA => fields.take_constructed_if(Tag::CTX_0, asn1::octets).map(Self::Plain),
            ENCRYPTED_DATA => {
                fields.take_constructed_if(Tag::CTX_0, |value| asn1::leading(value, encrypted))
            }
            _ => Ok(Self::Other),
        }
    }
}

/// The integrity check of a store.
struct Mac {
    algorithm: Vec<u8>,
    digest: Vec<u8>,
    salt: Vec<u8>,
    iterations: u32,
}

impl Mac {
    fn read(fields: &mut Fields<'_, '_>) -> Decoded<Self> {
        let (algorithm, digest) = asn1::leading(fields, |fields| {
            Ok((asn1::leading(fields, asn1::id)?, asn1::octets(fields)?))
        })?;
        let salt = asn1::octets(fields)?;
        Ok(Self { algorithm, digest, salt, iterations: fields.take_opt_u32()?.unwrap_or(1) })
    }

    /// Whether the store was written with this password and is intact.
    fn is_of(&self, safe: &[u8], password: &str) -> Result<bool, StoreError> {
        let (hash, bytes) = match self.algorithm[..] {
            [0x2b, 14, 3, 2, 26] => (Hash::Sha1, 20),
            [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1] => (Hash::Sha256, 32),
            [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 2] => (Hash::Sha384, 48),
            [0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 3] => (Hash::Sha512, 64),
            _ => return Err(StoreError::Unsupported("its integrity check")),
        };
        let iterations = iterations_of(self.iterations)?;
        let key = pkcs12_key(hash, Purpose::Mac, password, &self.salt, iterations, bytes);
        Ok(crypto::equal(&crypto::hmac(hash, &key, safe), &self.digest))
    }
}

/// The entries of a store, in order.
#[derive(Default)]
struct Bags<'p> {
    /// `None` to leave keys encrypted.
    key_password: Option<&'p str>,
    keys: Vec<Key>,
    certificates: Vec<Certificate>,
}

struct Key {
    /// `None` if it stays encrypted.
    decrypted: Option<Vec<u8>>,
    local_key_id: Option<Vec<u8>>,
}

struct Certificate {
    encoded: Vec<u8>,
    local_key_id: Option<Vec<u8>>,
    is_trusted: bool,
}

impl Bags<'_> {
    fn read(&mut self, bags: &[u8]) -> Result<(), StoreError> {
        let bag = |fields: &mut Fields<'_, '_>| {
            let kind = asn1::id(fields)?;
            let value = fields.take_constructed_if(Tag::CTX_0, asn1::encoded)?;
            Ok((kind, value, attributes(fields)?))
        };
        for (kind, value, (local_key_id, is_trusted)) in
            asn1::sequence(bags, |bags| asn1::each(bags, bag))?
        {
            match kind.strip_prefix(BAGS) {
                Some([KEY_BAG]) => self.keys.push(Key { decrypted: Some(value), local_key_id }),
                Some([ENCRYPTED_KEY_BAG]) => {
                    let decrypted = self.key_password.map(|password| private_key(&value, password));
                    let decrypted = decrypted.transpose().map_err(StoreError::of_key)?;
                    self.keys.push(Key { decrypted, local_key_id });
                }
                Some([CERTIFICATE_BAG]) => {
                    let encoded = asn1::sequence(&value, |fields| {
                        asn1::id(fields)?;
                        fields.take_constructed_if(Tag::CTX_0, asn1::octets)
                    })?;
                    self.certificates.push(Certificate { encoded, local_key_id, is_trusted });
                }
                _ => {} // Revocation lists and secrets are of no use here.
            }
        }
        Ok(())
    }

    /// Java marks the certificates that are trusted. Other programs mark none; in a store without keys, all are meant.
    fn sort(self) -> Content {
        let all: Vec<&[u8]> = self.certificates.iter().map(|found| &*found.encoded).collect();
        let keys = self.keys.into_iter().map(|key| {
            let own = |found: &&Certificate| {
                key.local_key_id.is_some() && found.local_key_id == key.local_key_id
            };
            let leaf = self.certificates.iter().find(own).or(self.certificates.first());
            let chain = leaf.map_or_else(Vec::new, |leaf| chain(&leaf.encoded, &all));
            PrivateKey { key: key.decrypted, chain }
        });
        let keys: Vec<PrivateKey> = keys.collect();
        let all_trusted = keys.is_empty() && !self.certificates.iter().any(|one| one.is_trusted);
        let trusted = self.certificates.iter().filter(|found| found.is_trusted || all_trusted);
        let trusted = trusted.map(|found| found.encoded.clone()).collect();
        Content { keys, trusted }
    }
}

/// The certificate, its issuer, and so on, as far as they are there.
fn chain(leaf: &[u8], all: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut chain = vec![leaf.to_vec()];
    while let Ok((wanted, subject)) = x509::names(&chain[chain.len() - 1])
        && wanted != subject
        && let Some(issuer) = all.iter().find(|one| x509::subject(one).is_ok_and(|it| it == wanted))
        && !chain.iter().any(|known| known == issuer)
    {
        let issuer = issuer.to_vec();
        chain.push(issuer);
    }
    chain
}

/// The local key id of an entry, and whether it is marked as trusted.
fn attributes(bag: &mut Fields<'_, '_>) -> Decoded<(Option<Vec<u8>>, bool)> {
    let mut local_key_id = None;
    let mut is_trusted = false;
    let attribute = |fields: &mut Fields<'_, '_>| {
        match asn1::id(fields)?.as_slice() {
            LOCAL_KEY_ID => local_key_id = Some(fields.take_set(asn1::octets)?),
            TRUSTED => is_trusted = true,
            _ => {}
        }
        Ok(())
    };
    bag.take_opt_set(|all| asn1::each(all, attribute))?;
    Ok((local_key_id, is_trusted))
}
