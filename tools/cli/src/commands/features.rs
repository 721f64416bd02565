//! `flowstone features`: the finalized feature levels of a cluster (KIP-584), as kafka-features shows and changes them.

use std::collections::BTreeMap;

use clap::Subcommand;
use flowstone_metadata::features::{FEATURES, METADATA_VERSION, MetadataVersion};
use flowstone_wire::messages::update_features_request::FeatureUpdateKey;
use flowstone_wire::messages::{ApiVersionsResponse, UpdateFeaturesRequest};
use flowstone_wire::string;
use serde_json::{Value, json};

use super::change::{Confirm, report, timeout_ms};
use super::format::{feature, release};
use crate::Common;
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::Table;

const UPGRADE_EXAMPLES: &str = "\
Examples:
  flowstone features upgrade --release-version 4.3 --dry-run
  flowstone features upgrade kraft.version=1

Upgrade all nodes first. --release-version does not change kraft.version.";
const DOWNGRADE_EXAMPLES: &str = "\
Examples:
  flowstone features downgrade eligible.leader.replicas.version=0

The controller refuses a downgrade that would lose metadata.";

/// Kafka's `UpgradeType`.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
/// The first version of UpdateFeatures with `validate_only`.
const VALIDATES_SINCE: i16 = 1;

type Levels = BTreeMap<String, i16>;

/// `flowstone features`.
#[derive(Subcommand, Debug)]
pub enum Features {
    /// List the features, with the supported and the finalized levels
    List,
    /// Raise feature levels
    #[command(after_help = UPGRADE_EXAMPLES)]
    Upgrade {
        /// The new levels
        #[arg(value_name = "NAME=LEVEL", value_parser = feature, required_unless_present = "release_version")]
        features: Vec<(String, i16)>,
        /// Raise the features to their levels in this release of Kafka, such as 4.3
        #[arg(long, value_name = "VERSION", value_parser = release)]
        release_version: Option<MetadataVersion>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Lower feature levels. Level 0 disables a feature
    #[command(after_help = DOWNGRADE_EXAMPLES)]
    Downgrade {
        /// The new levels
        #[arg(value_name = "NAME=LEVEL", value_parser = feature, required = true)]
        features: Vec<(String, i16)>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Features {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        let versions = cluster.any()?.api_versions().clone();
        let now = finalized(&versions);
        let (mut wanted, direction, confirm, consequence) = match self {
            Self::List => return Ok(list(&versions, &now).print(common.json)?),
            Self::Upgrade { features, release_version, confirm } => {
                let mut wanted = release_version.map_or_default(|it| of_release(it, &now));
                wanted.extend(features);
                let consequence =
                    "A release that does not support these levels cannot run any more.";
                (wanted, UPGRADE, confirm, consequence)
            }
            Self::Downgrade { features, confirm } => {
                let consequence = "Clients that need the higher levels will fail.";
                (features.into_iter().collect(), SAFE_DOWNGRADE, confirm, consequence)
            }
        };
        wanted.retain(|name, level| now.get(name) != Some(&*level));
        let mut table = Table::new(&["feature", "level", "new_level", "release"]);
        for (name, level) in &wanted {
            table.push([json!(name), json!(now.get(name)), json!(level), release_of(name, *level)]);
        }
        if !wanted.is_empty() {
            update(&mut cluster, &wanted, direction, true)?;
        }
        if confirm.ask(&table, consequence)? {
            update(&mut cluster, &wanted, direction, false)?;
        }
        report(common, confirm.dry_run, &table, ("Features", "changed"))
    }
}

/// The level of each feature that the broker supports. It is 0 unless the feature is finalized.
fn finalized(versions: &ApiVersionsResponse) -> Levels {
    let supported = versions.supported_features.iter().map(|it| (it.name.to_string(), 0));
    let finalized = versions.finalized_features.iter();
    supported.chain(finalized.map(|it| (it.name.to_string(), it.max_version_level))).collect()
}

fn list(versions: &ApiVersionsResponse, now: &Levels) -> Table {
    let mut table = Table::new(&["feature", "lowest", "highest", "level", "release"]);
    for (name, level) in now {
        let supported = versions.supported_features.iter().find(|it| *it.name == **name);
        table.push([
            json!(name),
            json!(supported.map(|it| it.min_version)),
            json!(supported.map(|it| it.max_version)),
            json!(level),
            release_of(name, *level),
        ]);
    }
    table
}

/// The levels of a release, for the features that the cluster supports and has at a lower level.
fn of_release(version: MetadataVersion, now: &Levels) -> Levels {
    let others = FEATURES.iter().map(|feature| (feature.name, feature.default_at(version)));
    let all = others.chain([(METADATA_VERSION, version.0)]);
    let higher = all.filter(|(name, level)| now.get(*name).is_some_and(|now| now < level));
    higher.map(|(name, level)| (name.to_owned(), level)).collect()
}

/// Kafka's name of a level of `metadata.version`, such as `4.3-IV0`.
fn release_of(feature: &str, level: i16) -> Value {
    let version = MetadataVersion(level);
    json!((feature == METADATA_VERSION && version.is_known()).then(|| version.to_string()))
}

fn update(
    cluster: &mut Cluster,
    levels: &Levels,
    direction: i8,
    validate_only: bool,
) -> Result<(), Failure> {
    cluster.any()?.version_in::<UpdateFeaturesRequest>(VALIDATES_SINCE..=i16::MAX)?;
    let updates = levels.iter().map(|(name, level)| {
        let update = FeatureUpdateKey::default().with_feature(string(name));
        update.with_max_version_level(*level).with_upgrade_type(direction)
    });
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(timeout_ms(cluster))
        .with_feature_updates(updates.collect())
        .with_validate_only(validate_only);
    let response = cluster.call_any(|_| request)?;
    check(|| "features".to_owned(), response.error_code, response.error_message.as_deref())?;
    response.results.iter().try_for_each(|result| {
        let what = || format!("feature {}", &*result.feature);
        check(what, result.error_code, result.error_message.as_deref())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_raises_supported_features_and_lowers_none() {
        let levels = |all: &[(&str, i16)]| -> Levels {
            all.iter().map(|(name, level)| ((*name).to_owned(), *level)).collect()
        };
        let now = levels(&[(METADATA_VERSION, 21), ("group.version", 0), ("kraft.version", 0)]);
        let want = levels(&[(METADATA_VERSION, 25), ("group.version", 1)]);
        assert_eq!(of_release(release("4.0").unwrap(), &now), want);
        assert_eq!(of_release(release("3.7").unwrap(), &now), Levels::new());
    }
}
