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
use std::time::Instant;

use crate::file::fs::Pause;

/// Bytes that are freed at a time.
const STEP_BYTES: u64 = 2 << 20;
/// The same after a pause.
const PAUSED_STEP_BYTES: u64 = 512 << 10;
/// From fcntl.h. The crate libc lacks it.
const F_SETSIG: libc::c_int = 10;

/// Removes a file. It does not follow a symbolic link.
pub(super) fn file(path: &Path, pause: &Pause) -> io::Result<()> {
    let status = fs::symlink_metadata(path)?;
    let is_large = status.is_file() && status.len() > STEP_BYTES;
    let open = || OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(path).ok();
    let large = is_large.then(open).flatten();
    fs::remove_file(path)?;
    if let Some(file) = large {
        let _ = shrink(&file, pause); // After an error, closing the file frees the rest.
    }
    Ok(())
}

/// Removes a directory with everything in it. It does not follow a symbolic link.
pub(super) fn directory(path: &Path, pause: &Pause) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir()
        && let Ok(entries) = fs::read_dir(path)
    {
        for entry in entries.flatten() {
            let _ = file(&entry.path(), pause); // The last step removes subdirectories, and reports what stays.
        }
    }
    fs::remove_dir_all(path)
}

fn shrink(file: &File, pause: &Pause) -> io::Result<()> {
    let status = file.metadata()?;
    if status.nlink() == 0 && is_open_only_here(file) {
        let mut len = status.len();
        let mut step = PAUSED_STEP_BYTES;
        while len > 0 {
            let began = Instant::now();
            let left = (len - 1) / step * step;
            file.set_len(left)?;
            let rest = pause((len - left) as usize, began.elapsed());
            std::thread::sleep(rest);
            len = left;
            step = if rest.is_zero() { STEP_BYTES } else { PAUSED_STEP_BYTES };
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
        let gone = root.join("gone");
        let kept = root.join("kept");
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

        let (freed, steps) = std::sync::mpsc::channel();
        let pause = move |bytes: usize, _: std::time::Duration| {
            freed.send(bytes >> 10).unwrap();
            std::time::Duration::from_nanos((bytes > 1).into())
        };
        directory(&gone, &pause).unwrap();
        assert_eq!(steps.try_iter().collect::<Vec<_>>(), [0, 2048, 512, 512, 512, 512]);
        directory(&root.join("symbolic"), &pause).unwrap();

        assert_eq!(watched.map(|file| file.metadata().unwrap().len()), [0, BYTES, BYTES, BYTES]);
        assert_eq!([&root, &kept].map(|dir| fs::read_dir(dir).unwrap().count()), [1, 2]);
        assert_eq!(file(&gone, &pause).unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::remove_dir_all(&root).unwrap();
    }
}
