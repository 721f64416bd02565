//! Writers of the schema registry, which race on all brokers, and the rules for their schemas.
//!
//! No id names two schemas, also after a permanent deletion or a forced promotion. No broker denies an acknowledged schema.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Error;
use flowstone_links::http::{Limits, Server};
use flowstone_mirror::join_all;
use flowstone_runtime::sim::Control;
use flowstone_runtime::{random_u64, sleep};
use flowstone_types::SCHEMAS_TOPIC;

use super::commands::{configs, elect, prefer_next};
use super::history::History;
use super::ledger::TopicPartition;
use super::run::{Run, TIMEOUT};
use super::site::Site;
use crate::scenarios::cluster::Member;

/// The name of the row.
pub const ROW: &str = "registry";
pub const SCHEMAS: TopicPartition = TopicPartition::first(SCHEMAS_TOPIC);
const PORT: u16 = 8081;
/// The pause between two races.
const PAUSE: Duration = Duration::from_millis(700);
/// The steps that lose no committed record of a site, and that need no knowledge of `_schemas`.
const STEPS: &str = "kill cut-power stop pause isolate cut-rooms stall-disk hang-metadata-log delay-metadata \
    slow-followers stop-mirror pause-mirror move-leader reset-connections roll add-partition reset-offsets trim revoke \
    fail-over lose-site";

/// What the writers were told.
#[derive(Default)]
pub struct Schemas {
    /// By id.
    acknowledged: RefCell<BTreeMap<u32, Schema>>,
    /// The number in the last name.
    last: Cell<u32>,
    /// Grows when a site is lost.
    losses: Cell<u32>,
}

struct Schema {
    /// The name of its type, and its subject.
    name: String,
    /// Whether a deletion was sent, or a forced promotion has lost it.
    may_be_gone: bool,
}

/// Whether a history may have the row.
pub fn suits(history: &History) -> bool {
    history.steps.iter().all(|step| allows(step.row.name))
        && !["backup", "live-backup", "small-disks", "many-partitions"]
            .iter()
            .any(|row| history.has(row))
}

/// Whether a history with the registry may have this step.
pub fn allows(step: &str) -> bool {
    STEPS.split_whitespace().any(|it| it == step)
}

/// The node with the registry's listener.
pub fn serving(control: &Control, member: &Member) -> Member {
    let host = member.address(control).ip();
    member.configured(&format!(
        "flowstone.registry.listener={host}:{PORT}\nflowstone.registry.security.listener.name=PLAINTEXT\n"
    ))
}

/// Lets the registry create its topic. The topic is compacted often, and has the leader that the steps aim at.
pub async fn prepare(run: &Run) {
    write_everywhere(run).await;
    // A mirror stops if tombstones have expired before it read them.
    let retention = if run.has("second-site") { "3600000" } else { "2000" };
    let set = configs(&[
        ("min.cleanable.dirty.ratio", "0"),
        ("max.compaction.lag.ms", "1500"),
        ("delete.retention.ms", retention),
    ]);
    run.insist("AlterConfigs", async |it| it.alter_topic_configs(SCHEMAS.topic, &set, &[]).await)
        .await;
    let aimed_at = run.site().leader(TopicPartition::first(run.topics[0]));
    for _ in 0..2 {
        if run.site().leader(SCHEMAS) != aimed_at {
            move_leader(run).await;
            run.until_calm().await;
        }
    }
}

pub async fn move_leader(run: &Run) {
    if prefer_next(run, SCHEMAS).await.is_some() {
        elect(run, Some(SCHEMAS)).await;
    }
}

/// Each writer has its broker. They begin together, and sometimes have the same schema.
pub async fn race(run: &Run) {
    let write = async |place: usize, shared: Option<String>| {
        let site = run.site();
        let is_deleted = shared.is_none() && random_u64().is_multiple_of(3);
        let hosts = hosts(site);
        let host = hosts[place % hosts.len()];
        let name = shared.unwrap_or_else(|| new_name(run));
        let Ok(id) = register(run, site, host, &name).await else { return };
        if is_deleted {
            run.schemas.acknowledged.borrow_mut().entry(id).and_modify(|it| it.may_be_gone = true);
            for query in ["", "?permanent=true"] {
                _ = call(host, "DELETE", &format!("/subjects/{name}{query}"), None).await;
            }
        }
    };
    loop {
        sleep(PAUSE).await;
        if run.clients.is_held() {
            continue;
        }
        let shared = random_u64().is_multiple_of(4).then(|| new_name(run));
        join_all((0..3).map(|place| write(place, shared.clone())), usize::MAX).await;
    }
}

/// The active site is lost. Only what the copy serves must stay.
pub async fn excuse_what_copy_lacks(run: &Run) {
    run.schemas.losses.update(|it| it + 1);
    let host = hosts(run.other_site())[0];
    for (id, name) in kept(run) {
        if !run.insist("a lookup in the copy", async |_| has(host, id, &name).await).await {
            run.schemas.acknowledged.borrow_mut().entry(id).and_modify(|it| it.may_be_gone = true);
        }
    }
}

/// At the end, each broker takes a schema, and has all others.
pub async fn judge(run: &Run) {
    write_everywhere(run).await;
    for host in hosts(run.site()) {
        for (id, name) in kept(run) {
            let is_found = run.insist("a lookup", async |_| has(host, id, &name).await).await;
            let may_be_gone = run.schemas.acknowledged.borrow()[&id].may_be_gone;
            assert!(
                is_found || may_be_gone,
                "Kept: a schema is lost: {host} lacks id {id}, {name}"
            );
        }
    }
}

async fn write_everywhere(run: &Run) {
    for host in hosts(run.site()) {
        let name = new_name(run);
        run.insist("a new schema", async |_| register(run, run.site(), host, &name).await).await;
    }
}

/// Registers a schema, and looks for it on all brokers at once.
async fn register(run: &Run, site: &Site, host: IpAddr, name: &str) -> Result<u32, Error> {
    let losses = run.schemas.losses.get();
    let body = format!(r#"{{"schema":"{{\"type\":\"fixed\",\"name\":\"{name}\",\"size\":1}}"}}"#);
    let (status, text) =
        call(host, "POST", &format!("/subjects/{name}/versions"), Some(body)).await?;
    let after = text.split_once(r#""id":"#).filter(|_| status == 200).map(|(_, after)| after);
    let id = after.and_then(|it| it.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
    let id: u32 = id.ok_or_else(|| Error::Invalid(text.clone()))?;
    // The response of a site that was lost may come late.
    let may_be_gone = run.schemas.losses.get() != losses;
    let schema = Schema { name: name.to_owned(), may_be_gone };
    let known = run.schemas.acknowledged.borrow_mut().entry(id).or_insert(schema).name.clone();
    assert_eq!(known, name, "Kept: an id names two schemas: {id}");
    let look = async |host| {
        let is_denied = has(host, id, name).await == Ok(false);
        assert!(
            !is_denied || run.schemas.losses.get() != losses,
            "Honest: a broker denies an acknowledged schema: {host} lacks id {id}, {name}"
        );
    };
    join_all(hosts(site).into_iter().map(&look), usize::MAX).await;
    Ok(id)
}

/// Whether a broker has the schema. An error is any answer that a client would retry.
async fn has(host: IpAddr, id: u32, name: &str) -> Result<bool, Error> {
    match call(host, "GET", &format!("/schemas/ids/{id}"), None).await? {
        (200, text) => {
            let is_same = text.contains(&format!(r#"\"{name}\""#));
            assert!(is_same, "Kept: an id names two schemas: {id} is {name}, and {text} on {host}");
            Ok(true)
        }
        (500.., text) => Err(Error::Invalid(text)),
        _ => Ok(false),
    }
}

async fn call(
    host: IpAddr,
    method: &str,
    path: &str,
    body: Option<String>,
) -> Result<(u16, String), Error> {
    let url = format!("http://{host}:{PORT}{path}").parse().expect("it is a URL");
    let limits = Limits { body_bytes: 4096, time: TIMEOUT };
    let server = Server::new(url, None, None, Duration::MAX, 0);
    let response = Box::pin(server.call(method, &[], body.map(Bytes::from), limits)).await;
    let response = response.map_err(|error| Error::Invalid(error.to_string()))?;
    Ok((response.status, String::from_utf8_lossy(&response.body).into_owned()))
}

fn hosts(site: &Site) -> Vec<IpAddr> {
    site.addresses().iter().map(std::net::SocketAddr::ip).collect()
}

fn new_name(run: &Run) -> String {
    run.schemas.last.update(|it| it + 1);
    format!("s{}", run.schemas.last.get())
}

/// The id and the name of each schema that must be found.
fn kept(run: &Run) -> Vec<(u32, String)> {
    let all = run.schemas.acknowledged.borrow();
    all.iter().filter(|(_, it)| !it.may_be_gone).map(|(id, it)| (*id, it.name.clone())).collect()
}
