//! Keeps the brokers of a file with ZooKeeper from becoming one cluster each.
//!
//! One such broker runs as a cluster of its own. Its variables do not tell whether the file has a second one, but both would name
//! the same ZooKeeper. So the first broker leaves its name in a znode, and a broker that finds another name there does not start.
//! Without an answer, a new broker starts only if the host name is unknown: users of one broker remove the service.
//! A broker that has data starts with a warning.

use crate::Settings;
use crate::defaults::TO_KRAFT;

/// The image's `zookeeper-server-start` creates this file. No other container uses such a ZooKeeper.
pub const STAND_IN: &str = "/run/flowstone/zookeeper-stand-in";
/// The largest response that is read. A znode has a name and a cluster id.
pub const RESPONSE_BYTES_MAX: usize = 64 << 10;

const KEY: &str = "zookeeper.connect";
const SESSION_TIMEOUT_MS: i32 = 10_000;
// ZooKeeper's operations.
const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const CLOSE: i32 = -11;
const ALL_PERMISSIONS: i32 = 31;

/// A broker that was configured for ZooKeeper.
pub struct Broker {
    /// The servers, as `host:port`.
    pub servers: Vec<String>,
    source: String,
    /// Clusters with different chroot paths may share a ZooKeeper.
    znode: String,
    id: Option<i32>,
    advertised: String,
}

/// What a broker has learned from ZooKeeper.
pub enum Answer {
    /// The content of the znode.
    First(String),
    /// The name of no server is known, so the file has no such service.
    NoSuchHost,
    /// A server exists, but has not answered, for this reason.
    Silent(String),
}

impl Broker {
    /// `None` without `zookeeper.connect`. Call it before `node.id` gets its default.
    pub(crate) fn of(settings: &Settings) -> Option<Self> {
        let text = settings.get(KEY)?;
        let (servers, chroot) = text.split_once('/').unwrap_or((text, ""));
        let with_port = |server: &str| {
            let has_port = server.rsplit_once(':').is_some_and(|it| it.1.parse::<u16>().is_ok());
            if has_port { server.to_owned() } else { format!("{server}:2181") }
        };
        let id = settings.get("node.id").or_else(|| settings.get("broker.id"));
        Some(Self {
            servers: servers.split(',').map(str::trim).map(with_port).collect(),
            source: settings.source(KEY).to_owned(),
            znode: format!("/flowstone-broker:{}", chroot.trim_end_matches('/').replace('/', ":")),
            id: id.and_then(|it| it.parse().ok()).filter(|id| *id >= 0),
            advertised: settings.get("advertised.listeners").unwrap_or_default().to_owned(),
        })
    }

    /// What this broker writes into the znode: its name, and a cluster id that only its volume has.
    pub fn entry(&self, host_name: &str, random_cluster_id: Option<&str>) -> String {
        let advertises_its_host = self.advertised.is_empty() || self.advertised.contains("://:");
        let name = match self.id {
            Some(id) => format!("broker {id}"),
            None if advertises_its_host => format!("the broker on {host_name}"),
            None => format!("the broker at {}", self.advertised),
        };
        format!("{name}\n{}", random_cluster_id.unwrap_or_default())
    }

    /// Fails if there is another broker, or if a new one cannot ask a ZooKeeper that exists. Returns a warning if it is not known.
    pub fn judge(
        &self,
        entry: &str,
        answer: &Answer,
        has_data: bool,
    ) -> Result<Option<String>, String> {
        let source = &self.source;
        let why = match answer {
            Answer::First(first) => {
                let [(name, id), (first_name, first_id)] =
                    [entry, first.as_str()].map(|it| it.rsplit_once('\n').unwrap_or((it, "")));
                if name == first_name || (id == first_id && !id.is_empty()) {
                    return Ok(None);
                }
                return Err(format!(
                    "{source}: {first_name} uses this ZooKeeper too. Flowstone does not use ZooKeeper, so the brokers would \
                     become two clusters. {TO_KRAFT}. If that broker is gone, remove {source}"
                ));
            }
            Answer::NoSuchHost => "its host name is unknown",
            Answer::Silent(why) if !has_data => {
                return Err(format!(
                    "{source}: ZooKeeper does not answer: {why}. Each new broker would become a cluster of its own. Start \
                     ZooKeeper first. If this is the only broker, remove {source}. {TO_KRAFT}"
                ));
            }
            Answer::Silent(why) => why.as_str(),
        };
        Ok(Some(format!(
            "{source}: ZooKeeper cannot tell whether this is the only broker: {why}. If it is, remove {source}. Otherwise each \
             broker is a cluster of its own. {TO_KRAFT}"
        )))
    }

    /// The three requests that create the znode unless it exists, read it, and end the session.
    pub fn requests(&self, entry: &str) -> Vec<u8> {
        let path = sized(self.znode.as_bytes());
        let acl = [number(1), number(ALL_PERMISSIONS), sized(b"world"), sized(b"anyone")].concat();
        let persistent = number(0);
        let no_watch = vec![0];
        let requests = [
            vec![number(1), number(CREATE), path.clone(), sized(entry.as_bytes()), acl, persistent],
            vec![number(2), number(GET_DATA), path, no_watch],
            vec![number(3), number(CLOSE)],
        ];
        requests.iter().flat_map(|fields| sized(&fields.concat())).collect()
    }
}

/// The request that begins a session.
pub fn connect_request() -> Vec<u8> {
    let version = number(0);
    let last_zxid = vec![0; 8];
    let session = vec![0; 8];
    let password = [0; 16];
    sized(&[version, last_zxid, number(SESSION_TIMEOUT_MS), session, sized(&password)].concat())
}

/// The content of the znode, from the response to the second request. The response is without its size.
pub fn first_entry(response: &[u8]) -> Result<String, String> {
    // The number of the request and a zxid come first.
    let at = |at: usize| Some(i32::from_be_bytes(*response.get(at..)?.first_chunk()?));
    if let Some(code) = at(12).filter(|code| *code != 0) {
        return Err(format!("it has answered with the error code {code}"));
    }
    let data = at(16).and_then(|len| response[20..].get(..usize::try_from(len).ok()?));
    let data = data.ok_or("its response is not one of ZooKeeper")?;
    Ok(String::from_utf8_lossy(data).into_owned())
}

fn number(value: i32) -> Vec<u8> {
    value.to_be_bytes().to_vec()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len() as i32), bytes].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::planned;

    fn broker(variables: &str) -> Broker {
        planned(&format!("KAFKA_ZOOKEEPER_CONNECT=z|{variables}"), &[]).unwrap().zookeeper.unwrap()
    }

    /// Each broker has its variables, its host name and its cluster id.
    fn starts_after(first: (&str, &str, Option<&str>), own: (&str, &str, Option<&str>)) -> bool {
        let answer = Answer::First(broker(first.0).entry(first.1, first.2));
        let own_broker = broker(own.0);
        own_broker.judge(&own_broker.entry(own.1, own.2), &answer, false).is_ok()
    }

    const ZERO: &str = "KAFKA_BROKER_ID=0";
    const ONE: &str = "KAFKA_BROKER_ID=1";
    const AT_A: &str = "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:9092";
    const AT_B: &str = "KAFKA_BROKER_ID=-1|KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://b:9092";

    #[test]
    fn a_second_broker_does_not_start() {
        for (first, second) in [(ZERO, ONE), (ONE, ZERO), (AT_A, AT_B), (ONE, AT_A), ("", "")] {
            assert!(!starts_after((first, "a", Some("A")), (second, "b", Some("B"))), "{second}");
            assert!(!starts_after((first, "a", None), (second, "b", None)), "{second}");
        }
    }

    #[test]
    fn the_first_broker_may_change_its_volume_or_its_name() {
        for own in [ZERO, AT_A] {
            assert!(starts_after((own, "old", Some("A")), (own, "new", Some("B"))));
        }
        assert!(starts_after((AT_A, "old", Some("A")), (AT_B, "new", Some("A"))));
    }

    #[test]
    fn without_an_answer_a_broker_starts_if_it_has_data_or_there_is_no_zookeeper() {
        let silent = || Answer::Silent("connection refused".to_owned());
        for own in [ONE, ZERO, AT_A].map(broker) {
            for (answer, has_data) in
                [(Answer::NoSuchHost, false), (Answer::NoSuchHost, true), (silent(), true)]
            {
                let warning = own.judge("", &answer, has_data).unwrap().unwrap();
                assert!(warning.contains("each broker is a cluster of its own"), "{warning}");
            }
            let refusal = own.judge("", &silent(), false).unwrap_err();
            assert!(refusal.contains("remove KAFKA_ZOOKEEPER_CONNECT"), "{refusal}");
        }
    }

    #[test]
    fn each_chroot_has_its_own_znode() {
        let own = broker("KAFKA_ZOOKEEPER_CONNECT=a, b:2182/kafka/one");
        assert_eq!(own.servers, ["a:2181", "b:2182"]);
        assert_eq!(own.znode, "/flowstone-broker:kafka:one");
    }

    #[test]
    fn no_response_is_believed_beyond_its_bytes() {
        let response = |code, data: &[u8]| [&[0; 12], &number(code)[..], data].concat();
        assert_eq!(first_entry(&response(0, &sized(b"broker 0\n"))).unwrap(), "broker 0\n");
        assert!(first_entry(&response(-102, b"")).unwrap_err().ends_with("-102"));
        for data in [vec![], number(-1), number(9)] {
            assert!(first_entry(&response(0, &data)).is_err());
        }
    }
}
