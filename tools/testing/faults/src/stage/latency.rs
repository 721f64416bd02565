//! XFS on a drive in memory with a fixed latency, and optionally with a cloud volume's quotas, for the benchmarks.
//!
//! The drive is one file, served through FUSE, under a loop device. It serves its requests in parallel and has no cache to flush, as
//! an NVMe drive with power-loss protection or a cloud volume. Invariant: dropped, it leaves no mount and no device behind.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use fuser::{
    BackgroundSession, Config, Errno, FileHandle, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use rustix::fs::{MemfdFlags, memfd_create};

use super::device::{LoopDevice, Mount};
use super::disk::{INODE, KNOWN_FOR, NAME, attributes};
use super::filesystem::run;

/// The requests that the drive serves at once.
const THREADS: usize = 64;
/// The requests that the kernel passes on at once.
const QUEUED_MAX: u16 = 128;
/// What the page cache may hold for a drive with quotas. With more, a short run would measure the page cache.
const DIRTY_BYTES_MAX: u64 = 128 << 20;

/// The quotas of a cloud volume.
#[derive(Clone, Copy)]
pub struct Quota {
    pub bytes_s: NonZeroU64,
    pub requests_s: NonZeroU64,
}

impl Quota {
    /// How long a request uses the drive.
    fn cost(self, bytes: usize) -> Duration {
        let of_bytes = bytes as f64 / self.bytes_s.get() as f64;
        Duration::from_secs_f64(of_bytes.max(1.0 / self.requests_s.get() as f64))
    }
}

/// Decides when each request ends.
struct Queue {
    latency: Duration,
    quota: Option<Quota>,
    /// When the earlier requests and stalls are over.
    free_at: Instant,
}

impl Queue {
    fn occupy(&mut self, now: Instant, time: Duration) {
        self.free_at = self.free_at.max(now) + time;
    }

    fn end_of_request(&mut self, now: Instant, bytes: usize) -> Instant {
        self.occupy(now, self.quota.map_or(Duration::ZERO, |quota| quota.cost(bytes)));
        self.free_at.max(now + self.latency)
    }
}

/// The mounted file system. Its parts are dropped in this order.
pub struct LatencyDrive {
    _mount: Mount,
    _device: LoopDevice,
    _session: Session,
    queue: Arc<Mutex<Queue>>,
}

struct Session(Option<BackgroundSession>);

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.0.take().map(BackgroundSession::umount_and_join);
    }
}

impl LatencyDrive {
    /// Mounts a fresh one at `mount`, with the options that the manual gives. The drive's file appears in `folder`.
    pub fn make(
        folder: &Path,
        mount: &Path,
        bytes: u64,
        latency: Duration,
        quota: Option<Quota>,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)?;
        let medium = File::from(memfd_create(NAME, MemfdFlags::CLOEXEC)?);
        medium.set_len(bytes)?;
        // The threads inherit this. By default, each sleep may take 50 microseconds more.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        // The quotas begin after mkfs, which would take seconds under them.
        let queue = Arc::new(Mutex::new(Queue { latency, quota: None, free_at: Instant::now() }));
        let served = Served { medium, bytes, queue: queue.clone() };
        let session = fuser::spawn_mount(served, folder, &config);
        let session = Session(Some(session.context("cannot mount by FUSE")?));
        let mut device = LoopDevice::attach(&folder.join(NAME))?;
        device.remove_write_cache()?;
        if quota.is_some() {
            device.limit_dirty_bytes(DIRTY_BYTES_MAX)?;
        }
        run("mkfs.xfs", &["-q", "-f", "-K", device.path()])?;
        let mount = Mount::new(device.path(), mount, "noatime,lazytime")?;
        queue.lock().expect("no thread panics").quota = quota;
        Ok(Self { _mount: mount, _device: device, _session: session, queue })
    }

    /// Requests that arrive from now on end only after this time.
    pub fn stall(&self, time: Duration) {
        self.queue.lock().expect("no thread panics").occupy(Instant::now(), time);
    }
}

/// The drive, as the kernel asks for it.
struct Served {
    medium: File,
    bytes: u64,
    queue: Arc<Mutex<Queue>>,
}

impl Served {
    /// The copy counts as a part of the latency.
    fn delayed(&self, bytes: usize, copy: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let now = Instant::now();
        let end = self.queue.lock().expect("no thread panics").end_of_request(now, bytes);
        let copied = copy();
        sleep(end.saturating_duration_since(Instant::now()));
        copied
    }
}

impl Filesystem for Served {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let is_parallel = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).is_ok()
            && config.set_max_background(QUEUED_MAX).is_ok()
            && config.set_congestion_threshold(QUEUED_MAX).is_ok();
        is_parallel
            .then_some(())
            .ok_or_else(|| io::Error::other("this kernel's FUSE has no parallel direct I/O"))
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == NAME {
            reply.entry(&KNOWN_FOR, &attributes(INODE, self.bytes), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&KNOWN_FOR, &attributes(inode, self.bytes));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        reply.opened(
            FileHandle(0),
            FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES,
        );
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; self.bytes.saturating_sub(offset).min(size.into()) as usize];
        match self.delayed(bytes.len(), || self.medium.read_exact_at(&mut bytes, offset)) {
            Ok(()) => reply.data(&bytes),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.delayed(data.len(), || self.medium.write_all_at(data, offset)) {
            Ok(()) => reply.written(data.len() as u32),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends_ms(queue: &mut Queue, now: Instant, sizes: &[usize]) -> Vec<u128> {
        sizes.iter().map(|bytes| (queue.end_of_request(now, *bytes) - now).as_millis()).collect()
    }

    #[test]
    fn a_request_waits_for_the_tighter_quota_and_at_least_the_latency() {
        let now = Instant::now();
        let [bytes_s, requests_s] = [1000, 4].map(|count| NonZeroU64::new(count).unwrap());
        let quota = Some(Quota { bytes_s, requests_s });
        let mut queue = Queue { latency: Duration::from_millis(400), quota, free_at: now };
        assert_eq!(ends_ms(&mut queue, now, &[1, 1, 2000, 1]), [400, 500, 2500, 2750]);
        let later = now + Duration::from_mins(1);
        assert_eq!(ends_ms(&mut queue, later, &[1000]), [1000], "idle time earns no credit");
    }

    #[test]
    fn without_quotas_requests_wait_only_for_a_stall() {
        let now = Instant::now();
        let mut queue = Queue { latency: Duration::from_millis(2), quota: None, free_at: now };
        assert_eq!(ends_ms(&mut queue, now, &[1 << 20, 1 << 20]), [2, 2]);
        queue.occupy(now, Duration::from_secs(3));
        assert_eq!(ends_ms(&mut queue, now, &[1, 1]), [3000, 3000]);
    }
}
