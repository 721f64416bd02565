//! `flowstone quotas`: the quotas of users, client ids and IP addresses (KIP-546).

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use flowstone_wire::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use flowstone_wire::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use flowstone_wire::string;
use serde_json::{Value, json};

use super::change::report;
use super::key_value;
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::Table;
use crate::{Common, units};

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone quotas list
  flowstone quotas list --user billing";
const SET_EXAMPLES: &str = "\
Examples:
  flowstone quotas set --user billing producer_byte_rate=10MiB consumer_byte_rate=20MiB
  flowstone quotas set --default-client-id request_percentage=50
  flowstone quotas set --ip 10.0.0.7 connection_creation_rate=20

Users and client ids have producer_byte_rate, consumer_byte_rate, request_percentage and controller_mutation_rate.
IP addresses have connection_creation_rate. Each broker applies a quota separately.";
const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone quotas delete --user billing producer_byte_rate
  flowstone quotas delete --user billing --client-id export";

/// Kafka's entity types, in the order of the columns.
const TYPES: [&str; 3] = ["user", "client-id", "ip"];

/// The name for each entity type. `None` is the default entity of the type.
pub type Entity = BTreeMap<String, Option<String>>;
/// The values by key.
pub type Values = BTreeMap<String, f64>;

/// `flowstone quotas`.
#[derive(Subcommand, Debug)]
pub enum Quotas {
    /// List quotas
    #[command(after_help = LIST_EXAMPLES)]
    List(Who),
    /// Set quotas
    #[command(after_help = SET_EXAMPLES)]
    Set {
        #[command(flatten)]
        who: Who,
        /// The quotas. Byte rates take units, such as 10MB or 10MiB
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = quota)]
        quotas: Vec<(String, f64)>,
        /// Check the request, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete quotas
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        #[command(flatten)]
        who: Who,
        /// The keys. Default: all
        keys: Vec<String>,
        /// Check the request, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// The clients that a quota is for. A user and a client id may be combined.
#[derive(Args, Debug)]
pub struct Who {
    /// A user, without User:
    #[arg(long, value_name = "NAME", conflicts_with = "default_user")]
    user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long)]
    default_user: bool,
    /// A client id
    #[arg(long, value_name = "ID", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long)]
    default_client_id: bool,
    /// An IP address
    #[arg(long, value_name = "ADDRESS", conflicts_with = "default_ip")]
    ip: Option<String>,
    /// Each IP address that has no quota of its own
    #[arg(long)]
    default_ip: bool,
}

impl Who {
    fn entity(self) -> Entity {
        let given = [
            (self.user, self.default_user),
            (self.client_id, self.default_client_id),
            (self.ip, self.default_ip),
        ];
        let given = TYPES.into_iter().zip(given);
        let given = given.filter(|(_, (name, is_default))| name.is_some() || *is_default);
        given.map(|(kind, (name, _))| (kind.to_owned(), name)).collect()
    }

    /// Refuses a principal in place of a user's name: no client would have that quota. Such a quota can still be deleted.
    fn check_user(&self) -> Result<(), Failure> {
        match self.user.as_deref().and_then(|user| user.strip_prefix("User:")) {
            Some(name) => Err(Failure::Usage(format!(
                "--user takes the name without User:, such as --user {name}"
            ))),
            None => Ok(()),
        }
    }

    fn required(self) -> Result<Entity, Failure> {
        let text = "name --user, --client-id or --ip, or one of their --default- options";
        Some(self.entity()).filter(|it| !it.is_empty()).ok_or(Failure::Usage(text.to_owned()))
    }
}

impl Quotas {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::List(who) => {
                let wanted = who.entity();
                let mut all = describe(&mut common.connect()?)?;
                all.retain(|it, _| wanted.iter().all(|(kind, name)| it.get(kind) == Some(name)));
                Ok(table(&all).print(common.json)?)
            }
            Self::Set { who, quotas, dry_run } => {
                who.check_user()?;
                let entity = who.required()?;
                let values = quotas.into_iter().collect();
                alter(&mut common.connect()?, &entity, &values, Operation::Set, dry_run)?;
                report(common, dry_run, &table(&[(entity, values)].into()), ("Quotas", "set"))
            }
            Self::Delete { who, keys, dry_run } => {
                let entity = who.required()?;
                let mut cluster = common.connect()?;
                let mut values = describe(&mut cluster)?.remove(&entity).unwrap_or_default();
                for key in keys.iter().filter(|key| !values.contains_key(*key)) {
                    eprintln!("flowstone: {key} is not set");
                }
                values.retain(|key, _| keys.is_empty() || keys.contains(key));
                if !values.is_empty() {
                    alter(&mut cluster, &entity, &values, Operation::Remove, dry_run)?;
                }
                report(common, dry_run, &table(&[(entity, values)].into()), ("Quotas", "deleted"))
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Set,
    Remove,
}

pub fn describe(cluster: &mut Cluster) -> Result<BTreeMap<Entity, Values>, Failure> {
    let response = cluster.call_any(|_| DescribeClientQuotasRequest::default())?;
    check(|| "quotas".to_owned(), response.error_code, response.error_message.as_deref())?;
    let entries = response.entries.into_iter().flatten().map(|entry| {
        let entity = entry.entity.iter().map(|part| {
            (part.entity_type.to_string(), part.entity_name.as_deref().map(str::to_owned))
        });
        (entity.collect(), entry.values.iter().map(|it| (it.key.to_string(), it.value)).collect())
    });
    Ok(entries.collect())
}

pub fn alter(
    cluster: &mut Cluster,
    entity: &Entity,
    values: &Values,
    operation: Operation,
    validate_only: bool,
) -> Result<(), Failure> {
    let parts = entity.iter().map(|(kind, name)| {
        let part = EntityData::default().with_entity_type(string(kind));
        part.with_entity_name(name.as_ref().map(string))
    });
    let operations = values.iter().map(|(key, value)| {
        let data = OpData::default().with_key(string(key)).with_value(*value);
        data.with_remove(operation == Operation::Remove)
    });
    let entry = EntryData::default().with_entity(parts.collect()).with_ops(operations.collect());
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response = cluster.call_any(|_| request.with_validate_only(validate_only))?;
    response.entries.iter().try_for_each(|entry| {
        check(|| "quotas".to_owned(), entry.error_code, entry.error_message.as_deref())
    })
}

fn table(quotas: &BTreeMap<Entity, Values>) -> Table {
    let mut table = Table::new(&["user", "client_id", "ip", "key", "value"]);
    for (entity, values) in quotas {
        for (key, value) in values {
            let name =
                |kind: &str| json!(entity.get(kind).map(|it| it.as_deref().unwrap_or("<default>")));
            let [user, client_id, ip] = TYPES.map(name);
            table.push([user, client_id, ip, json!(key), number(*value)]);
        }
    }
    table
}

/// A whole number is shown without a fraction.
fn number(value: f64) -> Value {
    value.to_string().parse::<i64>().map_or_else(|_| json!(value), |whole| json!(whole))
}

fn quota(text: &str) -> Result<(String, f64), String> {
    let (key, value) = key_value(text)?;
    let number = if key.ends_with("_byte_rate") {
        units::bytes(&value)? as f64
    } else {
        value.parse().ok().filter(|it: &f64| it.is_finite()).ok_or("expected a number")?
    };
    Ok((key, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_byte_rates_have_units() {
        let value = |text| quota(text).map(|(_, value)| number(value));
        assert_eq!(value("producer_byte_rate=10MiB"), Ok(json!(10_485_760)));
        assert_eq!(value("request_percentage=12.5"), Ok(json!(12.5)));
        for bad in ["request_percentage=1MB", "request_percentage=NaN", "producer_byte_rate"] {
            assert!(value(bad).is_err(), "{bad}");
        }
    }
}
