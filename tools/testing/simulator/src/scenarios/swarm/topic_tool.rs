//! A tool that owns all configs of the topics in each site, as Ansible, Terraform and Strimzi do.

use std::time::Duration;

use flowstone_client::Configs;
use flowstone_metadata::ResourceKind;
use flowstone_runtime::random_u64;
use flowstone_wire::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::{AlterConfigsRequest, DescribeConfigsRequest};
use flowstone_wire::{ErrorCode, string};

use super::history::Step;
use super::registry::{self, SCHEMAS};
use super::run::Run;
use super::site::Site;
use crate::client::{Client, alteration};

const TIME_LIMIT: Duration = Duration::from_secs(2);
/// `config_source` of a config that is set on the topic.
const OF_TOPIC: i8 = 1;
/// The tool's files have every config but those with these prefixes.
const UNKNOWN: [&str; 2] = ["flowstone.mirror.", "flowstone.registry."];

/// Runs the tool once in each site. It does not repeat a request, because a late one would undo the operator's next change.
pub async fn apply(run: &Run, _: Step) -> Option<()> {
    run.until_calm().await;
    run.tell("replace the configs of all topics");
    let sites = [run.site()].into_iter().chain(run.has("second-site").then(|| run.other_site()));
    let mut is_done = false;
    for site in sites {
        let schemas = run.has(registry::ROW).then_some(SCHEMAS.topic);
        for topic in run.topics.iter().copied().chain(schemas) {
            is_done |= apply_to(site, topic).await.is_some();
        }
    }
    is_done.then_some(())
}

/// `None` if the site does not answer, or lacks the topic.
async fn apply_to(site: &Site, topic: &str) -> Option<()> {
    let broker = site.brokers().find(|it| site.runs(it.id))?;
    let mut client = Client::connect(site.address(broker.id), TIME_LIMIT).await.ok()?;
    let kind = ResourceKind::Topic;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind.number())
        .with_resource_name(string(topic));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let found =
        client.ask(1, &request).await.ok()?.results.pop().filter(|it| it.error_code == 0)?;
    let is_unknown = |key: &str| UNKNOWN.iter().any(|it| key.starts_with(it));
    let own = found.configs.iter().filter(|it| it.config_source == OF_TOPIC);
    let own: Configs =
        own.filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string()))).collect();
    assert!(!own.keys().any(|it| is_unknown(it)), "Honest: a tool finds drift in {topic}: {own:?}");
    if random_u64().is_multiple_of(2) {
        // A tool may also delete the keys that it is shown as defaults.
        for config in found.configs.iter().filter(|it| is_unknown(&it.name)) {
            client.ask(1, &alteration((kind, topic), &config.name, None)).await.ok()?;
        }
        return Some(());
    }
    let config = |(key, value): (&String, &String)| {
        AlterableConfig::default().with_name(string(key)).with_value(Some(string(value)))
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind.number())
        .with_resource_name(string(topic))
        .with_configs(own.iter().map(config).collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.ask(0, &request).await.ok()?.responses.pop()?;
    let is_refused = answer.error_code == ErrorCode::InvalidConfig as i16;
    assert!(!is_refused, "Live: a tool cannot set the configs that {topic} has: {answer:?}");
    (answer.error_code == 0).then_some(())
}
