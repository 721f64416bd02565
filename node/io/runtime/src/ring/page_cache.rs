//! Calls to the page cache that other threads make. One turn of a thread writes to many files.
//!
//! io_uring would do these writes badly. It gives each of them to a kernel worker on ext4, and on
//! XFS whenever the file's time changes. So a request for a hundred partitions would wake up to a
//! hundred workers. The workers also queue writes by a hash of the inode, so a write that waits for
//! dirty pages can hold up a direct write of another file.

use std::io::{self, IoSlice, IoSliceMut};
use std::ops::Range;
use std::os::fd::OwnedFd;

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::disks::{Lane, disks};
use super::file::File;
use crate::random_u64;

/// How far the second sample of [`is_evicted`] is ahead of the first.
const SAMPLED_AHEAD_BYTES: u64 = 4 << 20;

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

/// Whether the bytes at `positions` have left the page cache. The oldest bytes of a log leave first, so a second sample from
/// further ahead, but below `end`, saves the next questions.
///
/// The shard cannot ask itself, because it might wait for the device's queue. Nor can io_uring: its workers ignore RWF_NOWAIT.
pub(super) async fn is_evicted(file: &File, positions: Range<u64>, end: u64) -> bool {
    if positions.end <= file.evicted_below().get() {
        return true;
    }
    // Newer kernels begin to read a missing page. With fixed samples, the next reader would find just those pages.
    let back = 1 + random_u64() % (positions.end - positions.start);
    let near = positions.end - back;
    let far = end.clamp(positions.end, positions.end + SAMPLED_AHEAD_BYTES) - back;
    let fd = file.shared_fd();
    let ask = move || {
        // The kernel would read ahead of a reader that has once used the page cache, and so keep that reader there.
        let _ = fadvise(&fd, 0, None, Advice::Random);
        would_wait(&fd, near).then(|| if would_wait(&fd, far) { far } else { near })
    };
    let evicted = Lane { disk: file.disk(), is_transfer: true }.threads().ask(ask).await;
    evicted.inspect(|position| file.evicted_below().set(*position)).is_some()
}

/// Whether a read of this byte would wait for the drive. A file system without RWF_NOWAIT says no.
fn would_wait(fd: &OwnedFd, offset: u64) -> bool {
    let mut byte = [0];
    let vectors = &mut [IoSliceMut::new(&mut byte)];
    preadv2(fd, vectors, offset, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN)
}
