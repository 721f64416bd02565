//! What the kernel reports about this process, under the names that every Prometheus client uses.

use std::fs;

/// The kernel's figures of this process.
#[derive(Clone, Copy, Default, Debug)]
pub struct Process {
    /// User and system time, in seconds.
    pub cpu_seconds: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// Address space.
    pub virtual_bytes: u64,
    /// Open file descriptors.
    pub open_fds: usize,
    /// The limit of open file descriptors; 0 if there is none.
    pub max_fds: u64,
    /// Bytes read from disks. `None` if the kernel does not count them.
    pub disk_read_bytes: Option<u64>,
    /// Bytes written to disks. `None` if the kernel does not count them.
    pub disk_write_bytes: Option<u64>,
}

/// The unit of times in /proc: 100 a second on every architecture that Linux supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// Reads /proc. A value that cannot be read is 0 or `None`. Blocks for some microseconds.
pub fn look() -> Process {
    let mut process = Process::default();
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is the program's name in brackets. It may contain any character.
    let fields: Vec<&str> =
        stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|text| text.parse().ok()).unwrap_or(0.0);
    process.cpu_seconds = (ticks(11) + ticks(12)) / TICKS_PER_SECOND;
    // This file counts in KiB. Others count in pages, which can have 16 or 64 KiB on ARM.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = |name| {
        let number = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"));
        number.and_then(|text| text.trim().parse::<u64>().ok()).unwrap_or(0)
    };
    process.virtual_bytes = kib("VmSize:") << 10;
    process.resident_bytes = kib("VmRSS:") << 10;
    process.open_fds = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    process.max_fds = files
        .and_then(|limits| limits.split_whitespace().next())
        .and_then(|soft| soft.parse().ok())
        .unwrap_or(0);
    let io = fs::read_to_string("/proc/self/io").unwrap_or_default();
    let bytes = |name| io.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    process.disk_read_bytes = bytes("read_bytes:");
    process.disk_write_bytes = bytes("write_bytes:");
    process
}

#[test]
fn this_process_is_alive() {
    let process = look();
    assert!(process.resident_bytes > 0 && process.virtual_bytes > process.resident_bytes);
    assert!(process.open_fds >= 3);
    assert!(process.max_fds as usize >= process.open_fds);
    let is_counted = fs::exists("/proc/self/io").unwrap();
    assert_eq!(process.disk_read_bytes.is_some(), is_counted);
    assert_eq!(process.disk_write_bytes.is_some(), is_counted);
}
