//! The steps that make an encrypted disk for a node. They are decided before anything is changed, and each can be
//! read as a shell command.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter};

use crate::commands::new_owner::SERVICE_USER;

/// Disks that are opened at boot.
pub const CRYPTTAB: &str = "/etc/crypttab";
/// File systems that are mounted at boot.
pub const FSTAB: &str = "/etc/fstab";
/// The service may write below this folder.
const DATA: &str = "/var/lib/flowstone";
/// With `nofail`, the boot does not wait for a mount, so the nodes must (systemd.mount(5)). The slice stands for all
/// instances of `flowstone@.service`, whose names are not known here. A disk that stays locked holds them up for a limited
/// time only: the prompt for its key has no limit. `flowstone-mount.service` mounts a disk that opens later. Without
/// `lazytime`, XFS hands most journal writes to a worker thread, to update the file's time.
const MOUNT_OPTIONS: &str = "noatime,lazytime,nofail,x-systemd.device-timeout=90s,x-systemd.before=flowstone.service,x-systemd.before=flowstone.slice";
/// Allocation groups of XFS have this size at most, and there are this many at least.
const GROUP_BYTES_MAX: u64 = 1 << 40;
const GROUPS_MIN: u64 = 4;
/// Smaller allocation groups slow XFS down: the limit of `mkfs.xfs -d concurrency`.
const GROUP_BYTES_MIN: u64 = 4 << 30;
/// Blocks of the encryption and of the file system.
const SECTOR_BYTES: u64 = 4096;

/// What the steps depend on.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The disk: an absolute path without symbolic links.
    pub device: String,
    /// Its size.
    pub bytes: u64,
    /// The name of the encrypted disk, as [`parse_name`] takes it.
    pub name: String,
    /// The id that the encrypted disk gets.
    pub uuid: String,
    /// Whether the TPM opens the disk at boot. Otherwise a person types the recovery key.
    pub by_tpm: bool,
    /// Whether the new file system needs SELinux labels.
    pub has_selinux: bool,
    /// CPUs of this host: one shard runs on each.
    pub cpus: u64,
}

/// One step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// What it is for.
    pub what: &'static str,
    /// What it does.
    pub action: Action,
    /// What takes it back if a later step fails.
    pub undo: Option<Action>,
}

/// A change of the host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// A program runs.
    Run(Program),
    /// A file gets one more line.
    Add(&'static str, String),
    /// A file loses a line.
    Remove(&'static str, String),
}

/// A program and its arguments. No shell reads them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Program {
    /// Its name.
    pub name: &'static str,
    /// Its arguments.
    pub words: Vec<String>,
    /// How it gets the recovery key. Other users can read the arguments of a program, so it is not there.
    pub key: Key,
}

/// How a program gets the recovery key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Key {
    /// It does not.
    Unused,
    /// As its standard input.
    Input,
    /// As the environment variable PASSWORD.
    Environment,
}

impl Program {
    /// A program that does not get the key.
    pub fn new(name: &'static str, words: &[&str]) -> Self {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        Self { name, words, key: Key::Unused }
    }
}

impl Step {
    fn run(what: &'static str, program: &'static str, words: &[&str]) -> Self {
        Self { what, action: Action::Run(Program::new(program, words)), undo: None }
    }

    fn add(what: &'static str, file: &'static str, line: String) -> Self {
        Self {
            what,
            action: Action::Add(file, line.clone()),
            undo: Some(Action::Remove(file, line)),
        }
    }

    fn with_key(mut self, by: Key) -> Self {
        if let Action::Run(program) = &mut self.action {
            program.key = by;
        }
        self
    }

    fn undone_by(mut self, program: &'static str, words: &[&str]) -> Self {
        self.undo = Some(Action::Run(Program::new(program, words)));
        self
    }
}

/// Lets systemd read crypttab and fstab again.
pub fn reload() -> Program {
    Program::new("systemctl", &["daemon-reload"])
}

/// Gives a disk a key that the TPM releases in the present state of Secure Boot.
pub fn enroll(device: &str) -> Program {
    let words = ["--tpm2-device=auto", "--tpm2-pcrs=7", device];
    Program { key: Key::Environment, ..Program::new("systemd-cryptenroll", &words) }
}

/// The folder where a disk is mounted.
pub fn folder(name: &str) -> String {
    format!("{DATA}/{name}")
}

/// The device behind which an open disk is.
pub fn opened(name: &str) -> String {
    format!("/dev/mapper/{name}")
}

/// Takes a name that is safe in crypttab, in fstab and as a folder.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if text.is_empty() || text.len() > 64 || text.starts_with('-') || !text.chars().all(is_plain) {
        return Err("expected up to 64 letters, digits, - and _".to_owned());
    }
    Ok(text.to_owned())
}

/// The steps, in order.
pub fn steps(wanted: &Wanted) -> Vec<Step> {
    let Wanted { device, bytes, name, uuid, by_tpm, has_selinux, cpus } = wanted;
    let opened = opened(name);
    let folder = folder(name);
    // A partition may end between two blocks of 4096 bytes.
    let sector = if bytes % SECTOR_BYTES == 0 { "4096" } else { "512" };
    // The recovery key is random, so a slow derivation of the key adds nothing. PBKDF2 is allowed under FIPS.
    let format = [
        &["luksFormat", "--batch-mode", "--type", "luks2", "--cipher", "aes-xts-plain64"][..],
        &["--key-size", "512", "--sector-size", sector],
        &["--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000"],
        &["--uuid", uuid, "--key-file", "-", device],
    ];
    let mut steps = vec![
        Step::run("Remove the signatures of what is on the disk", "wipefs", &["--all", device]),
        Step::run("Encrypt the disk with the recovery key", "cryptsetup", &format.concat())
            .with_key(Key::Input),
    ];
    let mut options = "luks,discard,no-read-workqueue,no-write-workqueue,nofail".to_owned();
    if *by_tpm {
        let action = Action::Run(enroll(device));
        steps.push(Step { what: "Let the TPM open the disk too", action, undo: None });
        options.push_str(",tpm2-device=auto");
    }
    let reload =
        || Step { what: "Let systemd read the change", action: Action::Run(reload()), undo: None };
    let line = format!("{name} UUID={uuid} none {options}");
    steps.extend([Step::add("Open the disk at each boot", CRYPTTAB, line), reload()]);
    if *by_tpm {
        let unit = format!("systemd-cryptsetup@{}.service", name.replace('-', "\\x2d"));
        let open =
            Step::run("Open the disk by the TPM, as a boot does", "systemctl", &["start", &unit]);
        steps.push(open.undone_by("systemctl", &["stop", &unit]));
    } else {
        let words = [
            &["open", "--type", "luks2", "--allow-discards"][..],
            &["--perf-no_read_workqueue", "--perf-no_write_workqueue", "--key-file", "-"],
            &[device, name],
        ];
        let open = Step::run("Open the disk", "cryptsetup", &words.concat()).with_key(Key::Input);
        steps.push(open.undone_by("cryptsetup", &["close", name]));
    }
    let groups = allocation_groups(*bytes, *cpus).map(|count| format!("agcount={count}"));
    let mut words = groups.iter().flat_map(|groups| ["-d", groups]).collect::<Vec<_>>();
    words.push(&opened);
    steps.extend([
        Step::run("Create the file system", "mkfs.xfs", &words),
        Step::add(
            "Mount the disk at each boot",
            FSTAB,
            format!("{opened} {folder} xfs {MOUNT_OPTIONS} 0 0"),
        ),
        reload(),
        Step::run("Create the mount point", "mkdir", &["--parents", &folder])
            .undone_by("rmdir", &[&folder]),
        Step::run("Mount the disk", "mount", &[&folder]).undone_by("umount", &[&folder]),
        Step::run(
            "Give the disk to the service",
            "chown",
            &[&format!("{SERVICE_USER}:{SERVICE_USER}"), &folder],
        ),
    ]);
    steps.extend(
        has_selinux.then(|| Step::run("Label the disk for SELinux", "restorecon", &[&folder])),
    );
    steps
}

/// The number of allocation groups with which no shard waits for another to allocate. `None` if the disk is too
/// small for that many.
fn allocation_groups(bytes: u64, cpus: u64) -> Option<u64> {
    let count = bytes.div_ceil(GROUP_BYTES_MAX).max(GROUPS_MIN).next_multiple_of(cpus.max(1));
    (bytes / count >= GROUP_BYTES_MIN).then_some(count)
}

impl Display for Action {
    /// As a shell command. `$KEY` stands for the recovery key.
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(program) => program.fmt(out),
            Self::Add(file, line) => write!(out, "echo {} >>{file}", quoted(line)),
            Self::Remove(file, line) => write!(out, "remove {} from {file}", quoted(line)),
        }
    }
}

impl Display for Program {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self.key {
            Key::Unused => {}
            Key::Input => out.write_str("printf %s \"$KEY\" | ")?,
            Key::Environment => out.write_str("PASSWORD=\"$KEY\" ")?,
        }
        out.write_str(self.name)?;
        self.words.iter().try_for_each(|word| write!(out, " {}", quoted(word)))
    }
}

/// A word as a shell takes it for itself.
fn quoted(word: &str) -> Cow<'_, str> {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("each character is allowed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted() -> Wanted {
        Wanted {
            device: "/dev/nvme1n1".to_owned(),
            bytes: 3_840_755_982_336,
            name: "disk1".to_owned(),
            uuid: "0b3c2f64-8a0e-4c39-9df4-2d1a0a1f6b55".to_owned(),
            by_tpm: true,
            has_selinux: false,
            cpus: 32,
        }
    }

    fn shown(wanted: &Wanted) -> Vec<String> {
        steps(wanted).iter().map(|step| step.action.to_string()).collect()
    }

    #[test]
    fn the_steps_are_a_shell_script() {
        let uuid = wanted().uuid;
        assert_eq!(
            shown(&wanted()),
            [
                "wipefs --all /dev/nvme1n1",
                &format!(
                    "printf %s \"$KEY\" | cryptsetup luksFormat --batch-mode --type luks2 --cipher aes-xts-plain64 \
                     --key-size 512 --sector-size 4096 --pbkdf pbkdf2 --pbkdf-force-iterations 1000 \
                     --uuid {uuid} --key-file - /dev/nvme1n1"
                ),
                "PASSWORD=\"$KEY\" systemd-cryptenroll '--tpm2-device=auto' '--tpm2-pcrs=7' /dev/nvme1n1",
                &format!(
                    "echo 'disk1 UUID={uuid} none luks,discard,no-read-workqueue,no-write-workqueue,nofail,tpm2-device=auto' >>/etc/crypttab"
                ),
                "systemctl daemon-reload",
                "systemctl start systemd-cryptsetup@disk1.service",
                "mkfs.xfs -d 'agcount=32' /dev/mapper/disk1",
                "echo '/dev/mapper/disk1 /var/lib/flowstone/disk1 xfs \
                 noatime,lazytime,nofail,x-systemd.device-timeout=90s,x-systemd.before=flowstone.service,x-systemd.before=flowstone.slice 0 0' >>/etc/fstab",
                "systemctl daemon-reload",
                "mkdir --parents /var/lib/flowstone/disk1",
                "mount /var/lib/flowstone/disk1",
                "chown flowstone:flowstone /var/lib/flowstone/disk1",
            ]
        );
    }

    #[test]
    fn without_a_tpm_the_recovery_key_opens_the_disk() {
        let shown = shown(&Wanted { by_tpm: false, ..wanted() }).join("\n");
        assert!(!shown.contains("tpm2") && !shown.contains("systemd-cryptsetup"), "{shown}");
        assert!(shown.contains("| cryptsetup open --type luks2 --allow-discards"), "{shown}");
    }

    #[test]
    fn with_selinux_the_disk_gets_its_label() {
        let shown = shown(&Wanted { has_selinux: true, ..wanted() });
        assert_eq!(shown.last().unwrap(), "restorecon /var/lib/flowstone/disk1");
    }

    #[test]
    fn names_of_devices_and_disks_stay_words() {
        let odd = Wanted { device: "/dev/a b;'$(reboot)'".to_owned(), ..wanted() };
        assert_eq!(shown(&odd)[0], r#"wipefs --all "/dev/a b;'"'$(reboot)'"'""#);
        let Action::Run(wipe) = &steps(&odd)[0].action else { panic!("it runs a program") };
        assert_eq!(wipe.words, ["--all", &*odd.device]);
        // systemd reads a hyphen in the name of a unit as a slash.
        let hyphen = shown(&Wanted { name: "fast-1".to_owned(), ..wanted() });
        assert_eq!(hyphen[5], r#"systemctl start "systemd-cryptsetup@fast\\x2d1.service""#);
        for bad in ["", "-a", "a b", "a/b", "a\n", "#a", "..", "ü", &"a".repeat(65)] {
            assert!(parse_name(bad).is_err(), "{bad:?}");
        }
        assert_eq!(parse_name("fast_disk-1").as_deref(), Ok("fast_disk-1"));
    }

    /// At least as many groups as XFS makes by itself, a multiple of the CPUs, and none below 4 GiB.
    #[test]
    fn each_shard_has_allocation_groups_of_its_own() {
        let count = |gib: u64, cpus| allocation_groups(gib << 30, cpus);
        assert_eq!(count(1000, 2), Some(4));
        assert_eq!(count(1000, 6), Some(6));
        assert_eq!(count(7000, 6), Some(12));
        assert_eq!(count(100, 64), None);
    }

    #[test]
    fn partitions_that_end_between_two_blocks_have_small_sectors() {
        let odd = Wanted { bytes: wanted().bytes + 512, ..wanted() };
        assert!(shown(&odd)[1].contains("--sector-size 512 "));
    }
}
