//! One test for each conflict between the tasks of a log: the disk holds up the first task, and the second one must wait.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use crate::repair::{Replica, spoil};
use flowstone_log::repair::Fetched;
use flowstone_runtime::sim::{Control, DiskFaults, MachineId};
use flowstone_runtime::{deadline, fs, now, sleep, spawn, wall_clock};
use flowstone_store::{
    Compaction, Durability, Log, LogConfig, LogDir, Sources, Store, StoreConfig,
};
use flowstone_types::{NodeId, Offset, TombstoneState, Uuid};

const STALL: Duration = Duration::from_mins(1);
const SEGMENT_BYTES: usize = 20_000;

/// A compacted log with two sealed segments, which are not in memory.
#[derive(Clone)]
struct Node {
    store: Store,
    log: Log,
    ear: Rc<Ear>,
    /// `None` if the disk holds up nothing.
    disk: Option<(Control, MachineId)>,
}

/// A replica that notes whether a repair has fetched from it.
struct Watched {
    replica: Replica,
    was_asked: Cell<bool>,
}

impl Sources for Watched {
    fn brokers(&self) -> Vec<NodeId> {
        self.replica.brokers()
    }

    async fn fetch(&self, broker: NodeId, from: Offset) -> Result<Fetched, String> {
        self.was_asked.set(true);
        self.replica.fetch(broker, from).await
    }
}

/// `second` ends after `first` on a healthy disk, and does not end while the disk holds up `first`.
fn check(
    first: impl AsyncFn(&Node) + Copy + 'static,
    second: impl AsyncFn(&Node) + Copy + 'static,
) {
    for is_slow in [false, true] {
        live_in(1, move |control, machine| async move {
            let (dir, node) = Node::start(None).await;
            for _ in 0..7 {
                node.write(6_000).await;
            }
            node.store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
            let (_, node) = Node::start(is_slow.then_some((control, machine))).await;
            first(&node).await;
            let has_waited = deadline(now().after(STALL / 2), second(&node)).await.is_none();
            assert_eq!(has_waited, is_slow, "whether the second task waits");
        });
    }
}

fn stuck(chance: f64) -> DiskFaults {
    DiskFaults { stuck: chance, stuck_for: STALL, ..DiskFaults::default() }
}

impl Node {
    async fn start(disk: Option<(Control, MachineId)>) -> (LogDir, Self) {
        let one = LogDir::open("/one", Uuid(1)).await.unwrap();
        let dirs = vec![one.clone(), LogDir::open("/two", Uuid(2)).await.unwrap()];
        let config = StoreConfig::new(dirs);
        let store = Store::new(StoreConfig { journal_bytes: 2 << 20, dirs_for_new: 1, ..config });
        let segment_bytes = SEGMENT_BYTES as u32;
        let compaction = Some(Compaction::default());
        let config = LogConfig { segment_bytes, compaction, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        log.set_high_watermark(log.log_end());
        (one, Self { store, log, ear, disk })
    }

    /// Starts a task, and gives it a second.
    async fn begin(&self, task: impl AsyncFn(&Self) + 'static) {
        let node = self.clone();
        spawn(async move { task(&node).await });
        sleep(Duration::from_secs(1)).await;
    }

    /// The same, and the disk holds up the task's first operation.
    async fn stall(&self, task: impl AsyncFn(&Self) + 'static) {
        let set = |chance| {
            if let Some((control, machine)) = &self.disk {
                control.set_disk_faults(*machine, stuck(chance));
            }
        };
        set(1.0);
        self.begin(task).await;
        set(0.0);
    }

    /// Earlier commits make the journal and open the segment. So the stalled commit only writes to the journal.
    async fn stall_journaled_commit(&self) {
        for _ in 0..30 {
            self.commit().await;
            sleep(Duration::from_millis(100)).await;
        }
        self.stall(Self::commit).await;
    }

    /// The tombstone state is stored before, so the first operation belongs to the pass itself.
    async fn stall_pass(&self) {
        self.store_tombstones().await;
        self.stall(Self::clean).await;
    }

    /// A write leaves so little space that more is allocated ahead, and the disk holds that up.
    async fn stall_allocation(&self) {
        self.log.reconfigure(LogConfig { segment_bytes: 100_000, ..*self.log.config() }.into());
        if let Some((control, machine)) = self.disk.clone() {
            // In the same step as the commit: the allocation may be the next task that runs.
            let ear = self.ear.clone();
            let end = self.log.log_end().0;
            let is_stalled = Cell::new(false);
            control.clone().after_each_step(move || {
                if ear.durable.get() > end && !is_stalled.replace(true) {
                    control.set_disk_faults(machine, stuck(1.0));
                }
            });
        }
        self.write(30_000).await;
        self.stall(async |_| {}).await;
    }

    fn hang(&self, path: &str) {
        if let Some((control, machine)) = &self.disk {
            control.hang(*machine, path);
        }
    }

    /// Another log leaves its shard. That empties the journal, which writes and flushes this log outside of a commit.
    async fn stall_journal(&self, is_written: bool) {
        let (other, ear) = open_at(&self.store, "other", 0, LogConfig::default()).await;
        for end in 1..=30 {
            append(&other, batch(0, if end < 30 { 10 } else { 600_000 }));
            ear.until_durable(end).await;
            sleep(Duration::from_millis(100)).await;
        }
        self.write(10).await;
        if is_written {
            self.write_as(Durability::Written).await;
        }
        let leave = async move |node: &Self| {
            let left = node.store.prepare_to_detach(vec![other.clone()], now().after(2 * STALL));
            assert_eq!(left.await.len(), 1);
        };
        self.stall(leave).await;
    }

    async fn write(&self, bytes: usize) {
        let last = append(&self.log, batch(0, bytes)).last_offset;
        self.ear.until_durable(last.0 + 1).await;
    }

    async fn write_as(&self, durability: Durability) {
        self.log.reconfigure(LogConfig { durability, ..*self.log.config() }.into());
        self.write(10).await;
    }

    async fn commit(&self) {
        self.write(10).await;
    }

    async fn read(&self) {
        self.log.read(Offset(0), Offset(1), 1, true).await.unwrap();
    }

    async fn truncate(&self) {
        self.log.truncate(Offset(6)).await.unwrap();
    }

    async fn retain(&self) {
        self.store.retain(wall_clock()).await;
    }

    async fn clean(&self) {
        self.store.clean(wall_clock()).await;
    }

    async fn store_tombstones(&self) {
        let state = TombstoneState { expired_below: Some(Offset(1)), copying_from: None };
        self.log.store_tombstone_state(state).await.unwrap();
    }

    async fn begin_move(&self) {
        self.log.move_to(Uuid(2)).await.unwrap();
    }

    /// Damages the first segment. Returns an intact copy.
    async fn damage(&self) -> Replica {
        let path = self.log.path().join("00000000000000000000.log");
        let copy = Replica::new(fs::read(&path).await.unwrap());
        spoil(&path, 60, 1, |byte| byte ^ 1).await;
        self.log.read(Offset(0), self.log.log_end(), 1, true).await.unwrap_err();
        copy
    }

    async fn stall_repair(&self) {
        let copy = self.damage().await;
        self.stall(async move |it| it.log.repair(&copy, 1 << 20).await).await;
    }

    async fn delete(&self) {
        self.store.delete(self.log.clone()).await.unwrap();
    }
}

#[test]
fn a_commit_waits_for_a_commit() {
    check(
        async |it| it.stall(Node::commit).await,
        async |it| it.write_as(Durability::Written).await,
    );
}

#[test]
fn a_write_waits_for_a_write() {
    check(
        async |it| it.stall_journal(false).await,
        async |it| it.write_as(Durability::Written).await,
    );
}

/// The batch is in its segment, and a further append looks at the durable end.
#[test]
fn an_acknowledgement_waits_for_a_flush() {
    check(
        async |it| {
            it.stall_journal(true).await;
            it.begin(async |it| it.write_as(Durability::Flushed).await).await;
        },
        async |it| {
            let written = it.log.log_end();
            append(&it.log, batch(0, 10));
            while it.log.durable_end() < written {
                sleep(Duration::from_millis(100)).await;
            }
        },
    );
}

/// The batch reaches the page cache at once, but `flush.messages` asks for its flush.
#[test]
fn a_written_batch_waits_for_the_flush_that_it_asks_for() {
    check(
        async |it| {
            it.write_as(Durability::Written).await;
            sleep(Duration::from_secs(1)).await;
            it.log.reconfigure(LogConfig { flush_messages: 1, ..*it.log.config() }.into());
            if let Some((control, machine)) = &it.disk {
                let faults = DiskFaults { sync_latency: (STALL, STALL), ..DiskFaults::default() };
                control.set_disk_faults(*machine, faults);
            }
        },
        Node::commit,
    );
}

#[test]
fn a_flush_waits_for_a_flush() {
    check(
        async |it| it.stall_journal(true).await,
        async |it| it.write_as(Durability::Flushed).await,
    );
}

#[test]
fn a_deletion_waits_for_a_commit() {
    check(Node::stall_journaled_commit, Node::delete);
}

#[test]
fn the_end_of_a_segment_waits_for_an_allocation() {
    check(Node::stall_allocation, async |it| it.write(90_000).await);
}

#[test]
fn a_shutdown_waits_for_an_allocation() {
    check(Node::stall_allocation, async |it| it.store.shutdown().await.unwrap());
}

#[test]
fn a_deletion_waits_for_an_allocation() {
    check(Node::stall_allocation, Node::delete);
}

#[test]
fn a_deletion_waits_for_a_write() {
    check(async |it| it.stall_journal(false).await, Node::delete);
}

#[test]
fn a_deletion_waits_for_a_flush() {
    check(async |it| it.stall_journal(true).await, Node::delete);
}

#[test]
fn a_deletion_waits_for_a_truncation() {
    check(async |it| it.stall(Node::truncate).await, Node::delete);
}

#[test]
fn a_deletion_waits_for_a_pass() {
    check(Node::stall_pass, Node::delete);
}

#[test]
fn a_deletion_waits_for_a_move() {
    check(async |it| it.stall(Node::begin_move).await, Node::delete);
}

#[test]
fn a_deletion_waits_for_the_indexes_of_a_segment() {
    check(
        async |it| {
            it.hang(".timeindex");
            it.write(SEGMENT_BYTES).await;
        },
        Node::delete,
    );
}

#[test]
fn a_deletion_waits_for_the_tombstone_state() {
    check(async |it| it.stall(Node::store_tombstones).await, Node::delete);
}

/// The second state is the one that the file had at first.
#[test]
fn a_tombstone_state_waits_for_a_tombstone_state() {
    check(
        async |it| it.stall(Node::store_tombstones).await,
        async |it| it.log.store_tombstone_state(TombstoneState::default()).await.unwrap(),
    );
}

#[test]
fn a_truncation_waits_for_retention() {
    check(async |it| it.stall(Node::retain).await, Node::truncate);
}

#[test]
fn a_truncation_waits_for_a_reader() {
    check(async |it| it.stall(Node::read).await, Node::truncate);
}

#[test]
fn a_truncation_waits_for_a_step_of_a_pass() {
    check(
        async |it| {
            it.hang(".index.cleaned");
            it.begin(Node::clean).await;
        },
        Node::truncate,
    );
}

#[test]
fn a_swap_waits_for_a_reader() {
    check(async |it| it.stall(Node::read).await, Node::clean);
}

#[test]
fn a_swap_waits_for_retention() {
    check(async |it| it.stall(Node::retain).await, Node::clean);
}

#[test]
fn a_move_waits_for_a_pass() {
    check(Node::stall_pass, Node::begin_move);
}

#[test]
fn a_repair_waits_for_a_pass() {
    check(
        async |it| {
            it.hang(".log.cleaned");
            it.begin(Node::clean).await;
        },
        async |it| {
            // The end of a repair would also wait for the pass's read. So this waits for its first fetch.
            let copy = Watched { replica: it.damage().await, was_asked: Cell::new(false) };
            while !copy.was_asked.get() {
                let _ = deadline(now().after(STALL / 4), it.log.repair(&copy, 1 << 20)).await;
                sleep(Duration::from_secs(1)).await;
            }
        },
    );
}

#[test]
fn a_move_waits_for_a_repair() {
    check(Node::stall_repair, Node::begin_move);
}

#[test]
fn a_deletion_waits_for_a_repair() {
    check(Node::stall_repair, Node::delete);
}

#[test]
fn segments_are_stored_one_after_the_other() {
    live_in(1, |_, _| async {
        let (_, node) = Node::start(None).await;
        for number in 0..20 {
            append(&node.log, batch(number, SEGMENT_BYTES));
        }
        node.store.shutdown().await.unwrap();
        let (_, node) = Node::start(None).await;
        assert_eq!(numbers(&read_all(&node.log, 1 << 20).await), (0..20).collect::<Vec<_>>());
    });
}
