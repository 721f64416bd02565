//! Watches the speed of this broker's log directories. `slow_replicas.rs` acts on it.

use super::slow_replicas::{self, Speeds};
use super::timing::next_check;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_partition::stalls::{Check, DiskSample, DiskSpeed, DiskWatch, Lateness, TestWrite};
use flowstone_runtime::spawn;
use flowstone_store::LogDir;
use flowstone_wire::symptoms::Kind;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// Beside dirty pages, a test write is late after so many times `flowstone.silence.ms`.
const WRITE_BACK_LIMITS: u32 = 5;

/// Checks the directories until the node stops.
pub async fn watch(broker: Rc<Broker>) {
    let speeds = Rc::new(Speeds::default());
    spawn(slow_replicas::report(Rc::clone(&broker), Rc::clone(&speeds)));
    let mut disks: Vec<_> =
        broker.node.dirs.iter().map(|dir| (dir, DiskWatch::default())).collect();
    let mut lateness = Lateness::default();
    loop {
        let check = next_check(&broker.view, &mut lateness).await;
        if broker.life.stage() >= Stage::Stopping {
            return;
        }
        speeds.check_metadata(&broker);
        for (dir, watch) in &mut disks {
            match check {
                Some(check) => check_disk(&broker, dir, watch, check),
                None => *watch = DiskWatch::default(),
            }
            let is_slow = watch.speed() == DiskSpeed::Slow;
            if dir.is_slow() && !is_slow {
                info!(dir = %dir.path().display(), "the disk no longer counts as slow: its replicas may join their ISRs again");
            }
            dir.set_slow(is_slow);
            speeds.set(dir.directory_id(), watch.speed());
        }
    }
}

fn check_disk(broker: &Broker, dir: &LogDir, watch: &mut DiskWatch, check: Check) {
    let recent = dir.take_commits();
    let test =
        recent.test_took.map(TestWrite::Took).or(recent.test_running.map(TestWrite::Running));
    // The kernel writes dirty pages back in bursts, which delay a test write on a healthy disk too.
    let write_back_delay =
        check.timing.limit * if recent.has_dirty_pages { WRITE_BACK_LIMITS } else { 0 };
    let test_limit = check.timing.limit.max(write_back_delay);
    let late_test = recent.test_running.filter(|age| *age >= test_limit);
    // The last two show that a disk hangs which has no commits: it gets new logs, or a health check has tested it.
    let has_late_commit = recent.running >= check.timing.interval()
        || recent.longest >= check.timing.slow_write()
        || recent.opening >= check.timing.limit
        || late_test.is_some();
    // Commits to the page cache go on while the disk hangs, so the test write stands for them.
    let commit_running =
        recent.running.max(late_test.filter(|_| recent.has_dirty_pages).unwrap_or_default());
    let sample =
        DiskSample { has_late_commit, commit_running, bytes: recent.bytes, write_back_delay, test };
    let speed = watch.check(check, sample);
    if let (DiskSpeed::Slow, Some(test)) = (speed, test) {
        let subject = format!("broker {} {}", broker.node.id, dir.path().display());
        let text = || describe(test, recent.running);
        broker.metrics.symptoms.borrow_mut().note(check.now, Kind::SlowReplicas, subject, text);
    }
    if speed != DiskSpeed::Quick {
        dir.begin_test_write(broker.node.direct_io);
    } else if recent.has_dirty_pages {
        dir.refresh_test_write(broker.node.direct_io);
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
