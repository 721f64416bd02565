//! The credentials in the metadata with which a client can authenticate, and which of them were deleted.

use crate::image::Image;
use crate::records::{DelegationTokenRecord, UserScramCredentialRecord};
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// A credential, as it was when a client used it.
#[derive(Clone, Debug)]
pub enum Credential {
    /// The password of a SCRAM user, for one mechanism.
    Scram(Arc<UserScramCredentialRecord>),
    /// A delegation token.
    Token(Arc<DelegationTokenRecord>),
}

impl Credential {
    /// Whether the image still has it: it was not deleted, and no other password has replaced it.
    pub fn is_in(&self, image: &Image) -> bool {
        match self {
            Self::Scram(it) => image.scram.get(&(it.mechanism, it.name.clone())) == Some(it),
            Self::Token(it) => image.delegation_tokens.contains_key(&it.token_id),
        }
    }
}

/// The credentials that one image has, and a later one lacks. A new password deletes nothing.
#[derive(Debug)]
pub struct DeletedCredentials<'a> {
    scram: BTreeSet<(i8, &'a str)>,
    tokens: BTreeSet<&'a str>,
}

impl<'a> DeletedCredentials<'a> {
    /// Compares two images. The time depends on their differences only.
    pub fn between(before: &'a Image, after: &'a Image) -> Self {
        let scram = removed(&before.scram, &after.scram);
        let tokens = removed(&before.delegation_tokens, &after.delegation_tokens);
        Self {
            scram: scram.map(|(mechanism, user)| (*mechanism, user.as_str())).collect(),
            tokens: tokens.map(|id| &**id).collect(),
        }
    }

    /// Whether none was deleted.
    pub fn is_empty(&self) -> bool {
        self.scram.is_empty() && self.tokens.is_empty()
    }

    /// Whether this credential was deleted, with the same password or with a later one.
    pub fn contains(&self, credential: &Credential) -> bool {
        match credential {
            Credential::Scram(it) => self.scram.contains(&(it.mechanism, it.name.as_str())),
            Credential::Token(it) => self.tokens.contains(it.token_id.as_str()),
        }
    }
}

fn removed<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    before.diff(after).filter_map(|change| match change {
        DiffItem::Remove(key, _) => Some(key),
        DiffItem::Add(..) | DiffItem::Update { .. } => None,
    })
}
