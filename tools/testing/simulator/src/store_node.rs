//! A node that has only a store, without connections. The scenarios `storage` and `follower` and the crash points share it.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flowstone_runtime::local::Notify;
use flowstone_runtime::sim::{Control, MachineId};
use flowstone_runtime::{fs, sleep, spawn, termination, wall_clock};
use flowstone_store::{Action, LogDir, ReadError, StorageError, Store, StoreConfig, Watcher};
use flowstone_types::{Offset, Uuid};

use crate::nemesis::Victim;
use crate::routes::drawn_limits;

/// Runs a shard. A disk that fails may end the node. It may lose what nobody was promised, and nothing else.
pub async fn run_shard(
    control: &Control,
    machine: MachineId,
    run: impl Future<Output = Result<(), StorageError>>,
) {
    use StorageError::{Damaged, DamagedJournal, DamagedLog};
    let Err(error) = run.await else { return };
    let is_damage = matches!(error, Damaged { .. } | DamagedLog { .. } | DamagedJournal { .. });
    assert!(!is_damage, "a store does not open after a crash: {error}");
    control.note(format_args!("the node gives up: {error}"));
    control.crash(machine);
}

/// Opens a log directory. It is made first if it is missing.
pub async fn open_dir(path: PathBuf, id: Uuid) -> Result<LogDir, StorageError> {
    if !fs::exists(&path).await.is_ok_and(|exists| exists) {
        let io = |source| StorageError::Io {
            action: Action::Make,
            path: path.clone(),
            source: Arc::new(source),
        };
        fs::create_dir_all(&path).await.map_err(io)?;
        fs::sync_dir("/".as_ref()).await.map_err(io)?;
    }
    LogDir::open(path, id).await
}

/// A store with so little memory that most reads go to the disk, and whose writes take both routes.
pub fn config(dir: &LogDir, direct_io: bool, journal_bytes: u64) -> StoreConfig {
    let mut config = StoreConfig::new(vec![dir.clone()]);
    config.direct_io = direct_io;
    config.journal_bytes = journal_bytes;
    config.memory_bytes = 256 << 10;
    config.open_files_max = 4;
    config.checkpoint_ms = 150;
    config.retention_check_ms = 150;
    config.routing = drawn_limits();
    config
}

/// A read may fail because of its disk, and for no other reason.
pub fn of_disk(error: ReadError) -> StorageError {
    let ReadError::Storage(error) = error else { panic!("a read fails: {error}") };
    error
}

/// Lets a store do its periodic work, until the process is asked to stop.
pub async fn serve(store: Store, dir: LogDir, tick_ms: u64) -> Result<(), StorageError> {
    let ticking = store.clone();
    spawn(async move {
        loop {
            ticking.tick(wall_clock()).await;
            sleep(Duration::from_millis(tick_ms)).await;
        }
    });
    termination().await;
    if store.shutdown().await.is_ok() {
        dir.close(-1).await?;
    }
    Ok(())
}

/// Waits on a healthy machine. The node is started again if it gives up.
pub async fn until(node: &Victim<'_>, what: &str, is_so: impl Fn() -> bool) {
    let end = node.control.now().after(Duration::from_mins(10));
    while !is_so() {
        assert!(node.control.now() < end, "not within ten minutes on a healthy machine: {what}");
        if !node.control.is_running(node.machine) {
            (node.boot)();
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// What a log tells of its flushes and its failure.
pub struct Told {
    on_durable: Box<dyn Fn(Offset)>,
    changed: Notify,
}

impl Told {
    /// `on_durable` gets each new durable end.
    pub fn new(on_durable: impl Fn(Offset) + 'static) -> Rc<Self> {
        Rc::new(Self { on_durable: Box::new(on_durable), changed: Notify::new() })
    }

    /// Waits for a state of the log.
    pub async fn until(&self, is_so: impl Fn() -> bool) {
        while let changed = self.changed.notified()
            && !is_so()
        {
            changed.await;
        }
    }
}

impl Watcher for Told {
    fn durable(&self, end: Offset) {
        (self.on_durable)(end);
        self.changed.notify_all();
    }

    fn failed(&self, _error: &StorageError) {
        self.changed.notify_all();
    }
}
