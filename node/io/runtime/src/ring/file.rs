//! Operations on files.

use std::cell::Cell;
use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::call::{Call, FileCall};
use super::disks::{Lane, Transfer, disk_of, disks};
use super::op::{Operation, Orphan, Step, at_once, submit, submit_detached};
use super::parts::{Parts, bytes_of};
use super::shard::current;
use crate::file::OpenOptions;
use crate::memory::{Buffer, PAGE_BYTES};

/// Permissions of new files, before the umask.
const MODE: u32 = 0o644;

/// Maximum size of one read. The kernel's own limit is a little below 2 GiB.
const READ_BYTES_MAX: usize = 1 << 30;

#[derive(Clone)]
pub(crate) struct File(Rc<Descriptor>);

/// A file descriptor that is closed by another thread. The last close of a large deleted file frees its blocks,
/// which takes the file system milliseconds.
struct Descriptor {
    // `None` only after drop or close. A thread that writes to the page cache shares it.
    fd: Option<Arc<OwnedFd>>,
    is_direct: bool,
    /// Files with O_DSYNC are journals, whose blocks are written with zeros first.
    is_overwritten: bool,
    disk: usize,
    /// The bytes before this position count as evicted from the page cache.
    evicted_below: Cell<u64>,
}

impl Descriptor {
    fn fd(&self) -> RawFd {
        self.owned().as_raw_fd()
    }

    fn owned(&self) -> &Arc<OwnedFd> {
        self.fd.as_ref().expect("drop and close are the end")
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Some(fd) = self.fd.take().and_then(Arc::into_inner)
            && current().is_some()
        {
            submit_detached(Close::new(fd, self.disk));
        }
    }
}

impl File {
    pub(crate) async fn open(path: &Path, options: OpenOptions) -> io::Result<Self> {
        let mut flags = libc::O_CLOEXEC;
        flags |= if options.write { libc::O_RDWR } else { libc::O_RDONLY };
        flags |= if options.create || options.create_new { libc::O_CREAT } else { 0 };
        flags |= if options.create_new { libc::O_EXCL } else { 0 };
        flags |= if options.direct { libc::O_DIRECT } else { 0 };
        flags |= if options.dsync { libc::O_DSYNC } else { 0 };
        let disk = disk_of(path);
        let path = CString::new(path.as_os_str().as_bytes())?;
        let fd = submit(Open { path, disk, flags, opened: None }).await.opened.expect("done")?;
        Ok(Self(Rc::new(Descriptor {
            fd: Some(Arc::new(fd)),
            is_direct: options.direct,
            is_overwritten: options.dsync,
            disk,
            evicted_below: Cell::new(0),
        })))
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.0.is_direct
    }

    pub(crate) async fn is_evicted(&self, positions: Range<u64>, end: u64) -> bool {
        super::page_cache::is_evicted(self, positions, end).await
    }

    pub(super) fn evicted_below(&self) -> &Cell<u64> {
        &self.0.evicted_below
    }

    pub(super) fn disk(&self) -> usize {
        self.0.disk
    }

    /// The descriptor, for another thread. It stays open while that thread has it.
    pub(super) fn shared_fd(&self) -> Arc<OwnedFd> {
        Arc::clone(self.0.owned())
    }

    pub(crate) async fn read_at(&self, buffer: Buffer, offset: u64) -> (io::Result<usize>, Buffer) {
        let file = Rc::clone(&self.0);
        let transfer = disks()[file.disk].transfer(buffer.capacity());
        let mut read = submit(Read { file, transfer, buffer, offset, result: Ok(0) }).await;
        read.buffer.set_len(*read.result.as_ref().unwrap_or(&0));
        (read.result, read.buffer)
    }

    pub(crate) async fn write_at(
        &self,
        parts: Vec<Bytes>,
        offset: u64,
        dsync: bool,
    ) -> io::Result<()> {
        let file = Rc::clone(&self.0);
        let transfer = disks()[file.disk].transfer(bytes_of(&parts));
        let parts = Parts::new(parts, usize::MAX);
        if parts.is_empty() {
            return Ok(());
        }
        let flags = if dsync { libc::RWF_DSYNC } else { 0 };
        submit(Write { file, transfer, parts, offset, flags, result: Ok(()) }).await.result
    }

    pub(crate) async fn datasync(&self) -> io::Result<()> {
        self.run(Change::Sync { only_data: true }).await
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.run(Change::Sync { only_data: false }).await
    }

    pub(crate) async fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.run(Change::Allocate { offset, len }).await
    }

    async fn run(&self, change: Change) -> io::Result<()> {
        submit(Simple { file: Rc::clone(&self.0), change, result: Ok(()) }).await.result
    }

    pub(crate) async fn set_len(&self, len: u64) -> io::Result<()> {
        // IORING_OP_FTRUNCATE came with Linux 6.9, which is newer than the oldest supported kernel. The thread
        // gets its own descriptor, because ours may be closed while it works.
        let file = std::fs::File::from(self.0.owned().try_clone()?);
        disks()[self.0.disk].directories.ask(move || file.set_len(len)).await
    }

    pub(crate) async fn len(&self) -> io::Result<u64> {
        let statx = Box::new(MaybeUninit::zeroed());
        let status = submit(Status { file: Rc::clone(&self.0), statx, result: Ok(()) }).await;
        status.result?;
        // SAFETY: the kernel filled it, and zeros were a valid value before that.
        Ok(unsafe { status.statx.assume_init() }.stx_size)
    }

    pub(crate) async fn close(self) -> io::Result<()> {
        let Ok(mut descriptor) = Rc::try_unwrap(self.0) else {
            // Other handles exist. The last one closes the file.
            return Ok(());
        };
        let fd = descriptor.fd.take().expect("drop and close are the end");
        let Some(fd) = Arc::into_inner(fd) else { return Ok(()) };
        submit(Close::new(fd, descriptor.disk)).await.result
    }
}

struct Open {
    path: CString,
    disk: usize,
    flags: i32,
    opened: Option<io::Result<OwnedFd>>,
}

impl Operation for Open {
    // It may create the file. The descriptor is closed with the orphan.
    const ORPHAN: Orphan = Orphan::Finish;

    fn call(&mut self) -> Call {
        Call::File(FileCall::Open { path: self.path.as_ptr(), flags: self.flags, mode: MODE })
    }

    fn lane(&self) -> Option<Lane> {
        Some(Lane { disk: self.disk, is_transfer: false })
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        // SAFETY: the kernel opened it for us, and nobody else has it.
        self.opened = Some(result.map(|fd| unsafe { OwnedFd::from_raw_fd(fd as i32) }));
        Step::Done
    }
}

struct Read {
    file: Rc<Descriptor>,
    transfer: Transfer<'static>,
    buffer: Buffer,
    offset: u64,
    // `Ok` holds the number of bytes read so far.
    result: io::Result<usize>,
}

impl Operation for Read {
    const ORPHAN: Orphan = Orphan::Cancel;

    fn call(&mut self) -> Call {
        let done = *self.result.as_ref().expect("an error is the end");
        let want = at_once((self.buffer.capacity() - done).min(READ_BYTES_MAX));
        // SAFETY: `done` is within the buffer.
        let to = unsafe { self.buffer.start().add(done) };
        let offset = self.offset + done as u64;
        Call::File(FileCall::Read { fd: self.file.fd(), to, len: want as u32, offset })
    }

    fn may_block(&self) -> bool {
        self.transfer.may_block()
    }

    fn lane(&self) -> Option<Lane> {
        Some(Lane { disk: self.file.disk, is_transfer: true })
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        match (result, &mut self.result) {
            (Ok(0), _) => Step::Done, // The end of the file.
            (Ok(got), Ok(done)) => {
                *done += got as usize;
                // A short read means the end of the file or an interruption. Only another read can tell which.
                // A direct read cannot continue within a page; but a direct read stops within a page only at
                // the end of the file.
                let is_end = self.file.is_direct && !done.is_multiple_of(PAGE_BYTES);
                if is_end || *done == self.buffer.capacity() { Step::Done } else { Step::Again }
            }
            (Err(error), _) => {
                self.result = Err(error);
                Step::Done
            }
            (Ok(_), Err(_)) => unreachable!("an error is the end"),
        }
    }
}

struct Write {
    file: Rc<Descriptor>,
    transfer: Transfer<'static>,
    parts: Parts,
    offset: u64,
    flags: i32,
    result: io::Result<()>,
}

impl Operation for Write {
    const ORPHAN: Orphan = Orphan::Finish;

    fn call(&mut self) -> Call {
        let (vectors, count) = self.parts.vectors();
        let fd = self.file.fd();
        let offset = self.offset;
        let flags = self.flags;
        Call::File(FileCall::Write { fd, vectors, count: count as u32, offset, flags })
    }

    fn may_block(&self) -> bool {
        self.transfer.write_may_block(self.file.is_overwritten)
    }

    fn lane(&self) -> Option<Lane> {
        Some(Lane { disk: self.file.disk, is_transfer: true })
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        match result {
            Ok(0) => self.result = Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                self.offset += u64::from(written);
                self.parts.advance(written as usize);
                if !self.parts.is_empty() {
                    return Step::Again;
                }
            }
            Err(error) => self.result = Err(error),
        }
        Step::Done
    }
}

/// An operation that changes a file but carries no data.
#[derive(Clone, Copy)]
enum Change {
    Sync { only_data: bool },
    Allocate { offset: u64, len: u64 },
}

struct Simple {
    file: Rc<Descriptor>,
    change: Change,
    result: io::Result<()>,
}

impl Operation for Simple {
    const ORPHAN: Orphan = Orphan::Finish;

    fn call(&mut self) -> Call {
        let fd = self.file.fd();
        Call::File(match self.change {
            Change::Sync { only_data } => FileCall::Sync { fd, only_data },
            Change::Allocate { offset, len } => FileCall::Allocate { fd, offset, len },
        })
    }

    fn lane(&self) -> Option<Lane> {
        Some(Lane { disk: self.file.disk, is_transfer: false })
    }

    fn may_repeat(&self, error: i32) -> bool {
        match self.change {
            Change::Allocate { .. } => true,
            // An interrupted one said neither yes nor no.
            Change::Sync { .. } => error == libc::EINTR,
        }
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        self.result = result.map(|_| ());
        Step::Done
    }
}

struct Status {
    file: Rc<Descriptor>,
    statx: Box<MaybeUninit<libc::statx>>,
    result: io::Result<()>,
}

impl Operation for Status {
    const ORPHAN: Orphan = Orphan::Finish;

    fn call(&mut self) -> Call {
        Call::File(FileCall::Size { fd: self.file.fd(), to: self.statx.as_mut_ptr() })
    }

    fn lane(&self) -> Option<Lane> {
        Some(Lane { disk: self.file.disk, is_transfer: false })
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        self.result = result.map(|_| ());
        Step::Done
    }
}

struct Close {
    fd: RawFd,
    disk: usize,
    result: io::Result<()>,
}

impl Close {
    fn new(fd: OwnedFd, disk: usize) -> Self {
        Self { fd: fd.into_raw_fd(), disk, result: Ok(()) }
    }
}

impl Operation for Close {
    const ORPHAN: Orphan = Orphan::Finish;

    fn call(&mut self) -> Call {
        Call::File(FileCall::Close { fd: self.fd })
    }

    fn lane(&self) -> Option<Lane> {
        Some(Lane { disk: self.disk, is_transfer: false })
    }

    fn may_repeat(&self, _error: i32) -> bool {
        false
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        self.result = result.map(|_| ());
        Step::Done
    }
}
