//! Operations in flight: who owns their memory, who is notified of their end, and what happens to orphans.
//!
//! Invariants: an operation owns every buffer, path, address and descriptor that it points to. It stays in its
//! shard's slab from submission until its last completion was taken, even if the future is dropped.
//!
//! An operation whose future was dropped is an orphan. Orphans that only read are cancelled. Orphans that write
//! are completed.
//!
//! A slot is freed in one place only: [`Ops::completed`] and the function that takes the result.

use std::any::Any;
use std::cell::Cell;
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use slab::Slab;

use super::call::{Call, FileCall, Submission};
use super::disks::{Lane, Lanes};
use super::shard::{Shard, shard};

/// One operation of the kernel. It may need several submissions.
pub(super) trait Operation: Any {
    /// What happens to it when nobody waits for it any more.
    const ORPHAN: Orphan;

    /// The next submission. Its pointers must go to memory that this value owns. That may be the value itself: it is in
    /// a box from before the first call until its last completion.
    fn call(&mut self) -> Call;

    /// The limit that it counts against, if it waits for a disk.
    fn lane(&self) -> Option<Lane> {
        None
    }

    /// Whether the thread that submits it may have to wait in the kernel. A kernel worker then starts it.
    fn may_block(&self) -> bool {
        false
    }

    /// Takes the result of the last submission.
    fn advance(&mut self, result: io::Result<u32>) -> Step;

    /// Called before [`Operation::advance`] if the kernel reports that the socket holds more bytes than were
    /// received.
    fn leaves_more(&mut self) {}

    /// What must live until the kernel's notification, if a completion announces one. It may come long after the operation.
    fn kept(&self) -> Option<Rc<dyn Notified>> {
        None
    }

    /// Whether it may be submitted again unchanged after `error`, which is EINTR or EAGAIN. This must be false if the
    /// kernel may have done part of the work. After an error of close, the descriptor is closed all the same, and its
    /// number may already belong to another file. A failed flush must not be repeated and trusted (fsyncgate).
    fn may_repeat(&self, _error: i32) -> bool {
        true
    }
}

/// Memory that the kernel reads after the completion of a send.
pub(super) trait Notified {
    /// The kernel is done with it.
    fn notified(&self, was_copied: bool);
}

/// How many of `bytes` one submission asks for: all of them, unless a test simulates a short result.
pub(super) fn at_once(bytes: usize) -> usize {
    #[cfg(test)]
    let bytes = super::shim::shortened(bytes);
    bytes
}

/// What to do after a completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Submit [`Operation::call`] again.
    Again,
    /// The operation is complete.
    Done,
}

/// See [`Operation::ORPHAN`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Orphan {
    /// Cancel it, because nobody wants the result.
    Cancel,
    /// Complete it, because it changes something.
    Finish,
}

/// Submits `operation`. The future returns it once it is complete.
pub(super) fn submit<T: Operation>(operation: T) -> InFlight<T> {
    let shard = shard();
    let lane = operation.lane();
    let key = shard.ops.borrow_mut().insert(Box::new(operation), T::ORPHAN, lane);
    if lane.is_none_or(|lane| shard.ops.borrow_mut().lanes.enter(lane, key)) {
        shard.push_op(key);
    }
    InFlight { key, shard, kind: PhantomData }
}

/// Submits `operation`. Nobody waits for it.
pub(super) fn submit_detached<T: Operation>(operation: T) {
    const { assert!(matches!(T::ORPHAN, Orphan::Finish)) }
    drop(submit(operation));
}

/// An operation that a task waits for.
pub(super) struct InFlight<T> {
    key: Key,
    shard: &'static Shard,
    kind: PhantomData<T>,
}

impl<T> InFlight<T> {
    /// Notes its key in `latest`, for [`interrupt`].
    pub(super) fn noted_in(self, latest: &Cell<Option<Key>>) -> Self {
        latest.set(Some(self.key));
        self
    }
}

/// Cancels an operation, unless it has ended. Its future gets it as usual. Of a send that has passed on some bytes, the kernel
/// reports their number instead of ECANCELED (Linux 6.1).
pub(super) fn interrupt(latest: &Cell<Option<Key>>) {
    let shard = shard();
    if let Some(key) = latest.get().filter(|key| shard.ops.borrow_mut().interrupt(*key)) {
        shard.push_cancel(key);
    }
}

/// Whether an operation has failed only because of [`interrupt`]. It is not repeated after EAGAIN and EINTR then.
pub(super) fn is_interruption(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ECANCELED | libc::EAGAIN | libc::EINTR))
}

impl<T> Unpin for InFlight<T> {}

impl<T: Operation> Future for InFlight<T> {
    type Output = Box<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Box<T>> {
        let mut ops = self.shard.ops.borrow_mut();
        let Some(operation) = ops.take_done(self.key, context.waker()) else {
            return Poll::Pending;
        };
        let operation: Box<dyn Any> = operation;
        Poll::Ready(operation.downcast().expect("a key has one operation, and it has one type"))
    }
}

impl<T> Drop for InFlight<T> {
    fn drop(&mut self) {
        let abandoned = self.shard.ops.borrow_mut().abandon(self.key);
        match abandoned {
            Abandoned::Taken | Abandoned::LeftAlone => {}
            Abandoned::Finished(operation) => drop(operation),
            Abandoned::Cancel => self.shard.push_cancel(self.key),
        }
    }
}

/// Identifies an operation to the kernel. The generation makes an outdated key harmless.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Key {
    index: u32,
    generation: u32,
}

impl Key {
    fn from_user_data(user_data: u64) -> Self {
        Self { index: user_data as u32, generation: (user_data >> 32) as u32 }
    }

    pub(super) fn user_data(self) -> u64 {
        (u64::from(self.generation) << 32) | u64::from(self.index)
    }
}

/// Generations end before this, so that no key is `u64::MAX`.
const GENERATIONS: u32 = u32::MAX;

/// How often an operation is repeated while the kernel answers EAGAIN or EINTR.
const RETRIES_MAX: u8 = 100;

struct Slot {
    operation: Box<dyn ErasedOperation>,
    generation: u32,
    retries: u8,
    orphan: Orphan,
    lane: Option<Lane>,
    owner: Owner,
    /// Whether the shard cancelled it.
    is_cancelled: bool,
    /// Whether the current submission is only a timer: the pause before the next real one.
    is_pausing: bool,
    /// The error with which a test ends the last submission.
    #[cfg(test)]
    bent: Option<i32>,
}

enum Owner {
    /// Its future waits. There is no waker before the first poll.
    Waiting(Option<Waker>),
    /// It is complete. Its future may take it.
    Done,
    /// Its future was dropped.
    Nobody,
}

/// [`Operation`] without its constant, so that one slab can hold all kinds.
trait ErasedOperation: Any {
    fn call(&mut self) -> Call;
    fn may_block(&self) -> bool;
    fn advance(&mut self, result: io::Result<u32>) -> Step;
    fn leaves_more(&mut self);
    fn kept(&self) -> Option<Rc<dyn Notified>>;
    fn may_repeat(&self, error: i32) -> bool;
    #[cfg(test)]
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>()
    }
}

impl<T: Operation> ErasedOperation for T {
    fn call(&mut self) -> Call {
        Operation::call(self)
    }

    fn may_block(&self) -> bool {
        Operation::may_block(self)
    }

    fn advance(&mut self, result: io::Result<u32>) -> Step {
        Operation::advance(self, result)
    }

    fn leaves_more(&mut self) {
        Operation::leaves_more(self);
    }

    fn kept(&self) -> Option<Rc<dyn Notified>> {
        Operation::kept(self)
    }

    fn may_repeat(&self, error: i32) -> bool {
        Operation::may_repeat(self, error)
    }
}

/// All operations of one shard.
#[derive(Default)]
pub(super) struct Ops {
    slots: Slab<Slot>,
    lanes: Lanes<Key>,
    /// The operation that takes the place of the last completed one in its lane. The shard submits it.
    pub(super) admitted: Option<Key>,
    /// One for each notification that is to come, by the key of its operation.
    kept: HashMap<u64, Vec<Rc<dyn Notified>>>,
    generation: u32,
    /// Whether io_uring performs the calls.
    has_uring: bool,
}

enum Abandoned {
    Taken,
    LeftAlone,
    Finished(Box<dyn Any>),
    Cancel,
}

/// What the shard must do after a completion, once `Ops` is no longer borrowed.
pub(super) enum After {
    Nothing,
    Wake(Waker),
    Resubmit(Key),
    /// Submit it again after a pause, because the kernel could not create a worker thread.
    Pause(Key),
    /// Drop a completed orphan. This may run any code.
    Drop(Box<dyn Any>),
}

impl Ops {
    pub(super) fn new(has_uring: bool) -> Self {
        Self { has_uring, ..Self::default() }
    }

    fn insert(
        &mut self,
        operation: Box<dyn ErasedOperation>,
        orphan: Orphan,
        lane: Option<Lane>,
    ) -> Key {
        self.generation = (self.generation + 1) % GENERATIONS;
        let generation = self.generation;
        let owner = Owner::Waiting(None);
        let index = self.slots.insert(Slot {
            operation,
            generation,
            retries: 0,
            orphan,
            lane,
            owner,
            is_cancelled: false,
            is_pausing: false,
            #[cfg(test)]
            bent: None,
        });
        Key { index: u32::try_from(index).expect("fewer than 2^32 operations"), generation }
    }

    fn slot(&mut self, key: Key) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(key.index as usize)?;
        (slot.generation == key.generation).then_some(slot)
    }

    /// The next submission of an operation.
    pub(super) fn submission(&mut self, key: Key) -> Submission {
        let slot = self.slot(key).expect("submitted by its future or by `completed`: it lives");
        let lane = slot.lane.unwrap_or_default();
        let is_retry = slot.retries > 0;
        let may_block = lane.is_transfer && slot.operation.may_block();
        let of = |call| Submission { id: key.user_data(), call, lane, is_retry, may_block };
        if slot.is_pausing {
            return of(Call::File(FileCall::Pause));
        }
        #[cfg(test)]
        if let Some(error) = super::shim::before(slot.operation.name()) {
            slot.bent = Some(error);
            return of(Call::File(FileCall::Nothing));
        }
        let call = slot.operation.call();
        #[cfg(test)]
        super::shim::after();
        of(call)
    }

    fn take_done(&mut self, key: Key, waker: &Waker) -> Option<Box<dyn ErasedOperation>> {
        let slot = self.slot(key).expect("not polled again after it was ready");
        match &mut slot.owner {
            Owner::Waiting(Some(held)) => held.clone_from(waker),
            Owner::Waiting(held @ None) => *held = Some(waker.clone()),
            Owner::Done => return Some(self.slots.remove(key.index as usize).operation),
            Owner::Nobody => unreachable!("its future is polling"),
        }
        None
    }

    /// Returns whether the operation still runs.
    fn interrupt(&mut self, key: Key) -> bool {
        let running = self.slot(key).filter(|slot| matches!(slot.owner, Owner::Waiting(_)));
        running.map(|slot| slot.is_cancelled = true).is_some()
    }

    fn abandon(&mut self, key: Key) -> Abandoned {
        let Some(slot) = self.slot(key) else { return Abandoned::Taken };
        match slot.owner {
            Owner::Done => Abandoned::Finished(self.slots.remove(key.index as usize).operation),
            Owner::Waiting(_) => {
                slot.owner = Owner::Nobody;
                match slot.orphan {
                    Orphan::Cancel => {
                        slot.is_cancelled = true;
                        Abandoned::Cancel
                    }
                    Orphan::Finish => Abandoned::LeftAlone,
                }
            }
            Owner::Nobody => unreachable!("one future per operation"),
        }
    }

    /// Notes that the next completion leaves bytes in its socket.
    pub(super) fn leaves_more(&mut self, user_data: u64) {
        if let Some(slot) = self.slot(Key::from_user_data(user_data)) {
            slot.operation.leaves_more();
        }
    }

    /// Notes that a notification will follow the next completion.
    pub(super) fn expect_notification(&mut self, user_data: u64) {
        let kept = self.slot(Key::from_user_data(user_data)).and_then(|slot| slot.operation.kept());
        self.kept
            .entry(user_data)
            .or_default()
            .push(kept.expect("only a send without a copy has one"));
    }

    /// Takes what was kept for a notification.
    pub(super) fn notification(&mut self, user_data: u64) -> Option<Rc<dyn Notified>> {
        let all = self.kept.get_mut(&user_data)?;
        let kept = all.pop();
        if all.is_empty() {
            self.kept.remove(&user_data);
        }
        kept
    }

    /// Handles a completion.
    pub(super) fn completed(&mut self, user_data: u64, result: i32) -> After {
        let key = Key::from_user_data(user_data);
        let has_uring = self.has_uring;
        let slot = self.slot(key).expect("one completion per submission");
        #[cfg(test)]
        let result = slot.bent.take().map_or(result, |error| -error);
        if std::mem::take(&mut slot.is_pausing) && !slot.is_cancelled {
            return After::Resubmit(key);
        }
        let error = result.wrapping_neg();
        let again = matches!(error, libc::EAGAIN | libc::EINTR) && !slot.is_cancelled;
        if again && slot.retries < RETRIES_MAX && slot.operation.may_repeat(error) {
            slot.retries += 1;
            return After::Resubmit(key);
        }
        slot.retries = 0;
        // With io_uring, ECANCELED without a cancellation means that no worker thread could be created. No part of the
        // operation was done, so any may be submitted again. With epoll, it is the file system's error.
        if has_uring && error == libc::ECANCELED && !slot.is_cancelled {
            slot.is_pausing = true;
            return After::Pause(key);
        }
        let result = u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(error));
        if slot.operation.advance(result) == Step::Again && !slot.is_cancelled {
            return After::Resubmit(key);
        }
        let lane = slot.lane;
        let owner = std::mem::replace(&mut slot.owner, Owner::Done);
        self.admitted = lane.and_then(|lane| self.lanes.leave(lane));
        match owner {
            Owner::Waiting(waker) => waker.map_or(After::Nothing, After::Wake),
            Owner::Nobody => After::Drop(self.slots.remove(key.index as usize).operation),
            Owner::Done => unreachable!("done operations are not submitted"),
        }
    }

    /// How many operations are not complete.
    pub(super) fn in_flight(&self) -> usize {
        self.slots.iter().filter(|(_, slot)| !matches!(slot.owner, Owner::Done)).count()
    }

    /// Cancels the operations that wait for the outside world, because the shard ends. They would wait forever.
    pub(super) fn cancel_all(&mut self) -> Vec<Key> {
        let waits = self.slots.iter_mut().filter(|(_, slot)| {
            slot.orphan == Orphan::Cancel && !matches!(slot.owner, Owner::Done)
        });
        waits
            .map(|(index, slot)| {
                slot.is_cancelled = true;
                Key { index: index as u32, generation: slot.generation }
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Wants two bytes in all, and says through its counter whether it is alive.
    struct TwoBytes<const FINISH: bool>(u32, #[expect(dead_code, reason = "counted")] Rc<()>);

    impl<const FINISH: bool> Operation for TwoBytes<FINISH> {
        const ORPHAN: Orphan = if FINISH { Orphan::Finish } else { Orphan::Cancel };

        fn call(&mut self) -> Call {
            Call::File(FileCall::Nothing)
        }

        fn advance(&mut self, result: io::Result<u32>) -> Step {
            self.0 += result.unwrap_or(2);
            if self.0 < 2 { Step::Again } else { Step::Done }
        }
    }

    fn insert<const FINISH: bool>(ops: &mut Ops) -> (u64, Key, Rc<()>) {
        let alive = Rc::new(());
        let operation = Box::new(TwoBytes::<FINISH>(0, Rc::clone(&alive)));
        let key = ops.insert(operation, TwoBytes::<FINISH>::ORPHAN, None);
        (key.user_data(), key, alive)
    }

    #[test]
    fn interrupted_and_short_operations_are_submitted_again() {
        let mut ops = Ops::default();
        let (name, key, _) = insert::<true>(&mut ops);
        for result in [-libc::EINTR, -libc::EAGAIN, 1] {
            assert!(matches!(ops.completed(name, result), After::Resubmit(again) if again == key));
        }
        assert!(ops.take_done(key, Waker::noop()).is_none());
        assert!(matches!(ops.completed(name, 1), After::Wake(_)));
        assert!(ops.take_done(key, Waker::noop()).is_some());
        assert!(matches!(ops.abandon(key), Abandoned::Taken), "its future is dropped afterwards");
        assert!(ops.slots.is_empty());
    }

    #[test]
    fn a_kernel_that_only_says_again_is_believed_in_the_end() {
        let mut ops = Ops::default();
        let (name, key, _) = insert::<true>(&mut ops);
        for _ in 0..RETRIES_MAX {
            assert!(matches!(ops.completed(name, -libc::EAGAIN), After::Resubmit(_)));
        }
        assert!(matches!(ops.completed(name, -libc::EAGAIN), After::Nothing));
        assert!(ops.take_done(key, Waker::noop()).is_some());
    }

    #[test]
    fn only_io_uring_cancels_a_call_that_it_has_not_begun() {
        for has_uring in [true, false] {
            let mut ops = Ops::new(has_uring);
            let (name, key, _) = insert::<true>(&mut ops);
            assert_eq!(matches!(ops.completed(name, -libc::ECANCELED), After::Pause(_)), has_uring);
            assert_eq!(ops.take_done(key, Waker::noop()).is_none(), has_uring);
        }
    }

    #[test]
    fn an_orphan_that_writes_goes_on_to_its_end_and_is_freed_there() {
        let mut ops = Ops::default();
        let (name, key, alive) = insert::<true>(&mut ops);
        assert!(matches!(ops.abandon(key), Abandoned::LeftAlone));
        assert!(matches!(ops.completed(name, -libc::EINTR), After::Resubmit(_)));
        assert!(matches!(ops.completed(name, 1), After::Resubmit(_)));
        assert_eq!(Rc::strong_count(&alive), 2);
        assert!(matches!(ops.completed(name, 1), After::Drop(_)));
        assert_eq!(Rc::strong_count(&alive), 1);
    }

    #[test]
    fn an_orphan_that_reads_is_cancelled_and_freed_at_its_last_completion() {
        for last in [-libc::ECANCELED, -libc::EINTR, 1, 2] {
            let mut ops = Ops::default();
            let (name, key, alive) = insert::<false>(&mut ops);
            assert!(matches!(ops.abandon(key), Abandoned::Cancel));
            assert_eq!(Rc::strong_count(&alive), 2, "the kernel may still write to it");
            assert!(matches!(ops.completed(name, last), After::Drop(_)));
            assert_eq!(Rc::strong_count(&alive), 1);
        }
    }

    #[test]
    fn a_name_is_never_that_of_a_later_operation() {
        let mut ops = Ops::default();
        let (name, key, _) = insert::<true>(&mut ops);
        assert!(matches!(ops.completed(name, 2), After::Nothing));
        assert!(matches!(ops.abandon(key), Abandoned::Finished(_)));
        let (later, _, _) = insert::<true>(&mut ops);
        assert_eq!(name as u32, later as u32, "the same place");
        assert_ne!(name, later);
    }
}
