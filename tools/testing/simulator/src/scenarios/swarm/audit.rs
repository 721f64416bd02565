//! Reads everything as a new client does, and lets the ledger judge it.

use std::time::Duration;

use flowstone_client::Error;
use flowstone_runtime::{deadline, now, sleep};

use super::clients::{Producer, Style, groups};
use super::run::Run;
use super::{UNDISTURBED, commands, copies, guests};
use crate::scenarios::transactions::mirrored::read;

/// How long one attempt to read a topic may take.
const READ_WITHIN: Duration = Duration::from_secs(20);

/// The end of a run. Each topic takes another record. Then each replica leads once, and must have everything.
pub async fn finish(run: &Run) {
    copies::come_home(run).await;
    audit(run).await;
    for topic in &run.topics {
        let (began, mut producer) = (now(), Producer::new(run, topic, "audit", Style::AcksAll));
        while let Err(error) = producer.write().await {
            run.wait_again(began, format!("a write fails: {topic}: {error}")).await;
        }
    }
    sleep(UNDISTURBED).await;
    run.clients.hold().await;
    for _ in 0..run.site().brokers().count().min(3) {
        for topic in &run.topics {
            commands::rotate_leader(run, topic).await;
        }
        judge(run).await;
    }
}

/// Stops the clients, and judges the active site.
pub async fn audit(run: &Run) {
    run.clients.hold().await;
    judge(run).await;
    run.clients.release();
}

async fn judge(run: &Run) {
    run.disturbed_at.set(now());
    run.until_calm().await;
    for &topic in &run.topics {
        let records = records(run, topic).await;
        run.judge(|ledger| ledger.judge_records(topic, &records));
        guests::judge(run, topic, topic).await;
    }
    for &group in groups(run).iter().filter(|_| run.has("groups")) {
        let offsets = run.insist("OffsetFetch", async |client| {
            let coordinator = client.coordinator(group).await?;
            client.group_offsets(coordinator, group).await
        });
        let offsets = offsets.await;
        for &topic in &run.topics {
            let found = offsets.get(&(topic.to_owned(), 0)).map(|it| it.offset);
            run.judge(|ledger| ledger.judge_offset((topic, group), found));
        }
    }
}

/// The offset and the id of each committed record, once no transaction is open.
pub async fn records(run: &Run, topic: &str) -> Vec<(i64, usize)> {
    let records = run.insist("a read", async |client| {
        match deadline(now().after(READ_WITHIN), read(client, topic, 0)).await.transpose()? {
            Some((records, true)) => Ok(records),
            Some(_) => Err(Error::Invalid(format!("a transaction stays open in {topic}"))),
            None => Err(Error::Invalid(format!("a consumer does not reach the end of {topic}"))),
        }
    });
    let id = |it: &flowstone_batch::Record| {
        let id = it.headers.iter().next().and_then(|(_, value)| value?.try_into().ok());
        (it.offset.0, usize::from_be_bytes(id.expect("Kept: a record has lost its header")))
    };
    records.await.iter().map(id).collect()
}
