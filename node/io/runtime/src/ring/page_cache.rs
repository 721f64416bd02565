//! Calls to the page cache that other threads make. One turn of a thread writes to many files.
//!
//! io_uring would do these writes badly. It gives each of them to a kernel worker on ext4, and on
//! XFS whenever the file's time changes. So a request for a hundred partitions would wake up to a
//! hundred workers. The workers also queue writes by a hash of the inode, so a write that waits for
//! dirty pages can hold up a direct write of another file.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::OwnedFd;

use bytes::Bytes;
use rustix::io::{Errno, ReadWriteFlags};

use super::disks::{Lane, disks};
use super::file::File;

/// Performs the writes in their order. All files are on one disk.
pub(crate) async fn write_cached(writes: Vec<(File, Vec<Bytes>, u64)>) -> Vec<io::Result<()>> {
    let Some((first, ..)) = writes.first() else { return Vec::new() };
    let disk = &disks()[first.disk()];
    disk.note_cached_write();
    let mut files = Vec::with_capacity(writes.len());
    let mut job = Vec::with_capacity(writes.len());
    for (file, parts, offset) in writes {
        job.push((file.shared_fd(), parts, offset));
        files.push(file);
    }
    // The buffers return to the shard, which frees them without a lock.
    let write = move || {
        let results = job.iter().map(|(fd, parts, offset)| write_all(fd, parts, *offset)).collect();
        (results, job)
    };
    let (results, job) = disk.page_cache.ask(write).await;
    drop(job);
    drop(files); // The last handle of a file closes it in the background.
    results
}

fn write_all(fd: &OwnedFd, parts: &[Bytes], mut offset: u64) -> io::Result<()> {
    let mut vectors: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut left = &mut vectors[..];
    IoSlice::advance_slices(&mut left, 0); // Skips empty parts.
    while !left.is_empty() {
        match rustix::io::pwritev(fd, left, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut left, written);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Whether a read of the byte at `offset` would wait for the drive. A file system that does not know RWF_NOWAIT says no.
///
/// io_uring cannot ask this, because its workers ignore that flag. The shard cannot either: newer kernels begin to read the
/// missing page, and may wait for a place in the device's queue.
pub(super) async fn is_evicted(file: &File, offset: u64) -> bool {
    let fd = file.shared_fd();
    let ask = move || {
        let mut byte = [0];
        let vectors = &mut [IoSliceMut::new(&mut byte)];
        rustix::io::preadv2(&fd, vectors, offset, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN)
    };
    Lane { disk: file.disk(), is_transfer: true }.threads().ask(ask).await
}
