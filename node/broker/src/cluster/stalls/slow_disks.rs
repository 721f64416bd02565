//! Watches the speed of this broker's log directories. `slow_replicas.rs` acts on it.

use super::slow_replicas::{self, Speeds};
use super::timing::next_check;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_partition::stalls::{Check, DiskSample, DiskSpeed, DiskWatch, Lateness, TestWrite};
use flowstone_runtime::{now, spawn};
use flowstone_store::LogDir;
use flowstone_types::Instant;
use flowstone_wire::symptoms::Kind;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

#[derive(Default)]
struct Disk {
    watch: DiskWatch,
    /// When the current test write began.
    test_began: Option<Instant>,
    /// How long it took, once it has ended.
    test_took: Rc<Cell<Option<Duration>>>,
}

/// Checks the directories until the node stops.
pub async fn watch(broker: Rc<Broker>) {
    let speeds = Rc::new(Speeds::default());
    spawn(slow_replicas::report(Rc::clone(&broker), Rc::clone(&speeds)));
    let mut disks: Vec<_> = broker.node.dirs.iter().map(|dir| (dir, Disk::default())).collect();
    let mut lateness = Lateness::default();
    loop {
        let check = next_check(&broker.view, &mut lateness).await;
        if broker.life.stage() >= Stage::Stopping {
            return;
        }
        for (dir, disk) in &mut disks {
            match check {
                Some(check) => disk.check(&broker, dir, check),
                None => disk.watch = DiskWatch::default(),
            }
            let is_slow = disk.watch.speed() >= DiskSpeed::Recovering;
            if dir.is_slow() && !is_slow {
                info!(dir = %dir.path().display(), "the disk no longer counts as slow: its replicas may join their ISRs again");
            }
            dir.set_slow(is_slow);
            speeds.set(dir.directory_id(), disk.watch.speed());
        }
    }
}

impl Disk {
    fn check(&mut self, broker: &Broker, dir: &LogDir, check: Check) {
        let ended = self.test_took.take().inspect(|_| self.test_began = None).map(TestWrite::Took);
        let test = ended.or(self.test_began.map(|at| TestWrite::Running(check.now.since(at))));
        let commits = dir.take_commits();
        let has_late_commit = commits.running >= check.timing.interval()
            || commits.longest >= check.timing.slow_write();
        let speed = self.watch.check(
            check,
            DiskSample {
                has_late_commit,
                commit_running: commits.running,
                bytes: commits.bytes,
                test,
            },
        );
        if let (DiskSpeed::Slow, Some(test)) = (speed, test) {
            let subject = format!("broker {} {}", broker.node.id, dir.path().display());
            broker.metrics.symptoms.borrow_mut().note(
                check.now,
                Kind::SlowReplicas,
                subject,
                || describe(test, commits.running),
            );
        }
        if speed != DiskSpeed::Quick && self.test_began.is_none() {
            self.test_began = Some(check.now);
            let (dir, took, direct_io) =
                (dir.clone(), Rc::clone(&self.test_took), broker.node.direct_io);
            spawn(async move {
                let began = now();
                dir.test_write(direct_io).await;
                took.set(Some(now().since(began)));
            });
        }
    }
}

fn describe(test: TestWrite, commit_running: Duration) -> String {
    let (how, time) = match test {
        TestWrite::Running(time) => ("has been running for", time),
        TestWrite::Took(time) => ("took", time),
    };
    format!(
        "the disk is slow: a test write {how} {} ms, and the oldest running write of records is {} ms old. Its replicas leave the ISRs that have enough healthy replicas",
        time.as_millis(),
        commit_running.as_millis()
    )
}
