//! A backup in a directory. Each object is a file, which gets its name only after it is flushed.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use flowstone_backup::{Action, OBJECT_BYTES_MAX, Outcome, Page, StoreError};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::workers::BlockingStore;
use crate::durable::sync_parent;

pub struct Directory(pub PathBuf);

impl BlockingStore for Directory {
    fn perform(&self, name: &str, action: &Action) -> Result<Outcome, StoreError> {
        // A name has a topic's name, which comes from a broker or a manifest.
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(StoreError(format!("{name:?} is not the name of an object")));
        }
        let path = self.0.join(name);
        let done = std::path::absolute(&path).and_then(|path| match action {
            Action::Get => get(&path),
            Action::Put(bytes) => {
                write(&path, bytes, |new| fs::rename(new, &path)).map(|()| Outcome::Done)
            }
            Action::Create(bytes) => create(&path, bytes),
            Action::Delete => delete(&path, name.matches('/').count()),
            Action::List { after, .. } => list(&path, after.as_deref()),
        });
        done.map_err(|why| StoreError(format!("{}: {why}", path.display())))
    }
}

fn get(path: &Path) -> io::Result<Outcome> {
    let Some(file) = if_exists(File::open(path))? else { return Ok(Outcome::Absent) };
    // A longer file is damaged, and its checksum shows that.
    let mut bytes = Vec::new();
    file.take(OBJECT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(Outcome::Object(bytes))
}

fn create(path: &Path, bytes: &[u8]) -> io::Result<Outcome> {
    // NFS has hard links only, and some other file systems have none.
    let rename = |new: &Path| Ok(renameat_with(CWD, new, CWD, path, RenameFlags::NOREPLACE)?);
    let link = |new: &Path| match fs::hard_link(new, path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => rename(new),
        linked => linked,
    };
    match write(path, bytes, link) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            sync_parent(path).map(|()| Outcome::Exists)
        }
        written => written.map(|()| Outcome::Done),
    }
}

/// Also removes up to `depth` directories above the file, if they are empty.
fn delete(path: &Path, depth: usize) -> io::Result<Outcome> {
    if_exists(fs::remove_file(path))?;
    drop(path.ancestors().skip(1).take(depth).try_for_each(fs::remove_dir));
    Ok(Outcome::Done)
}

fn list(path: &Path, after: Option<&str>) -> io::Result<Outcome> {
    let files = if_exists(fs::read_dir(path))?.into_iter().flatten();
    let names = files.map(|file| Ok(file?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| Some(name.as_str()) > after);
    names.sort();
    Ok(Outcome::Page(Page { names, next: None }))
}

/// Writes a temporary file, and lets `publish` give it the name `path`.
fn write(
    path: &Path,
    bytes: &[u8],
    publish: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    create_parents(path)?;
    let new = path
        .with_added_extension(format!("{:016x}.tmp", u64::from_be_bytes(flowstone_tls::random())));
    let mut file = File::options().write(true).create_new(true).mode(0o640).open(&new)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| publish(&new));
    drop(fs::remove_file(&new));
    written.and_then(|()| sync_parent(path))
}

fn create_parents(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) else { return Ok(()) };
    create_parents(parent)?;
    DirBuilder::new().recursive(true).mode(0o750).create(parent).map_err(io::Error::other)?;
    sync_parent(parent)
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
