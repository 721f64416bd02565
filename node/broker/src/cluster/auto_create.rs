//! Creates topics that clients use before they exist, and internal topics.

use super::controller_calls::decide_as;
use super::controller_link;
use super::controller_rpcs::ToController;
use super::forward::{self, Requester};
use crate::broker::Broker;
use flowstone_base::node::Node;
use flowstone_base::refusal::Refusal;
use flowstone_config::Settings;
use flowstone_controller::{
    Active, Allowance, Enforcement, NewTopic, Random, TopicDefaults, create_topics_within,
};
use flowstone_runtime::{deadline, now, random_u64, spawn};
use flowstone_types::{SHARE_GROUP_STATE, TRANSACTION_STATE, is_internal_topic};
use flowstone_wire::frame::PREFIX_LEN;
use flowstone_wire::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use flowstone_wire::messages::create_topics_response::CreatableTopicResult;
use flowstone_wire::messages::{CreateTopicsRequest, CreateTopicsResponse};
use flowstone_wire::{Api, ErrorCode, client, string, topic_name};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, warn};

/// The time that the controller has to create a topic that a client asked for.
const CREATION_MS_MAX: i32 = 30_000;
/// How long a request waits for the topics that it creates.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Starts to create topics for a client, with the broker's defaults. A topic that is already being created is left out.
pub fn begin(broker: &Rc<Broker>, client: Requester, names: impl Iterator<Item = String>) {
    let topics = names.map(|name| describe(&broker.node.config.settings, &name));
    begin_as_described(broker, client, topics);
}

/// The same for topics with their own counts and configs.
pub fn begin_as_described(
    broker: &Rc<Broker>,
    client: Requester,
    topics: impl IntoIterator<Item = NewTopic>,
) {
    let pending = broker.pending_topics();
    let topics: Vec<_> = topics.into_iter().filter(|topic| pending.begin(&topic.name)).collect();
    if topics.is_empty() {
        return;
    }
    let broker = Rc::clone(broker);
    spawn(async move {
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        // The error needs no answer: a client that asks again finds the topic, or starts its creation again.
        let answers = create(&broker, &client, topics).await.unwrap_or_else(|why| {
            debug!("cannot auto-create topics: {why}");
            Vec::new()
        });
        let pending = broker.pending_topics();
        pending.end(&names);
        for (name, code) in &answers {
            if let Some(code) = code.filter(|code| *code != ErrorCode::TopicAlreadyExists) {
                pending.failed(name.clone(), code, now());
            }
        }
    });
}

/// Waits a moment until this shard has these topics, or the controller has refused them.
pub async fn wait_for(broker: &Broker, names: impl Iterator<Item = String>) {
    let pending = broker.pending_topics();
    let until = now().after(WAIT_MAX);
    for name in names {
        while broker.view.image().topics.named(&name).is_none() && !pending.is_refused(&name, now())
        {
            if deadline(until, pending.changed.notified()).await.is_none() {
                return;
            }
        }
    }
}

/// Creates an internal topic, if it does not exist.
pub async fn ensure_internal(broker: &Rc<Broker>, name: &str) -> Result<(), Refusal> {
    ensure(broker, name, &[]).await
}

/// Creates a topic with further `configs`, if it does not exist. The active controller asks its ACLs about this node's own principal.
pub async fn ensure(
    broker: &Rc<Broker>,
    name: &str,
    configs: &[(&str, &str)],
) -> Result<(), Refusal> {
    if broker.view.image().topics.named(name).is_some() {
        return Ok(());
    }
    let mut topic = describe(&broker.node.config.settings, name);
    topic
        .configs
        .extend(configs.iter().map(|&(key, value)| (key.to_owned(), Some(value.to_owned()))));
    ensure_as_described(broker, topic).await
}

/// Asks the active controller for a topic with its own counts and configs. It may exist already.
pub async fn ensure_as_described(broker: &Rc<Broker>, topic: NewTopic) -> Result<(), Refusal> {
    let name = topic.name.clone();
    let failed = |why: &str| {
        Refusal::new(ErrorCode::CoordinatorNotAvailable, format!("cannot create {name}: {why}"))
    };
    let response = controller_link::ask(broker, request(&[topic])).await;
    let response = response.map_err(|error| failed(&error.to_string()))?;
    let code = response.topics.first().map_or(0, |topic| topic.error_code);
    broker.own_rights.note(code, "the active controller", "Create on the cluster");
    match ErrorCode::from_number(code) {
        // Another request created it first.
        Some(ErrorCode::None | ErrorCode::TopicAlreadyExists) => Ok(()),
        code => Err(failed(code.map_or("an unknown error", |code| code.message()))),
    }
}

/// The request for these topics.
fn request(topics: &[NewTopic]) -> CreateTopicsRequest {
    let config = |(name, value): &(String, Option<String>)| {
        CreatableTopicConfig::default()
            .with_name(string(name.clone()))
            .with_value(value.clone().map(string))
    };
    let topic = |topic: &NewTopic| {
        CreatableTopic::default()
            .with_name(topic_name(&topic.name))
            .with_num_partitions(topic.partitions)
            .with_replication_factor(topic.replication_factor)
            .with_configs(topic.configs.iter().map(config).collect())
    };
    CreateTopicsRequest::default()
        .with_topics(topics.iter().map(topic).collect())
        .with_timeout_ms(CREATION_MS_MAX)
}

impl ToController for CreateTopicsRequest {
    /// In later versions, a quota of the controller could refuse an internal topic (KIP-599).
    fn versions() -> RangeInclusive<i16> {
        4..=4
    }

    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let config = |config: &CreatableTopicConfig| {
            (config.name.to_string(), config.value.as_deref().map(str::to_owned))
        };
        let topic = |topic: &CreatableTopic| NewTopic {
            name: topic.name.to_string(),
            partitions: topic.num_partitions,
            replication_factor: topic.replication_factor,
            assignments: Vec::new(),
            configs: topic.configs.iter().map(config).collect(),
        };
        let topics = self.topics.iter().map(topic).collect();
        let answers = create_here(broker, None, topics).await.unwrap_or_else(|refusal| {
            self.topics.iter().map(|topic| (topic.name.to_string(), Some(refusal.code))).collect()
        });
        let result = |(name, code): (String, Option<ErrorCode>)| {
            CreatableTopicResult::default()
                .with_name(topic_name(&name))
                .with_error_code(code.unwrap_or(ErrorCode::None) as i16)
        };
        CreateTopicsResponse::default().with_topics(answers.into_iter().map(result).collect())
    }
}

/// What this broker asks for. The counts are those of its own configuration (Kafka's
/// `AutoTopicCreationManager.creatableTopic`). The controllers' may be others.
fn describe(settings: &Settings, name: &str) -> NewTopic {
    let mut topic = NewTopic {
        name: name.to_owned(),
        partitions: settings.num_partitions,
        replication_factor: settings.default_replication_factor as i16,
        assignments: Vec::new(),
        configs: Vec::new(),
    };
    let set = |key: &str, value: String| (key.to_owned(), Some(value));
    if name == TRANSACTION_STATE {
        topic.partitions = settings.transaction_log_partitions;
        topic.replication_factor = settings.transaction_log_replication_factor;
        topic.configs = vec![
            set("cleanup.policy", "compact".to_owned()),
            set("compression.type", "uncompressed".to_owned()),
            set("min.insync.replicas", settings.transaction_log_min_isr.to_string()),
            set("segment.bytes", settings.transaction_log_segment_bytes.to_string()),
            set("unclean.leader.election.enable", "false".to_owned()),
        ];
    } else if name == SHARE_GROUP_STATE {
        topic.partitions = settings.share_topic_partitions;
        topic.replication_factor = settings.share_topic_replication_factor;
        topic.configs = vec![
            set("cleanup.policy", "delete".to_owned()),
            set("compression.type", "producer".to_owned()),
            set("segment.bytes", settings.share_topic_segment_bytes.to_string()),
            set("min.insync.replicas", settings.share_topic_min_isr.to_string()),
            set("retention.ms", "-1".to_owned()),
        ];
    } else if is_internal_topic(name) {
        topic.partitions = settings.offsets_topic_partitions;
        topic.replication_factor = settings.offsets_topic_replication_factor;
        topic.configs = vec![
            set("cleanup.policy", "compact".to_owned()),
            set("compression.type", "producer".to_owned()),
            set("segment.bytes", settings.offsets_topic_segment_bytes.to_string()),
        ];
    }
    topic
}

async fn create(
    broker: &Rc<Broker>,
    from: &Requester,
    topics: Vec<NewTopic>,
) -> Result<Vec<(String, Option<ErrorCode>)>, Refusal> {
    if !broker.node.is_only_controller() {
        return create_elsewhere(broker, from, &topics).await;
    }
    let created = create_here(broker, Some(from.clone()), topics).await?;
    broker.security.audit.created(&from.who(), &created);
    Ok(created)
}

/// Creates topics, if this node is the active controller. The quota and the rules for topics apply only if a client needs them.
async fn create_here(
    broker: &Rc<Broker>,
    client: Option<Requester>,
    topics: Vec<NewTopic>,
) -> Result<Vec<(String, Option<ErrorCode>)>, Refusal> {
    let defaults = topic_defaults(&broker.node);
    let config = broker.view.config();
    let config = if client.is_some() { (*config).clone() } else { config.without_topic_rules() };
    let create = move |active: &mut Active| {
        let mut draw = random_u64;
        let random = &mut Random(&mut draw);
        let (placer, mut allowance) = match &client {
            Some(client) => active.allowance(client.names(), Enforcement::Strict),
            None => (active.placer(), Allowance::unbounded()),
        };
        create_topics_within(&placer, &topics, defaults, false, &config, random, &mut allowance)
    };
    let answers = decide_as(broker, create).await?;
    let code = |answer: Result<_, _>| {
        let refusal = Refusal::from(answer.err()?);
        log_broken_rule(broker, refusal.code, &refusal.text());
        Some(refusal.code)
    };
    Ok(answers.into_iter().map(|(name, answer)| (name, code(answer.map(drop)))).collect())
}

/// Asks the active controller to create topics.
async fn create_elsewhere(
    broker: &Rc<Broker>,
    from: &Requester,
    topics: &[NewTopic],
) -> Result<Vec<(String, Option<ErrorCode>)>, Refusal> {
    let request = request(topics);
    let unreachable = |why: String| Refusal::new(ErrorCode::CoordinatorNotAvailable, why);
    let version = Api::CreateTopics.row().highest;
    let frame = client::encode(&request, version, 0, from.client_id());
    let frame = frame.map_err(|error| unreachable(error.to_string()))?.slice(PREFIX_LEN..);
    let response = forward::call(broker, from, frame).await;
    let response = response.map_err(|unanswered| unreachable(unanswered.why))?;
    let response = client::decode::<CreateTopicsRequest>(version, response);
    let response = response.map_err(|error| unreachable(error.to_string()))?;
    let answer = |topic: CreatableTopicResult| {
        let code = ErrorCode::from_number(topic.error_code).filter(|code| *code != ErrorCode::None);
        if let Some(code) = code {
            log_broken_rule(broker, code, topic.error_message.as_deref().unwrap_or_default());
        }
        (topic.name.to_string(), code)
    };
    Ok(response.topics.into_iter().map(answer).collect())
}

/// As in Kafka, a Metadata response only says that the topic is unknown. So the operator needs the reason in the log.
fn log_broken_rule(broker: &Broker, code: ErrorCode, why: &str) {
    if code == ErrorCode::PolicyViolation {
        broker.peer_log.line(|left_out| warn!(left_out, "cannot auto-create a topic: {why}"));
    }
}

/// The values that -1 stands for in a request to create a topic.
pub fn topic_defaults(node: &Node) -> TopicDefaults {
    let settings = &node.config.settings;
    TopicDefaults {
        partitions: settings.num_partitions,
        replication_factor: settings.default_replication_factor as i16,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_config::Config;

    /// Dedicated controllers often lack these keys: the topic would get one replica.
    #[test]
    fn the_brokers_file_says_how_many_replicas() {
        let set = [("num.partitions", "3"), ("default.replication.factor", "2")];
        let set = set.map(|(name, text)| (name.to_owned(), text.to_owned()));
        let config = Config::dev("data", 9092, &set).expect("the keys are right").config;
        let topic = describe(&config.settings, "t");
        assert_eq!((topic.partitions, topic.replication_factor), (3, 2));
    }

    /// Compaction by a broker of Apache Kafka would destroy its updates.
    #[test]
    fn the_topic_of_share_state_is_not_compacted() {
        let config = Config::dev("data", 9092, &[]).expect("the defaults are right").config;
        let configs = describe(&config.settings, SHARE_GROUP_STATE).configs;
        for (key, value) in [("cleanup.policy", "delete"), ("retention.ms", "-1")] {
            assert!(configs.contains(&(key.to_owned(), Some(value.to_owned()))), "{key}");
        }
    }
}
