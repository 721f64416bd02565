//! An encrypted directory on this machine's drive, for the benchmarks.
//!
//! It is ext4 with `inlinecrypt` on a loop device. The block layer then runs AES-256-XTS in the thread that submits a write, as LUKS
//! without workqueues does, and the kernel needs no dm-crypt.

use std::fs::{self, File};
use std::path::Path;

use anyhow::Context;
use rustix::fs::{FallocateFlags, fallocate};

use super::device::{LoopDevice, Mount};
use super::filesystem::{run, text};

/// The mounted directory. Its parts are dropped in this order.
pub struct EncryptedDrive {
    _directory: Mount,
    _root: Mount,
    _device: LoopDevice,
}

impl EncryptedDrive {
    /// Mounts a fresh one at `mount`. Its bytes lie in a file beside `mount`, which has no name.
    /// The root of its file system appears in `folder`, because ext4 cannot encrypt a root.
    pub fn make(folder: &Path, mount: &Path, bytes: u64) -> anyhow::Result<Self> {
        fs::create_dir_all(mount)?;
        let image = mount.with_extension("image");
        let file = File::create_new(&image).with_context(|| text(&image))?;
        let allocated = fallocate(file, FallocateFlags::empty(), 0, bytes);
        let device = allocated.context("no space").and_then(|()| LoopDevice::attach(&image));
        fs::remove_file(&image)?;
        let mut device = device?;
        device.remove_write_cache()?;
        let extended = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
        let options = ["-q", "-F", "-N", "8192", "-O", "encrypt", "-E", extended, device.path()];
        run("mkfs.ext4", &options)?;
        let root = Mount::new(device.path(), folder, "noatime,lazytime,inlinecrypt")?;
        let directory = text(&folder.join("encrypted"));
        fs::create_dir(&directory)?;
        let add_key = r#"head -c 64 /dev/urandom | xfs_io -c add_enckey "$0""#;
        let added = run("sh", &["-c", add_key, &directory])?;
        let key = added.split_whitespace().last().context("xfs_io has added no key")?;
        run("xfs_io", &["-c", &format!("set_encpolicy {key}"), &directory])?;
        let directory = Mount::new(&directory, mount, "bind")?;
        Ok(Self { _directory: directory, _root: root, _device: device })
    }
}
