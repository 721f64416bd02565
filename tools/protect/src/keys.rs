//! The key file: one key for tokens, which never changes, and keys for encryption, of which the last is in use.
//!
//! A key of the file encrypts nothing itself. Each [`Sealer`] derives its own key from a random salt, so that no key
//! comes near the limit of 2^32 random nonces, however long a mirror runs.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_tls::{AesGcm, hex, hmac_sha256, random};
use flowstone_types::text::decode_lossy;

const SALT_LEN: usize = 16;
/// Bytes of the HMAC that a token shows.
const TOKEN_LEN: usize = 16;
const HEADING: &str = "\
# Keys of Flowstone. Keep a copy: encrypted data cannot be read without them.
# Tokens change if the token key changes. The last key encrypts; all keys decrypt.
";

type Secret = [u8; 32];

/// The public name of a key. It is random, so that the keys of two files are not confused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyId(pub u32);

impl KeyId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let is_hex = text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        u32::from_str_radix(text, 16).ok().filter(|_| is_hex).map(Self)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// What is wrong with a key file. It never quotes the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidKeys {
    /// A line is not a key.
    #[error("line {0} is neither `token = KEY` nor `key.ID = KEY`, with 32 bytes in base64")]
    Line(usize),
    /// A line repeats a name.
    #[error("line {0} repeats the name of an earlier key")]
    Repeated(usize),
    /// The file has no key.
    #[error("it has no key. Create a key file with `flowstone mirror keygen`")]
    Empty,
}

/// Why encrypted data does not open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotOpened {
    /// The key file lacks the key.
    #[error("the key file does not have the key {0}")]
    UnknownKey(KeyId),
    /// The authentication has failed.
    #[error("the data was changed, or was encrypted for another place")]
    Changed,
}

/// The keys of a key file. The default has none.
#[derive(Clone, Default)]
pub struct Keys {
    token: Option<Secret>,
    /// Oldest first.
    encryption: Vec<(KeyId, Secret)>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

impl Keys {
    /// New random keys.
    pub fn generate() -> Self {
        let mut keys = Self { token: Some(random()), encryption: Vec::new() };
        keys.rotate();
        keys
    }

    /// Adds a key, which encrypts from now on. Tokens stay the same.
    pub fn rotate(&mut self) -> KeyId {
        loop {
            let id = KeyId(u32::from_be_bytes(random()));
            if self.secret(id).is_none() {
                self.encryption.push((id, random()));
                return id;
            }
        }
    }

    /// Reads a key file.
    pub fn parse(file: &[u8]) -> Result<Self, InvalidKeys> {
        let text = decode_lossy(file).replace("\r\n", "\n").replace('\r', "\n");
        let mut keys = Self::default();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let invalid = InvalidKeys::Line(number);
            let (name, secret) = line.split_once('=').ok_or(invalid)?;
            let secret = STANDARD.decode(secret.trim()).map_err(|_| invalid)?;
            let secret = Secret::try_from(secret).map_err(|_| invalid)?;
            let is_repeated = if name.trim() == "token" {
                keys.token.replace(secret).is_some()
            } else {
                let id = name.trim().strip_prefix("key.").and_then(KeyId::parse).ok_or(invalid)?;
                let is_repeated = keys.secret(id).is_some();
                keys.encryption.push((id, secret));
                is_repeated
            };
            if is_repeated {
                return Err(InvalidKeys::Repeated(number));
            }
        }
        if keys.token.is_none() && keys.encryption.is_empty() {
            return Err(InvalidKeys::Empty);
        }
        Ok(keys)
    }

    /// The key file.
    pub fn to_text(&self) -> String {
        let token = self.token.iter().map(|secret| ("token".to_owned(), secret));
        let others = self.encryption.iter().map(|(id, secret)| (format!("key.{id}"), secret));
        token.chain(others).fold(HEADING.to_owned(), |text, (name, secret)| {
            text + &name + " = " + &STANDARD.encode(secret) + "\n"
        })
    }

    /// The keys for encryption, oldest first.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.encryption.iter().map(|(id, _)| *id)
    }

    /// Encrypts with the newest key. Make a new one for each batch or object.
    pub fn sealer(&self) -> Option<Sealer> {
        let (id, secret) = self.encryption.last()?;
        let salt = random();
        Some(Sealer { id: *id, salt, cipher: derived(secret, &salt) })
    }

    /// Decrypts what [`Sealer::seal`] has made with the key `id` and the same context.
    pub fn open(&self, id: KeyId, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, NotOpened> {
        let secret = self.secret(id).ok_or(NotOpened::UnknownKey(id))?;
        let (salt, rest) = sealed.split_first_chunk().ok_or(NotOpened::Changed)?;
        derived(secret, salt).open(context, rest).ok_or(NotOpened::Changed)
    }

    /// The token of a text, in hexadecimal digits. It does not depend on the topic or the field, so joins work.
    pub(crate) fn token(&self, text: &[u8]) -> Option<String> {
        Some(hex(&hmac_sha256(self.token.as_ref()?, text)[..TOKEN_LEN]))
    }

    /// A public name of the token key. That key never rotates, so it also tells key files apart. It is empty without the key.
    pub(crate) fn token_id(&self) -> String {
        // No token shows these bytes of its HMAC.
        self.token.map_or_else(String::new, |key| hex(&hmac_sha256(&key, b"id")[TOKEN_LEN..][..4]))
    }

    fn secret(&self, wanted: KeyId) -> Option<&Secret> {
        self.encryption.iter().find(|(id, _)| *id == wanted).map(|(_, secret)| secret)
    }
}

/// The KDF in counter mode of NIST SP 800-108: counter, label, a zero, context, and the length in bits.
fn derived(secret: &Secret, salt: &[u8; SALT_LEN]) -> AesGcm {
    let input = [&b"\0\0\0\x01fs1\0"[..], salt, &256_u32.to_be_bytes()].concat();
    AesGcm::new(&hmac_sha256(secret, &input).try_into().expect("SHA-256 has 32 bytes"))
}

/// Encrypts with a key of its own.
pub struct Sealer {
    /// The key of the file from which its key is derived.
    pub id: KeyId,
    salt: [u8; SALT_LEN],
    cipher: AesGcm,
}

impl Sealer {
    /// Appends the salt, a nonce, the encrypted `data` and the tag to `out`. The data opens only with the same `context`.
    pub fn seal(&self, context: &[u8], data: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(&self.salt);
        self.cipher.seal(context, data, out);
    }
}
