//! The files of a stopped node.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use flowstone_config::Config;
use flowstone_log::names;
use flowstone_repair::{Disk, DiskError, Entry, InspectError, NodeState, NodeUser, Plan, Step};
use flowstone_schema::Message;
use flowstone_security_settings::login::accounts::Accounts;
use flowstone_tls::account::Mechanism;
use flowstone_tls::credentials::Credentials;
use flowstone_types::{NodeId, Timestamp};
use rustix::fs::{FlockOperation, fcntl_lock, syncfs};
use rustix::io::Errno;
use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

use crate::commands::add_scram;
use crate::commands::format::check_metadata_dir;
use crate::commands::produce::now_ms;
use crate::durable::sync_parent;
use crate::node_config::{load, own_host_name};

/// A node that cannot start while this exists.
pub struct StoppedNode {
    config: Config,
    _locks: Vec<File>,
}

impl StoppedNode {
    /// Locks the log directories of the node with this `server.properties`.
    pub fn lock(properties: &Path) -> anyhow::Result<Self> {
        let config = load(properties)?;
        check_metadata_dir(&config)?;
        let mut locks = Vec::new();
        for dir in config.all_dirs() {
            let path = Path::new(dir).join(names::LOCK);
            if !path.with_file_name(names::META_PROPERTIES).try_exists().context(dir.clone())? {
                bail!(InspectError::NotFormatted(dir.clone()));
            }
            let open = || OpenOptions::new().create(true).truncate(false).write(true).open(&path);
            let file = as_owner_of(dir, open).with_context(|| path.display().to_string())?;
            match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => locks.push(file),
                Err(Errno::AGAIN | Errno::ACCESS) => bail!("{dir} is in use: stop the node first"),
                Err(error) => return Err(error).with_context(|| format!("cannot lock {dir}")),
            }
        }
        Ok(Self { config, _locks: locks })
    }

    /// Its `node.id`.
    pub const fn id(&self) -> NodeId {
        NodeId(self.config.settings.node_id)
    }

    /// Flushes and reads its log directories. After a crash, a power failure could otherwise take records that the plan counts.
    pub fn inspect(&self) -> anyhow::Result<NodeState> {
        for dir in self.config.all_dirs() {
            flush(dir).with_context(|| format!("cannot flush {dir}"))?;
        }
        Ok(flowstone_repair::inspect(&Files, &self.config, &own_host_name(), Timestamp(now_ms()))?)
    }

    /// The SCRAM users as which it authenticates to other nodes.
    pub fn users(&self) -> anyhow::Result<Vec<NodeUser>> {
        let Accounts { to_brokers, to_controllers } = Accounts::new(&self.config)?;
        let mut users = Vec::new();
        for (is_for_controllers, login) in
            [(false, to_brokers.and_then(Result::ok)), (true, to_controllers)]
        {
            if let Some(Credentials::Password(account)) = login
                && account.mechanism != Mechanism::Plain
                && !account.is_token
            {
                let mechanism = account.mechanism.name();
                let record = add_scram::of_password(mechanism, &account.user, &account.password)
                    .with_context(|| format!("the password of {}", account.user))?;
                let credential = record.to_vec(0)?.into();
                users.push(NodeUser { is_for_controllers, credential, ..NodeUser::default() });
            }
        }
        Ok(users)
    }

    /// The steps that apply a plan to this node.
    pub fn steps(&self, states: &[NodeState], plan: &Plan) -> anyhow::Result<Vec<Step>> {
        let dir = &self.config.metadata_dir;
        let now = self.inspect()?;
        let mut steps = flowstone_repair::install(&Files, dir, &now, states, plan)?;
        steps.extend(flowstone_repair::raise_log_starts(&Files, &self.config.data_dirs, plan)?);
        Ok(steps)
    }

    /// Performs the steps.
    pub fn perform(&self, steps: &[Step]) -> anyhow::Result<()> {
        let log_dir = &self.config.metadata_dir;
        for step in steps {
            let (Step::Write { path, .. } | Step::Rename { from: path, .. }) = step;
            let perform = || {
                match step {
                    Step::Write { bytes, .. } => {
                        fs::create_dir_all(Path::new(path).with_file_name(""))?;
                        write_private(Path::new(path), bytes)?;
                    }
                    Step::Rename { to, .. } => fs::rename(path, to)?,
                }
                File::open(log_dir)?.sync_all()
            };
            as_owner_of(log_dir, perform).with_context(|| format!("cannot change {path}"))?;
        }
        Ok(())
    }
}

/// Flushes the file system of a log directory, and those that its partition directories link to.
fn flush(dir: &str) -> io::Result<()> {
    let mut devices = BTreeSet::new();
    let entries = fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    for path in std::iter::once(Ok(PathBuf::from(dir))).chain(entries) {
        let path = path?;
        if fs::metadata(&path).is_ok_and(|found| found.is_dir() && devices.insert(found.dev())) {
            syncfs(File::open(path)?)?;
        }
    }
    Ok(())
}

/// Writes a file that only its owner can read. After a crash, the file is the old one or the new one.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = PathBuf::from(temporary);
    if fs::symlink_metadata(&temporary).is_ok() {
        fs::remove_file(&temporary)?;
    }
    let mut file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_parent(path)
}

/// If root runs the command, `work` runs as the owner of a log directory. So the node can use the new files, and a link in the
/// directory cannot make root write elsewhere.
fn as_owner_of<T>(dir: &str, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if !geteuid().is_root() {
        return work();
    }
    let dir = fs::metadata(dir)?;
    let group = getegid();
    set_thread_res_gid(None, Gid::from_raw(dir.gid()), None)?;
    set_thread_res_uid(None, Uid::from_raw(dir.uid()), None)?;
    let done = work();
    set_thread_res_uid(None, Uid::ROOT, None)?;
    set_thread_res_gid(None, group, None)?;
    done
}

/// This host's file system.
pub struct Files;

impl Disk for Files {
    fn list(&self, dir: &str) -> Result<Vec<Entry>, DiskError> {
        let list = || {
            let mut entries = Vec::new();
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                // A partition directory may be a link to another disk.
                let found = fs::metadata(entry.path()).or_else(|_| entry.metadata())?;
                let name = entry.file_name().to_string_lossy().into_owned();
                entries.push(Entry { name, is_dir: found.is_dir(), bytes: found.len() });
            }
            Ok(entries)
        };
        list().map_err(unreadable(dir))
    }

    fn read(&self, path: &str, at: u64, len: usize) -> Result<Bytes, DiskError> {
        let read = || {
            let mut file = File::open(path)?;
            let left = file.metadata()?.len().saturating_sub(at).min(len as u64);
            let mut bytes = Vec::with_capacity(left as usize);
            file.seek(SeekFrom::Start(at))?;
            file.take(left).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        };
        read().map_err(unreadable(path))
    }
}

fn unreadable(path: &str) -> impl FnOnce(io::Error) -> DiskError {
    move |error| DiskError { path: path.to_owned(), why: error.to_string() }
}
