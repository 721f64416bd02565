//! Files of a simulated machine, with latency and faults.
//!
//! An operation waits, happens, and waits again before it returns. A crash during the first wait interrupts a
//! write. A crash during the second one follows a completed write that was never acknowledged. Every operation
//! is completed, even if the future that asked for it is dropped.

use super::disk::{Inode, error};
use super::executor::{carry, sleep_nanos};
use super::faults::DiskOperation;
use super::rng::Rng;
use super::trace::Kind;
use super::world::{Machine, State, Writing, here, is_alive, with};
use crate::{Buffer, OpenOptions, PAGE_BYTES};
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

/// How long an operation takes on a hanging disk: a century, longer than any test.
const HANGS_NANOS: u64 = 100 * 365 * 86_400 * 1_000_000_000;
/// The page cache takes this much of a file without the drive. Then the kernel throttles the writer.
const DIRTY_BYTES_MAX: usize = 4 << 20;
/// The least and the most time of a write to the page cache.
const CACHED_NANOS: (u64, u64) = (2_000, 20_000);

/// An open file.
#[derive(Clone)]
pub struct File(Rc<Open>);

struct Open {
    machine: usize,
    incarnation: u64,
    inode: Inode,
    path: String,
    options: OpenOptions,
}

impl Drop for Open {
    fn drop(&mut self) {
        if is_alive(self.machine, self.incarnation) {
            with(|state| state.machines[self.machine].disk.close(self.inode));
        }
    }
}

impl File {
    /// As `crate::File::open`.
    pub async fn open(path: &Path, options: OpenOptions) -> io::Result<Self> {
        let path = path.to_path_buf();
        happen(move |state, machine| {
            let now = state.wall_clock(machine);
            may_open(state, machine)?;
            if options.create || options.create_new {
                state.moment(machine);
            }
            let disk = &mut state.machines[machine].disk;
            let inode = disk.open(&path, options.create, options.create_new, now)?;
            state.event(machine, Kind::Open, [inode, 0, 0]);
            state.explain(machine, || format!("  {} is {inode}", path.display()));
            let incarnation = state.machines[machine].incarnation;
            let path = path.to_string_lossy().into_owned();
            Ok(Self(Rc::new(Open { machine, incarnation, inode, path, options })))
        })
        .await
    }

    /// As `crate::File::read_at`.
    pub async fn read_at(&self, mut buffer: Buffer, offset: u64) -> (io::Result<usize>, Buffer) {
        let open = Rc::clone(&self.0);
        let read = async move {
            let (before, after) = open.delays(false);
            sleep_nanos(before).await;
            let result = open.read(&mut buffer, offset);
            sleep_nanos(after).await;
            (result, buffer)
        };
        carry(read).await
    }

    /// As `crate::File::write_at`, or with `dsync` as `crate::File::write_durably_at`.
    pub async fn write_at(&self, parts: Vec<Bytes>, offset: u64, dsync: bool) -> io::Result<()> {
        let open = Rc::clone(&self.0);
        let len = parts.iter().map(|part| part.len() as u64).sum();
        carry(async move {
            open.write(parts, offset, false).await?;
            if dsync { open.sync(Some((offset, len))).await } else { Ok(()) }
        })
        .await
    }

    /// As `crate::write_cached`. A drive that stalls or hangs delays these writes only once their file has many dirty pages.
    pub async fn write_cached(writes: Vec<(Self, Vec<Bytes>, u64)>) -> Vec<io::Result<()>> {
        carry(async move {
            let mut results = Vec::new();
            for (Self(open), parts, offset) in writes {
                results.push(open.write(parts, offset, true).await);
            }
            results
        })
        .await
    }

    /// As `crate::File::is_direct`.
    pub fn is_direct(&self) -> bool {
        self.0.options.direct
    }

    /// As `crate::File::is_evicted`. Each second page counts as evicted, so that readers take both ways.
    pub fn is_evicted(&self, positions: Range<u64>, _end: u64) -> impl Future<Output = bool> {
        let page = (positions.end - 1) / PAGE_BYTES as u64;
        std::future::ready((self.0.inode + page).is_multiple_of(2))
    }

    /// As `crate::File::datasync`. It does the same as `sync`, because only the metadata that is needed to read
    /// the data is simulated.
    pub async fn datasync(&self) -> io::Result<()> {
        let open = Rc::clone(&self.0);
        carry(async move { open.sync(None).await }).await
    }

    /// As `crate::File::sync`.
    pub async fn sync(&self) -> io::Result<()> {
        self.datasync().await
    }

    /// As `crate::File::allocate`.
    pub async fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let open = Rc::clone(&self.0);
        self.resize(move |state| {
            let disk = &mut state.machines[open.machine].disk;
            if !disk.may_allocate(open.inode, offset, len) {
                return Err(error(libc::ENOSPC));
            }
            let operation = disk.operation();
            disk.file(open.inode).content.allocate(operation, offset + len);
            Ok(())
        })
        .await
    }

    /// As `crate::File::set_len`.
    pub async fn set_len(&self, len: u64) -> io::Result<()> {
        let open = Rc::clone(&self.0);
        self.resize(move |state| {
            let disk = &mut state.machines[open.machine].disk;
            let operation = disk.operation();
            disk.file(open.inode).content.set_size(operation, len);
            Ok(())
        })
        .await
    }

    async fn resize(
        &self,
        change: impl FnOnce(&mut State) -> io::Result<()> + 'static,
    ) -> io::Result<()> {
        let open = Rc::clone(&self.0);
        happen_to(Rc::clone(&self.0), move |state, machine| {
            if !open.options.write {
                return Err(error(libc::EBADF));
            }
            open.fault(state, DiskOperation::Write)?;
            state.moment(machine);
            change(state)?;
            let now = state.wall_clock(machine);
            let file = state.machines[machine].disk.file(open.inode);
            file.modified = now;
            let size = file.content.size();
            state.event(machine, Kind::Resize, [open.inode, size, 0]);
            Ok(())
        })
        .await
    }

    /// As `crate::File::len`.
    pub async fn len(&self) -> io::Result<u64> {
        let open = Rc::clone(&self.0);
        happen_to(Rc::clone(&self.0), move |state, machine| {
            Ok(state.machines[machine].disk.file(open.inode).content.size())
        })
        .await
    }

    /// As `crate::File::close`.
    pub async fn close(self) -> io::Result<()> {
        drop(self);
        crate::yield_now().await;
        Ok(())
    }
}

impl Open {
    fn delays(&self, flush: bool) -> (u64, u64) {
        with(|state| {
            let mut hanging = state.machines[self.machine].hanging.iter();
            let hangs = hanging.any(|part| self.path.contains(part));
            if hangs { (HANGS_NANOS, 0) } else { delays(state, self.machine, flush) }
        })
    }

    /// Whether an operation fails now: because of `fail_next`, because the file is broken, or by chance.
    fn fault(&self, state: &mut State, operation: DiskOperation) -> io::Result<()> {
        let State { rng, machines, .. } = state;
        let machine = &mut machines[self.machine];
        let planned = told_to_fail(machine, operation, &self.path);
        let file = machine.disk.file(self.inode);
        let faults = &machine.disk_faults;
        let (index, probability) = match operation {
            DiskOperation::Read => (0, faults.read_error),
            DiskOperation::Write | DiskOperation::Space | DiskOperation::Rename => {
                (1, faults.write_error)
            }
            DiskOperation::Sync => (2, faults.sync_error),
        };
        let fails = planned || file.broken[index] || rng.chance(probability);
        if !fails {
            return Ok(());
        }
        file.broken[index] |= rng.chance(faults.sticky);
        Err(error(libc::EIO))
    }

    fn read(&self, buffer: &mut Buffer, offset: u64) -> io::Result<usize> {
        if self.options.direct && !offset.is_multiple_of(PAGE_BYTES as u64) {
            return Err(error(libc::EINVAL));
        }
        with(|state| {
            if let Err(e) = self.fault(state, DiskOperation::Read) {
                state.event(self.machine, Kind::Read, [self.inode, offset, u64::MAX]);
                return Err(e);
            }
            let content = &state.machines[self.machine].disk.file(self.inode).content;
            let capacity = buffer.capacity();
            if self.options.direct && content.has_page_without_block(offset, capacity as u64) {
                state.event(self.machine, Kind::Read, [self.inode, offset, u64::MAX]);
                return Err(error(libc::EIO));
            }
            buffer.clear();
            let count = content.read(offset, capacity, |piece| buffer.extend_from_slice(piece));
            state.event(self.machine, Kind::Read, [self.inode, offset, count as u64]);
            Ok(count)
        })
    }

    async fn write(&self, parts: Vec<Bytes>, offset: u64, is_cached: bool) -> io::Result<()> {
        self.may_write(&parts, offset)?;
        let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let dirty_bytes =
            with(|state| state.machines[self.machine].disk.file(self.inode).content.dirty_bytes());
        assert!(!self.options.direct || dirty_bytes == 0, "{} is written in both ways", self.path);
        let (before, after) = if is_cached && dirty_bytes < DIRTY_BYTES_MAX {
            (with(|state| state.rng.between(CACHED_NANOS.0, CACHED_NANOS.1)), 0)
        } else {
            self.delays(false)
        };
        let key = with(|state| {
            state.moment(self.machine);
            let key = state.number();
            let writing = Writing { inode: self.inode, offset, parts: parts.clone() };
            state.machines[self.machine].writing.insert(key, writing);
            key
        });
        sleep_nanos(before).await;
        let first = with(|state| {
            let verdict = self.fault(state, DiskOperation::Write).and_then(|()| {
                let machine = &mut state.machines[self.machine];
                let is_full = told_to_fail(machine, DiskOperation::Space, &self.path)
                    || machine.disk.room(self.inode, offset, len) < len;
                if is_full { Err(error(libc::ENOSPC)) } else { Ok(()) }
            });
            match verdict {
                // Sometimes a write happens in two steps. A reader in between sees the first.
                Ok(()) if len > 0 && state.rng.chance(0.1) => Ok(state.rng.below(len)),
                Ok(()) => Ok(len),
                Err(e) => {
                    let room = state.machines[self.machine].disk.room(self.inode, offset, len);
                    let arrived = [0, room, state.rng.between(0, room)][state.rng.index(3)];
                    let numbers = [self.inode, offset, arrived];
                    self.apply(state, &parts, offset, (0, arrived));
                    state.event(self.machine, Kind::WriteFails, numbers);
                    state.machines[self.machine].writing.remove(&key);
                    Err(e)
                }
            }
        });
        let first = match first {
            Ok(first) => first,
            Err(e) => {
                sleep_nanos(after).await;
                return Err(e);
            }
        };
        if first < len {
            with(|state| self.apply(state, &parts, offset, (0, first)));
            sleep_nanos(after).await;
        }
        let operation = with(|state| {
            let operation = self.apply(state, &parts, offset, (first % len.max(1), len));
            state.machines[self.machine].writing.remove(&key);
            if is_cached {
                state.machines[self.machine].disk.file(self.inode).content.cached(operation);
            }
            state.event(self.machine, Kind::Write, [self.inode, offset, len]);
            operation
        });
        sleep_nanos(after).await;
        if self.options.dsync {
            with(|state| {
                state.moment(self.machine);
                let content = &mut state.machines[self.machine].disk.file(self.inode).content;
                content.flushed_range(operation, offset, len);
            });
        }
        Ok(())
    }

    fn may_write(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        if !self.options.write {
            return Err(error(libc::EBADF));
        }
        let aligned = |part: &Bytes| {
            part.len().is_multiple_of(PAGE_BYTES) && (part.as_ptr() as usize).is_multiple_of(512)
        };
        let offset_aligned = offset.is_multiple_of(PAGE_BYTES as u64);
        if self.options.direct && !(offset_aligned && parts.iter().all(aligned)) {
            return Err(error(libc::EINVAL));
        }
        Ok(())
    }

    fn apply(&self, state: &mut State, parts: &[Bytes], offset: u64, range: (u64, u64)) -> u64 {
        state.moment(self.machine);
        let now = state.wall_clock(self.machine);
        let machine = &mut state.machines[self.machine];
        let operation = machine.disk.operation();
        let file = machine.disk.file(self.inode);
        file.modified = now;
        write_range(parts, offset, range, |at, piece| file.content.write(operation, at, piece));
        operation
    }

    /// Flushes the file, or only the range with this offset and length.
    async fn sync(&self, range: Option<(u64, u64)>) -> io::Result<()> {
        let until = with(|state| state.machines[self.machine].disk.last_operation());
        let (before, after) = self.delays(true);
        sleep_nanos(before).await;
        let result = with(|state| {
            let verdict = self.fault(state, DiskOperation::Sync);
            let lie = state.machines[self.machine].disk_faults.sync_lie;
            if state.rng.chance(lie) {
                return verdict;
            }
            state.moment(self.machine);
            let content = &mut state.machines[self.machine].disk.file(self.inode).content;
            let kind = if verdict.is_ok() {
                match range {
                    Some((offset, len)) => content.flushed_range(until, offset, len),
                    None => content.flushed(until),
                }
                Kind::Sync
            } else {
                content.flush_failed(until);
                Kind::SyncFails
            };
            state.event(self.machine, kind, [self.inode, until, 0]);
            verdict
        });
        sleep_nanos(after).await;
        result
    }
}

/// Passes the range `from..to` of `parts` to `write`. The range counts from the beginning of the first part.
pub fn write_range(
    parts: &[Bytes],
    offset: u64,
    (from, to): (u64, u64),
    mut write: impl FnMut(u64, &[u8]),
) {
    let mut at = 0;
    for part in parts {
        let end = at + part.len() as u64;
        let (low, high) = (from.max(at), to.min(end));
        if low < high {
            write(offset + low, &part[(low - at) as usize..(high - at) as usize]);
        }
        at = end;
    }
}

/// Ends the writes in progress at a crash. Any of their sectors may have reached the disk.
pub fn cut_writes(state: &mut State, machine: usize) {
    let now = state.wall_clock(machine);
    for (_, writing) in std::mem::take(&mut state.machines[machine].writing) {
        let Writing { inode, offset, parts } = writing;
        let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let disk = &mut state.machines[machine].disk;
        let len = disk.room(inode, offset, len).min(len);
        let operation = disk.operation();
        let ranges = cut(len, &mut state.rng);
        let file = disk.file(inode);
        file.modified = now;
        let mut arrived = 0;
        for range in ranges {
            arrived += range.1 - range.0;
            write_range(&parts, offset, range, |at, piece| {
                file.content.write(operation, at, piece);
            });
        }
        state.event(machine, Kind::WriteCut, [inode, offset, arrived]);
    }
}

/// The parts of a write of `len` bytes that reached the disk: nothing, all, the beginning, or any sectors.
fn cut(len: u64, rng: &mut Rng) -> Vec<(u64, u64)> {
    const SECTOR: u64 = super::content::SECTOR_BYTES as u64;
    let sectors = len.div_ceil(SECTOR);
    let sector = |index: u64| (index * SECTOR, len.min((index + 1) * SECTOR));
    match rng.below(4) {
        0 => Vec::new(),
        1 => vec![(0, len)],
        2 => vec![(0, rng.between(0, sectors) * SECTOR)],
        _ => (0..sectors).filter(|_| rng.chance(0.5)).map(sector).collect(),
    }
}

fn told_to_fail(machine: &mut Machine, operation: DiskOperation, path: &str) -> bool {
    let matches = |plan: &super::world::Planned| {
        plan.times > 0 && plan.operation == operation && path.contains(&plan.path)
    };
    let plan = machine.planned.iter_mut().find(|plan| matches(plan));
    plan.is_some_and(|plan| {
        plan.times -= 1;
        true
    })
}

/// Returns EMFILE if the process has reached its limit of open files.
fn may_open(state: &State, machine: usize) -> io::Result<()> {
    let home = &state.machines[machine];
    let is_full = home.open_files_max.is_some_and(|max| home.disk.open_files() as u64 >= max);
    if is_full { Err(error(libc::EMFILE)) } else { Ok(()) }
}

/// How long an operation takes until it happens, and from then until it returns.
fn delays(state: &mut State, machine: usize, flush: bool) -> (u64, u64) {
    let faults = &state.machines[machine].disk_faults;
    let healthy = if flush { faults.sync_latency } else { faults.latency };
    let slow = faults.slow;
    let slow_max = faults.slow_max;
    let stuck = faults.stuck;
    let stuck_for = faults.stuck_for.as_nanos() as u64;
    let is_stuck = state.rng.chance(stuck);
    let nanos = if is_stuck {
        stuck_for
    } else if state.rng.chance(slow) {
        state.rng.between(0, slow_max.as_nanos() as u64)
    } else {
        state.duration(healthy)
    };
    let before = state.rng.between(0, nanos);
    // A second wait would outlast the stall, if the process is paused or the write has two steps.
    if is_stuck { (nanos, 0) } else { (before, nanos - before) }
}

/// Runs an operation that happens in one step, some time from now, and returns some time later.
async fn happen<T: 'static>(
    operation: impl FnOnce(&mut State, usize) -> io::Result<T> + 'static,
) -> io::Result<T> {
    happen_to((), operation).await
}

/// The same. `kept` is dropped after the operation, outside of the world's state: an open file, even if nobody waits for the
/// operation any more.
async fn happen_to<T: 'static>(
    kept: impl Sized + 'static,
    operation: impl FnOnce(&mut State, usize) -> io::Result<T> + 'static,
) -> io::Result<T> {
    let machine = here().machine;
    let step = async move {
        let (before, after) = with(|state| delays(state, machine, false));
        sleep_nanos(before).await;
        let result = with(|state| operation(state, machine));
        sleep_nanos(after).await;
        drop(kept);
        result
    };
    carry(step).await
}

/// Directory operations on the simulated machine's disk.
pub mod fs {
    use super::{
        DiskOperation, Kind, Path, carry, delays, error, happen, here, io, may_open, sleep_nanos,
        told_to_fail, with,
    };
    use crate::{DirEntry, Space};
    use flowstone_types::Timestamp;
    use std::path::PathBuf;

    /// The reported size of a disk without a limit: 1 TiB.
    const UNLIMITED_BYTES: u64 = 1 << 40;

    /// As `crate::fs::create_dir_all`.
    pub async fn create_dir_all(path: &Path) -> io::Result<()> {
        let mut so_far = PathBuf::new();
        for component in path.components() {
            so_far.push(component);
            let path = so_far.clone();
            if path.file_name().is_none() {
                continue;
            }
            happen(move |state, machine| {
                state.moment(machine);
                let disk = &mut state.machines[machine].disk;
                match disk.look(&path)? {
                    Some(true) => return Ok(()),
                    Some(false) => return Err(error(libc::ENOTDIR)),
                    None => disk.create_directory(&path)?,
                }
                state.event(machine, Kind::Name, [0; 3]);
                state.explain(machine, || format!("  made {}", path.display()));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// As `crate::fs::rename`.
    pub async fn rename(from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_path_buf(), to.to_path_buf());
        happen(move |state, machine| {
            let home = &mut state.machines[machine];
            if told_to_fail(home, DiskOperation::Rename, &to.to_string_lossy()) {
                return Err(error(libc::ENOSPC));
            }
            state.moment(machine);
            state.machines[machine].disk.rename(&from, &to)?;
            state.event(machine, Kind::Name, [1, 0, 0]);
            state.explain(machine, || format!("  {} -> {}", from.display(), to.display()));
            Ok(())
        })
        .await
    }

    /// As `crate::fs::remove_file`.
    pub async fn remove_file(path: &Path) -> io::Result<()> {
        let path = path.to_path_buf();
        happen(move |state, machine| {
            state.moment(machine);
            state.machines[machine].disk.remove_file(&path)?;
            state.event(machine, Kind::Name, [2, 0, 0]);
            state.explain(machine, || format!("  removed {}", path.display()));
            Ok(())
        })
        .await
    }

    /// As `crate::fs::remove_dir_all`.
    pub async fn remove_dir_all(path: &Path) -> io::Result<()> {
        for entry in read_dir(path).await? {
            let inside = path.join(&entry.name);
            if entry.is_dir {
                Box::pin(remove_dir_all(&inside)).await?;
            } else {
                remove_file(&inside).await?;
            }
        }
        let path = path.to_path_buf();
        happen(move |state, machine| {
            state.moment(machine);
            state.machines[machine].disk.remove_directory(&path)?;
            state.event(machine, Kind::Name, [3, 0, 0]);
            state.explain(machine, || format!("  removed {}", path.display()));
            Ok(())
        })
        .await
    }

    /// As `crate::fs::sync_dir`.
    pub async fn sync_dir(path: &Path) -> io::Result<()> {
        let machine = here().machine;
        let path = path.to_path_buf();
        let sync = async move {
            let ((before, after), inode, until) = with(|state| {
                may_open(state, machine)?;
                let delays = delays(state, machine, true);
                let disk = &state.machines[machine].disk;
                Ok::<_, io::Error>((delays, disk.directory(&path)?, disk.last_operation()))
            })?;
            sleep_nanos(before).await;
            let result = with(|state| {
                let home = &mut state.machines[machine];
                let planned = told_to_fail(home, DiskOperation::Sync, &path.to_string_lossy());
                let probability = home.disk_faults.sync_error;
                if planned || state.rng.chance(probability) {
                    state.event(machine, Kind::SyncFails, [inode, until, 0]);
                    return Err(error(libc::EIO));
                }
                state.moment(machine);
                state.machines[machine].disk.flushed_directory(inode, until);
                state.event(machine, Kind::SyncDir, [inode, until, 0]);
                Ok(())
            });
            sleep_nanos(after).await;
            result
        };
        carry(sync).await
    }

    /// As `crate::fs::exists`.
    pub async fn exists(path: &Path) -> io::Result<bool> {
        let path = path.to_path_buf();
        happen(move |state, machine| Ok(state.machines[machine].disk.look(&path)?.is_some())).await
    }

    /// As `crate::fs::read_dir`.
    pub async fn read_dir(path: &Path) -> io::Result<Vec<DirEntry>> {
        let path = path.to_path_buf();
        happen(move |state, machine| {
            may_open(state, machine)?;
            let now = state.wall_clock(machine);
            let entries = state.machines[machine].disk.list(&path)?.into_iter();
            let entry = |entry: crate::sim::disk::Entry| {
                let (len, modified): (u64, Timestamp) = entry.file.unwrap_or((0, now));
                DirEntry { name: entry.name, is_dir: entry.file.is_none(), len, modified }
            };
            Ok(entries.map(entry).collect())
        })
        .await
    }

    /// As `crate::fs::space`.
    pub async fn space(path: &Path) -> io::Result<Space> {
        let path = path.to_path_buf();
        happen(move |state, machine| {
            let disk = &state.machines[machine].disk;
            if disk.look(&path)?.is_none() {
                return Err(error(libc::ENOENT));
            }
            let total = disk.capacity().unwrap_or(UNLIMITED_BYTES);
            let usable = total.saturating_sub(disk.used());
            Ok(Space { total, usable, kind: "ext4" })
        })
        .await
    }
}
