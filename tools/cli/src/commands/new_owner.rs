//! Who gets the directories that root formats. The service does not run as root, and could not use root's directories.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// The user of the packages' service.
pub const SERVICE_USER: &str = "flowstone";

/// A log directory that root is about to format, and the user who is to own it.
pub struct NewOwner {
    user: u32,
    group: u32,
    /// The log directory, unless it has other files, and those of its parents that do not exist yet.
    dirs: Vec<PathBuf>,
}

impl NewOwner {
    /// The owner of the directory or of its nearest parent. If that is root, the user of the service. `None` unless this process
    /// is root's and there is such a user.
    pub fn of(dir: &Path) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let dir = std::path::absolute(dir).ok()?;
        let mut dirs: Vec<PathBuf> =
            dir.ancestors().take_while(|it| !it.exists()).map(Path::to_owned).collect();
        let nearest = fs::metadata(dir.ancestors().nth(dirs.len())?).ok()?;
        let owner = Some((nearest.uid(), nearest.gid())).filter(|(user, _)| *user != 0);
        let owner = owner.or_else(|| service_user(&fs::read_to_string("/etc/passwd").ok()?));
        if dirs.is_empty()
            && fs::read_dir(&dir).ok()?.flatten().all(|it| it.file_name() == "lost+found")
        {
            dirs.push(dir.canonicalize().ok()?);
        }
        owner.map(|(user, group)| Self { user, group, dirs })
    }

    /// Gives the user a new file at `path` below the log directory `dir`, with the directories that lead to it. A failure is
    /// only a warning: root may lack the capability in a container, and then the node runs as root too.
    pub fn give(&self, dir: &Path, path: &Path) {
        let below = path.ancestors().take_while(|it| *it != dir);
        let mut all = below.chain(self.dirs.iter().map(PathBuf::as_path));
        if let Err(why) = all.try_for_each(|it| lchown(it, Some(self.user), Some(self.group))) {
            let dir = dir.display();
            let user = self.user;
            eprintln!(
                "flowstone: cannot give {dir} to user {user}: {why}. The node's user must own it"
            );
        }
    }
}

/// The user id and the group id of the service, in the text of `/etc/passwd`.
pub fn service_user(users: &str) -> Option<(u32, u32)> {
    let line = users.lines().find_map(|line| line.strip_prefix(SERVICE_USER)?.strip_prefix(':'))?;
    let mut ids = line.split(':').skip(1).map(|id| id.parse().ok());
    Some((ids.next()??, ids.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_user_is_found_by_its_whole_name() {
        let others = "root:x:0:0::/root:/bin/sh\nflowstone-old:x:7:8::/:/bin/false\n";
        assert_eq!(service_user(others), None);
        assert_eq!(
            service_user(&format!("{others}flowstone:x:997:996::/:/bin/false")),
            Some((997, 996))
        );
    }
}
