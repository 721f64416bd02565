//! Kernel settings that `host tune` can set: each with its file, what is right, and what a wrong value costs.

use super::{Finding, Root, State};

/// One setting, in one file or in one for each device.
pub struct Setting {
    /// Its name in `host check`.
    pub check: &'static str,
    /// Its file; a `*` stands for the names of devices.
    path: &'static str,
    /// Whether a value is right.
    is_right: fn(&str) -> bool,
    /// The value that `host tune` writes.
    wanted: &'static str,
    /// What a wrong value costs.
    cost: &'static str,
    /// Why its value does not matter on this host, if so.
    no_matter: fn(&Root) -> Option<&'static str>,
}

/// The user of the service, and its group.
const SERVICE: &str = "flowstone";
const IO_URING_DISABLED: &str = "/proc/sys/kernel/io_uring_disabled";
const IO_URING_GROUP: &str = "/proc/sys/kernel/io_uring_group";

/// Settings whose right value does not depend on the host.
pub const SETTINGS: &[Setting] = &[
    Setting {
        check: "disk scheduler",
        path: "/sys/block/nvme*/queue/scheduler",
        is_right: |value| value == "none",
        wanted: "none",
        cost: "Requests wait in a queue that NVMe drives do not need.",
        no_matter: |_| None,
    },
    Setting {
        check: "CPU governor",
        path: "/sys/devices/system/cpu/cpu*/cpufreq/scaling_governor",
        is_right: |value| value == "performance",
        wanted: "performance",
        cost: "CPUs slow down between requests, which adds to the latency of each.",
        no_matter: |_| None,
    },
    Setting {
        check: "huge pages",
        path: "/sys/kernel/mm/transparent_hugepage/defrag",
        is_right: |value| value != "always",
        wanted: "madvise",
        cost: "A shard stalls while the kernel compacts memory for huge pages.",
        no_matter: |_| None,
    },
    Setting {
        check: "swap",
        path: "/proc/sys/vm/swappiness",
        is_right: |value| at_most(value, 10),
        wanted: "1",
        cost: "The kernel swaps early. A page in swap stalls a whole shard.",
        no_matter: no_swap,
    },
    Setting {
        check: "zone reclaim",
        path: "/proc/sys/vm/zone_reclaim_mode",
        is_right: |value| value == "0",
        wanted: "0",
        cost: "The kernel frees memory of one NUMA node while others have some, and shards wait for that.",
        no_matter: |_| None,
    },
    Setting {
        check: "connection backlog",
        path: "/proc/sys/net/core/somaxconn",
        is_right: |value| !at_most(value, 1023),
        wanted: "4096",
        cost: "Connections are dropped when many clients reconnect at once.",
        no_matter: |_| None,
    },
];

fn no_swap(root: &Root) -> Option<&'static str> {
    // The first line has the names of the columns.
    root.text("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() == 1).then_some("none")
}

fn at_most(value: &str, most: u64) -> bool {
    value.parse::<u64>().is_ok_and(|value| value <= most)
}

/// The value in force: the one in brackets where the file lists all.
pub fn chosen(text: &str) -> &str {
    let bracketed = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    bracketed.map_or(text, |(value, _)| value)
}

/// A file of the kernel, and the value that it should have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The file.
    pub path: String,
    /// Its value now.
    pub now: String,
    /// The value it should have.
    pub value: String,
}

impl Setting {
    /// What `host check` says of it.
    pub fn check(&self, root: &Root) -> Finding {
        if let Some(why) = (self.no_matter)(root) {
            return Finding::good(self.check, why);
        }
        let paths = root.matching(self.path);
        if paths.is_empty() {
            return Finding::unknown(self.check, format!("there is no {}", self.path));
        }
        let mut values = Vec::new();
        for path in &paths {
            match root.text(path) {
                Ok(text) => values.push((path, chosen(&text).to_owned())),
                Err(why) => return Finding::unknown(self.check, why),
            }
        }
        let wrong: Vec<_> = values.iter().filter(|(_, value)| !(self.is_right)(value)).collect();
        match wrong.as_slice() {
            [] => Finding::good(self.check, values[0].1.clone()),
            [(path, value), rest @ ..] => {
                let more = if rest.is_empty() {
                    String::new()
                } else {
                    format!(", and {} more", rest.len())
                };
                let advice = format!("{} `flowstone host tune` sets {}.", self.cost, self.wanted);
                Finding::new(self.check, State::Warning, format!("{path}: {value}{more}"), &advice)
            }
        }
    }

    /// A value that is right stays as it is.
    fn wanted(&self, root: &Root) -> Vec<Wanted> {
        if (self.no_matter)(root).is_some() {
            return Vec::new();
        }
        let values = root.matching(self.path).into_iter().filter_map(|path| {
            let now = chosen(&root.text(&path).ok()?).to_owned();
            let value = if (self.is_right)(&now) { now.clone() } else { self.wanted.to_owned() };
            Some(Wanted { path, now, value })
        });
        values.collect()
    }
}

/// One group of users.
struct Group {
    name: String,
    id: String,
    members: Vec<String>,
}

/// The groups of `/etc/group`.
fn groups(root: &Root) -> Vec<Group> {
    let text = root.text("/etc/group").unwrap_or_default();
    let group = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let id = fields.nth(1)?.to_owned();
        let members = fields.next().unwrap_or_default().split(',').map(str::to_owned);
        Some(Group { name, id, members: members.collect() })
    };
    text.lines().filter_map(group).collect()
}

/// Who may use io_uring while kernel.io_uring_disabled is 1.
enum IoUringGroup {
    /// No group was chosen.
    Nobody,
    /// The service, by its own group or as a member. This is the id of the group.
    Service(String),
    /// Another program's group. It is not ours to change.
    Other(String),
}

fn io_uring_group(root: &Root) -> IoUringGroup {
    let Some(id) = root.text(IO_URING_GROUP).ok().filter(|id| id != "-1") else {
        return IoUringGroup::Nobody;
    };
    match groups(root).into_iter().find(|group| group.id == id) {
        Some(group) if group.name == SERVICE || group.members.iter().any(|it| it == SERVICE) => {
            IoUringGroup::Service(id)
        }
        Some(group) => IoUringGroup::Other(group.name),
        None => IoUringGroup::Other(id),
    }
}

fn service_group(root: &Root) -> Option<String> {
    groups(root).into_iter().find(|group| group.name == SERVICE).map(|group| group.id)
}

/// What `host check` says of io_uring.
pub fn check_io_uring(root: &Root) -> Finding {
    const CHECK: &str = "io_uring";
    let setting = match root.text(IO_URING_DISABLED) {
        Ok(setting) => setting,
        // Linux before 6.6 has no such setting, and io_uring is on.
        Err(_) if root.text("/proc/sys/kernel/osrelease").is_ok() => {
            return Finding::good(CHECK, "not switched off");
        }
        Err(why) => return Finding::unknown(CHECK, why),
    };
    let found = format!("kernel.io_uring_disabled = {setting}");
    let advice = match (&*setting, io_uring_group(root)) {
        ("0", _) | ("1", IoUringGroup::Service(_)) => return Finding::good(CHECK, found),
        // The daemon may run as any user, who may be in that group.
        ("1", IoUringGroup::Other(group)) if service_group(root).is_none() => {
            let why = format!("{found}: only members of the group {group} may use io_uring");
            return Finding::unknown(CHECK, why);
        }
        (setting, IoUringGroup::Other(group)) => {
            let then = if setting == "1" { "" } else { ", and set kernel.io_uring_disabled to 1" };
            format!(
                "With flowstone.io=uring, flowstoned cannot start. io_uring is for the group {group}: `sudo usermod -aG {group} {SERVICE}`{then}."
            )
        }
        (_, IoUringGroup::Nobody | IoUringGroup::Service(_)) => {
            "With flowstone.io=uring, flowstoned cannot start. `flowstone host tune` allows io_uring.".to_owned()
        }
    };
    Finding::new(CHECK, State::Wrong, found, &advice)
}

/// Whether a change is one of who may use io_uring.
pub fn is_of_io_uring(path: &str) -> bool {
    [IO_URING_DISABLED, IO_URING_GROUP].contains(&path)
}

/// io_uring for the service's group only, if that exists and the kernel can tell groups apart.
fn wanted_io_uring(root: &Root) -> Vec<Wanted> {
    let Ok(disabled) = root.text(IO_URING_DISABLED) else { return Vec::new() };
    let wants = match (&*disabled, io_uring_group(root), service_group(root)) {
        ("0", ..) => vec![(IO_URING_DISABLED, "0".to_owned())],
        (_, IoUringGroup::Other(_), _) => Vec::new(),
        (_, IoUringGroup::Service(group), _) => {
            vec![(IO_URING_GROUP, group), (IO_URING_DISABLED, "1".to_owned())]
        }
        (_, IoUringGroup::Nobody, Some(group)) if root.at(IO_URING_GROUP).exists() => {
            vec![(IO_URING_GROUP, group), (IO_URING_DISABLED, "1".to_owned())]
        }
        (_, IoUringGroup::Nobody, _) => vec![(IO_URING_DISABLED, "0".to_owned())],
    };
    let wants = wants.into_iter().filter_map(|(path, value)| {
        let now = root.text(path).ok()?;
        Some(Wanted { path: path.to_owned(), now, value })
    });
    wants.collect()
}

/// Every value that `host tune` sets or keeps, in order.
pub fn wanted(root: &Root) -> Vec<Wanted> {
    let settings = SETTINGS.iter().flat_map(|setting| setting.wanted(root));
    wanted_io_uring(root).into_iter().chain(settings).collect()
}
