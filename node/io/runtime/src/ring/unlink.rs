//! Removes large files in steps. These functions block.
//!
//! A file system that is mounted with `discard` trims the blocks of a removed file at once, and every flush of the disk waits
//! for that: a second or more for a segment. If the file shrinks in steps, flushes run in between.
//!
//! Invariant: a file shrinks only after its last name is gone, and only if nobody else has it open.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Bytes that are freed at a time.
const STEP_BYTES: u64 = 2 << 20;
/// From fcntl.h. The crate libc lacks it.
const F_SETSIG: libc::c_int = 10;

/// Removes a file. It does not follow a symbolic link.
pub(super) fn file(path: &Path) -> io::Result<()> {
    let status = fs::symlink_metadata(path)?;
    let is_large = status.is_file() && status.len() > STEP_BYTES;
    let open = || OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(path).ok();
    let large = is_large.then(open).flatten();
    fs::remove_file(path)?;
    if let Some(file) = large {
        let _ = shrink(&file); // After an error, closing the file frees the rest.
    }
    Ok(())
}

/// Removes a directory with everything in it. It does not follow a symbolic link.
pub(super) fn directory(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir()
        && let Ok(entries) = fs::read_dir(path)
    {
        for entry in entries.flatten() {
            let _ = file(&entry.path()); // The last step removes subdirectories, and reports what stays.
        }
    }
    fs::remove_dir_all(path)
}

fn shrink(file: &File) -> io::Result<()> {
    let status = file.metadata()?;
    if status.nlink() == 0 && is_open_only_here(file) {
        for steps in (0..status.len().div_ceil(STEP_BYTES)).rev() {
            file.set_len(steps * STEP_BYTES)?;
        }
    }
    Ok(())
}

/// The kernel grants a write lease only for a file that is open once (fcntl(2)).
fn is_open_only_here(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take a number.
    let set =
        |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) };
    // A broken lease sends a signal. The default, SIGIO, would end the process. SIGURG is ignored.
    set(F_SETSIG, libc::SIGURG) == 0
        && set(libc::F_SETLEASE, libc::F_WRLCK) == 0
        && set(libc::F_SETLEASE, libc::F_UNLCK) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const BYTES: u64 = 2 * STEP_BYTES + 1;

    #[test]
    fn only_a_file_that_nobody_else_has_shrinks() {
        let root = std::env::temp_dir().join(format!("flowstone-unlink-{}", std::process::id()));
        let (gone, kept) = (root.join("gone"), root.join("kept"));
        fs::create_dir_all(gone.join("below")).unwrap();
        fs::create_dir_all(&kept).unwrap();
        // A descriptor with O_PATH does not count as open, and still tells the size.
        let watched = ["gone/alone", "gone/open", "gone/linked", "kept/target"].map(|name| {
            File::create(root.join(name)).unwrap().set_len(BYTES).unwrap();
            OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(root.join(name)).unwrap()
        });
        let _reader = File::open(gone.join("open")).unwrap();
        fs::hard_link(gone.join("linked"), kept.join("link")).unwrap();
        symlink(kept.join("target"), gone.join("symbolic")).unwrap();
        symlink(&kept, root.join("symbolic")).unwrap();

        directory(&gone).unwrap();
        directory(&root.join("symbolic")).unwrap();

        assert_eq!(watched.map(|file| file.metadata().unwrap().len()), [0, BYTES, BYTES, BYTES]);
        assert_eq!([&root, &kept].map(|dir| fs::read_dir(dir).unwrap().count()), [1, 2]);
        assert_eq!(file(&gone).unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::remove_dir_all(&root).unwrap();
    }
}
