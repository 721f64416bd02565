//! Passes the actions of a backup to `flowstone_objects`, which runs on a thread of its own.

use std::future::ready;
use std::io::{self, Write, stderr};
use std::sync::Once;

use flowstone_backup::{ACTIONS_AT_ONCE, Action, Outcome, Page, Started, Store, StoreError};
use flowstone_objects::{Location, ObjectError, ObjectStore};
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Mailbox, Mailer, block_on, mailbox, spawn};

struct Job {
    name: String,
    action: Action,
    reply: Mailer<Result<Outcome, StoreError>>,
}

/// The thread ends with the process.
pub struct Objects(Result<Mailer<Job>, StoreError>);

impl Objects {
    /// `hint` follows the error of a store that is unavailable.
    pub fn new(location: Location, hint: &'static str) -> Self {
        Self(
            start(location, hint)
                .map_err(|why| StoreError(format!("no thread can be started: {why}"))),
        )
    }
}

impl Store for Objects {
    fn start(&self, name: &str, action: Action) -> Started {
        let jobs = match &self.0 {
            Ok(jobs) => jobs,
            Err(error) => return Box::pin(ready(Err(error.clone()))),
        };
        let (reply, mut outcome) = mailbox(1);
        let sent = jobs.send(Job { name: name.to_owned(), action, reply });
        assert!(sent.is_ok(), "the mailbox takes every job");
        Box::pin(async move { outcome.recv().await })
    }
}

fn start(location: Location, hint: &'static str) -> io::Result<Mailer<Job>> {
    // The backup limits the actions that wait.
    let (mailer, jobs) = mailbox(usize::MAX);
    let serve = async move || serve(ObjectStore::new(&location), jobs, hint).await;
    std::thread::Builder::new().spawn(move || block_on(serve()))?;
    Ok(mailer)
}

async fn serve(store: ObjectStore, mut jobs: Mailbox<Job>, hint: &'static str) {
    static OF_CONDITIONS: Once = Once::new();
    static OF_VERSIONS: Once = Once::new();
    let warn = |once: &Once, text: &str| {
        once.call_once(|| drop(writeln!(stderr(), "flowstone: {text}")));
    };
    let turns = Semaphore::new(ACTIONS_AT_ONCE);
    loop {
        let store = store.clone();
        let turn = turns.acquire().await;
        let Job { name, action, reply } = jobs.recv().await;
        spawn(async move {
            let frees_records = matches!(action, Action::Delete) && name.starts_with("topics/");
            let outcome = perform(&store, &name, action).await;
            drop(turn);
            if store.lacks_conditions() {
                let text = "the S3 server does not support If-None-Match, so a second backup process for this location may be noticed late";
                warn(&OF_CONDITIONS, text);
            }
            if frees_records && store.keeps_versions() {
                let text = "the bucket keeps deleted objects, so merged and expired records stay. Expire noncurrent versions by a lifecycle rule, or add --no-merge";
                warn(&OF_VERSIONS, text);
            }
            let sent = reply.send(outcome.map_err(|why| match why {
                ObjectError::Unavailable(why) => StoreError(why + hint),
                _ => StoreError(why.to_string()),
            }));
            assert!(sent.is_ok(), "one outcome fits");
        });
    }
}

async fn perform(store: &ObjectStore, name: &str, action: Action) -> Result<Outcome, ObjectError> {
    match action {
        Action::Get => match store.get(name, None).await {
            Err(ObjectError::NotFound(_)) => Ok(Outcome::Absent),
            // The backup compares the checksum, and reports the damage.
            Err(ObjectError::Damaged(_)) => Ok(Outcome::Object(Vec::new())),
            object => Ok(Outcome::Object(object?.into())),
        },
        Action::Put(body) => store.put(name, body.into()).await.map(|()| Outcome::Done),
        Action::Create(body) => {
            Ok(if store.create(name, body.into()).await? { Outcome::Done } else { Outcome::Exists })
        }
        Action::Delete => store.delete(&[name]).await.map(|()| Outcome::Done),
        Action::List { after, token } => {
            let after = after.map(|after| format!("{name}{after}"));
            let page = store.list(name, after.as_deref(), token.as_deref()).await?;
            let names = page.objects.iter().map(|object| object.key[name.len()..].to_owned());
            Ok(Outcome::Page(Page { names: names.collect(), next: page.next }))
        }
    }
}
