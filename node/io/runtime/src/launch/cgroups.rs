//! The limits that control groups set on this process, in versions 1 and 2. The lowest limit of its own group and of all
//! parent groups counts.

use std::fs;
use std::path::{Path, PathBuf};

/// The directories of the groups that may limit a process.
pub(super) struct ControlGroups(Vec<PathBuf>);

impl ControlGroups {
    pub fn of_process() -> Self {
        let listed = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::of(&listed, Path::new("/sys/fs/cgroup"))
    }

    /// `listed` is a `/proc/PID/cgroup`. In version 1, each controller has a tree under its name. Version 2 names none.
    fn of(listed: &str, mount: &Path) -> Self {
        let mut directories = Vec::new();
        for line in listed.lines() {
            let mut fields = line.splitn(3, ':').skip(1);
            let (Some(controllers), Some(own)) = (fields.next(), fields.next()) else { continue };
            for controller in controllers.split(',').filter(|it| ["", "cpu", "memory"].contains(it))
            {
                let upwards = Path::new(own.trim_start_matches('/')).ancestors();
                directories.extend(upwards.map(|group| mount.join(controller).join(group)));
            }
        }
        Self(directories)
    }

    /// The memory above which the process is throttled or killed.
    pub fn memory_bytes(&self) -> Option<u64> {
        let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
        self.0.iter().flat_map(|group| numbers(group, &files)).min()
    }

    /// The CPU quota, rounded up to whole CPUs, if it is less than the time of `cpu_count` CPUs.
    pub fn cpu_quota(&self, cpu_count: usize) -> Option<usize> {
        let files = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
        let quotas = self.0.iter().filter_map(|group| match numbers(group, &files)[..] {
            [quota, period] if quota < period * cpu_count as u64 => {
                Some(quota.div_ceil(period).max(1) as usize)
            }
            _ => None,
        });
        quotas.min()
    }
}

/// The numbers in those of the files that exist. `max` and -1 mean that there is no limit, and are left out.
fn numbers(group: &Path, files: &[&str]) -> Vec<u64> {
    let texts: Vec<String> =
        files.iter().filter_map(|file| fs::read_to_string(group.join(file)).ok()).collect();
    texts
        .iter()
        .flat_map(|text| text.split_whitespace())
        .filter_map(|word| word.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_group_on_the_way_up_may_limit_memory_and_cpu() {
        let mount = std::env::temp_dir().join(format!("flowstone-cgroups-{}", std::process::id()));
        for (file, text) in [
            ("pod/memory.max", "900\n"),
            ("pod/cpu.max", "200000 100000\n"),
            ("pod/a/memory.max", "max\n"),
            ("pod/a/cpu.max", "max 100000\n"),
            ("pod/b/memory.high", "700\n"),
            ("pod/b/cpu.max", "50000 100000\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
            ("cpu/cpu.cfs_quota_us", "-1\n"),
            ("cpu/cpu.cfs_period_us", "100000\n"),
            ("cpu/c/cpu.cfs_quota_us", "250000\n"),
            ("cpu/c/cpu.cfs_period_us", "100000\n"),
        ] {
            fs::create_dir_all(mount.join(file).parent().unwrap()).unwrap();
            fs::write(mount.join(file), text).unwrap();
        }
        let limits = |listed, cpus| {
            let groups = ControlGroups::of(listed, &mount);
            (groups.memory_bytes(), groups.cpu_quota(cpus))
        };
        assert_eq!(limits("0::/\n", 64), (None, None));
        assert_eq!(limits("0::/pod/a\n", 64), (Some(900), Some(2)));
        assert_eq!(limits("0::/pod/a\n", 2), (Some(900), None), "the pod has CPUs of its own");
        assert_eq!(limits("0::/pod/b\n", 64), (Some(700), Some(1)));
        assert_eq!(
            limits("9:cpu,cpuacct:/c\n7:memory:/d\n1:name=systemd:/pod\n", 3),
            (Some(500), Some(3))
        );
        fs::remove_dir_all(&mount).unwrap();
    }
}
