//! Asks the active site how it is, and lets the rules of the `flowstone` command judge the answers. The ledger then judges their verdicts.
//!
//! The command asks with blocking calls, which cannot run here. So only its requests are written twice.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Error, check};
use flowstone_health::quorum::Description;
use flowstone_health::{
    Broker, ClusterFacts, Disk, Finding, Quorum, State, Topic, can_stop, diagnose_cluster, health,
    log_directories_of,
};
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::Instant;
use flowstone_wire::messages::{DescribeClusterRequest, DescribeLogDirsRequest};
use flowstone_wire::symptoms::Symptoms;
use flowstone_wire::tiered::TieredStatus;
use futures_lite::future::zip;

use super::ledger::Service;
use super::run::{Client, Run};

/// The pause between two checks, and between two changes of the metadata.
const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a change that has failed.
const RETRY_AFTER: Duration = Duration::from_millis(300);

/// What the commands that end with 0 have last claimed.
#[derive(Clone, Copy, Default)]
pub struct Claims {
    /// When the next check begins. A check that hangs claims nothing.
    pub until: Instant,
    /// All nodes do their work.
    pub nodes_work: bool,
    /// Each partition takes records.
    pub takes_records: bool,
    /// The quorum commits changes.
    pub has_quorum: bool,
    /// The brokers can use the tiered store.
    pub has_store: bool,
}

impl Claims {
    /// Those of `flowstone cluster health`, `doctor` and `cluster can-stop` for each of the `nodes`.
    fn of(facts: &ClusterFacts, mut nodes: impl Iterator<Item = i32>) -> Self {
        let passes = |all: Vec<Finding>| all.iter().all(|it| it.state == State::Good);
        let is_healthy = passes(health(facts));
        let one_can_stop = nodes.any(|id| can_stop(facts, &[id], false).is_some_and(passes));
        // `doctor` ends with 0 in spite of warnings. If it has missed an answer, it says so.
        let diagnosis = diagnose_cluster(facts);
        let is_sound = diagnosis.iter().all(|it| matches!(it.state, State::Good | State::Warning));
        let finds_good = |check: &str| {
            is_sound && diagnosis.iter().any(|it| it.check == check && it.state == State::Good)
        };
        Self {
            until: now().after(INTERVAL),
            nodes_work: is_healthy,
            takes_records: is_healthy || finds_good("writable"),
            has_quorum: is_healthy || one_can_stop || finds_good("controllers"),
            has_store: finds_good("tiered store"),
        }
    }
}

/// Runs the checks again and again, and changes a config to see whether the quorum works.
pub async fn monitor(run: &Run) {
    zip(keep_checking(run), keep_changing(run)).await;
}

async fn keep_checking(run: &Run) {
    loop {
        sleep(INTERVAL).await;
        let checks = async {
            let facts = ask(&mut run.client()).await;
            let nodes = run.site().members.iter().map(|it| it.id);
            run.clients.claims.set(facts.map_or_default(|it| Claims::of(&it, nodes)));
        };
        run.clients.turn(checks).await;
    }
}

async fn keep_changing(run: &Run) {
    loop {
        let mut pause = RETRY_AFTER;
        let change = async {
            let limit = (1_000_000 + random_u64() % 1_000_000).to_string();
            let configs = [("max.message.bytes".to_owned(), limit)].into();
            if run.client().alter_topic_configs(run.topics[0], &configs, &[]).await.is_ok() {
                run.ledger.borrow_mut().served(Service::Change);
                pause = INTERVAL;
            }
        };
        run.clients.turn(change).await;
        sleep(pause).await;
    }
}

/// Whether `flowstone cluster health` ends with 0.
pub async fn is_healthy(run: &Run) -> bool {
    let facts = run.insist("the status of the brokers", ask).await;
    health(&facts).iter().all(|it| it.state == State::Good)
}

/// What `flowstone tiered restore` waits for before it returns.
pub async fn brokers_hold_store(run: &Run) -> bool {
    let facts = run.insist("the status of the brokers", ask).await;
    facts.unanswered.is_empty() && !facts.tiered.values().any(TieredStatus::lacks_store)
}

/// Fails if the brokers or the topics cannot be listed.
async fn ask(client: &mut Client) -> Result<ClusterFacts, Error> {
    client.refresh(None).await?;
    let mut facts = ClusterFacts {
        brokers: brokers(client).await?,
        topics: topics(client).await?,
        ..ClusterFacts::default()
    };
    let described = client.call_any(|_| Description::request()).await;
    facts.quorum = Some(match described.and_then(|it| Description::of(&it)) {
        Ok(description) => description.facts(|_| false),
        Err(_) => Quorum { leader: -1, voters: Vec::new() },
    });
    for broker in facts.serving() {
        if let Err(error) = ask_broker(client, broker, &mut facts).await {
            facts.unanswered.push(format!("{}: {error}", log_directories_of(broker)));
        }
    }
    Ok(facts)
}

async fn brokers(client: &mut Client) -> Result<Vec<Broker>, Error> {
    let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
    let response = client.call_any(|_| request).await?;
    check(|| "cluster".to_owned(), response.error_code, None)?;
    let mut brokers = Vec::new();
    for told in response.brokers {
        let id = told.broker_id.0;
        let reached = if told.is_fenced { Ok(()) } else { client.node(id).await.map(drop) };
        brokers.push(Broker {
            id,
            address: format!("{}:{}", &*told.host, told.port),
            rack: told.rack.map(|it| it.to_string()),
            fenced: told.is_fenced,
            reached: reached.map_err(|error| error.to_string()),
            settings: BTreeMap::new(),
        });
    }
    Ok(brokers)
}

async fn topics(client: &mut Client) -> Result<Vec<Topic>, Error> {
    let mut topics = Vec::new();
    for told in client.topics().clone().into_values() {
        topics.push(Topic {
            settings: client.topic_config(&told.name).await?.effective,
            name: told.name,
            internal: told.internal,
            partitions: told.partitions,
        });
    }
    Ok(topics)
}

async fn ask_broker(
    client: &mut Client,
    broker: i32,
    facts: &mut ClusterFacts,
) -> Result<(), Error> {
    let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    let response = client.call(broker, |_| TieredStatus::ask(Symptoms::ask(request))).await?;
    check(|| format!("broker {broker}"), response.error_code, None)?;
    facts.disks.extend(Disk::all_of(broker, &response));
    facts.add_symptoms(broker, Symptoms::of(&response).unwrap_or_default());
    facts.tiered.extend(TieredStatus::of(&response).map(|status| (broker, status)));
    Ok(())
}
