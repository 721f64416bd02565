//! Hosts that are made of files: a healthy one, and wrong ones that differ from it in one thing each.

use super::*;
use flowstone_health::judge_space;
use std::fs;
use std::os::unix::fs::symlink;

const LIMITS: &str = "Limit  Soft Limit  Hard Limit  Units\n\
    Max open files            1024                 524288               files\n\
    Max locked memory         8388608              8388608              bytes\n";

/// Two NVMe drives, eight CPUs, Debian 12; the data is on an encrypted RAID of both drives.
const HEALTHY: &[(&str, &str)] = &[
    ("/etc/group", "root:x:0:\nflowstone:x:995:\n"),
    ("/proc/1/comm", "systemd\n"),
    ("/proc/77/comm", "chronyd\n"),
    ("/proc/irq/40/effective_affinity_list", "0\n"),
    ("/proc/irq/41/effective_affinity_list", "1\n"),
    ("/proc/meminfo", "MemTotal:       65536000 kB\n"),
    ("/proc/self/limits", LIMITS),
    ("/proc/self/mountinfo", MOUNTS),
    ("/proc/swaps", "Filename  Type  Size  Used  Priority\n"),
    ("/proc/sys/kernel/io_uring_disabled", "0\n"),
    ("/proc/sys/kernel/io_uring_group", "-1\n"),
    ("/proc/sys/kernel/osrelease", "6.1.0-26-amd64\n"),
    ("/proc/sys/net/core/somaxconn", "4096\n"),
    ("/proc/sys/vm/swappiness", "60\n"),
    ("/proc/sys/vm/zone_reclaim_mode", "0\n"),
    ("/proc/version", "Linux version 6.1.0-26-amd64 (debian-kernel@lists.debian.org) (gcc-12)\n"),
    ("/sys/block/nvme0n1/queue/scheduler", "[none] mq-deadline kyber\n"),
    ("/sys/block/nvme0n1/queue/write_cache", "write through\n"),
    ("/sys/block/nvme1n1/queue/scheduler", "[none] mq-deadline kyber\n"),
    ("/sys/block/nvme1n1/queue/write_cache", "write through\n"),
    ("/sys/class/net/eth0/device/local_cpulist", "0-3\n"),
    ("/sys/class/net/eth0/device/msi_irqs/40", "msix\n"),
    ("/sys/class/net/eth0/device/msi_irqs/41", "msix\n"),
    ("/sys/class/net/eth0/operstate", "up\n"),
    ("/sys/class/net/eth0/queues/rx-0/rps_cpus", "00\n"),
    ("/sys/class/net/eth0/queues/rx-1/rps_cpus", "00\n"),
    ("/sys/dev/block/253:0/dm/uuid", "LVM-1\n"),
    ("/sys/dev/block/253:0/slaves/dm-1/dm/uuid", "CRYPT-LUKS2-1-disk1\n"),
    ("/sys/dev/block/253:0/slaves/dm-1/slaves/nvme0n1/size", "1\n"),
    ("/sys/dev/block/253:0/slaves/dm-2/dm/uuid", "CRYPT-LUKS2-2-disk2\n"),
    ("/sys/dev/block/253:0/slaves/dm-2/slaves/nvme1n1/size", "1\n"),
    ("/sys/devices/system/clocksource/clocksource0/current_clocksource", "tsc\n"),
    ("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "performance\n"),
    ("/sys/devices/system/cpu/cpu1/cpufreq/scaling_governor", "performance\n"),
    ("/sys/devices/system/cpu/online", "0-3,8-11\n"),
    ("/sys/kernel/mm/transparent_hugepage/defrag", "always defer [madvise] never\n"),
];
/// Its kernels for clouds have no "-generic" in their names.
const UBUNTU: &str = "Linux version 5.15.0-1051-aws (buildd@lcy02-amd64-051) \
    (gcc (Ubuntu 11.4.0-1ubuntu1~22.04) 11.4.0) #56-Ubuntu SMP Thu Nov 30 2023";
const MOUNTS: &str = "28 1 8:1 / / rw - ext4 /dev/sda1 rw,lazytime\n\
    40 28 253:0 / /data rw,noatime shared:1 - xfs /dev/mapper/data rw,lazytime\n";

/// A host of its own for each test, removed at the end.
struct Host(Root);

impl Host {
    /// The healthy host with some files changed.
    fn new(name: &str, changes: &[(&str, &str)]) -> Self {
        let host = Self::empty(name);
        for (path, text) in HEALTHY.iter().chain(changes) {
            host.write(path, text);
        }
        host
    }

    fn empty(name: &str) -> Self {
        let dir =
            std::env::temp_dir().join(format!("flowstone-host-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        Self(Root(dir))
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// What is not as it should be.
    fn problems(&self) -> Vec<(&'static str, State)> {
        let findings = check(&self.0, &["/data/disk1".to_owned()]);
        // How full the disk of this test is does not matter here.
        let findings = findings.into_iter().filter(|finding| finding.check != "free space");
        findings
            .filter(|finding| finding.state != State::Good)
            .map(|finding| (finding.check, finding.state))
            .collect()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0.0);
    }
}

#[test]
fn a_healthy_host_has_no_problems() {
    assert_eq!(Host::new("healthy", &[]).problems(), []);
}

#[test]
fn drives_and_cards_on_the_far_node_are_named() {
    let host = Host::new(
        "numa",
        &[
            ("/sys/devices/system/node/node0/cpulist", "0-3\n"),
            ("/sys/devices/system/node/node1/cpulist", "8-11\n"),
            ("/sys/devices/pci0/numa_node", "0\n"),
            ("/sys/devices/pci0/nvme/nvme0/model", "a drive\n"),
            ("/sys/block/nvme1n1/device/numa_node", "-1\n"),
            ("/sys/class/net/eth0/device/numa_node", "0\n"),
        ],
    );
    symlink(host.0.at("/sys/devices/pci0/nvme/nvme0"), host.0.at("/sys/block/nvme0n1/device"))
        .unwrap();
    let found = || {
        let finding = numa::check(&host.0, &["/data/disk1".to_owned()]);
        (finding.state, finding.found)
    };
    let far = "eth0 on node 0, nvme0n1 on node 0; the shards on node 1 are far from all of them";
    assert_eq!(found(), (State::Warning, far.to_owned()));
    host.write("/proc/9/comm", "flowstoned\n");
    host.write("/proc/9/task/9/status", "Name:\tflowstoned\nCpus_allowed_list:\t0-3,8-11\n");
    host.write("/proc/9/task/10/status", "Name:\tshard-0\nCpus_allowed_list:\t2\n");
    assert_eq!(found().0, State::Good);
    host.write("/sys/class/net/eth0/device/numa_node", "1\n");
    let far = "eth0 on node 1, nvme0n1 on node 0; no shard runs on node 1";
    assert_eq!(found(), (State::Warning, far.to_owned()));
}

#[test]
fn the_interrupts_of_a_virtio_card_are_those_of_its_pci_device() {
    let host = Host::new(
        "virtio",
        &[
            ("/proc/irq/50/smp_affinity_list", "2\n"),
            ("/proc/irq/51/effective_affinity_list", "\n"),
            ("/proc/irq/51/smp_affinity_list", "0-3,8-11\n"),
            ("/sys/devices/pci0/local_cpulist", "0-3,8-11\n"),
            ("/sys/devices/pci0/msi_irqs/50", "msix\n"),
            ("/sys/devices/pci0/msi_irqs/51", "msix\n"),
            ("/sys/devices/pci0/virtio2/vendor", "0x1af4\n"),
        ],
    );
    let device = host.0.at("/sys/class/net/eth0/device");
    fs::remove_dir_all(&device).unwrap();
    symlink(host.0.at("/sys/devices/pci0/virtio2"), device).unwrap();
    let Finding { state, found, .. } = network::interrupts(&host.0);
    assert_eq!((state, &*found), (State::Warning, "eth0: on CPU 2"));
    host.write("/sys/class/net/eth0/queues/rx-0/rps_cpus", "0f\n");
    assert_eq!(host.problems(), []);
}

#[test]
fn each_wrong_host_is_found_and_named() {
    use State::{Unknown, Warning, Wrong};
    let queue = "/sys/class/net/eth0/queues/rx-1";
    let wrong: &[(&str, State, &str, &str)] = &[
        ("kernel", Wrong, "/proc/version", UBUNTU),
        (
            "kernel",
            Wrong,
            "/proc/version",
            "Linux version 5.14.0-284.11.1.el9_2.x86_64 (mockbuild)",
        ),
        ("kernel", Wrong, "/proc/version", "Linux version 4.18.0-553.el8_10.x86_64 (mockbuild)"),
        ("kernel", Unknown, "/proc/version", "Linux version 5.15.148 (builder@host)"),
        ("io_uring", Wrong, "/proc/sys/kernel/io_uring_disabled", "2"),
        ("io_uring", Wrong, "/proc/sys/kernel/io_uring_disabled", "1"),
        ("locked memory", Wrong, "/proc/self/limits", "Max locked memory  65536  65536  bytes"),
        (
            "locked memory",
            Warning,
            "/proc/self/limits",
            "Max locked memory  4194304  4194304  bytes",
        ),
        ("open files", Warning, "/proc/self/limits", "Max open files  1024  4096  files"),
        ("memory", Warning, "/proc/meminfo", "MemTotal:  4000000 kB"),
        ("swap", Warning, "/proc/swaps", "Filename Type\n/dev/sda2 partition 999 0 -2"),
        (
            "clock source",
            Warning,
            "/sys/devices/system/clocksource/clocksource0/current_clocksource",
            "hpet",
        ),
        ("time service", Warning, "/proc/77/comm", "cron"),
        ("time service", Warning, "/proc/77/comm", "systemd-timesyn"),
        (
            "disk scheduler",
            Warning,
            "/sys/block/nvme1n1/queue/scheduler",
            "none [mq-deadline] kyber",
        ),
        (
            "CPU governor",
            Warning,
            "/sys/devices/system/cpu/cpu1/cpufreq/scaling_governor",
            "powersave",
        ),
        (
            "huge pages",
            Warning,
            "/sys/kernel/mm/transparent_hugepage/defrag",
            "[always] defer madvise never",
        ),
        ("zone reclaim", Warning, "/proc/sys/vm/zone_reclaim_mode", "1"),
        ("connection backlog", Warning, "/proc/sys/net/core/somaxconn", "128"),
        ("drive cache", Warning, "/sys/block/nvme1n1/queue/write_cache", "write back"),
        ("network queues", Warning, queue, ""),
        ("network interrupts", Warning, "/proc/irq/41/effective_affinity_list", "0"),
        ("network interrupts", Warning, "/sys/class/net/eth0/device/local_cpulist", "8-11"),
        ("file system", Warning, "/proc/self/mountinfo", "40 28 253:0 / / rw - btrfs /dev/sda1 rw"),
        ("file system", Wrong, "/proc/self/mountinfo", "40 28 253:0 / / rw - tmpfs none rw"),
    ];
    for (index, (name, state, path, text)) in wrong.iter().enumerate() {
        let host = Host::new(&format!("wrong-{index}"), &[]);
        if text.is_empty() {
            fs::remove_dir_all(host.0.at(path)).unwrap();
        } else {
            host.write(path, text);
        }
        assert_eq!(host.problems(), [(*name, *state)], "{path}: {text}");
    }
}

/// A container, or a user who may not read: nothing is known, so nothing is wrong.
#[test]
fn what_cannot_be_read_is_unknown() {
    let host = Host::empty("nothing");
    let problems = host.problems();
    assert!(problems.len() > 15);
    assert!(problems.iter().all(|(_, state)| *state == State::Unknown), "{problems:?}");
    assert_eq!(plan(&host.0), []);
}

/// Debian 13 offers ntpd-rs, whose process is `ntp-daemon`.
#[test]
fn each_program_that_keeps_the_clock_right_is_known() {
    for service in ["chronyd", "ntpd", "ntp-daemon", "openntpd"] {
        assert_eq!(Host::new(service, &[("/proc/77/comm", service)]).problems(), []);
    }
}

#[test]
fn the_limits_that_count_are_those_of_the_daemon() {
    let low = "Max locked memory  65536  65536  bytes\nMax open files  1024  4096  files";
    let running = Host::new("running", &[("/proc/self/limits", low)]);
    running.write("/proc/99/comm", "flowstoned\n");
    running.write("/proc/99/limits", LIMITS);
    assert_eq!(running.problems(), []);
    // It runs, so it has what it needs; a restart may not.
    running.write("/proc/99/limits", "Max locked memory  65536  65536  bytes");
    assert_eq!(running.problems(), [("locked memory", State::Warning)]);
    // With CAP_IPC_LOCK, nothing is counted.
    running.write("/proc/99/status", "Name:\tflowstoned\nCapEff:\t0000000000004000\n");
    assert_eq!(running.problems(), []);
    let packaged = Host::new("packaged", &[("/proc/self/limits", low)]);
    packaged.write("/usr/lib/systemd/system/flowstone.service", "");
    assert_eq!(packaged.problems(), []);
}

#[test]
fn an_encrypted_disk_is_encrypted_on_every_way_down() {
    let found = |host: &Host| {
        let findings = check(&host.0, &["/data/disk1".to_owned()]);
        findings.into_iter().find(|finding| finding.check == "encryption").unwrap().found
    };
    let host = Host::new("encrypted", &[]);
    assert_eq!(found(&host), "/data/disk1: encrypted");
    // One of two disks is a plain one.
    host.write("/sys/dev/block/253:0/slaves/dm-2/dm/uuid", "LVM-2\n");
    assert_eq!(found(&host), "/data/disk1: not encrypted");
    // dm-verity is no encryption, whatever is below it.
    host.write("/sys/dev/block/253:0/slaves/dm-2/dm/uuid", "CRYPT-VERITY-2-disk2\n");
    assert_eq!(found(&host), "/data/disk1: not encrypted");
}

#[test]
fn the_drive_cache_that_counts_is_that_below_the_data() {
    let sda = [
        ("/sys/block/sda/device/model", "disk"),
        ("/sys/block/sda/queue/write_cache", "write back"),
        ("/sys/block/sda/sda1/partition", "1"),
    ];
    let host = Host::new("cache", &sda);
    symlink("../../block/sda/sda1", host.0.at("/sys/dev/block/8:1")).unwrap();
    let found = |dirs: &[&str]| {
        let dirs: Vec<String> = dirs.iter().map(ToString::to_string).collect();
        check(&host.0, &dirs).into_iter().find(|it| it.check == "drive cache").unwrap().found
    };
    assert_eq!(found(&["/data/disk1", "/var/lib/flowstone"]), "sda: volatile");
    assert_eq!(found(&["/data/disk1"]), "nvme0n1, nvme1n1: protected against power loss");
    assert_eq!(found(&[]), "sda: volatile");
}

/// `log.dirs` may be a symbolic link to another disk.
#[test]
fn the_disk_is_that_behind_a_link() {
    let host = Host::new("link", &[("/data/disk1/kept", ""), ("/home/kept", "")]);
    symlink("../data/disk1", host.0.at("/home/kafka")).unwrap();
    let findings = check(&host.0, &["/home/kafka/logs".to_owned()]);
    let found = |check| findings.iter().find(|finding| finding.check == check).unwrap();
    assert_eq!(found("file system").found, "/home/kafka/logs: xfs");
    assert_eq!(found("encryption").found, "/home/kafka/logs: encrypted");
}

#[test]
fn mount_options_that_cost_latency_are_named() {
    let host = Host::new("options", &[]);
    let found = |options: &str| {
        host.write(
            "/proc/self/mountinfo",
            &format!("40 28 253:0 / / rw - ext4 /dev/sda1 {options}"),
        );
        let findings = check(&host.0, &["/data".to_owned()]);
        let finding = findings.into_iter().find(|it| it.check == "file system").unwrap();
        (finding.state, finding.found)
    };
    assert_eq!(found("rw,lazytime,nodiscard"), (State::Good, "/data: ext4".to_owned()));
    for (options, named) in [
        ("rw,discard", "with discard, without lazytime"),
        ("rw,sync,lazytime,data=journal", "with sync, with data=journal"),
    ] {
        assert_eq!(found(options), (State::Warning, format!("/data: ext4, mounted {named}")));
    }
}

/// Kafka's own example file has its logs below /tmp.
#[test]
fn places_that_the_system_empties_are_wrong() {
    let host = Host::new("tmp", &[("/var/tmp/kept", "")]);
    symlink("var/tmp", host.0.at("/logs")).unwrap();
    let state = |dir: &str| {
        let findings = check(&host.0, &[dir.to_owned()]);
        findings.iter().find(|finding| finding.check == "file system").unwrap().state
    };
    assert_eq!(state("/tmp/kraft-combined-logs"), State::Wrong);
    assert_eq!(state("/logs/kafka"), State::Wrong);
    assert_eq!(state("/tmpfiles"), State::Good);
}

#[test]
fn a_disk_is_full_before_its_last_byte() {
    let state = |free| judge_space("/data", 1000, free).state;
    assert_eq!([state(250), state(249), state(49)], [State::Good, State::Warning, State::Wrong]);
}

const SWAPPINESS: &str = "/proc/sys/vm/swappiness";
const SWAP: (&str, &str) = ("/proc/swaps", "Filename  Type\n/dev/sda2  partition\n");
const GOVERNOR: &str = "/sys/devices/system/cpu/cpu1/cpufreq/scaling_governor";

#[test]
fn tuning_shows_each_change_and_can_be_undone() {
    let host = Host::new("tuned", &[SWAP, (GOVERNOR, "powersave")]);
    let changes = plan(&host.0);
    let change = |path: &str, before: &str, after: &str| Change {
        path: path.to_owned(),
        before: before.to_owned(),
        after: after.to_owned(),
    };
    let governor = change(GOVERNOR, "powersave", "performance");
    let swappiness = change(SWAPPINESS, "60", "1");
    assert_eq!(changes, [governor, swappiness]);
    assert!(tune(&host.0, &changes).unwrap().is_empty());
    assert_eq!((host.problems(), plan(&host.0)), (vec![], vec![]));

    // Set again after somebody changed it: undone is what was there at first.
    host.write(SWAPPINESS, "30");
    tune(&host.0, &plan(&host.0)).unwrap();
    // What somebody else set since is theirs.
    host.write(GOVERNOR, "schedutil");
    let (undone, failed) = undo(&host.0).unwrap();
    assert_eq!((undone, failed.len()), (vec![change(SWAPPINESS, "1", "60")], 0));
    assert_eq!(host.0.text(SWAPPINESS).unwrap(), "60");
    assert_eq!(host.0.text(GOVERNOR).unwrap(), "schedutil");
    assert_eq!(undo(&host.0).unwrap().0, []);
}

#[test]
fn a_right_value_of_the_operator_is_kept_and_not_undone() {
    let host = Host::new("tuned-by-hand", &[SWAP]);
    tune(&host.0, &plan(&host.0)).unwrap();
    host.write(SWAPPINESS, "5");
    tune(&host.0, &to_keep(&host.0).unwrap()).unwrap();
    undo(&host.0).unwrap();
    assert_eq!(host.0.text(SWAPPINESS).unwrap(), "5");
}

/// Red Hat's first kernels with the switch know no group.
#[test]
fn without_a_group_io_uring_is_allowed_for_all() {
    let disabled = "/proc/sys/kernel/io_uring_disabled";
    let host = Host::new("io_uring-no-group", &[(disabled, "2")]);
    fs::remove_file(host.0.at("/proc/sys/kernel/io_uring_group")).unwrap();
    tune(&host.0, &plan(&host.0)).unwrap();
    assert_eq!(host.0.text(disabled).unwrap(), "0");
    assert_eq!((host.problems(), plan(&host.0)), (vec![], vec![]));
}

/// Others stay without io_uring where the administrator wanted that.
#[test]
fn io_uring_is_allowed_for_the_services_group_only() {
    let disabled = "/proc/sys/kernel/io_uring_disabled";
    let host = Host::new("io_uring", &[(disabled, "2")]);
    tune(&host.0, &plan(&host.0)).unwrap();
    assert_eq!(host.0.text(disabled).unwrap(), "1");
    assert_eq!(host.0.text("/proc/sys/kernel/io_uring_group").unwrap(), "995");
    assert_eq!(host.problems(), []);
    undo(&host.0).unwrap();
    assert_eq!(host.0.text(disabled).unwrap(), "2");
}

/// Another program that uses io_uring would stop working.
#[test]
fn the_io_uring_group_of_another_program_stays() {
    const GROUPS: &str = "/etc/group";
    let disabled = "/proc/sys/kernel/io_uring_disabled";
    let group = "/proc/sys/kernel/io_uring_group";
    let host = Host::new("io_uring-other", &[(disabled, "1"), (group, "70")]);
    host.write(GROUPS, "postgres:x:70:\nflowstone:x:995:\n");
    assert_eq!((host.problems(), plan(&host.0)), (vec![("io_uring", State::Wrong)], vec![]));
    assert!(check(&host.0, &[])[1].advice.contains("`sudo usermod -aG postgres flowstone`."));
    host.write(GROUPS, "postgres:x:70:alice,flowstone\nflowstone:x:995:\n");
    assert_eq!(host.problems(), []);
    // Without the package, the daemon runs as any user.
    host.write(GROUPS, "kafka:x:70:\n");
    assert_eq!((host.problems(), plan(&host.0)), (vec![("io_uring", State::Unknown)], vec![]));
}

#[test]
fn a_change_that_the_kernel_refuses_is_told() {
    let host = Host::new("refused", &[SWAP]);
    let changes = plan(&host.0);
    fs::remove_file(host.0.at(SWAPPINESS)).unwrap();
    let failed = tune(&host.0, &changes).unwrap();
    assert_eq!(failed.len(), 1);
    assert_eq!(failed[0].0.path, SWAPPINESS);
    // systemd does not try it again at each boot.
    assert!(!host.0.at(tune::SYSCTL_FILE).exists());
}

/// "Survives a reboot": what systemd does at boot with the files that `tune` writes.
#[test]
fn systemd_sets_it_again_at_boot() {
    let host = Host::new("boot", &[SWAP, (GOVERNOR, "powersave")]);
    tune(&host.0, &plan(&host.0)).unwrap();
    // The format of sysctl.d(5). SELinux keeps systemd-tmpfiles from /proc/sys.
    let sysctl = fs::read_to_string(host.0.at(tune::SYSCTL_FILE)).unwrap();
    assert!(sysctl.ends_with(".\n# before: 60\nvm.swappiness = 1\n"), "{sysctl}");
    // A kernel's file takes a value whole; this one has to be empty for that.
    host.write(GOVERNOR, "");
    // systemd-tmpfiles wants to know whose files it looks at.
    symlink("/etc/passwd", host.0.at("/etc/passwd")).unwrap();
    let root = format!("--root={}", host.0.0.display());
    let file = host.0.at(tune::TMPFILES_FILE);
    let ran =
        std::process::Command::new("systemd-tmpfiles").args(["--create", &root]).arg(file).output();
    match ran {
        Ok(ran) => {
            assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
            assert_eq!(host.0.text(GOVERNOR).unwrap(), "performance");
            assert_eq!(host.0.text(SWAPPINESS).unwrap(), "1");
        }
        Err(_) => {
            println!(
                "SKIPPED: systemd_sets_it_again_at_boot: this machine has no systemd-tmpfiles"
            );
        }
    }
}

#[test]
fn selinux_is_named_where_it_enforces() {
    let host = Host::new("selinux", &[("/sys/fs/selinux/enforce", "1")]);
    let found = check(&host.0, &[]).into_iter().find(|it| it.check == "SELinux").unwrap();
    assert_eq!((found.state, &*found.found), (State::Unknown, "enforcing"));
}
