//! `flowstone disk prepare`: an encrypted disk for a node, from LUKS2 to the mount.
//!
//! This file looks at the disk and the host, and `contents` at what is on the disk. `plan` decides the steps, and
//! `perform` does them. `unlock` checks and repairs the unlocking of prepared disks.

mod contents;
mod perform;
mod plan;
mod unlock;

pub use perform::{Run, perform, run};
pub use plan::{Step, Wanted, folder, parse_name, steps};
pub use unlock::{prepared, reenrollment, secure_boot, status};

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::fs::{Mode, OFlags, major, minor};
use rustix::io::Errno;

use crate::commands::new_owner::{SERVICE_USER, service_user};
use crate::host::Root;
use crate::random;
use plan::{CRYPTTAB, FSTAB, opened};

/// Smaller disks have no room for a file system and a few segments.
const DISK_BYTES_MIN: u64 = 1 << 30;
/// The kernel counts the size of disks in these.
const SIZE_UNIT_BYTES: u64 = 512;
/// The digits of systemd's recovery keys. They have the same place on every keyboard.
const KEY_DIGITS: [char; 16] =
    ['c', 'b', 'd', 'e', 'f', 'g', 'h', 'i', 'j', 'k', 'l', 'n', 'r', 't', 'u', 'v'];

/// A disk or a partition.
#[derive(Clone, Debug)]
pub struct Disk {
    /// Its path without symbolic links.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// The paths of its partitions.
    partitions: Vec<String>,
}

impl Disk {
    /// Looks at a block device, without a need to be root.
    pub fn look(path: &Path) -> anyhow::Result<Self> {
        let named = || path.display().to_string();
        let path = fs::canonicalize(path).with_context(named)?;
        let metadata = fs::metadata(&path).with_context(named)?;
        ensure!(metadata.file_type().is_block_device(), "{}: this is not a disk", named());
        let (major, minor) = (major(metadata.rdev()), minor(metadata.rdev()));
        let folder = Root(format!("/sys/dev/block/{major}:{minor}").into());
        let size = fs::read_to_string(folder.at("size"));
        let units: u64 = size.with_context(named)?.trim().parse().with_context(named)?;
        let path = path.to_str().with_context(|| format!("{}: not UTF-8", named()))?.to_owned();
        let names = folder.names("/").into_iter();
        let partitions = names.filter(|name| folder.at(name).join("partition").exists());
        // sysfs writes a slash in the name of a device as `!`.
        let partitions = partitions.map(|name| format!("/dev/{}", name.replace('!', "/")));
        Ok(Self { path, bytes: units * SIZE_UNIT_BYTES, partitions: partitions.collect() })
    }

    /// The disk's partitions and what is on them, as `lsblk` shows them.
    pub fn contents(&self) -> io::Result<String> {
        let columns = "NAME,SIZE,TYPE,FSTYPE,LABEL,MOUNTPOINTS,MODEL,SERIAL";
        let output = Command::new("lsblk").args(["--output", columns, &self.path]).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Why the disk cannot be erased now, if so.
    fn obstacle(&self) -> Option<String> {
        let Self { path, bytes, .. } = self;
        if *bytes < DISK_BYTES_MIN {
            return Some(format!("{path} is smaller than {} GiB", DISK_BYTES_MIN >> 30));
        }
        // The kernel refuses this for a disk of which any part is in use.
        let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC;
        match rustix::fs::open(path, flags, Mode::empty()) {
            Ok(_) => None,
            Err(Errno::BUSY) => Some(format!(
                "{path} is in use: mounted, swap, or part of a RAID or volume group. `lsblk {path}` shows which"
            )),
            Err(Errno::ACCESS) => Some("only root can do this: use sudo".to_owned()),
            Err(error) => Some(format!("{path}: {error}")),
        }
    }
}

/// Programs that the steps need, with the packages of Debian that have them.
const PROGRAMS: [(&str, &str); 3] = [
    ("cryptsetup", "cryptsetup"),
    ("mkfs.xfs", "xfsprogs"),
    ("systemd-cryptenroll", "systemd-cryptsetup"),
];

/// Everything that would make a step fail, or destroy data by mistake. `is_asked` says whether a person must agree.
pub fn obstacles(root: &Root, disk: &Disk, wanted: &Wanted, is_asked: bool) -> Vec<String> {
    let has_data = || contents::obstacle(root, &disk.path, &disk.partitions, is_asked);
    let mut obstacles: Vec<String> = disk.obstacle().or_else(has_data).into_iter().collect();
    // Without a TPM too: the package of systemd-cryptenroll also has what reads crypttab at boot.
    let missing: Vec<_> = PROGRAMS.iter().filter(|(name, _)| !is_installed(name)).collect();
    for (name, package) in &missing {
        obstacles.push(format!("{name} is missing: install the package {package}"));
    }
    if wanted.by_tpm && !missing.iter().any(|(name, _)| *name == "systemd-cryptenroll") {
        obstacles.extend(tpm_obstacle());
    }
    if !root.at("/run/systemd/system").exists() {
        obstacles
            .push("systemd does not run here, so nothing would open the disk at boot".to_owned());
    }
    if service_user(&root.text("/etc/passwd").unwrap_or_default()).is_none() {
        obstacles
            .push(format!("there is no user {SERVICE_USER}: install the package flowstone first"));
    }
    if let Some(place) = place_of(root, &wanted.name) {
        obstacles.push(format!("{place} has a {} already: choose another --name", wanted.name));
    }
    obstacles
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

/// Why systemd cannot use the TPM of this host, if so.
pub fn tpm_obstacle() -> Option<String> {
    let listed = Command::new("systemd-cryptenroll").arg("--tpm2-device=list").output();
    let why = match listed {
        Ok(output) if String::from_utf8_lossy(&output.stdout).contains("/dev/tpm") => return None,
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Some(format!(
        "systemd finds no TPM 2.0 ({why}). Switch it on in the firmware, and install the package tpm2-tools. \
         Or use --no-tpm: a person then types the recovery key after each boot"
    ))
}

/// Where a name is taken, if anywhere.
fn place_of(root: &Root, name: &str) -> Option<String> {
    let opened = opened(name);
    let has = |file, word: &str| {
        let text = root.text(file).unwrap_or_default();
        text.lines().any(|line| line.split_whitespace().next() == Some(word))
    };
    if has(CRYPTTAB, name) {
        return Some(CRYPTTAB.to_owned());
    }
    if has(FSTAB, &opened) {
        return Some(FSTAB.to_owned());
    }
    let taken = [opened, folder(name)].into_iter().find(|path| root.at(path).exists())?;
    taken.rsplit_once('/').map(|(folder, _)| folder.to_owned())
}

/// The first free name of disk1, disk2 and so on.
pub fn free_name(root: &Root) -> String {
    let mut names = (1..).map(|number| format!("disk{number}"));
    names.find(|name| place_of(root, name).is_none()).expect("there are more numbers than disks")
}

/// An id as LUKS takes it: a random UUID.
pub fn new_uuid() -> io::Result<String> {
    let mut bytes = random::bytes::<16>()?;
    // Version 4 of RFC 9562.
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let hex = bytes.map(|byte| format!("{byte:02x}")).concat();
    let parts = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]];
    Ok(parts.join("-"))
}

/// A random key of 256 bits that a person can type.
pub fn new_recovery_key() -> String {
    let digits = |byte: u8| [byte >> 4, byte & 15].map(|digit| KEY_DIGITS[usize::from(digit)]);
    let bytes = flowstone_tls::random::<32>();
    let groups = bytes.chunks(4).map(|group| group.iter().flat_map(|byte| digits(*byte)).collect());
    groups.collect::<Vec<String>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_ids_are_random_and_well_formed() {
        let key = new_recovery_key();
        assert_eq!((key.len(), key.split('-').count()), (71, 8));
        assert!(key.chars().all(|c| c == '-' || KEY_DIGITS.contains(&c)), "{key}");
        assert_ne!(key, new_recovery_key());
        let uuid = new_uuid().unwrap();
        assert_eq!(uuid.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        assert_eq!(uuid.as_bytes()[14], b'4');
        assert!(b"89ab".contains(&uuid.as_bytes()[19]), "{uuid}");
    }

    #[test]
    fn names_that_are_taken_are_left_out() {
        let root =
            Root(std::env::temp_dir().join(format!("flowstone-names-{}", std::process::id())));
        for folder in ["/etc", "/var/lib/flowstone/disk3", "/dev/mapper/disk4"] {
            fs::create_dir_all(root.at(folder)).unwrap();
        }
        assert_eq!(free_name(&root), "disk1");
        fs::write(root.at(CRYPTTAB), "# disk5\ndisk1\tUUID=1 none luks\n").unwrap();
        fs::write(root.at(FSTAB), "/dev/mapper/disk2 /data xfs defaults 0 0\n").unwrap();
        assert_eq!(free_name(&root), "disk5");
        assert_eq!(place_of(&root, "disk2").as_deref(), Some("/etc/fstab"));
        assert_eq!(place_of(&root, "disk3").as_deref(), Some("/var/lib/flowstone"));
        fs::remove_dir_all(&root.0).unwrap();
    }

    #[test]
    fn only_disks_are_taken() {
        let error = Disk::look(Path::new("/dev/null")).unwrap_err().to_string();
        assert_eq!(error, "/dev/null: this is not a disk");
        let error = format!("{:#}", Disk::look(Path::new("/dev/nothing")).unwrap_err());
        assert!(error.starts_with("/dev/nothing: No such file"), "{error}");
    }
}
