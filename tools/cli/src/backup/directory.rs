//! A backup in a directory. Each object is a file, which gets its name only after it is flushed.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use flowstone_backup::{OBJECT_BYTES_MAX, Page, Store, StoreError};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::durable::sync_parent;

pub struct Directory(pub PathBuf);

impl Directory {
    /// Runs `action` on the path of an object. A name has a topic's name, which comes from a broker or a manifest.
    fn at<T>(
        &self,
        name: &str,
        action: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<T, StoreError> {
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(StoreError(format!("{name:?} is not the name of an object")));
        }
        let path = self.0.join(name);
        let done = std::path::absolute(&path).and_then(|path| action(&path));
        done.map_err(|why| StoreError(format!("{}: {why}", path.display())))
    }
}

impl Store for Directory {
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.at(name, |path| {
            let Some(file) = if_exists(File::open(path))? else { return Ok(None) };
            // A longer file is damaged, and its checksum shows that.
            let mut bytes = Vec::new();
            file.take(OBJECT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
            Ok(Some(bytes))
        })
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        self.at(name, |path| write(path, bytes, |new| fs::rename(new, path)))
    }

    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool, StoreError> {
        self.at(name, |path| {
            // NFS has hard links only, and some other file systems have none.
            let rename =
                |new: &Path| Ok(renameat_with(CWD, new, CWD, path, RenameFlags::NOREPLACE)?);
            let link = |new: &Path| match fs::hard_link(new, path) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => rename(new),
                linked => linked,
            };
            match write(path, bytes, link) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    sync_parent(path).map(|()| false)
                }
                written => written.map(|()| true),
            }
        })
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.at(name, |path| {
            if_exists(fs::remove_file(path))?;
            // Only an empty directory can be removed.
            let directories = path.ancestors().skip(1).take(name.matches('/').count());
            drop(directories.into_iter().try_for_each(fs::remove_dir));
            Ok(())
        })
    }

    fn list(&self, directory: &str, _token: Option<&str>) -> Result<Page, StoreError> {
        self.at(directory, |path| {
            let files = if_exists(fs::read_dir(path))?.into_iter().flatten();
            let names = files.map(|file| Ok(file?.file_name().to_string_lossy().into_owned()));
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            Ok(Page { names, next: None })
        })
    }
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
