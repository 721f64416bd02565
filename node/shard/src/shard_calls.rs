//! Runs work on other shards: on the owner of a partition, or on all shards.

use crate::shard::Shard;
use crate::shard_mail::{Answer, Job};
use crate::time_slice::TimeSlice;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::partition::Partition;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::{deadline, spawn};
use flowstone_types::PartitionId;
use futures_lite::future::{poll_once, zip};
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::iter::once;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;

/// The result of a partition, once it has answered.
type Answered<R> = Option<Result<R, Refusal>>;
/// An item for a partition. The first field is the place of its answer: topic and partition within the request.
type Sent<T> = ((usize, usize), PartitionId, T);
/// As [`Sent`], after the owning shard has looked up the partition.
type Arrived<T> = ((usize, usize), Result<Rc<Partition>, Refusal>, T);

/// The most partitions of one request that a shard waits for at once. Each has a task.
const TASKS_AT_ONCE: usize = 1000;
/// The clock is read once for this many partitions, because most partitions take less time than
/// reading the clock.
const PARTITIONS_PER_CLOCK: usize = 16;

/// A shard forwards work for all shards to at most this many shards.
const FAN_OUT: usize = 4;

/// Runs `work` on these shards. They are divided into ranges, and the first shard of each range
/// forwards the work. So no shard sends or receives more messages on a larger host.
fn spread<T, F, W>(
    shard: Rc<Shard>,
    shards: Range<usize>,
    work: W,
) -> Pin<Box<dyn Future<Output = Vec<T>>>>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
    W: Fn(Rc<Shard>) -> F + Clone + Send + 'static,
{
    Box::pin(async move {
        let size = shards.len().div_ceil(FAN_OUT).max(1);
        let mut answers = Vec::with_capacity(FAN_OUT);
        for first in shards.clone().step_by(size) {
            let rest = first + 1..shards.end.min(first + size);
            let work = work.clone();
            let of_part = move |shard: &Rc<Shard>| {
                let others = spread(Rc::clone(shard), rest, work.clone());
                let shard = Rc::clone(shard);
                let both = zip(others, work(shard));
                async move {
                    let (others, own) = both.await;
                    once(own).chain(others).collect::<Vec<T>>()
                }
            };
            answers.push(shard.post(first, of_part).await);
        }
        let mut results = Vec::with_capacity(shards.len());
        for answer in answers {
            results.extend(answer.get().await);
        }
        results
    })
}

/// Finds partitions of this shard. They stay on this shard until their work is done.
fn find_all<T>(shard: &Shard, items: Vec<Sent<T>>) -> Vec<Arrived<T>> {
    let find = |(place, id, item)| (place, shard.replicas.for_reading(id), item);
    items.into_iter().map(find).collect()
}

/// Runs `work` for partitions of this shard. Only work that has to wait gets a task.
async fn work_all<T, R, F>(
    items: Vec<Arrived<T>>,
    work: impl Fn(Rc<Partition>, T) -> F,
) -> Vec<((usize, usize), Result<R, Refusal>)>
where
    R: 'static,
    F: Future<Output = Result<R, Refusal>> + 'static,
{
    let mut done = Vec::with_capacity(items.len());
    let mut waiting = VecDeque::new();
    let mut slice = TimeSlice::default();
    for (number, (place, partition, item)) in (1..).zip(items) {
        let mut working = match partition {
            Ok(partition) => Box::pin(work(partition, item)),
            Err(refusal) => {
                done.push((place, Err(refusal)));
                continue;
            }
        };
        if let Some(result) = poll_once(&mut working).await {
            done.push((place, result));
        } else {
            let (sender, result) = oneshot();
            spawn(async move { drop(sender.send(working.await)) });
            waiting
                .push_back(async move { (place, result.await.expect("a task runs to its end")) });
        }
        if waiting.len() == TASKS_AT_ONCE
            && let Some(oldest) = waiting.pop_front()
        {
            done.push(oldest.await);
        }
        if number % PARTITIONS_PER_CLOCK == 0 {
            slice.yield_if_over().await;
        }
    }
    for result in waiting {
        done.push(result.await);
    }
    done
}

impl Shard {
    /// Sends `job` to shard `to`, without waiting for room in its mailbox.
    pub fn dispatch(self: &Rc<Self>, to: usize, job: Job<Self>) {
        if let Err(job) = self.mail.try_send(to, job) {
            let shard = Rc::clone(self);
            spawn(async move { shard.mail.send(to, job).await });
        }
    }

    /// Sends `work` to shard `to`. Returns once it is in the mailbox, so two posts to one shard arrive in
    /// order. The part of `work` before its future also runs in that order.
    pub async fn post<T, F, W>(&self, to: usize, work: W) -> Answer<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(&Rc<Self>) -> F + Send + 'static,
    {
        let home = self.index;
        let (key, answer) = self.mail.expect_answer();
        let job: Job<Self> = Box::new(move |shard| {
            let working = work(shard);
            let shard = Rc::clone(shard);
            spawn(async move {
                let answer: Box<dyn Any + Send> = Box::new(working.await);
                shard.dispatch(home, Box::new(move |home| home.mail.answered(key, answer)));
            });
        });
        self.mail.send(to, job).await;
        answer
    }

    /// Runs `work` on shard `to` and waits for its result. That shard may be this one.
    pub async fn call<T, F, W>(self: &Rc<Self>, to: usize, work: W) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(&Rc<Self>) -> F + Send + 'static,
    {
        if to == self.index {
            return work(self).await;
        }
        self.post(to, work).await.get().await
    }

    /// Runs `work` on all shards at once, including this one. Returns the results in the order of the shards.
    pub async fn on_all<T, F, W>(self: &Rc<Self>, work: W) -> Vec<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: Fn(Rc<Self>) -> F + Clone + Send + 'static,
    {
        spread(Rc::clone(self), 0..self.mail.count(), work).await
    }

    /// As `on_all`, for work that must see each partition exactly once. If partitions move
    /// meanwhile, the work is repeated once, while no move may begin.
    pub async fn survey<T, F, W>(self: &Rc<Self>, work: W) -> Vec<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: Fn(Rc<Self>) -> F + Clone + Send + 'static,
    {
        if !self.owners.holds_any() {
            let generation = self.owners.generation();
            let results = self.on_all(work.clone()).await;
            if self.owners.generation() == generation {
                return results;
            }
        }
        let _pin = self.owners.pin();
        self.owners.all_settled().await;
        self.on_all(work).await
    }

    /// Runs `work` for each item on the shard that owns its partition, with one hop to each owner. On an owner, all of
    /// the work begins before any of it is awaited. The results have the order of the items.
    pub async fn on_owners<T, R, F, W>(
        self: &Rc<Self>,
        items: Vec<(PartitionId, T)>,
        work: W,
    ) -> Vec<R>
    where
        T: Send + 'static,
        R: Send + 'static,
        F: Future<Output = R> + 'static,
        W: Fn(&Rc<Self>, PartitionId, T) -> F + Copy + Send + 'static,
    {
        self.owners.settled(items.iter().map(|(id, _)| *id)).await;
        let mut by_owner: BTreeMap<usize, Vec<(usize, PartitionId, T)>> = BTreeMap::new();
        for (at, (id, item)) in items.into_iter().enumerate() {
            by_owner.entry(self.owners.of(id)).or_default().push((at, id, item));
        }
        let begin = move |owner: &Rc<Self>, items: Vec<(usize, PartitionId, T)>| {
            let begun = items.into_iter().map(|(at, id, item)| (at, work(owner, id, item)));
            let begun: Vec<_> = begun.collect();
            async move {
                let mut done = Vec::with_capacity(begun.len());
                for (at, working) in begun {
                    done.push((at, working.await));
                }
                done
            }
        };
        let here = by_owner.remove(&self.index).unwrap_or_default();
        let mut coming = Vec::with_capacity(by_owner.len());
        for (owner, items) in by_owner {
            coming.push(self.post(owner, move |owner: &Rc<Self>| begin(owner, items)).await);
        }
        let mut done = begin(self, here).await;
        for answer in coming {
            done.extend(answer.get().await);
        }
        done.sort_unstable_by_key(|(at, _)| *at);
        done.into_iter().map(|(_, result)| result).collect()
    }

    /// Waits until the logs of the new partitions among `ids` are open or offline, or their time is over. With `is_write`, those
    /// logs are opened before others.
    pub async fn wait_for_new_logs(
        self: &Rc<Self>,
        ids: impl Iterator<Item = PartitionId>,
        is_write: bool,
    ) {
        let new = self.new_logs.among(&self.view.image(), self.node.id, ids);
        let wait = move |owner: &Rc<Self>, id, until| {
            if is_write {
                owner.replicas.hurry(id);
            }
            let owner = Rc::clone(owner);
            async move {
                while owner.replicas.find(id).is_none() && !owner.replicas.is_offline(id) {
                    if deadline(until, owner.new_logs.opened.notified()).await.is_none() {
                        return;
                    }
                }
            }
        };
        self.on_owners(new, wait).await;
    }

    /// Runs `work` for each partition that a request names, on the shard that owns it, with one hop
    /// to each owner. All partitions are worked on at once. The results have the order of the
    /// request. A partition that does not exist is refused.
    pub async fn scatter<N, T, R, F, W>(
        self: &Rc<Self>,
        topics: impl Iterator<Item = (N, Vec<(Result<PartitionId, Refusal>, T)>)>,
        work: W,
    ) -> Vec<(N, Vec<Result<R, Refusal>>)>
    where
        T: Send + 'static,
        R: Send + 'static,
        F: Future<Output = Result<R, Refusal>> + 'static,
        W: Fn(Rc<Partition>, T) -> F + Copy + Send + 'static,
    {
        self.owners.all_settled().await;
        let mut answers: Vec<(N, Vec<Answered<R>>)> = Vec::new();
        let mut by_owner: BTreeMap<usize, Vec<Sent<T>>> = BTreeMap::new();
        for (topic_at, (topic, items)) in topics.enumerate() {
            let mut results = Vec::with_capacity(items.len());
            for (at, (id, item)) in items.into_iter().enumerate() {
                results.push(match id {
                    Ok(id) => {
                        let place = (topic_at, at);
                        by_owner.entry(self.owners.of(id)).or_default().push((place, id, item));
                        None
                    }
                    Err(refusal) => Some(Err(refusal)),
                });
            }
            answers.push((topic, results));
        }
        let here = by_owner.remove(&self.index);
        let mut coming = Vec::with_capacity(by_owner.len());
        for (owner, items) in by_owner {
            let all = move |shard: &Rc<Self>| work_all(find_all(shard, items), work);
            coming.push(self.post(owner, all).await);
        }
        let mut done = work_all(find_all(self, here.unwrap_or_default()), work).await;
        for answer in coming {
            done.extend(answer.get().await);
        }
        for ((topic, at), result) in done {
            answers[topic].1[at] = Some(result);
        }
        let all = |results: Vec<Option<_>>| {
            results.into_iter().map(|result| result.expect("every place was filled")).collect()
        };
        answers.into_iter().map(|(topic, results)| (topic, all(results))).collect()
    }
}
