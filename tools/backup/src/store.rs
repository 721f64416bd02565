//! What a backup needs from a directory or a bucket.

/// The largest object that is written or read. A segment has at least one batch, of any size that a broker takes.
pub const OBJECT_BYTES_MAX: usize = 256 << 20;

/// Why a store has failed. The text says where, and what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

/// A part of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The last parts of the names, in ascending order.
    pub names: Vec<String>,
    /// The token of the next page.
    pub next: Option<String>,
}

/// Objects with names such as `manifests/1.json`. A write is whole or absent, and is durable when it returns.
pub trait Store {
    /// `None` if there is no such object.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError>;

    /// Writes an object, also over an existing one.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError>;

    /// Writes an object unless it exists. Returns whether it was written.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool, StoreError>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Result<(), StoreError>;

    /// Lists the objects in a directory, whose name ends with a slash.
    fn list(&self, directory: &str, token: Option<&str>) -> Result<Page, StoreError>;

    /// Writes objects in any order.
    fn put_all(&self, objects: &[(String, Vec<u8>)]) -> Result<(), StoreError> {
        objects.iter().try_for_each(|(name, bytes)| self.put(name, bytes))
    }
}
