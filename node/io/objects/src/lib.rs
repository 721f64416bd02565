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

pub use flowstone_s3::{CredentialSource, Credentials, Object, ObjectError, Page, SettingNames};
pub use location::{BucketSettings, Limits, Location};
pub use store::ObjectStore;

use std::io;
use std::sync::{Arc, Mutex, mpsc};

use flowstone_runtime::{Io, launch_unpinned, set_io, set_memory_limit};

/// The address space that a command reserves for buffers. Further buffers come from the allocator.
const COMMAND_BUFFER_BYTES: usize = 32 << 20;

/// For a command, which has no shards: runs `work` on one, without io_uring, and waits for its end.
pub fn run<T: Send + 'static>(
    location: Location,
    work: impl AsyncFnOnce(ObjectStore) -> T + Send + 'static,
) -> io::Result<T> {
    set_io(Io::Epoll);
    set_memory_limit(COMMAND_BUFFER_BYTES);
    let (done, outcome) = mpsc::channel();
    let once = Arc::new(Mutex::new(Some((location, work, done))));
    launch_unpinned(1, move |_| {
        let (location, work, done) =
            once.lock().expect("no holder panics").take().expect("there is one shard");
        async move { drop(done.send(work(ObjectStore::new(&location)).await)) }
    })?;
    Ok(outcome.recv().expect("the shard has ended with its work"))
}
