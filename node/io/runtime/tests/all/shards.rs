//! Shards, tasks, time and mail of the real back end, started as the daemon starts them.

use std::fs::File;
use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::common::{on_one_shard, on_shards, poll_once};
use flowstone_runtime::{
    Buffer, Mailbox, Plan, buffers_grown, deadline, fit_buffers, fs, give_way, launch, loop_delays,
    mailbox, now, offload, random_bytes, random_u64, shard_count, shard_index, sleep, sleep_until,
    spawn, stalled_since, turn_began, wall_clock, yield_now,
};
use flowstone_types::Instant;

#[test]
fn every_shard_runs_and_knows_itself() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let seen_by_shards = Arc::clone(&seen);
    on_shards(3, move |index| {
        let seen = Arc::clone(&seen_by_shards);
        async move {
            assert_eq!((shard_index(), shard_count()), (index, 3));
            seen.lock().unwrap().push(index);
        }
    });
    seen.lock().unwrap().sort_unstable();
    assert_eq!(*seen.lock().unwrap(), [0, 1, 2]);
}

#[test]
fn a_core_that_does_not_exist_is_an_error() {
    let error = launch(Plan { cpus: vec![1023] }, |_| async {}).unwrap_err();
    assert!(error.to_string().starts_with("shard 0: cannot use CPU 1023"), "{error}");
}

#[test]
fn sleeps_end_in_the_order_of_their_deadlines() {
    on_one_shard(|| async {
        // All tasks must sleep before the first deadline, also in an emulator.
        let start = now().after(Duration::from_secs(2));
        let order = std::rc::Rc::new(std::cell::RefCell::new(Vec::new()));
        for millis in [9, 3, 6] {
            let order = std::rc::Rc::clone(&order);
            spawn(async move {
                sleep_until(start.after(Duration::from_millis(millis))).await;
                order.borrow_mut().push(millis);
            });
        }
        sleep_until(start.after(Duration::from_millis(15))).await;
        assert!(now().since(start) >= Duration::from_millis(15));
        assert_eq!(*order.borrow(), [3, 6, 9]);
        sleep_until(start).await; // Long past: returns at once.
    });
}

#[test]
fn a_sleep_until_a_time_within_this_turn_ends_the_turn() {
    on_one_shard(|| async {
        std::thread::sleep(Duration::from_millis(1));
        let at = now();
        sleep_until(at).await;
        assert!(turn_began() >= at);
    });
}

#[test]
fn a_deadline_drops_what_is_late_and_takes_what_is_there() {
    on_one_shard(|| async {
        let soon = now().after(Duration::from_millis(2));
        assert_eq!(deadline(soon, std::future::pending::<()>()).await, None);
        assert_eq!(deadline(soon, async { 7 }).await, Some(7), "ready, though it is past");
        assert_eq!(deadline(Instant::NEVER, async { 8 }).await, Some(8));
    });
}

#[test]
fn clocks_and_randomness() {
    on_one_shard(|| async {
        assert!(wall_clock().0 > 1_700_000_000_000, "milliseconds since 1970");
        assert_ne!(random_u64(), random_u64());
        assert_ne!(random_bytes::<1000>()[700..], [0; 300]);
    });
}

/// The simulator does the same, so it finds what a task and its starter do to each other.
#[test]
fn a_new_task_does_not_run_before_its_starter_yields() {
    on_one_shard(|| async {
        let runs = Arc::new(AtomicUsize::new(0));
        let in_task = Arc::clone(&runs);
        spawn(async move { in_task.store(1, SeqCst) });
        assert_eq!(runs.load(SeqCst), 0);
        yield_now().await;
        assert_eq!(runs.load(SeqCst), 1);
    });
}

#[test]
fn a_task_is_polled_once_for_many_wakes_and_not_for_those_of_an_ended_task() {
    on_one_shard(|| async {
        let wakers = Arc::new(Mutex::new(Vec::new()));
        for outcome in [Poll::Ready(()), Poll::Pending] {
            let wakers = Arc::clone(&wakers);
            spawn(poll_fn(move |context| {
                wakers.lock().unwrap().push(context.waker().clone());
                outcome
            }));
            yield_now().await;
        }
        for (task, polls) in [(0, 2), (1, 3)] {
            let waker: Waker = wakers.lock().unwrap()[task].clone();
            vec![waker; 100_000].into_iter().for_each(Waker::wake);
            yield_now().await;
            assert_eq!(wakers.lock().unwrap().len(), polls);
        }
    });
}

#[test]
fn a_busy_task_starves_no_one() {
    wait_beside_a_busy_task(Duration::MAX);
}

#[test]
fn timing_a_busy_task_starves_no_one() {
    wait_beside_a_busy_task(Duration::from_secs(1));
}

fn wait_beside_a_busy_task(limit: Duration) {
    on_one_shard(move || async move {
        spawn(async {
            loop {
                yield_now().await; // Always runnable: the shard never sleeps.
            }
        });
        let start = now();
        sleep(Duration::from_millis(5)).await;
        assert_eq!(offload(|| 5).await, 5);
        assert!(now().since(start) < limit);
    });
}

#[test]
fn offloaded_work_comes_back_even_if_there_is_much_of_it() {
    let done = Arc::new(AtomicUsize::new(0));
    let in_shard = Arc::clone(&done);
    on_one_shard(move || async move {
        let (tell, mut told) = mailbox(200);
        for number in 0..200 {
            let done = Arc::clone(&in_shard);
            let tell = tell.clone();
            spawn(async move {
                let work = move || {
                    done.fetch_add(1, SeqCst);
                    number
                };
                assert_eq!(offload(work).await, number);
                tell.send(()).unwrap();
            });
        }
        for _ in 0..200 {
            told.recv().await;
        }
        // Dropped after its beginning, it is carried to its end all the same.
        let (let_go, gate) = std::sync::mpsc::channel();
        let (sender, receiver) = std::sync::mpsc::channel();
        let work = move || sender.send(gate.recv());
        assert!(poll_once(pin!(offload(work))).await.is_none());
        let_go.send(7).unwrap();
        assert_eq!(receiver.recv(), Ok(Ok(7)));
    });
    assert_eq!(done.load(SeqCst), 200);
}

/// Neither long computations nor calls to a disk that hangs keep others from theirs.
#[test]
fn timing_a_disk_is_asked_however_many_wait_for_another() {
    const MANY: usize = 20;
    let fifo = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("hangs-{}", std::process::id()));
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    on_one_shard(move || async move {
        let (tell, mut told) = mailbox(MANY);
        for _ in 0..MANY {
            spawn(offload(|| std::thread::sleep(Duration::from_secs(1))));
            // A pipe to which nobody writes does not open, as no file does on a disk that hangs.
            let fifo = fifo.clone();
            let tell = tell.clone();
            spawn(async move {
                let _ = fs::sync_dir(&fifo).await;
                tell.send(()).unwrap();
            });
        }
        let answer = deadline(now().after(Duration::from_millis(900)), fs::exists(&fifo)).await;
        assert!(matches!(answer, Some(Ok(true))), "{answer:?}");
        let _writer = File::options().read(true).write(true).open(&fifo).unwrap();
        for _ in 0..MANY {
            told.recv().await;
        }
        fs::remove_file(&fifo).await.unwrap();
    });
}

#[test]
fn a_full_mailbox_hands_the_mail_back() {
    on_one_shard(|| async {
        let (mailer, mut mailbox) = mailbox(2);
        assert_eq!((mailer.send(1), mailer.send(2), mailer.send(3)), (Ok(()), Ok(()), Err(3)));
        assert_eq!(mailer.len(), 2);
        assert_eq!(mailbox.recv().await, 1);
        assert_eq!(mailer.send(4), Ok(()), "one was taken, one has room");
        assert_eq!(mailer.send(5), Err(5), "what was taken in one go counts until it is received");
        assert_eq!(
            (mailbox.recv().await, mailbox.try_recv(), mailbox.try_recv()),
            (2, Some(4), None)
        );
        assert!(mailer.is_empty());
        drop(mailbox);
        assert_eq!((mailer.send(6), mailer.len()), (Ok(()), 0), "no one reads it, no one keeps it");
    });
}

/// Mailboxes that are handed to the shard that will receive from them.
fn for_shards<T: Send + 'static>(boxes: Vec<Mailbox<T>>) -> impl Fn(usize) -> Mailbox<T> + Clone {
    let boxes: Vec<_> = boxes.into_iter().map(Some).collect();
    let boxes = Arc::new(Mutex::new(boxes));
    move |index| boxes.lock().unwrap()[index].take().expect("taken once")
}

#[test]
fn shards_play_ping_pong() {
    const ROUNDS: u64 = 20_000;
    let (to_first, first) = mailbox(1);
    let (to_second, second) = mailbox(1);
    let take = for_shards(vec![first, second]);
    on_shards(2, move |index| {
        let mut own = take(index);
        let to_first = to_first.clone();
        let to_second = to_second.clone();
        async move {
            for round in 0..ROUNDS {
                if index == 0 {
                    to_second.send(round).unwrap();
                    assert_eq!(own.recv().await, round);
                } else {
                    assert_eq!(own.recv().await, round);
                    to_first.send(round).unwrap();
                }
            }
        }
    });
}

#[test]
fn mail_from_many_threads_arrives_whole_and_in_the_order_of_each() {
    const EACH: usize = 20_000;
    let (mailer, mailbox) = mailbox(64);
    let take = for_shards(vec![mailbox]);
    let senders: Vec<_> = (0..3)
        .map(|sender| {
            let mailer = mailer.clone();
            std::thread::spawn(move || {
                for number in 0..EACH {
                    while mailer.send((sender, number)).is_err() {
                        std::thread::yield_now();
                    }
                }
            })
        })
        .collect();
    on_one_shard(move || async move {
        let mut mailbox = take(0);
        let mut next = [0; 3];
        for _ in 0..3 * EACH {
            let (sender, number) = mailbox.recv().await;
            assert_eq!(number, next[sender]);
            next[sender] += 1;
        }
    });
    for sender in senders {
        sender.join().unwrap();
    }
}

#[test]
fn long_work_that_gives_way_lets_other_tasks_run_between_its_steps() {
    on_one_shard(|| async {
        let runs = Arc::new(AtomicUsize::new(0));
        for step in 1..=3 {
            let of_task = Arc::clone(&runs);
            spawn(async move { _ = of_task.fetch_add(1, SeqCst) });
            std::thread::sleep(Duration::from_millis(1));
            give_way().await;
            assert_eq!(runs.load(SeqCst), step);
        }
    });
}

#[test]
fn a_task_learns_when_buffers_take_new_memory_and_not_when_they_reuse_it() {
    on_one_shard(|| async {
        for is_new in [true, false] {
            fit_buffers(usize::MAX);
            let mut grown = pin!(buffers_grown());
            assert!(poll_once(grown.as_mut()).await.is_none());
            drop(Buffer::with_capacity(16 << 20));
            assert_eq!(poll_once(grown.as_mut()).await.is_some(), is_new);
        }
    });
}

#[test]
fn a_task_that_holds_the_loop_is_a_stall() {
    on_one_shard(|| async {
        let held = Duration::from_millis(30);
        sleep(Duration::from_millis(1)).await;
        let began = now();
        std::thread::sleep(held);
        sleep(held).await;
        assert!(stalled_since(began) >= held && loop_delays().sum() >= held);
        assert_eq!(stalled_since(now()), Duration::ZERO);
    });
}

/// The value of a line in the `status` file of a process or a thread.
fn status_of(task: &Path, name: &str) -> Option<String> {
    let status = std::fs::read_to_string(task.join("status")).ok()?;
    status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

#[test]
fn the_table_of_descriptors_is_large_before_a_shard_runs() {
    flowstone_runtime::probe().unwrap();
    on_one_shard(|| async {
        let size: u64 = status_of(Path::new("/proc/self"), "FDSize:").unwrap().parse().unwrap();
        assert!(size >= flowstone_runtime::open_files_max().unwrap().min(1 << 16), "{size}");
    });
}

#[test]
fn uring_workers_leave_the_cpu_of_their_shard() {
    let cpus = flowstone_runtime::Topology::read().unwrap().cpus;
    if cpus.len() < 2 || Path::new("/sys/devices/system/node/node1").exists() {
        return crate::common::skipped("it needs several CPUs on one NUMA node");
    }
    let allowed = |task: &Path| status_of(task, "Cpus_allowed_list:").unwrap();
    let test = move |_| async move {
        let shard = Path::new("/proc/thread-self");
        let name = format!("iou-wrk-{}", status_of(shard, "Pid:").unwrap());
        let tasks = std::fs::read_dir("/proc/self/task").unwrap().map(|it| it.unwrap().path());
        let workers: Vec<_> =
            tasks.filter(|task| status_of(task, "Name:").as_ref() == Some(&name)).collect();
        if workers.is_empty() {
            return crate::common::skipped("the shard has no io_uring");
        }
        assert!(workers.iter().all(|worker| allowed(worker) != allowed(shard)));
    };
    launch(Plan { cpus: vec![cpus[0]] }, test).unwrap();
}
