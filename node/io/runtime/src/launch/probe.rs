//! Checks at start whether this machine can run Flowstone. Each failure is one line that says what to do.

use std::fs;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::CapabilitySet;

use super::cgroups::ControlGroups;
use super::topology::Topology;

/// Linux 6.1 has everything that is needed: io_uring with DEFER_TASKRUN. Some vendors add it to older kernels.
/// So the version is not checked; it only explains why a ring could not be opened.
const KERNEL_MIN: (u32, u32) = (6, 1);
/// The first version with io_uring. On a later one, ENOSYS means that it was built without io_uring, or that a
/// sandbox forbids it.
const IO_URING_SINCE: (u32, u32) = (5, 1);

/// Locked memory to ask for, for each shard. Its ring takes some 140 KiB if the kernel counts it. The rings
/// of a killed process still count for a while. The limit applies to all processes of a user together.
const MEMLOCK_BYTES_PER_SHARD: u64 = 1 << 20;

/// How long to wait for memory and threads. The kernel frees those of a killed process some time after its end,
/// and the next process may already be starting.
const PATIENCE: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// The error if the kernel could not create a thread for a ring, or for a shard.
pub const NO_THREAD: &str = "cannot create a thread: raise the limit of threads (systemd TasksMax=infinity; docker run --pids-limit -1; ulimit -u)";

const SANDBOX: &str = "io_uring is forbidden by a sandbox (seccomp): allow io_uring_setup, io_uring_enter and io_uring_register \
    (docker or podman run --security-opt seccomp=/usr/share/flowstone/seccomp.json; systemd SystemCallFilter=@aio)";

/// A broker needs at least this many open files: each connection and each segment is one.
const OPEN_FILES_MIN: u64 = 1024;

/// What the checks found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// The kernel's release, as `uname -r` says.
    pub kernel: String,
    /// The cores.
    pub topology: Topology,
    /// The limits, after the soft limit of open files was raised to the hard one.
    pub limits: Limits,
    /// Memory in bytes that this process may use: the machine's, or the limit of its control group.
    pub memory_bytes: u64,
    /// The CPU quota of its control group, rounded up to whole CPUs. `None` if it may keep all its CPUs busy.
    pub cpu_quota: Option<usize>,
}

/// Limits of the process; `None` is "unlimited".
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// RLIMIT_NOFILE: open files and sockets.
    pub open_files: Option<u64>,
    /// RLIMIT_MEMLOCK in bytes.
    pub locked_memory: Option<u64>,
}

/// Why this process cannot run here, or not with io_uring. Each is printed as one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The ring lacks a feature, and the kernel is older than Linux 6.1.
    #[error(
        "the io_uring of Linux {release} is too old: install a kernel of at least 6.1 (Debian 12 has it)"
    )]
    Kernel {
        /// As `uname -r` says.
        release: String,
    },
    /// ENOSYS, from the kernel itself.
    #[error("this kernel has no io_uring: use one built with CONFIG_IO_URING")]
    IoUringMissing,
    /// `kernel.io_uring_disabled` is 1 (disabled for unprivileged processes) or 2 (for all).
    #[error(
        "io_uring is switched off by kernel.io_uring_disabled = {setting}: `sudo flowstone host tune` allows it for \
         the group flowstone, and `sysctl -w kernel.io_uring_disabled=0` for all users"
    )]
    IoUringDisabled {
        /// The value of the setting.
        setting: u32,
    },
    /// EPERM without that setting: a sandbox forbids it.
    #[error("{SANDBOX}")]
    IoUringForbidden,
    /// ENOSYS under a seccomp filter, such as podman's. The filter hides whether the kernel has io_uring.
    #[error("{SANDBOX}. If the sandbox allows them, use a kernel built with CONFIG_IO_URING")]
    IoUringHidden,
    /// EACCES: a security module forbids it.
    #[error(
        "io_uring is denied by SELinux or AppArmor: `ausearch -m avc -c flowstoned` or `journalctl -k` shows the denial; \
         allow it in the policy"
    )]
    IoUringDenied,
    /// EINVAL: the kernel does not know the flags, whatever its version.
    #[error(
        "this kernel's io_uring lacks SINGLE_ISSUER or DEFER_TASKRUN (Linux 6.1): use a kernel of at least 6.1"
    )]
    IoUringTooOld,
    /// RLIMIT_MEMLOCK.
    #[error(
        "the limit of locked memory, {} KiB for all processes of this user together, is too low: raise it to {need_mib} MiB \
         (systemd LimitMEMLOCK={need_mib}M; ulimit -l {}; docker run --ulimit memlock={})",
        limit >> 10, need_mib << 10, need_mib << 20
    )]
    LockedMemory {
        /// The soft limit in bytes.
        limit: u64,
        /// What it should be.
        need_mib: u64,
    },
    /// ENOMEM, although no limit of locked memory applies to this process.
    #[error("not enough memory for an io_uring: free some memory")]
    NoMemory,
    /// ECANCELED or EAGAIN.
    #[error("{NO_THREAD}")]
    NoThread,
    /// RLIMIT_NOFILE.
    #[error(
        "only {count} files may be open at once, at least {OPEN_FILES_MIN} are needed: raise it \
         (ulimit -n 100000; systemd LimitNOFILE=100000; docker run --ulimit nofile=100000)"
    )]
    OpenFiles {
        /// The hard limit.
        count: u64,
    },
    /// Any other error.
    #[error("{what}: {error}")]
    Other {
        /// What was tried.
        what: &'static str,
        /// The error.
        error: io::Error,
    },
}

/// Checks whether shards can run here. Raises the soft limit of open files to the hard one, and grows the table of descriptors.
///
/// Call it before the process starts a thread. With a second thread, the kernel needs tens of milliseconds to grow the table.
pub fn probe() -> Result<Host, ProbeError> {
    let topology = Topology::read()
        .map_err(|error| ProbeError::Other { what: "reading the CPU affinity", error })?;
    let shards = topology.cpus.len();
    let locked_memory = getrlimit(Resource::Memlock).current;
    let limits = Limits { open_files: raise_open_files()?, locked_memory };
    grow_descriptor_table(limits.open_files);
    let groups = ControlGroups::of_process();
    let memory_bytes = memory_bytes(&groups);
    let cpu_quota = groups.cpu_quota(shards);
    Ok(Host { kernel: release(), topology, limits, memory_bytes, cpu_quota })
}

/// Repeats `attempt` while memory or threads are lacking, up to `PATIENCE`.
pub fn patiently<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let until = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::ENOMEM | libc::ECANCELED))
                    && Instant::now() < until =>
            {
                sleep(AGAIN_AFTER);
            }
            outcome => return outcome,
        }
    }
}

fn release() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// `6.1.0-26-amd64` is (6, 1).
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Explains why the ring of a shard could not be created. `shards` is their number.
pub fn explain(error: io::Error, shards: usize) -> ProbeError {
    let disabled = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    let disabled = if is_enter_forbidden() { 0 } else { disabled.trim().parse().unwrap_or(0) };
    match explain_on(error, disabled, locked_memory_max(), shards, release()) {
        ProbeError::IoUringMissing if has_seccomp_filter() => ProbeError::IoUringHidden,
        explained => explained,
    }
}

/// `kernel.io_uring_disabled` refuses only new rings. If this call is refused too, a sandbox is the cause.
fn is_enter_forbidden() -> bool {
    // SAFETY: there is no such descriptor, and no pointer is passed.
    unsafe { libc::syscall(libc::SYS_io_uring_enter, -1, 0, 0, 0, 0_usize, 0_usize) };
    io::Error::last_os_error().raw_os_error() == Some(libc::EPERM)
}

fn has_seccomp_filter() -> bool {
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"]))
}

fn explain_on(
    error: io::Error,
    io_uring_disabled: u32,
    memlock_limit: Option<u64>,
    shards: usize,
    release: String,
) -> ProbeError {
    let is_before = |other| version(&release).is_some_and(|version| version < other);
    match (error.raw_os_error(), memlock_limit) {
        (Some(libc::ENOSYS), _) if is_before(IO_URING_SINCE) => ProbeError::Kernel { release },
        (Some(libc::EINVAL), _) if is_before(KERNEL_MIN) => ProbeError::Kernel { release },
        (Some(libc::ENOSYS), _) => ProbeError::IoUringMissing,
        (Some(libc::EPERM), _) if io_uring_disabled > 0 => {
            ProbeError::IoUringDisabled { setting: io_uring_disabled }
        }
        (Some(libc::EPERM), _) => ProbeError::IoUringForbidden,
        (Some(libc::EACCES), _) => ProbeError::IoUringDenied,
        (Some(libc::EINVAL), _) => ProbeError::IoUringTooOld,
        (Some(libc::ENOMEM), Some(limit)) => too_little_locked(limit, shards),
        (Some(libc::ENOMEM), None) => ProbeError::NoMemory,
        (Some(libc::ECANCELED | libc::EAGAIN), _) => ProbeError::NoThread,
        _ => ProbeError::Other { what: "setting up an io_uring", error },
    }
}

/// Asks for more than the current limit, because other processes of the user may hold part of it.
pub fn too_little_locked(limit: u64, shards: usize) -> ProbeError {
    let need = (shards as u64 * MEMLOCK_BYTES_PER_SHARD).max(2 * limit);
    ProbeError::LockedMemory { limit, need_mib: need.div_ceil(1 << 20) }
}

/// The limit of locked memory, if one applies to this process.
pub fn locked_memory_max() -> Option<u64> {
    getrlimit(Resource::Memlock).current.filter(|_| !may_lock_any_memory())
}

/// With CAP_IPC_LOCK, the kernel does not count locked memory.
fn may_lock_any_memory() -> bool {
    rustix::thread::capabilities(None)
        .is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
}

fn raise_open_files() -> Result<Option<u64>, ProbeError> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if let Some(count) = maximum.filter(|count| *count < OPEN_FILES_MIN) {
        return Err(ProbeError::OpenFiles { count });
    }
    if current == maximum {
        return Ok(current);
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(|error| {
        ProbeError::Other { what: "raising the limit of open files", error: error.into() }
    })?;
    Ok(maximum)
}

/// The kernel doubles the table of descriptors when it is full, and the thread that fills it then sleeps for milliseconds. The
/// table never shrinks, so one high descriptor settles that before the shards run.
fn grow_descriptor_table(open_files: Option<u64>) {
    /// A table of this size takes 2 MiB of the kernel's memory.
    const DESCRIPTORS_MAX: u64 = 1 << 18;
    let limit = open_files.unwrap_or(u64::MAX).min(DESCRIPTORS_MAX);
    // If this fails, the table grows on demand.
    if let Ok((any, _)) = io::pipe() {
        let _ = rustix::io::fcntl_dupfd_cloexec(any, limit as i32 - 1);
    }
}

/// The machine's memory, or the limit of a control group if that is lower.
fn memory_bytes(groups: &ControlGroups) -> u64 {
    let info = rustix::system::sysinfo();
    let machine = info.totalram * u64::from(info.mem_unit);
    groups.memory_bytes().map_or(machine, |limit| limit.min(machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_will_do() {
        let host = probe().unwrap();
        assert!(host.memory_bytes > 64 << 20);
        assert_eq!(getrlimit(Resource::Nofile).current, host.limits.open_files);
    }

    /// Rings of a process that was killed count against the limit of locked memory for a while.
    #[test]
    fn memory_and_threads_are_waited_for_and_nothing_else() {
        let attempts = |errors: &[i32]| {
            let mut made = 0;
            let outcome = patiently(|| {
                made += 1;
                errors.get(made - 1).map_or(Ok(()), |code| Err(io::Error::from_raw_os_error(*code)))
            });
            (made, outcome.map_err(|error| error.raw_os_error().unwrap()))
        };
        assert_eq!(attempts(&[libc::ENOMEM, libc::ENOMEM]), (3, Ok(())));
        assert_eq!(attempts(&[libc::ECANCELED]), (2, Ok(())));
        assert_eq!(attempts(&[libc::ENOMEM, libc::EPERM]), (2, Err(libc::EPERM)));
    }

    #[test]
    fn versions_are_read_from_releases() {
        for (release, want) in
            [("6.1.0-26-amd64", (6, 1)), ("5.15.0", (5, 15)), ("6.18.44-fc-v669", (6, 18))]
        {
            assert_eq!(version(release), Some(want));
        }
        assert_eq!(version("unknown"), None);
    }

    #[test]
    fn each_error_is_one_line_with_its_remedy() {
        let of = |code, disabled, limit, release: &str| {
            let error = io::Error::from_raw_os_error(code);
            explain_on(error, disabled, limit, 16, release.to_owned())
        };
        let new = "6.1.0-26-amd64";
        let rhel = "5.14.0-570.el9.x86_64";
        check(&of(libc::ENOSYS, 0, None, new), "CONFIG_IO_URING");
        check(&of(libc::EPERM, 2, None, new), "io_uring_disabled = 2: `sudo flowstone host tune`");
        check(&of(libc::EPERM, 0, None, new), "seccomp");
        check(&of(libc::EPERM, 0, None, new), "SystemCallFilter=@aio");
        check(&of(libc::EINVAL, 0, None, new), "at least 6.1");
        check(&of(libc::EINVAL, 0, None, "5.10.0"), "Linux 5.10.0 is too old");
        check(&of(libc::ENOSYS, 0, None, "4.18.0-553.el8_10.x86_64"), "Linux 4.18.0-553");
        check(&of(libc::ENOSYS, 0, None, rhel), "CONFIG_IO_URING");
        check(&of(libc::EPERM, 1, None, rhel), "io_uring_disabled = 1: ");
        check(&of(libc::EACCES, 1, None, rhel), "SELinux");
        check(&of(libc::ENOMEM, 0, None, new), "free some");
        check(&of(libc::ENOMEM, 0, Some(8 << 20), new), "8192 KiB for all processes of this user");
        check(&of(libc::ENOMEM, 0, Some(8 << 20), new), "LimitMEMLOCK=16M; ulimit -l 16384;");
        check(&of(libc::ENOMEM, 0, Some(64 << 20), new), "LimitMEMLOCK=128M");
        check(&of(libc::ECANCELED, 0, None, new), "TasksMax");
        check(&of(libc::EMFILE, 0, None, new), "setting up an io_uring: Too many open files");
        check(&ProbeError::OpenFiles { count: 256 }, "LimitNOFILE");
    }

    fn check(error: &ProbeError, want: &str) {
        let line = error.to_string();
        assert!(line.contains(want), "{line}");
        assert!(!line.contains('\n') && !line.contains("  "), "{line}");
    }
}
