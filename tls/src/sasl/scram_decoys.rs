//! Challenges for users that do not exist.
//!
//! A challenge shows a salt and a number of iterations. Each name gets one of the forms that real credentials have, and each form
//! is as frequent as among them. No password goes into a decoy: a stranger could check guesses of it against the salt.

use super::delegation;
use super::scram::{Credential, ITERATIONS_MIN, Mechanism, letters};
use crate::crypto::{self, Hash};
use std::fmt;

/// The first 16, 36, 62 or 64 of these are the alphabet of a salt that is a text.
const SYMBOLS: &[u8; 64] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ+/";
/// The longest salt of a decoy. Each login makes one.
const SALT_BYTES_MAX: usize = 256;

/// Makes the challenges for users that do not exist.
pub struct Decoys {
    secret: Vec<u8>,
    /// Sorted, each with its number of credentials. So a new credential changes the form of few names.
    forms: Vec<(Form, u64)>,
}

/// What a stranger sees of a credential, but for chance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Form {
    salt: Salt,
    iterations: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Salt {
    /// As [`letters`] writes it. Kafka's tools and ours make these.
    Number,
    /// `length` of the first `symbols` of [`SYMBOLS`].
    Text { symbols: usize, length: usize },
    /// This many bytes of any value.
    Bytes(usize),
}

impl Salt {
    fn of(salt: &[u8]) -> Self {
        let has_all = |symbols: &usize| salt.iter().all(|it| SYMBOLS[..*symbols].contains(it));
        match ([16, 36, 62, 64].into_iter().find(has_all), salt.len().min(SALT_BYTES_MAX)) {
            (Some(36), 23..=26) => Self::Number,
            (Some(symbols), length) => Self::Text { symbols, length },
            (None, length) => Self::Bytes(length),
        }
    }

    fn make(self, seed: &[u8]) -> Vec<u8> {
        let mut bytes = (0..=u8::MAX).flat_map(|block| crypto::hmac(Hash::Sha256, seed, &[block]));
        match self {
            Self::Number => {
                letters([(); 17].map(|()| bytes.next().unwrap_or_default())).into_bytes()
            }
            Self::Text { symbols, length } => {
                bytes.take(length).map(|byte| SYMBOLS[usize::from(byte) % symbols]).collect()
            }
            Self::Bytes(length) => bytes.take(length).collect(),
        }
    }
}

impl Decoys {
    /// All nodes of a cluster have the same `secret`, and strangers do not know it. `known` are the salts and the iterations of the
    /// credentials for one mechanism.
    pub fn new<'a>(secret: Vec<u8>, known: impl IntoIterator<Item = (&'a [u8], u32)>) -> Self {
        let mut forms: Vec<(Form, u64)> = Vec::new();
        for (salt, iterations) in known {
            let form = Form { salt: Salt::of(salt), iterations };
            match forms.binary_search_by_key(&form, |(form, _)| *form) {
                Ok(at) => forms[at].1 += 1,
                Err(at) => forms.insert(at, (form, 1)),
            }
        }
        Self { secret, forms }
    }

    /// The credential that a user or a delegation token with this name seems to have.
    pub(super) fn credential(
        &self,
        mechanism: Mechanism,
        name: &str,
        is_token: bool,
    ) -> Credential {
        let made = |purpose: &str| {
            let text = format!("{mechanism:?} {purpose} {name}");
            crypto::hmac(Hash::Sha256, &self.secret, text.as_bytes())
        };
        // The same salt for a token and a user would tell that the user does not exist.
        let (salt, iterations) = if is_token {
            (delegation::salt(name).into_bytes(), ITERATIONS_MIN)
        } else {
            let form = self.form(&made("form"));
            (form.salt.make(&made(&format!("{form:?}"))), form.iterations)
        };
        // A proof for this key would take the inverse of the hash. The server refuses it in any case.
        let key = crypto::digest(mechanism.hash(), &[&made("key")]);
        Credential { salt, stored_key: key.clone(), server_key: key, iterations }
    }

    fn form(&self, chance: &[u8]) -> Form {
        let chance = u32::from_be_bytes(*chance.first_chunk().expect("SHA-256 has 32 bytes"));
        let all: u64 = self.forms.iter().map(|(_, count)| count).sum();
        let mut place = (u64::from(chance) * all) >> u32::BITS;
        for &(form, count) in &self.forms {
            if place < count {
                return form;
            }
            place -= count;
        }
        Form { salt: Salt::Number, iterations: ITERATIONS_MIN }
    }
}

impl fmt::Debug for Decoys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoys").field("forms", &self.forms).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_KAFKA: (&[u8], u32) = (b"1x8kq0zj3v7m2c9w4t6y5r0pn", 4096);
    const OF_BYTES: (&[u8], u32) = (&[0xf0; 64], 8192);

    fn decoys(known: &[(&[u8], u32)]) -> Vec<Credential> {
        let decoys = Decoys::new(b"secret".into(), known.iter().copied());
        (0..400).map(|n| decoys.credential(Mechanism::Sha256, &n.to_string(), false)).collect()
    }

    #[test]
    fn decoys_have_the_forms_of_credentials_as_often_as_those() {
        let of_hex = (&b"0123456789abcdef0123456789abcdef"[..], 4096);
        let all = decoys(&[OF_KAFKA, OF_BYTES, OF_KAFKA, of_hex]);
        let like = |(salt, iterations)| {
            let form = (Salt::of(salt), iterations);
            all.iter().filter(|it| (Salt::of(&it.salt), it.iterations) == form).count()
        };
        assert_eq!([OF_KAFKA, OF_BYTES, of_hex].map(|form| (like(form) + 50) / 100), [2, 1, 1]);
    }

    #[test]
    fn a_new_credential_changes_few_decoys() {
        assert_eq!(decoys(&[]), decoys(&[OF_KAFKA; 2]));
        let known = [[OF_KAFKA, OF_BYTES]; 20].concat();
        let (before, after) = (decoys(&known[1..]), decoys(&known));
        assert!(before.iter().zip(&after).filter(|(a, b)| a != b).count() < 20);
    }

    #[test]
    fn a_decoy_of_a_token_has_the_salt_of_a_token() {
        let key = delegation::SecretKey::new("key").unwrap();
        let decoy =
            |is_token| Decoys::new(vec![7], []).credential(Mechanism::Sha256, "a", is_token);
        assert_eq!(decoy(true).salt, key.credential(Mechanism::Sha256, "a").salt);
        assert_ne!(decoy(true).salt, decoy(false).salt);
    }
}
