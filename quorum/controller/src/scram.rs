//! SCRAM credentials (KIP-554): sets, removes and describes them.
//!
//! The caller has calculated the keys; no passwords are used here. A request can change a user's credentials
//! only once. Each user gets its own answer.

use crate::Decision;
use crate::batch::{check_batch, refuse_all};
use crate::error::{ApiError, ErrorKind};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use flowstone_metadata::records::{RemoveUserScramCredentialRecord, UserScramCredentialRecord};
use flowstone_metadata::{Image, MetadataRecord};

/// The hash function for passwords.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl ScramMechanism {
    /// All mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Kafka's number.
    pub const fn number(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// The mechanism with Kafka's number.
    pub fn from_number(number: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.number() == number)
    }
}

/// Allowed number of iterations. Fewer make passwords easy to guess; more keep the server busy.
pub const SCRAM_ITERATIONS: RangeInclusive<i32> = 4096..=16_384;

/// A credential to remove.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScramDeletion {
    /// The user name.
    pub user: String,
    /// The mechanism's number.
    pub mechanism: i8,
}

/// A credential to set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScramUpsertion {
    /// The user name.
    pub user: String,
    /// The mechanism's number.
    pub mechanism: i8,
    /// The number of iterations.
    pub iterations: i32,
    /// The salt.
    pub salt: Bytes,
    /// Calculated from the salted password (RFC 5802). It is ignored if the mechanism is unknown.
    pub stored_key: Bytes,
    /// The same.
    pub server_key: Bytes,
}

/// Sets and removes credentials (AlterUserScramCredentials). Returns one answer for each user.
pub fn alter_user_scram_credentials(
    image: &Image,
    deletions: &[ScramDeletion],
    upsertions: &[ScramUpsertion],
) -> Decision<Vec<(String, Result<(), ApiError>)>> {
    let mut wishes: BTreeMap<&str, Result<MetadataRecord, ApiError>> = BTreeMap::new();
    let mut order = Vec::with_capacity(deletions.len() + upsertions.len());
    let deletions = deletions.iter().map(|wish| (wish.user.as_str(), delete(image, wish)));
    let upsertions = upsertions.iter().map(|wish| (wish.user.as_str(), upsert(image, wish)));
    for (user, wish) in deletions.chain(upsertions) {
        match wishes.get_mut(user) {
            None => {
                order.push(user);
                wishes.insert(user, wish);
            }
            Some(first @ Ok(_)) => {
                let message = "A user credential cannot be altered twice in the same request";
                *first = Err(ApiError::new(ErrorKind::DuplicateResource, message));
            }
            Some(Err(_)) => {} // The answer has the first error.
        }
    }
    let mut records = Vec::with_capacity(order.len());
    let mut answers = Vec::with_capacity(order.len());
    for user in order {
        let wish = wishes.remove(user).expect("each user in the order has a wish");
        answers.push((String::from(user), wish.map(|record| records.push(record))));
    }
    if let Err(too_large) = check_batch(image, &records) {
        refuse_all(&mut records, answers.iter_mut().map(|(_, answer)| answer), &too_large);
    }
    Decision::atomic(records, answers)
}

fn delete(image: &Image, wish: &ScramDeletion) -> Result<MetadataRecord, ApiError> {
    let mechanism = check(image, &wish.user, wish.mechanism)?.number();
    if !image.scram.contains_key(&(mechanism, wish.user.clone())) {
        let message = "Attempt to delete a user credential that does not exist";
        return Err(ApiError::new(ErrorKind::ResourceNotFound, message));
    }
    let name = wish.user.clone();
    let record = RemoveUserScramCredentialRecord { name, mechanism, ..Default::default() };
    Ok(record.into())
}

fn upsert(image: &Image, wish: &ScramUpsertion) -> Result<MetadataRecord, ApiError> {
    let mechanism = check(image, &wish.user, wish.mechanism)?.number();
    let refuse = |message: &str| Err(ApiError::new(ErrorKind::UnacceptableCredential, message));
    if wish.iterations < *SCRAM_ITERATIONS.start() {
        return refuse("Too few iterations");
    }
    if wish.iterations > *SCRAM_ITERATIONS.end() {
        return refuse("Too many iterations");
    }
    let record = UserScramCredentialRecord {
        name: wish.user.clone(),
        mechanism,
        salt: wish.salt.clone(),
        stored_key: wish.stored_key.clone(),
        server_key: wish.server_key.clone(),
        iterations: wish.iterations,
        ..UserScramCredentialRecord::default()
    };
    Ok(record.into())
}

/// The checks for both kinds of change.
fn check(image: &Image, user: &str, mechanism: i8) -> Result<ScramMechanism, ApiError> {
    let refuse = |kind, message: &str| Err(ApiError::new(kind, message));
    if !image.metadata_version().has_scram() {
        let message = "The current metadata.version does not support SCRAM";
        return refuse(ErrorKind::UnsupportedVersion, message);
    }
    if user.is_empty() {
        return refuse(ErrorKind::UnacceptableCredential, "Username must not be empty");
    }
    let unknown = || ApiError::new(ErrorKind::UnsupportedSaslMechanism, "Unknown SCRAM mechanism");
    ScramMechanism::from_number(mechanism).ok_or_else(unknown)
}

/// The description of a user's credentials: mechanisms and iterations, without keys.
pub type DescribedScram = Vec<(ScramMechanism, i32)>;

/// Describes the credentials of users (DescribeUserScramCredentials), or of all users if none is named.
/// Duplicate names get one answer.
pub fn describe_user_scram_credentials(
    image: &Image,
    users: &[String],
) -> Vec<(String, Result<DescribedScram, ApiError>)> {
    if users.is_empty() {
        let all: BTreeSet<&String> = image.scram.keys().map(|(_, user)| user).collect();
        let describe = |user: &String| (user.clone(), Ok(credentials(image, user)));
        return all.into_iter().map(describe).collect();
    }
    let refuse = |kind, what: &str, user: &str| Err(ApiError::new(kind, format!("{what}: {user}")));
    let mut times: BTreeMap<&String, usize> = BTreeMap::new();
    for user in users {
        *times.entry(user).or_default() += 1;
    }
    let describe = |(user, times): (&String, usize)| {
        let answer = match credentials(image, user) {
            _ if times > 1 => refuse(
                ErrorKind::DuplicateResource,
                "Cannot describe SCRAM credentials for the same user twice in a single request",
                user,
            ),
            none if none.is_empty() => refuse(
                ErrorKind::ResourceNotFound,
                "Attempt to describe a user credential that does not exist",
                user,
            ),
            some => Ok(some),
        };
        (user.clone(), answer)
    };
    times.into_iter().map(describe).collect()
}

fn credentials(image: &Image, user: &str) -> DescribedScram {
    let of = |mechanism: ScramMechanism| {
        let credential = image.scram.get(&(mechanism.number(), String::from(user)))?;
        Some((mechanism, credential.iterations))
    };
    ScramMechanism::ALL.into_iter().filter_map(of).collect()
}
