//! Objects in a bucket of S3 or in a directory, for tiered storage and backups.
//!
//! A [`Location`] describes the store, and each shard calls it through an [`ObjectStore`].
//!
//! Invariants: an object is written completely or not at all, and is durable once its write has
//! succeeded. No call blocks its shard. Each call ends within its [`Limits`], and may be cancelled
//! by dropping its future.

mod bucket;
mod credentials;
mod directory;
mod files;
mod location;
mod store;
#[cfg(test)]
mod tests;
mod upload;

pub use flowstone_s3::{
    CredentialSource, Credentials, Object, ObjectError, Page, Provider, SettingNames,
};
pub use location::{BucketSettings, Limits, Location};
pub use store::ObjectStore;
