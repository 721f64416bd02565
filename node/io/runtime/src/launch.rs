//! Starts the shards of a process, after checking that they can run on this machine.

mod cgroups;
pub(crate) mod freeze;
mod io_choice;
mod probe;
pub(crate) mod topology;

use std::future::Future;
use std::io;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};

pub(crate) use io_choice::ring_if_chosen;
pub use io_choice::{Io, IoInUse, IoInterface, io_in_use, set_io};
pub(crate) use probe::NO_THREAD;
pub use probe::{Host, Limits, ProbeError, probe};
pub use topology::Topology;

use crate::ring;

/// The cores to use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// One shard runs on each, pinned to it. Tests may list a CPU twice.
    pub cpus: Vec<usize>,
}

/// Starts one pinned thread for each shard, runs `main(shard index)` on each, and returns when all have
/// returned. If a shard cannot start, returns an error and runs `main` on none.
///
/// A panic on any shard ends the process at once, with status 101. The broker never runs with some of its
/// shards dead.
pub fn launch<F, Fut>(plan: Plan, main: F) -> io::Result<()>
where
    F: Fn(usize) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    run_shards(plan.cpus.into_iter().map(Some).collect(), main)
}

/// As [`launch`], with `count` shards that run on any CPU. This is for a process that shares its CPUs with others.
pub fn launch_unpinned<F, Fut>(count: usize, main: F) -> io::Result<()>
where
    F: Fn(usize) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    run_shards(vec![None; count], main)
}

fn run_shards<F, Fut>(cpus: Vec<Option<usize>>, main: F) -> io::Result<()>
where
    F: Fn(usize) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let count = cpus.len();
    assert!(count > 0, "a plan without a shard");
    topology::note_allowed()?;
    ring::size_pools(thread::available_parallelism().map_or(count, usize::from));
    let mut shards = Vec::with_capacity(count);
    for (index, cpu) in cpus.into_iter().enumerate() {
        let shard = open_shard(index, count, cpu, main.clone());
        shards.push(shard.map_err(|error| match error.downcast::<ProbeError>() {
            Ok(refusal) => io::Error::other(format!(
                "{refusal}. With flowstone.io=auto, the node starts without io_uring, and is slower"
            )),
            Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => {
                io::Error::other(format!("shard {index}: {NO_THREAD}"))
            }
            Err(error) => io::Error::other(format!("shard {index}: {error}")),
        })?);
    }
    io_choice::announce(count);
    let threads: Vec<_> = shards
        .into_iter()
        .map(|(thread, start)| {
            start.send(()).expect("it waits for this");
            thread
        })
        .collect();
    for thread in threads {
        thread.join().expect("a panic ends the process");
    }
    Ok(())
}

/// Starts a shard's thread. It opens what it needs, then waits for the signal to run `main`.
fn open_shard<F, Fut>(
    index: usize,
    count: usize,
    cpu: Option<usize>,
    main: F,
) -> io::Result<(JoinHandle<()>, Sender<()>)>
where
    F: Fn(usize) -> Fut + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let (report, opened) = mpsc::channel();
    let (start, started) = mpsc::channel();
    let thread = thread::Builder::new().name(format!("shard-{index}")).spawn(move || {
        let _end = ring::EndOnPanic::on_this_thread();
        match cpu.map_or(Ok(()), topology::pin_to).and_then(|()| ring::Opened::open(index, count)) {
            Err(error) => report.send(Err(error)).expect("`open_shard` waits for it"),
            Ok(shard) => {
                report.send(Ok(())).expect("`open_shard` waits for it");
                // The sender is dropped if another shard could not start.
                if started.recv().is_ok() {
                    shard.run(main);
                }
            }
        }
    })?;
    opened.recv().expect("a panic ends the process")?;
    Ok((thread, start))
}
