//! `flowstone host check`: every check, in the order in which they are printed.

use super::settings::{SETTINGS, check_io_uring};
use super::{Finding, State, network, numa};
use flowstone_health::judge_space;
use flowstone_host::{Mount, Root, drives, is_dir_encrypted, mount};
use std::collections::BTreeSet;
use std::path::Path;

/// Locked memory that the rings of a shard take, and what the daemon needs at least.
const LOCKED_BYTES_PER_SHARD: u64 = 170 << 10;
const LOCKED_BYTES_MIN: u64 = 512 << 10;
/// Locked memory for each shard below which a restart may fail: the rings of a killed process still count.
const LOCKED_BYTES_PER_SHARD_ADVISED: u64 = 1 << 20;
/// With this capability, the kernel does not count locked memory: the bit of CAP_IPC_LOCK.
const CAP_IPC_LOCK: u64 = 1 << 14;
/// Open files below which a node turns clients away early.
const OPEN_FILES_MIN: u64 = 65_536;
/// Memory for each shard below which caches hardly help.
const MEMORY_PER_CPU_MIN: u64 = 1 << 30;

/// Looks at the host, and at the disks below the log directories.
pub fn check(root: &Root, log_dirs: &[String]) -> Vec<Finding> {
    let mut findings = vec![kernel(root), check_io_uring(root), locked_memory(root)];
    findings.extend([open_files(root), memory(root), clock_source(root)]);
    findings.push(time_service(root));
    findings.extend(SETTINGS.iter().map(|setting| setting.check(root)));
    findings.extend([
        write_cache(root, log_dirs),
        network::queues(root),
        network::interrupts(root),
        numa::check(root, log_dirs),
    ]);
    findings.extend(selinux(root));
    for dir in log_dirs {
        findings.extend([file_system(root, dir), encryption(root, dir), free_space(root, dir)]);
    }
    findings
}

/// `None` on a host without SELinux. Whether its policy allows io_uring shows only when the daemon starts.
fn selinux(root: &Root) -> Option<Finding> {
    const CHECK: &str = "SELinux";
    let advice = "If flowstoned cannot use io_uring or its files, `ausearch -m avc -c flowstoned` shows the denial.";
    Some(match root.text("/sys/fs/selinux/enforce").ok()?.trim() {
        "0" => Finding::good(CHECK, "permissive"),
        _ if daemon_runs(root) => Finding::good(CHECK, "enforcing, and flowstoned runs"),
        _ => Finding::new(CHECK, State::Unknown, "enforcing", advice),
    })
}

fn kernel(root: &Root) -> Finding {
    const CHECK: &str = "kernel";
    // "Linux version 6.1.0-26-amd64 (...)": the release, and who built it.
    let text = match root.text("/proc/version") {
        Ok(text) => text,
        Err(why) => return Finding::unknown(CHECK, why),
    };
    let release = text.split(' ').nth(2).unwrap_or(&text);
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    let mut next = || numbers.next().and_then(Result::ok).unwrap_or(0);
    let (version, _, build) = ((next(), next()), next(), next());
    if version >= (6, 1) {
        return Finding::good(CHECK, format!("Linux {release}"));
    }
    let wrong = |advice| Finding::new(CHECK, State::Wrong, format!("Linux {release}"), advice);
    if text.contains("Ubuntu") {
        return wrong(
            "With flowstone.io=uring, flowstoned cannot start: it needs the io_uring of Linux 6.1. On Ubuntu 22.04, install linux-generic-hwe-22.04, or the newest kernel for your cloud.",
        );
    }
    // Red Hat brings what we need to its 5.14 kernel, since release 9.3.
    if version < (5, 14) || version == (5, 14) && release.contains(".el9") && build < 362 {
        return wrong(
            "With flowstone.io=uring, flowstoned cannot start: it needs the io_uring of Linux 6.1 or RHEL 9.3. Install a newer kernel.",
        );
    }
    let why = format!(
        "Linux {release}: older than 6.1; flowstoned says at start if its io_uring is enough"
    );
    Finding::unknown(CHECK, why)
}

/// The limits of one process.
struct Limits {
    /// Its `/proc/PID/limits`.
    text: String,
    /// Whether it is the daemon itself; otherwise it is this shell, which may start one.
    is_daemon: bool,
    /// Whether it may lock any memory.
    locks_all: bool,
}

impl Limits {
    /// Those of the daemon if it runs, otherwise of this process. `None` if the packaged service sets them.
    fn read(root: &Root) -> Result<Option<Self>, String> {
        let daemon = processes(root).find(|(_, name)| name == "flowstoned");
        if daemon.is_none() && root.at("/usr/lib/systemd/system/flowstone.service").exists() {
            return Ok(None);
        }
        let is_daemon = daemon.is_some();
        let process = daemon.map_or("self".to_owned(), |(process, _)| process);
        let text = root.text(&format!("/proc/{process}/limits"))?;
        let status = root.text(&format!("/proc/{process}/status")).unwrap_or_default();
        let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
        let capabilities = capabilities.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
        let locks_all = capabilities.is_some_and(|set| set & CAP_IPC_LOCK != 0);
        Ok(Some(Self { text, is_daemon, locks_all }))
    }

    const fn owner(&self) -> &'static str {
        if self.is_daemon { "flowstoned" } else { "this shell" }
    }

    /// The soft and the hard limit; `None` is "unlimited".
    fn of(&self, name: &str) -> [Option<u64>; 2] {
        let line = self.text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        let mut numbers = line.split_whitespace().map(|word| word.parse().ok());
        [numbers.next().flatten(), numbers.next().flatten()]
    }
}

fn locked_memory(root: &Root) -> Finding {
    const CHECK: &str = "locked memory";
    let limits = match Limits::read(root) {
        Ok(Some(limits)) => limits,
        Ok(None) => return Finding::good(CHECK, "set by flowstone.service"),
        Err(why) => return Finding::unknown(CHECK, why),
    };
    let owner = limits.owner();
    let [Some(bytes), _] = limits.of("Max locked memory") else {
        return Finding::good(CHECK, format!("unlimited for {owner}"));
    };
    if limits.locks_all {
        return Finding::good(CHECK, format!("not limited for {owner}, which has CAP_IPC_LOCK"));
    }
    let shards = cpus(root).max(1) as u64;
    let advised = shards * LOCKED_BYTES_PER_SHARD_ADVISED;
    if bytes >= advised {
        return Finding::good(CHECK, format!("{} MiB for {owner}", bytes >> 20));
    }
    let remedy = format!(
        "Set LimitMEMLOCK=infinity in the service, or `ulimit -l {}` in the shell.",
        advised >> 10
    );
    let found = format!("{} KiB for {owner}", bytes >> 10);
    let too_little = bytes < (shards * LOCKED_BYTES_PER_SHARD).max(LOCKED_BYTES_MIN);
    if too_little && !limits.is_daemon {
        let advice = format!(
            "flowstoned gets small rings, which are slower, or no io_uring at all. {remedy}"
        );
        return Finding::new(CHECK, State::Wrong, found, &advice);
    }
    let advice =
        format!("A restart soon after a crash may fail for lack of locked memory. {remedy}");
    Finding::new(CHECK, State::Warning, found, &advice)
}

fn open_files(root: &Root) -> Finding {
    const CHECK: &str = "open files";
    let limits = match Limits::read(root) {
        Ok(Some(limits)) => limits,
        Ok(None) => return Finding::good(CHECK, "set by flowstone.service"),
        Err(why) => return Finding::unknown(CHECK, why),
    };
    let owner = limits.owner();
    // The daemon raises the soft limit to the hard one.
    match limits.of("Max open files") {
        [_, Some(files)] if files < OPEN_FILES_MIN => {
            let advice = "Each connection and each segment is an open file: set LimitNOFILE=1048576 in the service.";
            Finding::new(CHECK, State::Warning, format!("{files} for {owner}"), advice)
        }
        [_, Some(files)] => Finding::good(CHECK, format!("{files} for {owner}")),
        [_, None] => Finding::good(CHECK, format!("unlimited for {owner}")),
    }
}

fn memory(root: &Root) -> Finding {
    const CHECK: &str = "memory";
    let bytes = root.text("/proc/meminfo").map(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
        let kib = total.and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok());
        kib.map(|kib| kib << 10)
    });
    let (bytes, cpus) = match (bytes, cpus(root) as u64) {
        (Ok(Some(bytes)), cpus @ 1..) => (bytes, cpus),
        (Err(why), _) => return Finding::unknown(CHECK, why),
        _ => return Finding::unknown(CHECK, "the number of CPUs or the size of memory is missing"),
    };
    let found = format!("{} MiB for {cpus} CPUs", bytes >> 20);
    if bytes / cpus >= MEMORY_PER_CPU_MIN {
        return Finding::good(CHECK, found);
    }
    let advice = "Less than 1 GiB for each shard: consumers read from the disk early. Add memory, or set fewer flowstone.shards.";
    Finding::new(CHECK, State::Warning, found, advice)
}

fn clock_source(root: &Root) -> Finding {
    const CHECK: &str = "clock source";
    let folder = "/sys/devices/system/clocksource/clocksource0";
    match root.text(&format!("{folder}/current_clocksource")) {
        Err(why) => Finding::unknown(CHECK, why),
        Ok(name) if matches!(name.as_str(), "hpet" | "acpi_pm" | "jiffies" | "refined-jiffies") => {
            let advice = "Each clock read costs microseconds. The kernel has abandoned the fast clock source: see `dmesg | \
                 grep -i tsc`, and update the firmware.";
            Finding::new(CHECK, State::Warning, name, advice)
        }
        Ok(name) => Finding::good(CHECK, name),
    }
}

/// Programs that keep the clock right, by the names of their processes.
const TIME_SERVICES: [&str; 8] = [
    "chronyd",
    "ntpd",
    "ntp-daemon",
    "openntpd",
    "systemd-timesyn",
    "ptp4l",
    "phc2sys",
    "timemaster",
];

fn time_service(root: &Root) -> Finding {
    const CHECK: &str = "time service";
    let names: Vec<String> = processes(root).map(|(_, name)| name).collect();
    let running = TIME_SERVICES.iter().find(|service| names.iter().any(|name| name == *service));
    let synchronised = root.at("/run/systemd/timesync/synchronized").exists();
    match running {
        Some(&"systemd-timesyn") if !synchronised => {
            let advice = "Retention, timestamps and certificates go by the clock. Let this host reach a time server (UDP port 123); see `timedatectl timesync-status`.";
            let found = "systemd-timesyncd runs, and never reached a server";
            Finding::new(CHECK, State::Warning, found, advice)
        }
        Some(service) => Finding::good(CHECK, format!("{service} runs")),
        // A whole host has systemd as its first process; a container sees only a part of it.
        None if root.text("/proc/1/comm").is_ok_and(|name| name == "systemd") => {
            let advice = "Retention, timestamps and certificates go by the clock. Install chrony.";
            Finding::new(CHECK, State::Warning, "none runs", advice)
        }
        None => Finding::unknown(CHECK, "the host's processes cannot be seen from here"),
    }
}

/// Looks at the drives below the log directories. Without those, any drive may get the data.
pub fn write_cache(root: &Root, log_dirs: &[String]) -> Finding {
    const CHECK: &str = "drive cache";
    let mut names = BTreeSet::new();
    let mut unknown = None;
    if log_dirs.is_empty() {
        // Loop, RAID and mapped devices have no hardware of their own.
        let is_drive = |name: &String| root.at(&format!("/sys/block/{name}/device")).exists();
        names.extend(root.names("/sys/block").into_iter().filter(is_drive));
    }
    for dir in log_dirs {
        match drives(root, dir) {
            Ok(drives) => names.extend(drives),
            Err(why) => unknown = Some(why),
        }
    }
    let mut volatile = Vec::new();
    let mut protected = Vec::new();
    for name in names {
        match root.text(&format!("/sys/block/{name}/queue/write_cache")) {
            Ok(mode) if mode == "write back" => volatile.push(name),
            Ok(_) => protected.push(name),
            Err(why) => unknown = Some(why),
        }
    }
    if !volatile.is_empty() {
        let advice = "With log.dirs on such a drive, each acknowledgement waits until the drive has emptied its cache, \
                      often a millisecond or more. Drives with power-loss protection do not need that.";
        let found = format!("{}: volatile", volatile.join(", "));
        return Finding::new(CHECK, State::Warning, found, advice);
    }
    match unknown {
        Some(why) => Finding::unknown(CHECK, why),
        None if protected.is_empty() => Finding::unknown(CHECK, "there is no drive"),
        None => {
            Finding::good(CHECK, format!("{}: protected against power loss", protected.join(", ")))
        }
    }
}

/// Places where systemd-tmpfiles deletes old files.
const EMPTIED: [&str; 2] = ["/tmp", "/var/tmp"];

fn file_system(root: &Root, dir: &str) -> Finding {
    const CHECK: &str = "file system";
    let resolved = root.resolve(dir);
    if EMPTIED.iter().any(|place| resolved.starts_with(place)) {
        let advice = "The system deletes files there, at boot or after some days. Put log.dirs on a disk for the data.";
        return Finding::new(CHECK, State::Wrong, format!("{dir} is a temporary place"), advice);
    }
    match mount(root, dir) {
        Err(why) => Finding::unknown(CHECK, why),
        Ok(mount) if matches!(mount.kind.as_str(), "ext4" | "xfs") => {
            let found = format!("{dir}: {}", mount.kind);
            let (options, advice): (Vec<_>, Vec<_>) = costly_options(&mount).unzip();
            if options.is_empty() {
                return Finding::good(CHECK, found);
            }
            let found = format!("{found}, mounted {}", options.join(", "));
            let advice = format!(
                "{} Change the options in /etc/fstab, and mount the disk again.",
                advice.join(" ")
            );
            Finding::new(CHECK, State::Warning, found, &advice)
        }
        Ok(Mount { kind, .. }) if matches!(kind.as_str(), "tmpfs" | "ramfs") => {
            let advice = "The data is lost when this host restarts. Put log.dirs on ext4 or XFS.";
            Finding::new(CHECK, State::Wrong, format!("{dir}: {kind}"), advice)
        }
        Ok(Mount { kind, .. }) => {
            let advice = "Only ext4 and XFS are tested.";
            Finding::new(CHECK, State::Warning, format!("{dir}: {kind}"), advice)
        }
    }
}

/// Mount options that cost latency: the option, whether its presence or its absence costs, and why.
const COSTLY_OPTIONS: [(&str, bool, &str); 4] = [
    (
        "discard",
        true,
        "With discard, flushes wait while deleted segments are trimmed; enable fstrim.timer instead.",
    ),
    ("sync", true, "With sync, each write waits for the disk, also one that nobody waits for."),
    (
        "data=journal",
        true,
        "With data=journal, ext4 has no direct I/O, and writes each byte twice.",
    ),
    (
        "lazytime",
        false,
        "Without lazytime, writes wait while the file system records the times of files.",
    ),
];

/// How a file system is mounted to its cost, and why that costs.
fn costly_options(mount: &Mount) -> impl Iterator<Item = (String, &'static str)> {
    let costly =
        COSTLY_OPTIONS.into_iter().filter(|(option, is_set, _)| mount.has(option) == *is_set);
    costly.map(|(option, is_set, why)| {
        (format!("{} {option}", if is_set { "with" } else { "without" }), why)
    })
}

/// Says whether the disks below a directory are encrypted; that is for the operator to judge.
fn encryption(root: &Root, dir: &str) -> Finding {
    const CHECK: &str = "encryption";
    match is_dir_encrypted(root, dir) {
        Ok(true) => Finding::good(CHECK, format!("{dir}: encrypted")),
        Ok(false) => Finding::good(CHECK, format!("{dir}: not encrypted")),
        Err(why) => Finding::unknown(CHECK, why),
    }
}

fn free_space(root: &Root, dir: &str) -> Finding {
    const CHECK: &str = "free space";
    // A directory that is not made yet lies where its parent does.
    let existing = root.at(dir).ancestors().find(|path| path.exists()).map(Path::to_owned);
    match existing.map(|path| rustix::fs::statvfs(&path)) {
        Some(Ok(space)) => {
            judge_space(dir, space.f_blocks * space.f_frsize, space.f_bavail * space.f_frsize)
        }
        Some(Err(error)) => Finding::unknown(CHECK, format!("{dir}: {error}")),
        None => Finding::unknown(CHECK, format!("{dir} does not exist")),
    }
}

/// Whether a `flowstoned` runs on this host, as far as this user sees its processes.
pub fn daemon_runs(root: &Root) -> bool {
    processes(root).any(|(_, name)| name == "flowstoned")
}

/// Processes with their names.
pub(super) fn processes(root: &Root) -> impl Iterator<Item = (String, String)> {
    let numbers = root.names("/proc").into_iter().filter(|name| name.parse::<u32>().is_ok());
    numbers.filter_map(|number| {
        let name = root.text(&format!("/proc/{number}/comm")).ok()?;
        Some((number, name))
    })
}

/// How many CPUs are on; 0 where that cannot be read.
pub(super) fn cpus(root: &Root) -> usize {
    let Ok(list) = root.text("/sys/devices/system/cpu/online") else { return 0 };
    let count = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(last.parse::<usize>().ok()?.checked_sub(first.parse().ok()?)? + 1)
    };
    list.split(',').filter_map(count).sum()
}
