//! Objects in a bucket of S3 or in a directory, for tiered storage and backups.
//!
//! A [`Location`] describes the store, and each shard calls it through an [`ObjectStore`].
//!
//! Invariants: a write is whole or absent, and durable once it has succeeded. No call blocks its shard, each ends within its
//! [`Limits`], and each may be dropped.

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

/// For a command, which has no shards: runs `work` on this thread.
pub fn run<T>(location: Location, work: impl AsyncFnOnce(ObjectStore) -> T) -> std::io::Result<T> {
    Ok(flowstone_runtime::block_on(async move { work(ObjectStore::new(&location)).await }))
}
