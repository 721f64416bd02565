//! A backup that runs once, and its restores beside the originals. And a continuous backup, which ends in another cluster.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use flowstone_backup::{CommandError, restore, run as backup};
use flowstone_client::Error;
use flowstone_history::RecordId;
use flowstone_runtime::sim::{MachineId, World};
use flowstone_runtime::{now, random_u64};
use flowstone_types::Instant;

use super::audit::{self, read_log};
use super::backup_process::{Bucket, Command, Process};
use super::faults::{self, Harm};
use super::guests::{self, OUTSIDER, READER};
use super::history::{Step, Target};
use super::ledger::TopicPartition;
use super::run::Run;
use super::table::Row;
use super::trouble::Trouble;
use crate::workload::pause;

/// How many attempts of a command get a fault.
const FAULTY_ATTEMPTS: usize = 3;
/// How long such a fault lasts, at most.
const OUTAGE_MS_MAX: u64 = 6_000;
/// What a restore may say of a first manifest. It asks for consent if the groups could not be read yet.
const REFUSALS: [&str; 3] = ["is not complete", "has no topic", "nothing was changed"];

pub struct Backups {
    /// For commands, for the continuous backup, and for a second process of that.
    machines: [MachineId; 3],
    finished: RefCell<Option<Archive>>,
    /// The store of the continuous backup, while that is meant to run.
    live: RefCell<Option<Bucket>>,
    restores: Cell<u32>,
}

/// A backup of some partitions.
#[derive(Clone)]
struct Archive {
    bucket: Bucket,
    partitions: Vec<TopicPartition>,
    /// It has all that was acknowledged before these times, and nothing that was sent after them.
    made: Range<Instant>,
}

impl Archive {
    /// What it has now.
    fn snapshot(self) -> Self {
        Self { bucket: self.bucket.snapshot(), made: self.made.start..now(), ..self }
    }
}

impl Backups {
    pub fn new(world: &World) -> Self {
        let (finished, live, restores) = Default::default();
        let machines = ["commands", "backup", "second backup"].map(|it| world.machine(it));
        Self { machines, finished, live, restores }
    }

    /// Keeps the continuous backup running, as its faults allow.
    pub fn supervise(&self, run: &Run) {
        let (Some(bucket), [_, first, second]) = (&*self.live.borrow(), self.machines) else {
            return;
        };
        bucket.is_failing.set(run.faults.has(Harm::FailingStore));
        if !run.faults.has(Harm::SecondBackup) && run.control.is_running(second) {
            run.control.crash(second);
        }
        if !run.faults.has(Harm::StoppedBackup) && !run.control.is_running(first) {
            drop(process(run, first, bucket, continuous()).boot());
        }
    }

    /// Ends the continuous backup, and returns its store.
    fn stop(&self, run: &Run) -> Option<Bucket> {
        self.machines.iter().for_each(|it| run.control.crash(*it));
        self.live.take().inspect(|it| it.is_failing.set(false))
    }
}

fn process(run: &Run, machine: MachineId, bucket: &Bucket, command: Command) -> Process {
    let control = run.control.clone();
    let cluster = run.site().addresses().into();
    Process { control, machine, cluster, bucket: bucket.clone(), command }
}

fn continuous() -> Command {
    let interval = Duration::from_millis(500);
    Command::Run(backup::Options { interval, merges: true, ..backup::Options::default() })
}

fn once() -> Command {
    Command::Run(backup::Options { once: true, ..backup::Options::default() })
}

async fn perform(run: &Run, bucket: &Bucket, command: Command) -> Result<(), Error> {
    let machine = run.backups.machines[0];
    let result = process(run, machine, bucket, command).boot().await.expect("nothing kills it");
    run.control.ended(machine).await;
    result.map_err(|error| Error::Invalid(error.to_string()))
}

/// `flowstone backup run --once`.
pub async fn back_up(run: &Run) {
    run.until_calm().await;
    let archive = new_archive(run);
    run.insist("a backup", async |_| perform(run, &archive.bucket, once()).await).await;
    run.backups.finished.replace(Some(archive.snapshot()));
}

fn new_archive(run: &Run) -> Archive {
    let made = run.replicated_until()..Instant::NEVER;
    Archive { bucket: Bucket::default(), partitions: run.partitions(), made }
}

pub async fn restore_copy(run: &Run, step: Step) -> Option<()> {
    let archive = run.backups.finished.borrow().clone()?;
    restore_beside(run, step.topic, &archive, &[]).await
}

/// `flowstone backup restore --as`, into the cluster of the original. It may fail with one of these `refusals`.
async fn restore_beside(
    run: &Run,
    topic: &'static str,
    archive: &Archive,
    refusals: &[&str],
) -> Option<()> {
    run.backups.restores.update(|it| it + 1);
    let name = format!("restored-{}", run.backups.restores.get());
    run.tell(format_args!("restore {topic} as {name}"));
    let topics = vec![topic.to_owned()];
    let new_name = Some(name.clone());
    let options =
        restore::Options { topics, new_name, no_groups: true, ..restore::Options::default() };
    run.until_calm().await;
    run.insist("a restore", async |_| {
        match perform(run, &archive.bucket, Command::Restore(options.clone())).await {
            Err(error) if refusals.iter().any(|it| error.to_string().contains(it)) => Ok(None),
            result => result.map(Some),
        }
    })
    .await?;
    for &partition in archive.partitions.iter().filter(|it| it.topic == topic) {
        let log = run.insist("a read", async |it| read_log(run, it, &name, partition).await).await;
        run.judge(|ledger| ledger.judge_backup(partition, &log, archive.made.clone()));
    }
    guests::judge(run, topic, &name).await;
    Some(())
}

/// `flowstone backup run`, into an empty store. Returns the backup as of its first manifest.
async fn begin(run: &Run) -> Archive {
    let archive = new_archive(run);
    let began = now();
    run.backups.stop(run);
    run.backups.live.replace(Some(archive.bucket.clone()));
    while !archive.bucket.has_manifest() {
        run.wait_again(began, "a backup writes no manifest".to_owned()).await;
    }
    archive.snapshot()
}

pub async fn start(run: &Run) {
    begin(run).await;
}

/// A new backup may meet faults. Its first manifest is refused, or has all that was there before.
pub async fn start_again(run: &Run, step: Step) -> Option<()> {
    run.tell("begin a new backup");
    restore_beside(run, step.topic, &begin(run).await, &REFUSALS).await
}

pub fn kill(run: &Run, step: Step) -> Option<()> {
    run.faults.begin(run, step, Harm::StoppedBackup, None)?;
    run.control.crash(run.backups.machines[1]);
    Some(())
}

/// A second process takes over. The first one wakes up beside it, with its stale manifest.
pub fn take_over(run: &Run, step: Step) -> Option<()> {
    let bucket = run.backups.live.borrow().clone()?;
    let [_, first, second] = run.backups.machines;
    run.faults.begin(run, step, Harm::SecondBackup, None)?;
    run.control.pause(first, step.length * 3 / 4);
    run.control.crash(second);
    drop(process(run, second, &bucket, continuous()).boot());
    Some(())
}

/// Finishes the continuous backup, and restores it in a new cluster. That cluster must keep all promises of the original.
pub async fn restore_elsewhere(run: &Run) {
    let Some(bucket) = run.backups.stop(run) else { return };
    run.tell("finish the backup, and restore it in another cluster");
    perform_under_faults(run, &bucket, once()).await;
    let original = Contents::of(run).await;
    run.active.set(1);
    run.note_trouble(Trouble::Other);
    run.other_site().members.iter().for_each(|it| run.control.crash(it.machine));
    run.site().install().await;
    let began = now();
    while let Err(why) = run.site().check_settled(&[]) {
        run.wait_again(began, why).await;
    }
    perform_under_faults(run, &bucket, Command::Restore(restore::Options::default())).await;
    if run.has("guests") {
        let acls = [guests::allowing(OUTSIDER, "*")];
        run.insist("CreateAcls", async |it| it.create_acls(&acls).await).await;
    }
    audit::judge(run).await;
    assert_eq!(
        Contents::of(run).await,
        original,
        "Kept: a restored cluster differs from its source"
    );
}

/// What clients see of the active site.
#[derive(PartialEq, Eq, Debug, Default)]
struct Contents {
    /// Of the partitions that are not compacted.
    logs: Vec<Vec<(i64, RecordId)>>,
    replication_factors: Vec<Option<usize>>,
    readable: Vec<bool>,
}

impl Contents {
    async fn of(run: &Run) -> Self {
        run.until_calm().await;
        let site = run.site();
        let mut all = Self::default();
        for partition @ TopicPartition { topic, .. } in run.partitions() {
            if topic != "compacted" {
                all.logs.push(
                    run.insist("a read", async |it| read_log(run, it, topic, partition).await)
                        .await,
                );
            }
            all.replication_factors.push(site.partition(partition).map(|it| it.replicas.len()));
            if run.has("guests") {
                let login = run.insist("a login", async |_| {
                    guests::may_read(site, run.any_broker(), READER, topic).await
                });
                all.readable.push(login.await);
            }
        }
        all
    }
}

/// Repeats a command until it succeeds. During its first attempts, it or a broker is killed or paused.
async fn perform_under_faults(run: &Run, bucket: &Bucket, command: Command) {
    let process = process(run, run.backups.machines[0], bucket, command);
    let began = now();
    for attempt in 0.. {
        let result = process.boot();
        if attempt < FAULTY_ATTEMPTS {
            pause(600).await;
            strike(run, process.machine);
        }
        run.control.ended(process.machine).await;
        let why = match result.await {
            Some(Ok(())) => return,
            Some(Err(error)) if !may_pass(&error) => {
                panic!("Live: a command cannot succeed: {error}")
            }
            failure => format!("a backup or a restore fails: {failure:?}"),
        };
        run.wait_again(began, why).await;
    }
}

fn strike(run: &Run, process: MachineId) {
    let step = |name| Step {
        after: Duration::ZERO,
        row: Row::named(name).expect("it is a fault"),
        target: [Target::Leader, Target::Follower, Target::Controller][random_u64() as usize % 3],
        topic: run.topics[0],
        length: Duration::from_millis(random_u64() % OUTAGE_MS_MAX),
    };
    run.note_trouble(Trouble::Other);
    match random_u64() % 4 {
        0 => _ = faults::pause(run, step("pause")),
        1 => _ = faults::kill(run, step("kill")),
        _ => run.control.crash(process),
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
