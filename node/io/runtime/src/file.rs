//! Files, and the operations on their directories.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use flowstone_types::Timestamp;

use crate::memory::{Buffer, PAGE_BYTES};
use crate::ring;

/// An open file. Clones are the same open file.
#[derive(Clone)]
pub struct File(Inner);

#[derive(Clone)]
enum Inner {
    Ring(ring::File),
    #[cfg(feature = "sim")]
    Sim(crate::sim::File),
}

/// How to open a file. With all fields false: an existing file, for reading through the page cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OpenOptions {
    /// Create the file if it does not exist.
    pub create: bool,
    /// Create the file. Fail with `AlreadyExists` if it exists.
    pub create_new: bool,
    /// O_DIRECT: offsets, lengths and memory are multiples of 4096.
    pub direct: bool,
    /// Open for reading and writing, not only for reading.
    pub write: bool,
    /// O_DSYNC: a write is on stable storage when it returns.
    pub dsync: bool,
}

impl File {
    /// Opens a file.
    pub async fn open(path: &Path, options: OpenOptions) -> io::Result<Self> {
        world!(
            Ok(Self(Inner::Ring(ring::File::open(path, options).await?))),
            Ok(Self(Inner::Sim(crate::sim::File::open(path, options).await?)))
        )
    }

    /// Reads up to `buffer.capacity()` bytes from `offset`, and replaces the buffer's content. On `Ok(n)`, the
    /// buffer's length is `n`. It is short only at the end of the file. With O_DIRECT, the offset must be a
    /// multiple of 4096.
    pub async fn read_at(&self, buffer: Buffer, offset: u64) -> (io::Result<usize>, Buffer) {
        each!(&self.0, file => file.read_at(buffer, offset).await)
    }

    /// Writes all of `parts`, one after the other, from `offset`. A write that was begun is completed, even if
    /// the future is dropped. After an error, it is unknown how much was written. With O_DIRECT, the offset and
    /// each part's address and length must be multiples of 4096.
    pub async fn write_at(&self, parts: Vec<Bytes>, offset: u64) -> io::Result<()> {
        each!(&self.0, file => file.write_at(parts, offset, false).await)
    }

    /// Writes like `write_at`, with RWF_DSYNC. On return, these bytes and the metadata needed to
    /// read them are on stable storage. Earlier writes may not be.
    pub async fn write_durably_at(&self, parts: Vec<Bytes>, offset: u64) -> io::Result<()> {
        each!(&self.0, file => file.write_at(parts, offset, true).await)
    }

    /// Whether the file was opened with O_DIRECT.
    pub fn is_direct(&self) -> bool {
        each!(&self.0, file => file.is_direct())
    }

    /// Whether the bytes at `positions` have left the page cache. That is a guess from samples, for a file that is only appended
    /// to, and is written up to `end`. The kernel stops reading ahead in the file, which must not have O_DIRECT.
    pub async fn is_evicted(&self, positions: Range<u64>, end: u64) -> bool {
        assert!(!self.is_direct(), "a direct read does not use the page cache");
        !positions.is_empty() && each!(&self.0, file => file.is_evicted(positions, end).await)
    }

    /// fdatasync: puts the data, and what is needed to read it again, on stable storage.
    pub async fn datasync(&self) -> io::Result<()> {
        each!(&self.0, file => file.datasync().await)
    }

    /// fsync: puts the data and all metadata on stable storage.
    pub async fn sync(&self) -> io::Result<()> {
        each!(&self.0, file => file.sync().await)
    }

    /// Reserves `len` bytes from `offset` (fallocate mode 0). They read as zeros, and the file grows.
    pub async fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        each!(&self.0, file => file.allocate(offset, len).await)
    }

    /// Truncates or extends the file to `len` bytes.
    pub async fn set_len(&self, len: u64) -> io::Result<()> {
        each!(&self.0, file => file.set_len(len).await)
    }

    /// The file's length in bytes.
    pub async fn len(&self) -> io::Result<u64> {
        each!(&self.0, file => file.len().await)
    }

    /// Whether the file is empty.
    pub async fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len().await? == 0)
    }

    /// Closes this handle. The last handle closes the file. Dropping does the same in the background.
    pub async fn close(self) -> io::Result<()> {
        each!(self.0, file => file.close().await)
    }
}

/// One write of [`write_cached`].
pub struct CachedWrite {
    /// A file without O_DIRECT and O_DSYNC.
    pub file: File,
    /// The bytes, one part after the other.
    pub parts: Vec<Bytes>,
    /// The position of the first byte.
    pub offset: u64,
}

/// Writes to files of one disk through the page cache, and returns the result of each write. The
/// bytes survive the process, and not a power cut. This waits for the drive only if the kernel has
/// too many dirty pages, and the shard's thread never does.
pub async fn write_cached(writes: Vec<CachedWrite>) -> Vec<io::Result<()>> {
    let mut real = Vec::with_capacity(writes.len());
    #[cfg(feature = "sim")]
    let mut simulated = Vec::new();
    for CachedWrite { file, parts, offset } in writes {
        assert!(!file.is_direct(), "a direct write does not use the page cache");
        match file.0 {
            Inner::Ring(file) => real.push((file, parts, offset)),
            #[cfg(feature = "sim")]
            Inner::Sim(file) => simulated.push((file, parts, offset)),
        }
    }
    world!(ring::write_cached(real).await, crate::sim::File::write_cached(simulated).await)
}

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    /// The name, without its directory. Names that are not UTF-8 are left out: Flowstone never creates them.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Length in bytes (of a file).
    pub len: u64,
    /// Time of the last modification.
    pub modified: Timestamp,
}

/// The size and kind of a file system.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Space {
    /// Size in bytes.
    pub total: u64,
    /// Bytes that this process may still use.
    pub usable: u64,
    /// The type, such as "ext4", "xfs" or "tmpfs". It is "unknown" for an unrecognised type.
    pub kind: &'static str,
}

/// Creates, renames, removes and lists files and directories. Changes are durable only where the function says
/// so.
pub mod fs {
    use std::time::Duration;

    use super::{Buffer, Bytes, DirEntry, File, OpenOptions, PAGE_BYTES, Path, Space, io, ring};
    use crate::Boxed;

    /// Paces the removal of a file. The function gets the bytes that a step has freed and the
    /// step's duration, and returns the pause before the next step. It is called on another thread.
    pub type Pause = dyn Fn(usize, Duration) -> Duration + Send;

    /// Creates a directory, and those above it.
    pub async fn create_dir_all(path: &Path) -> io::Result<()> {
        world!(ring::fs::create_dir_all(path).await, crate::sim::fs::create_dir_all(path).await)
    }

    /// Renames a file or directory, and replaces the target. Durable after [`sync_dir`].
    pub async fn rename(from: &Path, to: &Path) -> io::Result<()> {
        world!(ring::fs::rename(from, to).await, crate::sim::fs::rename(from, to).await)
    }

    /// Removes a file.
    pub async fn remove_file(path: &Path) -> io::Result<()> {
        world!(ring::fs::remove_file(path).await, crate::sim::fs::remove_file(path).await)
    }

    /// Removes a file, and frees its space in steps, so that flushes do not wait for all of it. A crash may bring a part of
    /// the file back.
    pub async fn remove_in_steps(path: &Path, pause: Box<Pause>) -> io::Result<()> {
        world!(
            ring::fs::remove_in_steps(path, pause).await,
            crate::sim::fs::remove_file(path).await
        )
    }

    /// Removes a directory with everything in it, as [`remove_in_steps`] does.
    pub async fn remove_dir_in_steps(path: &Path, pause: Box<Pause>) -> io::Result<()> {
        world!(
            ring::fs::remove_dir_in_steps(path, pause).await,
            crate::sim::fs::remove_dir_all(path).await
        )
    }

    /// Removes a directory with everything in it, without pauses.
    pub async fn remove_dir_all(path: &Path) -> io::Result<()> {
        remove_dir_in_steps(path, Box::new(|_, _| Duration::ZERO)).await
    }

    /// Puts the entries of a directory on stable storage.
    pub async fn sync_dir(path: &Path) -> io::Result<()> {
        world!(ring::fs::sync_dir(path).await, crate::sim::fs::sync_dir(path).await)
    }

    /// Whether a file or directory with this path exists.
    pub async fn exists(path: &Path) -> io::Result<bool> {
        world!(ring::fs::exists(path).await, crate::sim::fs::exists(path).await)
    }

    /// The entries of a directory, sorted by name.
    pub async fn read_dir(path: &Path) -> io::Result<Vec<DirEntry>> {
        world!(ring::fs::read_dir(path).await, crate::sim::fs::read_dir(path).await)
    }

    /// Size and kind of the file system that holds `path`.
    pub async fn space(path: &Path) -> io::Result<Space> {
        world!(ring::fs::space(path).await, crate::sim::fs::space(path).await)
    }

    /// Whether the file system of an existing file is a local one that supports O_DIRECT. Needs no space.
    pub async fn supports_direct(file: &Path) -> io::Result<bool> {
        world!(ring::fs::supports_direct(file).await, Ok(true))
    }

    /// Reads a small file as a whole.
    pub fn read(path: &Path) -> Boxed<'_, io::Result<Vec<u8>>> {
        Box::pin(async move {
            let file = File::open(path, OpenOptions::default()).await?;
            let mut bytes = Vec::new();
            loop {
                // The buffer has one byte more than is left, so the last read is short and ends the loop.
                let left = (file.len().await? as usize).saturating_sub(bytes.len());
                let buffer = Buffer::with_capacity((left + 1).min(READ_BYTES));
                let (result, buffer) = file.read_at(buffer, bytes.len() as u64).await;
                result?;
                bytes.extend_from_slice(&buffer);
                if buffer.len() < buffer.capacity() {
                    file.close().await?;
                    return Ok(bytes);
                }
            }
        })
    }

    /// The suffix of a file that [`write_atomic`] has not finished.
    pub const TEMPORARY: &str = ".tmp";

    /// Replaces a small file atomically: after a crash, it holds either the old bytes or the new ones. The new
    /// bytes are on stable storage on return. Writes `<path>.tmp` first.
    pub fn write_atomic(path: &Path, bytes: Vec<u8>) -> Boxed<'_, io::Result<()>> {
        Box::pin(async move {
            let mut temporary = path.as_os_str().to_owned();
            temporary.push(TEMPORARY);
            let temporary = Path::new(&temporary);
            let replace = async {
                let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
                let file = File::open(temporary, options).await?;
                // A crash may have left an old temporary file.
                file.set_len(0).await?;
                file.write_at(vec![Bytes::from(bytes)], 0).await?;
                file.sync().await?;
                file.close().await?;
                rename(temporary, path).await
            };
            if let Err(error) = replace.await {
                // If the disk is full, it needs the temporary file's space.
                let _ = remove_file(temporary).await;
                return Err(error);
            }
            match path.parent() {
                Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent).await,
                _ => sync_dir(Path::new(".")).await,
            }
        })
    }

    /// The most bytes that [`read`] reads at once.
    const READ_BYTES: usize = 256 * PAGE_BYTES;
}
