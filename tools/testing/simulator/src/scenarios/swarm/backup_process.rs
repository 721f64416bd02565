//! The processes of `flowstone backup`, and their object store.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_backup::{
    Action, Archive, CommandError, Event, Host, Sizes, Started, Store, StoreError, Writer, restore,
    run,
};
use flowstone_runtime::sim::{Control, MachineId};
use flowstone_runtime::{local, random_u64, sleep, spawn, wall_clock};

use crate::scenarios::transactions::mirrored::client;

/// So small that a run has indexes of several levels, and merges some of them.
const SIZES: Sizes =
    Sizes { segment_bytes: 8 << 10, buffered_bytes_max: 16 << 10, index_entries: 2 };

/// A store whose actions overtake each other. Clones are the same.
#[derive(Clone, Default)]
pub struct Bucket {
    objects: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    /// While it is set, some requests and some responses are lost.
    pub is_failing: Rc<Cell<bool>>,
}

impl Bucket {
    /// What would be left if the source and its backup process were lost now.
    pub fn snapshot(&self) -> Self {
        Self { objects: Rc::new((*self.objects).clone()), ..Self::default() }
    }

    pub fn has_manifest(&self) -> bool {
        self.objects.borrow().keys().any(|name| name.starts_with("manifests/"))
    }
}

impl Store for Bucket {
    fn start(&self, name: &str, action: Action) -> Started {
        let bucket = self.clone();
        let name = name.to_owned();
        let (sender, outcome) = local::oneshot();
        spawn(async move {
            let arrives = async || {
                sleep(Duration::from_millis(random_u64() % 10)).await;
                !bucket.is_failing.get() || !random_u64().is_multiple_of(10)
            };
            if arrives().await {
                let outcome = action.apply(&name, &mut bucket.objects.borrow_mut());
                if arrives().await {
                    drop(sender.send(outcome));
                }
            }
        });
        Box::pin(async { outcome.await.ok_or(StoreError("the store has not answered".to_owned())) })
    }
}

#[derive(Clone)]
pub enum Command {
    Run(run::Options),
    Restore(restore::Options),
}

/// A command line on a machine.
#[derive(Clone)]
pub struct Process {
    pub control: Control,
    pub machine: MachineId,
    pub cluster: Rc<[SocketAddr]>,
    pub bucket: Bucket,
    pub command: Command,
}

impl Process {
    /// The receiver gets the result, unless the process is killed.
    pub fn boot(&self) -> local::Receiver<Result<(), CommandError>> {
        let (sender, result) = local::oneshot();
        let parts = Cell::new(Some((self.clone(), sender)));
        self.control.boot(self.machine, 1, move |_| {
            let (process, sender) = parts.take().expect("it has one shard");
            async move {
                let result = Box::pin(process.main()).await;
                process.control.note(format_args!("the command ends: {result:?}"));
                drop(sender.send(result));
            }
        });
        result
    }

    async fn main(&self) -> Result<(), CommandError> {
        let archive = Archive::new(Box::new(self.bucket.clone()), None);
        let cluster = client(&self.cluster);
        match &self.command {
            Command::Run(options) => {
                let writer = Writer::open(archive, None, SIZES, random_u64()).await?;
                options.run(cluster, writer, self).await
            }
            Command::Restore(options) => {
                let manifest = archive.manifest(archive.newest().await?).await?;
                options.run(cluster, (&archive, &manifest), self).await.map(drop)
            }
        }
    }
}

impl Host for Process {
    fn wall_clock(&self) -> i64 {
        wall_clock().0
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn report(&self, event: Event) {
        if !matches!(event, Event::Planned(_) | Event::Advanced(_)) {
            self.control.note(format_args!("{event:?}"));
        }
    }
}
