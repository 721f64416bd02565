//! The store of a broker's configuration, for a command that has no cluster and no tasks.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use flowstone_objects::{ObjectError, ObjectStore};
use flowstone_runtime::block_on;
use flowstone_segments::Keyring;

use super::store::read_settings;

/// Each call waits for its result.
pub struct BlockingStore {
    pub keyring: Keyring,
    objects: ObjectStore,
}

impl BlockingStore {
    /// It makes no call yet.
    pub fn open(config: &Path, timeout: Duration) -> anyhow::Result<Self> {
        let settings = read_settings(config, timeout)?;
        let objects = block_on(async { ObjectStore::new(&settings.location) });
        Ok(Self { keyring: settings.keyring, objects })
    }

    /// An object, or a range of it.
    pub fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, ObjectError> {
        block_on(Box::pin(self.objects.get(key, range)))
    }

    /// The names that begin with `prefix`, in their order.
    pub fn list(&self, prefix: &str) -> Result<Vec<String>, ObjectError> {
        let objects = block_on(Box::pin(self.objects.list_all(prefix, None)))?;
        Ok(objects.into_iter().map(|it| it.key).collect())
    }
}
