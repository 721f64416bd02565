//! Objects as files. A file gets its name only after it is flushed. Everything here blocks, also the drop of a [`Draft`].

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_runtime::Buffer;
use flowstone_s3::Object;
use flowstone_types::Timestamp;
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// A draft is flushed after so many bytes, so that its last flush ends in time.
const UNFLUSHED_BYTES_MAX: usize = 16 << 20;
const FILE_NAME_BYTES_MAX: usize = 255;
/// The most objects of a page. Each page reads the directories again.
pub const PAGE_OBJECTS_MAX: usize = 10_000;

/// `None` if the file does not exist.
pub fn read(path: &Path, bytes_max: usize) -> io::Result<Option<Bytes>> {
    let Some(file) = if_exists(File::open(path))? else { return Ok(None) };
    let mut bytes = Vec::new();
    if file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        return Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("the file has more than {bytes_max} bytes"),
        ));
    }
    Ok(Some(bytes.into()))
}

/// Fills the buffer.
pub fn read_at(path: &Path, mut buffer: Buffer, from: u64) -> io::Result<Option<Bytes>> {
    let Some(file) = if_exists(File::open(path))? else { return Ok(None) };
    match file.read_exact_at(&mut buffer, from) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("the file has less than {} bytes", from + buffer.len() as u64),
        )),
        done => done.map(|()| Some(buffer.freeze())),
    }
}

/// Also removes up to `depth` directories above the file, if they are empty.
pub fn delete(path: &Path, depth: usize) -> io::Result<()> {
    if_exists(fs::remove_file(path))?;
    drop(path.ancestors().skip(1).take(depth).try_for_each(fs::remove_dir));
    Ok(())
}

/// Appends the files whose paths below `root` begin with `prefix` and follow `after`, in the order of those paths.
pub fn list(root: &Path, prefix: &str, after: &str, found: &mut Vec<Object>) -> io::Result<()> {
    let directory = &prefix[..prefix.rfind('/').map_or(0, |at| at + 1)];
    // A directory may have far more than a page. Then only the names up to the file `last` are kept and sorted.
    let mut entries = Vec::new();
    let mut last = None::<String>;
    for entry in if_exists(fs::read_dir(root.join(directory)))?.into_iter().flatten() {
        let entry = entry?;
        let (Ok(name), Some(kind)) =
            (entry.file_name().into_string(), if_exists(entry.file_type())?)
        else {
            continue;
        };
        let key = [directory, &name, if kind.is_dir() { "/" } else { "" }].concat();
        // File systems keep these for themselves. NFS renames a deleted file while it is open.
        let is_foreign = matches!(&*name, "lost+found" | ".snapshot" | ".zfs")
            || (kind.is_file() && name.starts_with(".nfs"));
        if !is_foreign
            && key.starts_with(prefix)
            && last.as_ref().is_none_or(|last| key < *last)
            && (&*key > after || (kind.is_dir() && after.starts_with(&key)))
        {
            entries.push((key, entry));
            if entries.len() == 2 * PAGE_OBJECTS_MAX {
                let (_, (middle, _), _) = entries
                    .select_nth_unstable_by(PAGE_OBJECTS_MAX, |one, other| one.0.cmp(&other.0));
                if !middle.ends_with('/') {
                    last = Some(middle.clone());
                    entries.truncate(PAGE_OBJECTS_MAX + 1);
                }
            }
        }
    }
    entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    for (key, entry) in entries {
        if found.len() == PAGE_OBJECTS_MAX {
            break;
        } else if key.ends_with('/') {
            list(root, &key, after, found)?;
        } else if let Some(file) = if_exists(entry.metadata())? {
            let modified = Timestamp(
                file.mtime().saturating_mul(1000).saturating_add(file.mtime_nsec() / 1_000_000),
            );
            found.push(Object { key, bytes: file.len(), modified });
        }
    }
    match last {
        // Files were deleted meanwhile, and a short page would end the listing.
        Some(last) if found.len() < PAGE_OBJECTS_MAX => list(root, prefix, &last, found),
        Some(_) | None => Ok(()),
    }
}

/// An object that is being written to a temporary file.
pub struct Draft {
    file: File,
    temporary: PathBuf,
    unflushed_bytes: usize,
}

impl Draft {
    pub fn create(path: &Path) -> io::Result<Self> {
        let suffix = format!("{:016x}.tmp", flowstone_runtime::random_u64());
        let fits = path.file_name().is_some_and(|it| it.len() + suffix.len() < FILE_NAME_BYTES_MAX);
        let temporary =
            if fits { path.with_added_extension(suffix) } else { path.with_file_name(suffix) };
        let create = || {
            create_parents(path)?;
            File::options().write(true).create_new(true).mode(0o640).open(&temporary)
        };
        // A deletion may just have removed the empty directory.
        let file = if_exists(create())?.map_or_else(create, Ok)?;
        Ok(Self { file, temporary, unflushed_bytes: 0 })
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.unflushed_bytes >= UNFLUSHED_BYTES_MAX {
            self.file.sync_data()?;
            self.unflushed_bytes = 0;
        }
        self.unflushed_bytes += bytes.len();
        self.file.write_all(bytes)
    }

    /// Gives the file its name. Returns false if that is taken, unless the file `replaces` another.
    pub fn publish(self, path: &Path, replaces: bool) -> io::Result<bool> {
        self.file.sync_all()?;
        let named =
            if replaces { fs::rename(&self.temporary, path) } else { link(&self.temporary, path) };
        drop(self);
        match named {
            Err(error) if replaces || error.kind() != ErrorKind::AlreadyExists => Err(error),
            named => sync_parent(path).map(|()| named.is_ok()),
        }
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.temporary));
    }
}

/// NFS has hard links only, and some other file systems have none.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
        }
        linked => linked,
    }
}

fn create_parents(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) else { return Ok(()) };
    create_parents(parent)?;
    DirBuilder::new().recursive(true).mode(0o750).create(parent)?;
    sync_parent(parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
