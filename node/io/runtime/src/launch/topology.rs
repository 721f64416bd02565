//! The CPU cores of this machine, in the order in which to use them.
//!
//! Reads sysfs and the affinity mask. The hwloc crates need the system's libhwloc, or CMake and a download, at
//! build time. A fresh Debian has none of these, and four small files for each core are enough.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

const SYSFS_CPUS: &str = "/sys/devices/system/cpu";

/// The cores that this process may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// Logical CPUs in the order to use them: first one of each physical core, then their siblings.
    pub cpus: Vec<usize>,
    /// The number of physical cores.
    pub core_count: usize,
}

impl Topology {
    /// Reads the CPUs that this process may use. Cpusets and containers limit them by the affinity mask.
    pub fn read() -> io::Result<Self> {
        Ok(Self::of(cpus_in(&sched_getaffinity(None)?), Path::new(SYSFS_CPUS)))
    }

    fn of(allowed: Vec<usize>, sysfs: &Path) -> Self {
        // By (package, core). A CPU that sysfs does not describe counts as a core of its own.
        let mut cores: BTreeMap<(u64, u64), Vec<usize>> = BTreeMap::new();
        for cpu in allowed {
            let told = |name| number(&sysfs.join(format!("cpu{cpu}/topology/{name}")));
            let core = match (told("physical_package_id"), told("core_id")) {
                (Some(package), Some(core)) => (package, core),
                _ => (u64::MAX, cpu as u64),
            };
            cores.entry(core).or_default().push(cpu);
        }
        let core_count = cores.len();
        let threads_max = cores.values().map(Vec::len).max().unwrap_or(0);
        let mut cpus = Vec::new();
        for thread in 0..threads_max {
            cpus.extend(cores.values().filter_map(|threads| threads.get(thread)));
        }
        Self { cpus, core_count }
    }
}

fn number(path: &PathBuf) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// The CPUs that the process may use, read before the first thread is pinned.
static ALLOWED: OnceLock<CpuSet> = OnceLock::new();

/// Stores the allowed CPUs for [`unpin`].
pub(super) fn note_allowed() -> io::Result<()> {
    let allowed = sched_getaffinity(None)?;
    ALLOWED.get_or_init(|| allowed);
    Ok(())
}

/// Lets the calling thread run on every CPU that the process may use. It inherited the core of a shard.
pub(crate) fn unpin() {
    if let Some(allowed) = ALLOWED.get() {
        // If this fails, the thread stays on that core, which only makes it slower.
        let _ = sched_setaffinity(None, allowed);
    }
}

/// The CPUs for the kernel workers of the calling thread, if that is pinned. A worker would inherit the thread's CPU, and then wait
/// for the busy shard while other CPUs are idle.
///
/// The set lacks the thread's own CPU. If the set had it, the kernel would narrow the set to the affinity that the worker inherits.
pub(crate) fn cpus_for_workers() -> Option<libc::cpu_set_t> {
    let allowed = ALLOWED.get()?;
    let own = sched_getaffinity(None).ok()?;
    let [own] = cpus_in(&own)[..] else { return None };
    let mut cpus = on_numa_node_of(own, cpus_in(allowed), Path::new(SYSFS_CPUS));
    cpus.retain(|cpu| *cpu != own);
    // SAFETY: a set without CPUs is all zeros.
    let mut set = unsafe { std::mem::zeroed() };
    for cpu in &cpus {
        // SAFETY: the call checks that the set has a place for the CPU.
        unsafe { libc::CPU_SET(*cpu, &mut set) };
    }
    (!cpus.is_empty()).then_some(set)
}

fn cpus_in(set: &CpuSet) -> Vec<usize> {
    (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

/// Those of `cpus` that share their memory with CPU `own`. A kernel without NUMA shows no node, so all do.
fn on_numa_node_of(own: usize, mut cpus: Vec<usize>, sysfs: &Path) -> Vec<usize> {
    let entries = fs::read_dir(sysfs.join(format!("cpu{own}"))).into_iter().flatten().flatten();
    let mut names = entries.map(|entry| entry.file_name());
    if let Some(node) = names.find(|name| name.as_encoded_bytes().starts_with(b"node")) {
        cpus.retain(|cpu| sysfs.join(format!("cpu{cpu}")).join(&node).exists());
    }
    cpus
}

/// Pins the calling thread.
pub(super) fn pin_to(cpu: usize) -> io::Result<()> {
    let refused = |why: String| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("cannot use CPU {cpu}: {why}"))
    };
    if cpu >= CpuSet::MAX_CPU {
        return Err(refused(format!("the highest is {}", CpuSet::MAX_CPU - 1)));
    }
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None, &set).map_err(|error| refused(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_thread_of_each_core_comes_first() {
        let sysfs = std::env::temp_dir().join(format!("flowstone-topology-{}", std::process::id()));
        // Two packages of two cores of two threads, numbered as Linux does: siblings far apart.
        for cpu in 0..8 {
            let folder = sysfs.join(format!("cpu{cpu}/topology"));
            fs::create_dir_all(&folder).unwrap();
            fs::create_dir(sysfs.join(format!("cpu{cpu}/node{}", cpu / 2 % 2))).unwrap();
            fs::write(folder.join("physical_package_id"), format!("{}\n", cpu / 2 % 2)).unwrap();
            fs::write(folder.join("core_id"), format!("{}\n", cpu % 2)).unwrap();
        }
        let of = |allowed: &[usize]| {
            let topology = Topology::of(allowed.to_vec(), &sysfs);
            (topology.cpus, topology.core_count)
        };
        assert_eq!(of(&[0, 1, 2, 3, 4, 5, 6, 7]), (vec![0, 1, 2, 3, 4, 5, 6, 7], 4));
        assert_eq!(of(&[0, 4, 1]), (vec![0, 1, 4], 2), "the affinity mask decides");
        assert_eq!(of(&[9, 10]), (vec![9, 10], 2), "sysfs knows nothing of them");
        assert_eq!(on_numa_node_of(2, (0..7).collect(), &sysfs), [2, 3, 6]);
        assert_eq!(on_numa_node_of(9, vec![9, 10], &sysfs), [9, 10]);
        fs::remove_dir_all(&sysfs).unwrap();
    }

    #[test]
    fn this_machine_has_a_core() {
        let topology = Topology::read().unwrap();
        assert!(topology.core_count >= 1);
        assert!(topology.cpus.len() >= topology.core_count);
    }
}
