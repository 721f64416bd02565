//! The algorithms that both back ends are asked for.

/// A hash function. SHA-1 is for old keystores only.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Hash {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

/// A block cipher of keystores and key files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cipher {
    Aes128,
    Aes192,
    Aes256,
    TripleDes,
    Rc2,
}

/// The ciphers of TLS records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Aead {
    Aes128Gcm,
    Aes256Gcm,
    ChaCha20Poly1305,
}

/// Why data was not decrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotDecrypted {
    /// The key or the initial vector has the wrong length.
    Parameters,
    /// The padding is wrong. The wrong key nearly always causes this.
    Padding,
    /// FIPS 140-3 does not approve the cipher.
    #[cfg(feature = "fips")]
    NotApproved,
}
