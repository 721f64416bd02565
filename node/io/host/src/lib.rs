//! Reads facts about the host from `/proc` and `/sys`: its mounts, and the queues and the
//! encryption of the disks that hold a directory. It also reads the files that a configuration
//! names ([`read_regular_file`]).
//!
//! The kernel's files are read below a [`Root`], so that a test can pass a directory that imitates
//! a host.

use rustix::thread::{CpuSet, sched_getaffinity};
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The folder that stands for `/`.
#[derive(Clone, Debug)]
pub struct Root(pub PathBuf);

impl Root {
    /// The location of an absolute path below this root.
    pub fn at(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    /// A file's text without white space around it, or why it cannot be read.
    pub fn text(&self, path: &str) -> Result<String, String> {
        match fs::read_to_string(self.at(path)) {
            Ok(text) => Ok(text.trim().to_owned()),
            Err(error) => Err(format!("{path}: {error}")),
        }
    }

    /// The sorted names of a directory's entries. Empty if the directory cannot be read.
    pub fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.at(folder)).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// The existing paths that match `pattern`, which may have one `*` in a directory's name.
    pub fn matching(&self, pattern: &str) -> Vec<String> {
        let Some((before, after)) = pattern.split_once('*') else {
            return vec![pattern.to_owned()];
        };
        let (folder, prefix) = before.rsplit_once('/').expect("patterns are absolute");
        let (suffix, rest) = after.split_once('/').unwrap_or((after, ""));
        let names = self
            .names(folder)
            .into_iter()
            .filter(|name| name.strip_prefix(prefix).is_some_and(|name| name.ends_with(suffix)));
        let paths = names.map(|name| format!("{folder}/{name}/{rest}"));
        paths.filter(|path| self.at(path).exists()).collect()
    }

    /// An absolute path without symbolic links, as far as it exists.
    pub fn resolve(&self, path: &str) -> PathBuf {
        let whole = self.at(path);
        let resolved = whole.ancestors().find_map(|there| {
            let missing = whole.strip_prefix(there).expect("it is an ancestor");
            Some(fs::canonicalize(there).ok()?.join(missing))
        });
        let root = fs::canonicalize(&self.0).unwrap_or_else(|_| self.0.clone());
        let inside = resolved.as_deref().and_then(|path| path.strip_prefix(root).ok());
        Path::new("/").join(inside.unwrap_or(Path::new(path)))
    }
}

/// Reads a file whose path may come from a request. Refuses anything but a regular file, because a
/// device or a pipe may have no end.
pub fn read_regular_file(path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    // Without blocking, because some files in /proc wait for data, and a pipe may have replaced the
    // file meanwhile.
    let file = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let mut content = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut content)?;
    if content.len() as u64 > bytes_max {
        let why = format!("it has more than {} MiB", bytes_max >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(content)
}

/// Reads a file of `config.providers`, or a JAAS file.
pub fn read_secrets(path: &str) -> Result<Vec<u8>, String> {
    const SECRETS_BYTES_MAX: u64 = 4 << 20;
    read_regular_file(path, SECRETS_BYTES_MAX).map_err(|why| why.to_string())
}

/// Parses the value of `flowstone.cpus`, such as `0-3,8`.
pub fn parse_cpus(list: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    for part in list.split(',').map(str::trim) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let parse = |text: &str| text.trim().parse::<u16>();
        let (Ok(first), Ok(last)) = (parse(first), parse(last)) else {
            return Err(format!(
                "flowstone.cpus: {part:?} is not a CPU number or a range such as 0-3"
            ));
        };
        cpus.extend((first..=last).map(usize::from));
    }
    if cpus.is_empty() {
        return Err(format!(
            "flowstone.cpus: {list:?} is not a CPU range: a range begins with its lowest CPU, such as 0-3"
        ));
    }
    Ok(cpus)
}

/// Checks that this process may run on the CPUs of `flowstone.cpus`. Cpusets and containers limit them by the affinity mask.
pub fn check_cpus(cpus: &[usize]) -> Result<(), String> {
    let mask = sched_getaffinity(None)
        .map_err(|why| format!("flowstone.cpus: cannot read the allowed CPUs: {why}"))?;
    let allowed: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| mask.is_set(*cpu)).collect();
    match cpus.iter().find(|cpu| !allowed.contains(cpu)) {
        Some(cpu) => Err(format!(
            "flowstone.cpus: this process may not run on CPU {cpu}; the allowed CPUs are {allowed:?}"
        )),
        None => Ok(()),
    }
}

/// A mounted file system.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// Its device, as major:minor.
    pub device: String,
    /// Its type, such as `xfs`.
    pub kind: String,
    /// The options of the file system, separated by commas.
    options: String,
}

impl Mount {
    /// Whether the file system has this option, such as `lazytime`.
    pub fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|it| it == option)
    }
}

/// The mount that a path is on.
pub fn mount(root: &Root, path: &str) -> Result<Mount, String> {
    let mounts = root.text("/proc/self/mountinfo")?;
    let resolved = root.resolve(path);
    let mut found: Option<(usize, Mount)> = None;
    for line in mounts.lines() {
        let mut fields = line.split(' ');
        let (Some(device), Some(point)) = (fields.nth(2), fields.nth(1)) else { continue };
        let mut fields = line.split_once(" - ").into_iter().flat_map(|(_, rest)| rest.split(' '));
        let kind = fields.next();
        let options = fields.nth(1).unwrap_or_default();
        let point = unescaped(point);
        let (Some(kind), true) = (kind, resolved.starts_with(&point)) else { continue };
        // Of two mounts at one place, the later hides the earlier.
        if found.as_ref().is_none_or(|(length, ..)| *length <= point.len()) {
            let [device, kind, options] = [device, kind, options].map(str::to_owned);
            found = Some((point.len(), Mount { device, kind, options }));
        }
    }
    found.map(|(_, mount)| mount).ok_or_else(|| format!("{path}: no mount has it"))
}

/// Decodes a path of `/proc/self/mountinfo`, in which white space and backslashes are octal
/// escapes.
fn unescaped(path: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(path.to_owned(), |path, (escape, text)| path.replace(escape, text))
}

/// The folder in /sys of the block device that a directory is on.
fn block_device(root: &Root, dir: &str) -> Result<String, String> {
    let device = format!("/sys/dev/block/{}", mount(root, dir)?.device);
    if !root.at(&device).exists() {
        return Err(format!("{dir}: there is no {device}"));
    }
    Ok(device)
}

/// The folder of a partition's whole disk, or `device` itself if it is no partition. Only that
/// folder lists the devices below.
fn whole(root: &Root, device: &str) -> String {
    let is_partition = root.at(&format!("{device}/partition")).exists();
    if is_partition { format!("{device}/..") } else { device.to_owned() }
}

/// The names of the drives below a directory, through partitions, RAID, LVM and encryption.
pub fn drives(root: &Root, dir: &str) -> Result<Vec<String>, String> {
    let mut devices = vec![block_device(root, dir)?];
    let mut drives = Vec::new();
    while let Some(device) = devices.pop() {
        let device = whole(root, &device);
        let below = root.names(&format!("{device}/slaves"));
        if below.is_empty() {
            drives.extend(root.resolve(&device).file_name().map(|it| it.display().to_string()));
        }
        devices.extend(below.iter().map(|name| format!("{device}/slaves/{name}")));
    }
    Ok(drives)
}

/// Whether a directory is on a mirrored or parity RAID of the kernel: md, or the same code below LVM. A write to a clean array
/// waits until all members have noted that the array is in use.
pub fn is_on_software_raid(root: &Root, dir: &str) -> bool {
    block_device(root, dir).is_ok_and(|device| has_software_raid(root, &device))
}

fn has_software_raid(root: &Root, device: &str) -> bool {
    let device = whole(root, device);
    let level = root.text(&format!("{device}/md/level"));
    let is_md = level.is_ok_and(|level| !matches!(level.as_str(), "raid0" | "linear"));
    // The kernel does not show a device's target to other users than root. LVM gives the members of dm-raid this name.
    let is_member = root.text(&format!("{device}/dm/name")).is_ok_and(|it| it.contains("_rimage_"));
    let below = root.names(&format!("{device}/slaves"));
    is_md
        || is_member
        || below.iter().any(|name| has_software_raid(root, &format!("{device}/slaves/{name}")))
}

/// The smallest queue of the drives below a directory: its number of requests, and the most bytes of one request.
pub fn drive_queue(root: &Root, dir: &str) -> Option<(usize, usize)> {
    /// The size of one scatter-gather segment in the worst case, in which each page of a buffer
    /// needs its own.
    const SEGMENT_BYTES: usize = 4096;
    let of_drive = |drive: &String| {
        let number = |name| {
            let text = root.text(&format!("/sys/block/{drive}/queue/{name}")).ok()?;
            text.parse::<usize>().ok().filter(|number| *number > 0)
        };
        let bytes = (number("max_sectors_kb")? << 10).min(number("max_segments")? * SEGMENT_BYTES);
        Some((number("nr_requests")?, bytes))
    };
    drives(root, dir).ok()?.iter().filter_map(of_drive).min()
}

/// Whether a directory is on ext4 with a journal. If the kernel does not tell, ext4 counts as having one.
pub fn has_ext4_journal(root: &Root, dir: &str) -> bool {
    let task = || {
        let device = root.resolve(&block_device(root, dir).ok()?);
        root.text(&format!("/sys/fs/ext4/{}/journal_task", device.file_name()?.display())).ok()
    };
    mount(root, dir).is_ok_and(|it| it.kind == "ext4") && task().is_none_or(|it| it != "<none>")
}

/// Whether the disks below a directory are encrypted, or why that cannot be said.
pub fn is_dir_encrypted(root: &Root, dir: &str) -> Result<bool, String> {
    Ok(is_encrypted(root, &block_device(root, dir)?))
}

/// Whether every path from a block device to its disks passes through dm-crypt.
fn is_encrypted(root: &Root, device: &str) -> bool {
    // dm-verity and dm-integrity also have a uuid that begins with `CRYPT-`, but do not encrypt.
    let uuid = root.text(&format!("{device}/dm/uuid")).unwrap_or_default();
    let kind = uuid.strip_prefix("CRYPT-").and_then(|rest| rest.split('-').next());
    if kind.is_some_and(|kind| !matches!(kind, "VERITY" | "INTEGRITY")) {
        return true;
    }
    let device = whole(root, device);
    let below = root.names(&format!("{device}/slaves"));
    !below.is_empty()
        && below.iter().all(|name| is_encrypted(root, &format!("{device}/slaves/{name}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_come_from_regular_files_of_a_limited_size() {
        let path = std::env::temp_dir().join(format!("flowstone-secrets-{}", std::process::id()));
        let read = || read_secrets(path.to_str().unwrap()).unwrap_err();
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        assert_eq!(read(), "it is not a regular file");
        fs::remove_file(&path).unwrap();
        fs::File::create(&path).unwrap().set_len(5 << 20).unwrap();
        assert_eq!(read(), "it has more than 4 MiB");
        fs::remove_file(&path).unwrap();
    }

    /// A disk with one encrypted and one plain partition.
    #[test]
    fn the_disk_below_a_directory_decides() {
        let root =
            Root(std::env::temp_dir().join(format!("flowstone-disks-{}", std::process::id())));
        let write = |path: &str, text: &str| {
            let path = root.at(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let mounts = "28 1 8:1 / / rw - ext4 /dev/sda1 rw\n40 28 253:0 / /data rw - xfs /dev/mapper/data rw,lazytime,nodiscard\n\
            41 28 0:40 / /pool rw - zfs pool rw\n42 28 253:0 / /my\\040disk rw - xfs /dev/mapper/data rw\n";
        write("/proc/self/mountinfo", mounts);
        write("/sys/dev/block/8:1/partition", "1\n");
        write("/sys/dev/block/253:0/dm/uuid", "CRYPT-LUKS2-1-data\n");
        let data = mount(&root, "/data/a").unwrap();
        assert_eq!((&*data.device, &*data.kind), ("253:0", "xfs"));
        assert!(data.has("lazytime") && !data.has("discard"));
        write("/sys/dev/block/253:0/slaves/sdb/dev", "8:16\n");
        assert_eq!(drive_queue(&root, "/data/a"), None);
        for (name, value) in
            [("nr_requests", "64"), ("max_sectors_kb", "1280"), ("max_segments", "128")]
        {
            write(&format!("/sys/block/sdb/queue/{name}"), value);
        }
        assert_eq!(drive_queue(&root, "/data/a"), Some((64, 512 << 10)));
        assert!(has_ext4_journal(&root, "/var") && !has_ext4_journal(&root, "/data/a"));
        write("/sys/fs/ext4/8:1/journal_task", "<none>\n");
        assert!(!has_ext4_journal(&root, "/var"));
        assert_eq!(is_dir_encrypted(&root, "/data/a"), Ok(true));
        assert_eq!(is_dir_encrypted(&root, "/my disk/a"), Ok(true));
        assert_eq!(is_dir_encrypted(&root, "/database"), Ok(false));
        for (file, text, is_raid) in [
            ("md/level", "raid1", true),
            ("md/level", "raid0", false),
            ("dm/name", "vg-data", false),
            ("dm/name", "vg-data_rimage_0", true),
        ] {
            write(&format!("/sys/dev/block/253:0/slaves/sdb/{file}"), text);
            assert_eq!(is_on_software_raid(&root, "/data/a"), is_raid, "{text}");
        }
        // ZFS shows no device.
        assert!(is_dir_encrypted(&root, "/pool/a").unwrap_err().contains("/sys/dev/block/0:40"));
        fs::remove_dir_all(&root.0).unwrap();
    }
}
