//! Whether the future service may open the node's files. It has no capabilities, so even root has only the rights of a user.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use clap::Args;
use flowstone_config::Config;
use flowstone_health::judge;
use flowstone_log::names;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

use crate::finding::{Finding, State};

const CHECK: &str = "rights";

/// Who the service will be.
#[derive(Args, Debug)]
pub struct Service {
    /// The user of the future service; by default, the owner of the metadata log's directory
    #[arg(long, value_name = "USER")]
    service_user: Option<String>,
    /// Its numeric group ids, the primary one first; by default, those of the user
    #[arg(long, value_name = "GID", value_delimiter = ',')]
    service_groups: Vec<u32>,
}

impl Service {
    /// Looks at the log directories as the service. `open_files` reads the files that keys name, and returns what has failed.
    pub fn check(&self, config: &Config, open_files: impl Fn() -> Vec<String> + Sync) -> Finding {
        let known = open_files();
        let look = || {
            let mut denied = open_files();
            denied.retain(|it| !known.contains(it));
            for dir in config.all_dirs() {
                find_denied(Path::new(dir), 0, &mut denied);
            }
            denied
        };
        let looked =
            self.ids(config).and_then(|(user, groups)| Ok((user, run_as(user, &groups, look)?)));
        let (user, denied) = match looked {
            Ok(looked) => looked,
            Err(why) => return Finding::unknown(CHECK, format!("{why:#}")),
        };
        let good = format!("user {user} may open all files without capabilities");
        let advice = format!(
            "The service has no capabilities, also as root. Let user {user} write the log directories with all their files, \
             and read the files that keys name."
        );
        judge(CHECK, State::Wrong, &denied, &good, &advice)
    }

    /// The user id, and at least one group id.
    fn ids(&self, config: &Config) -> anyhow::Result<(u32, Vec<u32>)> {
        let dir =
            fs::metadata(&config.metadata_dir).with_context(|| config.metadata_dir.clone())?;
        let user = match &self.service_user {
            Some(name) => name.parse().or_else(|_| ask_id("-u", name).map(|ids| ids[0]))?,
            None => dir.uid(),
        };
        if !self.service_groups.is_empty() {
            return Ok((user, self.service_groups.clone()));
        }
        // The owner of a directory may have no account.
        Ok((user, ask_id("-G", &user.to_string()).unwrap_or_else(|_| vec![dir.gid()])))
    }
}

/// The numbers that the program `id` prints. It also knows the accounts of a directory service.
fn ask_id(option: &str, user: &str) -> anyhow::Result<Vec<u32>> {
    let done = Command::new("id").args([option, "--", user]).output().context("cannot run id")?;
    let text = String::from_utf8_lossy(&done.stdout);
    let ids: Vec<u32> = text.split_whitespace().filter_map(|it| it.parse().ok()).collect();
    ensure!(!ids.is_empty(), "there is no user {user}");
    Ok(ids)
}

/// Runs `work` on a thread that has given up all other rights.
fn run_as<T: Send>(
    user: u32,
    groups: &[u32],
    work: impl FnOnce() -> T + Send,
) -> anyhow::Result<T> {
    let user = Uid::from_raw(user);
    let is_root = geteuid().is_root();
    ensure!(is_root || geteuid() == user, "only root can try the rights of another user. Use sudo");
    let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
    let restricted = move || -> io::Result<T> {
        if is_root {
            set_thread_groups(&groups)?;
            set_thread_res_gid(groups[0], groups[0], groups[0])?;
            set_thread_res_uid(user, user, user)?;
        }
        let none = CapabilitySet::empty();
        set_capabilities(
            None,
            CapabilitySets { effective: none, permitted: none, inheritable: none },
        )?;
        Ok(work())
    };
    let done = std::thread::scope(|scope| scope.spawn(restricted).join());
    done.expect("a panic ends the process").context("cannot take the service's rights")
}

/// Adds the paths that this thread may not use: a log directory, its partitions, and their files.
fn find_denied(path: &Path, depth: usize, denied: &mut Vec<String>) {
    /// The depth of a partition's files.
    const DEPTH_MAX: usize = 2;
    let is_dir = path.is_dir();
    let needed = if is_dir {
        Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK
    } else if is_written_in_place(path) {
        Access::READ_OK | Access::WRITE_OK
    } else {
        Access::READ_OK
    };
    match access(path, needed) {
        // Kafka runs, and deletes files.
        Ok(()) | Err(Errno::NOENT) => {}
        Err(why) => return denied.push(format!("{}: {why}", path.display())),
    }
    if !is_dir || depth == DEPTH_MAX {
        return;
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if depth > 0 || is_used(&entry.file_name().to_string_lossy()) {
            find_denied(&entry.path(), depth + 1, denied);
        }
    }
}

/// Other files are only replaced or deleted. Kafka makes the snapshots of the metadata read-only.
fn is_written_in_place(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    [".log", "index", names::LOCK].iter().any(|end| name.ends_with(end))
}

/// Whether the node opens this entry of a log directory. Others, such as `lost+found`, may belong to root.
fn is_used(name: &str) -> bool {
    names::parse_partition_dir(name).is_some()
        || [names::LOCK, names::META_PROPERTIES].contains(&name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::migration::effective::tests::config;

    #[test]
    fn a_file_that_needs_a_capability_is_named() {
        let dir = std::env::temp_dir().join(format!("flowstone-rights-{}", std::process::id()));
        let segment = dir.join("orders-0/0.log");
        let snapshot = dir.join("orders-0/0-0.checkpoint");
        let keystore = dir.join("keystore");
        fs::create_dir_all(dir.join("orders-0")).unwrap();
        for file in [&segment, &snapshot, &keystore] {
            fs::write(file, "").unwrap();
        }
        let config = config(&format!("log.dirs={}", dir.display()));
        let service = Service { service_user: None, service_groups: Vec::new() };
        let check = || service.check(&config, Vec::new);
        let chmod =
            |path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();

        chmod(&keystore, 0);
        chmod(&snapshot, 0o444);
        assert_eq!(check().state, State::Good, "{:?}", check());
        chmod(&segment, 0o400);
        assert_eq!(check().state, State::Wrong);
        assert!(check().found.contains("orders-0/0.log: Permission denied"), "{:?}", check());
        chmod(&segment, 0o600);
        let open = || Vec::from_iter(fs::read(&keystore).err().map(|why| why.to_string()));
        // Another user than root cannot read it in the first place, which the check of the keys reports.
        assert_eq!(service.check(&config, open).state == State::Wrong, geteuid().is_root());
        fs::remove_dir_all(&dir).unwrap();
    }
}
