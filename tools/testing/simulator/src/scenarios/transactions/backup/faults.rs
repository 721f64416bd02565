//! What happens to a backup and to a restore while they run.

use std::time::Duration;

use flowstone_backup::CommandError;
use flowstone_runtime::sim::{Control, MachineId};
use flowstone_runtime::{random_u64, sleep};

use super::processes::{Process, client};
use super::{UNCLEAN, surely, write};
use crate::nemesis::Kinds;
use crate::scenarios::cluster::Member;
use crate::scenarios::transactions::torment;
use crate::seeds::Stats;

/// Longer than the source keeps tombstones and markers.
const OUTAGE_MS_MAX: u64 = 6_000;
/// How many attempts of a command get a fault.
const FAULTY_ATTEMPTS: usize = 3;

fn up_to(ms: u64) -> Duration {
    Duration::from_millis(random_u64() % ms)
}

fn any(members: &[Member]) -> &Member {
    &members[random_u64() as usize % members.len()]
}

/// Gives a continuous backup one fault, and mends it.
pub async fn disturb(backup: &Process, spare: MachineId, source: &[Member], kinds: Kinds) -> Stats {
    let (control, outage) = (&backup.control, up_to(OUTAGE_MS_MAX));
    let mut stats = Stats::default();
    match random_u64() % 6 {
        0 => {
            control.crash(backup.machine);
            stats.crashes += 1;
            sleep(outage).await;
        }
        1 => {
            // A second process takes over, and the first one wakes up with its stale manifest.
            control.pause(backup.machine, outage);
            drop(Process { machine: spare, ..backup.clone() }.boot());
            sleep(outage + up_to(2_000)).await;
            control.crash(spare);
        }
        2 => {
            backup.bucket.is_failing.set(true);
            sleep(outage).await;
            backup.bucket.is_failing.set(false);
        }
        3 => elect_unclean(backup, source).await,
        _ => stats += torment(control, any(source), source, backup.machine, kinds).await,
    }
    if !control.is_running(backup.machine) {
        drop(backup.boot());
    }
    stats
}

/// The backup reads records that only the leader has. The other replica then takes over, and gets other records.
async fn elect_unclean(Process { control, cluster, .. }: &Process, source: &[Member]) {
    let partition =
        surely(async || client(cluster).topic_soon(UNCLEAN).await).await.partitions.remove(0);
    let mut replicas: Vec<_> =
        source.iter().filter(|it| partition.replicas.contains(&it.id)).collect();
    replicas.sort_by_key(|it| it.id == partition.leader);
    for replica in replicas {
        control.crash(replica.machine);
        write(cluster).await;
        sleep(up_to(2_000)).await;
        replica.boot(control);
    }
}

/// Repeats a command until it succeeds. During its first attempts, it or a broker is killed or frozen.
pub async fn until_success(process: &Process, brokers: &[Member]) {
    let control = &process.control;
    for attempt in 0.. {
        let result = process.boot();
        if attempt < FAULTY_ATTEMPTS {
            sleep(up_to(600)).await;
            strike(control, process.machine, any(brokers)).await;
        }
        control.ended(process.machine).await;
        match result.await {
            Some(Ok(())) => return,
            Some(Err(error)) => assert!(may_pass(&error), "the command cannot succeed: {error}"),
            None => {}
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn strike(control: &Control, process: MachineId, broker: &Member) {
    match random_u64() % 4 {
        0 => control.pause(broker.machine, up_to(OUTAGE_MS_MAX)),
        1 => {
            control.crash(broker.machine);
            sleep(up_to(3_000)).await;
            broker.boot(control);
        }
        _ => control.crash(process),
    }
}

/// No fault damages the store, or makes the options wrong.
fn may_pass(error: &CommandError) -> bool {
    match error {
        CommandError::Caused(_, cause) => may_pass(cause),
        CommandError::Archive(_) | CommandError::Usage(_) | CommandError::NotApproved => false,
        CommandError::Damaged(text) => text.contains("new generation"),
        CommandError::Cluster(_) | CommandError::Failed(_) => true,
    }
}
