//! XFS on a drive in memory whose every request takes the same time, for the benchmarks.
//!
//! The drive is one file, served through FUSE, under a loop device. It serves its requests in parallel and has no cache to flush, as
//! an NVMe drive with power-loss protection or a cloud volume. Invariant: dropped, it leaves no mount and no device behind.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use fuser::{
    BackgroundSession, Config, Errno, FileHandle, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use rustix::fs::{MemfdFlags, memfd_create};

use super::disk::{INODE, KNOWN_FOR, NAME, attributes};
use super::filesystem::{run, text, unmount};

/// The requests that the drive serves at once.
const THREADS: usize = 64;
/// The requests that the kernel passes on at once.
const QUEUED_MAX: u16 = 128;

/// The mounted file system.
pub struct LatencyDrive {
    session: Option<BackgroundSession>,
    device: Option<String>,
    mount: Option<PathBuf>,
}

impl LatencyDrive {
    /// Mounts a fresh one at `mount`, with the options that the manual gives. The drive's file appears in `folder`.
    pub fn make(
        folder: &Path,
        mount: &Path,
        bytes: u64,
        latency: Duration,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)?;
        fs::create_dir_all(mount)?;
        let medium = File::from(memfd_create(NAME, MemfdFlags::CLOEXEC)?);
        medium.set_len(bytes)?;
        // The threads inherit this. By default, each sleep may take 50 microseconds more.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        let session = fuser::spawn_mount(Served { medium, bytes, latency }, folder, &config);
        let mut drive = Self {
            session: Some(session.context("cannot mount by FUSE")?),
            device: None,
            mount: None,
        };
        let options =
            ["--find", "--show", "--direct-io=on", "--sector-size=4096", &text(&folder.join(NAME))];
        let device = drive.device.insert(run("losetup", &options)?.trim().to_owned());
        set_write_cache(device, "write through")?;
        run("mkfs.xfs", &["-q", "-f", "-K", device])?;
        run("mount", &["-o", "noatime,lazytime", device, &text(mount)])?;
        drive.mount = Some(mount.to_owned());
        Ok(drive)
    }
}

impl Drop for LatencyDrive {
    fn drop(&mut self) {
        if let Some(mount) = self.mount.as_ref().filter(|mount| unmount(mount).is_err()) {
            let _ = run("umount", &["--lazy", &text(mount)]);
        }
        if let Some(device) = &self.device {
            // The setting would outlive this attachment.
            let _ = set_write_cache(device, "write back");
            let _ = run("losetup", &["--detach", device]);
        }
        let _ = self.session.take().map(BackgroundSession::umount_and_join);
    }
}

fn set_write_cache(device: &str, mode: &str) -> anyhow::Result<()> {
    let path = format!("/sys/block/{}/queue/write_cache", device.trim_start_matches("/dev/"));
    fs::write(&path, mode).with_context(|| format!("cannot write {path}"))
}

/// The drive, as the kernel asks for it.
struct Served {
    medium: File,
    bytes: u64,
    latency: Duration,
}

impl Served {
    /// The copy counts as a part of the latency.
    fn delayed(&self, copy: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let began = Instant::now();
        let copied = copy();
        sleep(self.latency.saturating_sub(began.elapsed()));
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

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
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
        match self.delayed(|| self.medium.read_exact_at(&mut bytes, offset)) {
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
        match self.delayed(|| self.medium.write_all_at(data, offset)) {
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
