//! One flow as a whole: its start, its tasks, its log lines, and its end.

use std::cell::RefCell;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::{Cluster, Error, Network};
use flowstone_protect::{Coverage, Fingerprint};
use flowstone_types::{Instant, Timestamp};
use flowstone_wire::ErrorCode;

use crate::config::{FlowConfig, Mode};
use crate::copied_acls::CopiedAcls;
use crate::findings::Findings;
use crate::guard::Verdicts;
use crate::membership::Membership;
use crate::sharing::Share;
use crate::state::{Partition, State};
use crate::survey::RING;
use crate::tasks::{Signal, Tasks, race};
use crate::warnings::RecentWarnings;

/// The pause after a failure that may pass.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The pause of a stopped partition. An operator may have removed the cause meanwhile.
pub(crate) const STOPPED_FOR: Duration = Duration::from_secs(10);
/// How long the last writes and their commit may take at the end.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

/// A client of the source, and one of the target.
pub type Clients<N> = (Cluster<N>, Cluster<N>);

/// What a flow needs of its process, besides the network. The provided methods are right for a process without field rules.
pub trait Host {
    /// The time of day.
    fn wall_clock(&self) -> Timestamp;

    /// Writes a line of the log.
    fn log(&self, line: &str);

    /// The name of the field rule for a topic of the source, if it has a rule. An error if the rule does not fit the topic.
    fn rule_for(&self, topic: &str, is_compacted: bool) -> Result<Option<String>, String>;

    /// The entries of the field rules' `topics` that match none of these topics.
    fn unused_rules(&self, topics: &[&str]) -> Vec<String>;

    /// Applies the topic's field rule to one whole batch. The batch keeps its offsets. `None` while the rule waits for a
    /// schema: all flows share one thread, which must not wait.
    fn protect(&self, topic: &str, batch: &Bytes) -> Result<Option<Bytes>, String>;

    /// Whether the topic's field rule has `key = token`.
    fn tokenises_keys(&self, _topic: &str) -> bool {
        false
    }

    /// As [`Host::protect`], but only the keys change, and no record is dropped.
    fn protect_keys(&self, _topic: &str, batch: &Bytes) -> Result<Option<Bytes>, String> {
        Ok(Some(batch.clone()))
    }

    /// The offset of the first record that [`Host::protect`] has dropped from this batch, and the cause.
    fn first_drop(&self, _topic: &str, _batch: &Bytes) -> Option<String> {
        None
    }

    /// Whether a misspelt path of the topic's field rule could let a field leave in clear.
    fn may_expose(&self, _topic: &str) -> bool {
        false
    }

    /// Looks for the paths of the topic's field rule in a batch. Returns false while the rule waits for a schema.
    fn search(&self, _topic: &str, _batch: &Bytes, _found: &mut Coverage) -> Result<bool, String> {
        Ok(true)
    }

    /// A sentence for each such path that neither the searched batches nor the latest schemas of these topics have. The
    /// topics have one rule.
    fn exposing_paths(&self, _topics: &[String], _found: Coverage) -> Vec<String> {
        Vec::new()
    }

    /// What the rules let leave of a topic.
    fn fingerprint(&self, _topic: &str) -> Fingerprint {
        Fingerprint::default()
    }

    /// Equal for processes with the same rules and the same token key.
    fn digest_of_rules(&self) -> String {
        String::new()
    }
}

/// Copies from one cluster to another.
pub struct Flow<N> {
    /// Its part of the file.
    pub config: FlowConfig,
    /// Whether a partition continues when the source has deleted records that are not copied.
    pub accepts_gaps: bool,
    /// Whether [`Flow::run`] fails if the first start is refused. Otherwise the flow copies nothing until the cause is gone.
    pub ends_if_refused: bool,
    /// `mode = copy`: the offsets whose records are not copied, by topic and partition of the source.
    pub skipped: Vec<(String, i32, RangeInclusive<i64>)>,
    pub(crate) source: N,
    pub(crate) target: N,
    pub(crate) host: Rc<dyn Host>,
    pub(crate) state: RefCell<State>,
    pub(crate) membership: RefCell<Membership>,
    pub(crate) findings: RefCell<Findings>,
    pub(crate) verdicts: RefCell<Verdicts>,
    /// The histories of ACLs that the target has refused to store.
    pub(crate) unstored_acls: RefCell<CopiedAcls>,
    pub(crate) changed: Signal,
    phase: RefCell<Phase>,
    warnings: RefCell<RecentWarnings>,
}

/// Whether a flow goes on.
#[derive(Default)]
enum Phase {
    #[default]
    Running,
    Stopping,
    /// The flow has stopped itself.
    Failing(Error),
}

impl<N: Network + Clone> Flow<N> {
    /// `source` and `target` open connections to the two clusters.
    pub fn new(config: FlowConfig, source: N, target: N, host: Rc<dyn Host>) -> Self {
        Self {
            config,
            accepts_gaps: false,
            ends_if_refused: false,
            skipped: Vec::new(),
            source,
            target,
            findings: RefCell::new(Findings::new(host.unused_rules(&[]))),
            host,
            state: RefCell::default(),
            membership: RefCell::default(),
            verdicts: RefCell::default(),
            unstored_acls: RefCell::default(),
            changed: Signal::default(),
            phase: RefCell::default(),
            warnings: RefCell::default(),
        }
    }

    /// Copies until [`Flow::stop`] is called. Clusters that cannot be reached are waited for. An error is a mistake in
    /// the configuration that is found at the start, or a copy that has another field rule.
    pub async fn run(&self) -> Result<(), Error> {
        let stopped = async {
            self.until(|_| self.is_stopping()).await;
            Ok(String::new())
        };
        let source_id = race(self.check_clusters(), stopped).await?;
        let member = RefCell::default();
        let copying = async {
            while !self.is_stopping() {
                self.until(|_| self.share().is_some() || self.is_stopping()).await;
                race(self.until_over(self.share()), Box::pin(self.work())).await;
                self.state.take();
            }
        };
        race(copying, Box::pin(self.follow_group(&member, &source_id))).await;
        race(self.leave(member.take()), self.sleep(ENDS_WITHIN)).await;
        match &*self.phase.borrow() {
            Phase::Running | Phase::Stopping => Ok(()),
            Phase::Failing(error) => Err(error.clone()),
        }
    }

    /// Lets [`Flow::run`] commit what it has sent, and return.
    pub fn stop(&self) {
        if !self.is_stopping() {
            self.phase.replace(Phase::Stopping);
        }
        self.changed.notify();
    }

    /// The same, but [`Flow::run`] returns this error.
    pub(crate) fn stop_with(&self, error: Error) {
        self.phase.replace(Phase::Failing(error));
        self.changed.notify();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        !matches!(*self.phase.borrow(), Phase::Running)
    }

    /// Returns the source's cluster id.
    async fn check_clusters(&self) -> Result<String, Error> {
        let (mut source, mut target) = self.clients();
        loop {
            // An identity provider or a KDC that is down is no mistake either.
            let connected = target.any().await.map(drop).and(source.any().await.map(drop));
            if let Err(Error::Invalid(why)) = connected {
                self.warn(why);
                self.sleep(STOPPED_FOR).await;
                continue;
            }
            match self.survey(&mut source, &mut target).await {
                Ok(mut topics) => {
                    self.unused_rules().into_iter().for_each(|why| self.warn(why));
                    self.findings
                        .borrow()
                        .left_out()
                        .iter()
                        .for_each(|it| self.log(format_args!("warning: {it}")));
                    if let Some(ring) =
                        topics.iter().find(|it| self.config.is_in_ring(&it.source.name))
                    {
                        let name = &ring.source.name;
                        return Err(Error::Invalid(format!("topic {name}: {RING}")));
                    }
                    while let Some(why) = self.running_ring(&target, &topics).await {
                        self.warn(format_args!("this flow waits: {why}"));
                        self.sleep(STOPPED_FOR).await;
                    }
                    let source_id = source.id.clone().unwrap_or_default();
                    let refusal = Box::pin(self.guard(&mut (source, target), &mut topics)).await;
                    return match refusal.filter(|_| self.ends_if_refused) {
                        Some(why) => Err(Error::Invalid(why)),
                        None => Ok(source_id),
                    };
                }
                Err(error) if error.may_pass() => self.warn(error),
                Err(error) => return Err(error),
            }
            self.sleep(RETRY_AFTER).await;
        }
    }

    /// Returns when this process has another share, or has committed its last writes.
    async fn until_over(&self, share: Option<Share>) {
        self.until(|_| self.share() != share || self.is_stopping()).await;
        let is_done = |state: &State| {
            self.share() != share || (state.writes == 0 && !state.transaction.has_work)
        };
        race(self.until(is_done), self.sleep(ENDS_WITHIN)).await;
    }

    async fn work(&self) {
        let tasks = Tasks::new(usize::MAX);
        let every = self.config.every;
        let source = &self.config.source;
        let target = &self.config.target;
        tasks.push(self.watch_lag());
        tasks.push(self.compare_at_gaps());
        if self.config.mode == Mode::Copy {
            tasks.push(self.commit_transactions());
        }
        if let Some(every) = every.checkpoints.into_iter().chain(every.group_offsets).min() {
            tasks.push(self.copy_groups(every));
        }
        if let Some(every) = every.acls {
            tasks.push(self.copy_acls(every));
        }
        let is_first = self.own_share().rank == 0;
        if let Some(every) = every.heartbeats.filter(|_| is_first) {
            tasks.push(self.emit_heartbeats(self.clients().1, (source, target), every));
        }
        if let Some(every) = every.source_heartbeats.filter(|_| is_first) {
            tasks.push(self.emit_heartbeats(self.clients().0, (target, source), every));
        }
        race(self.follow_topics(&tasks), tasks.run()).await;
    }

    /// New clients of the source and of the target.
    pub fn clients(&self) -> Clients<N> {
        (
            self.config.source.client(self.source.clone()),
            self.config.target.client(self.target.clone()),
        )
    }

    pub(crate) fn now(&self) -> Instant {
        self.source.now()
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.source.sleep(duration).await;
    }

    /// Changes the state, and lets waiting tasks look at it.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        self.changed.notify();
        change(&mut self.state.borrow_mut())
    }

    pub(crate) async fn until(&self, condition: impl Fn(&State) -> bool) {
        self.changed.until(|| condition(&self.state.borrow())).await;
    }

    pub(crate) fn log(&self, text: impl Display) {
        self.host.log(&format!("{}: {text}", self.config.name()));
    }

    /// Logs a failure, unless the same text was logged a moment ago.
    pub(crate) fn warn(&self, text: impl Display) {
        if self.is_news(text.to_string()) {
            self.log(format_args!("warning: {text}"));
        }
    }

    /// A field rule has dropped records of this batch.
    pub(crate) fn log_drops(&self, topic: &str, index: i32, batch: &Bytes) {
        if self.is_news(format!("drops of {topic}")) {
            let first = self.host.first_drop(topic, batch).unwrap_or_default();
            self.log(format_args!(
                "warning: the field rule drops records of {topic}-{index}, {first}"
            ));
        }
    }

    /// Whether a line about this subject is due.
    fn is_news(&self, subject: String) -> bool {
        self.warnings.borrow_mut().is_due(subject, self.now())
    }

    /// Pauses a partition after an error. An error that does not pass by itself stops the partition.
    pub(crate) fn fail(&self, partition: &mut Partition, error: &Error) {
        if error.may_pass() {
            self.warn(error);
            partition.pause(self.now(), RETRY_AFTER);
        } else {
            self.stop_partition(partition, error.to_string());
            partition.lacks_permission = error.is(ErrorCode::TopicAuthorizationFailed);
        }
        self.change(|state| state.is_stale = true);
    }

    /// The other partitions continue.
    pub(crate) fn stop_partition(&self, partition: &mut Partition, why: String) {
        if partition.problem.as_ref() != Some(&why) {
            self.log(format_args!(
                "error: {}-{} is stopped: {why}",
                partition.topic.source.name, partition.index
            ));
        }
        partition.problem = Some(why);
        partition.lacks_permission = false;
        partition.pause(self.now(), STOPPED_FOR);
    }

    /// The partition has made progress, or has nothing to copy.
    pub(crate) fn recovered(&self, partition: &mut Partition) {
        if partition.resume_at.is_none() && partition.problem.take().is_some() {
            self.log(format_args!("{}-{} continues", partition.topic.source.name, partition.index));
        }
    }
}
