//! The highest schema id of the cluster. It outlives `_schemas`, so that the registry never gives an id out again.
//!
//! It is the config of a group that does not exist. Apache Kafka and older releases read such a record. No tool that manages
//! topics or brokers sees it, and no deletion removes it.

use crate::Decision;
use crate::error::ApiError;
use crate::ids::check_epoch;
use alloc::string::ToString;
use flowstone_metadata::records::ConfigRecord;
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, ResourceKind};
use flowstone_types::NodeId;

/// The name of that group.
pub const SCHEMA_IDS_GROUP: &str = "__flowstone_registry";
pub(crate) const KEY: &str = "flowstone.registry.highest.id";

/// The highest id that a broker has reported, or 0.
pub fn highest_schema_id(image: &Image) -> u32 {
    let resource = ConfigResource { kind: ResourceKind::Group, name: SCHEMA_IDS_GROUP.to_string() };
    image.config(&resource, KEY).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Notes the highest id that a broker has seen. A lower id changes nothing.
pub fn note_schema_id(
    image: &Image,
    (broker, epoch): (NodeId, i64),
    id: u32,
) -> Result<Decision<()>, ApiError> {
    check_epoch(image, broker, epoch)?;
    Ok(Decision::each(raising(image, id).into_iter().collect(), ()))
}

/// The record for a topic whose records are older than this metadata. They may name ids that no broker has seen. With any id
/// noted, the registry knows that an empty `_schemas` lacks schemas.
pub(crate) fn for_restored_topic(image: &Image) -> Option<MetadataRecord> {
    raising(image, 1)
}

fn raising(image: &Image, id: u32) -> Option<MetadataRecord> {
    (id > highest_schema_id(image)).then(|| {
        let record = ConfigRecord {
            resource_type: ResourceKind::Group.number(),
            resource_name: SCHEMA_IDS_GROUP.to_string(),
            name: KEY.to_string(),
            value: Some(id.to_string()),
            ..ConfigRecord::default()
        };
        record.into()
    })
}
