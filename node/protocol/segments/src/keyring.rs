//! The RSA key pairs that protect the keys of segments.
//!
//! New segments use the active pair. A manifest names its pair, so a rotation rewrites nothing: the former pair stays in
//! the keyring until its segments have expired.

use crate::error::FormatError;
use flowstone_tls::{AesGcm, RsaKeyPair, random};
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;

/// Key pairs by their ids. The default has none, and encrypts nothing. Clones share the keys.
#[derive(Clone, Default, Debug)]
pub struct Keyring {
    pairs: Arc<BTreeMap<String, RsaKeyPair>>,
    active: Option<String>,
}

/// Why key pairs make no keyring.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum KeyringError {
    /// A manifest cannot hold this id.
    #[error("the id of a key pair must not be empty or contain a colon: {0:?}")]
    InvalidId(String),
    /// The active pair is not among the pairs.
    #[error("the key pair {0:?} is not in rsm.config.encryption.key.pairs")]
    UnknownActive(String),
}

/// The key of one segment, as its manifest holds it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrappedKey {
    /// The id of the key pair.
    pub pair: String,
    pub(crate) wrapped: Vec<u8>,
    pub(crate) context: Vec<u8>,
}

pub(crate) struct SegmentKey {
    pub cipher: AesGcm,
    /// The additional authenticated data of each chunk.
    pub context: Vec<u8>,
}

impl Keyring {
    /// Without an `active` pair, new segments are not encrypted, and encrypted ones can still be read.
    pub fn new(
        pairs: BTreeMap<String, RsaKeyPair>,
        active: Option<String>,
    ) -> Result<Self, KeyringError> {
        if let Some(id) = pairs.keys().find(|id| id.trim().is_empty() || id.contains(':')) {
            return Err(KeyringError::InvalidId(id.clone()));
        }
        match active {
            Some(id) if !pairs.contains_key(&id) => Err(KeyringError::UnknownActive(id)),
            active => Ok(Self { pairs: Arc::new(pairs), active }),
        }
    }

    /// The id of the pair that encrypts new segments.
    pub fn active(&self) -> Option<&str> {
        self.active.as_deref()
    }

    /// The ids of all pairs.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.pairs.keys().map(String::as_str)
    }

    pub(crate) fn new_key(&self) -> Option<(SegmentKey, WrappedKey)> {
        let pair = self.active.clone()?;
        let key = random();
        let context = random::<32>().to_vec();
        let wrapped = self.pairs[&pair].wrap_key(&key);
        let key = SegmentKey { cipher: AesGcm::new(&key), context: context.clone() };
        Some((key, WrappedKey { pair, wrapped, context }))
    }

    pub(crate) fn open(&self, key: &WrappedKey) -> Result<SegmentKey, FormatError> {
        let id = || key.pair.clone();
        let pair = self.pairs.get(&key.pair).ok_or_else(|| FormatError::MissingKey(id()))?;
        let secret = pair.unwrap_key(&key.wrapped).ok_or_else(|| FormatError::WrongKey(id()))?;
        Ok(SegmentKey { cipher: AesGcm::new(&secret), context: key.context.clone() })
    }
}
