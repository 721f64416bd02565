//! The decisions of the controller: topics, partitions, placement, configs, producer ids, client quotas,
//! credentials, ACLs, delegation tokens and features.
//!
//! Each decision is a function of the image and a request. It returns records, and the answer for the time when
//! they are committed. It changes nothing itself. The `metadata.version` determines the version of each record.
//!
//! Pure: there is no clock, and random numbers come from [`Random`].

#![no_std]

extern crate alloc;

mod acls;
mod active;
mod batch;
mod brokers;
mod change;
mod client_quotas;
mod configs;
mod delegation_tokens;
mod directories;
mod elections;
mod error;
mod features;
mod health;
mod heartbeats;
mod ids;
mod isr;
mod leader_changes;
mod memberships;
pub mod messages;
mod min_isr;
mod mirror;
mod moves;
mod mutations;
mod partitions;
mod placement;
mod reassignments;
mod recovered_logs;
mod registry;
mod repaired;
mod schema_ids;
mod scram;
mod sessions;
mod slow_disks;
mod state_keys;
mod tiered;
mod topic_rules;
mod topics;
mod transactions;
mod undelete;

pub use acls::{AclFilter, DeletedAcls, create_acls, delete_acls, describe_acls};
pub use active::{Active, Append, Controller, Effect, PENDING_MAX, Settings};
pub use brokers::{
    BrokerRegistration, ControllerRegistration, activate, register_broker, register_controller,
    unfence_broker, unregister_controller,
};
pub use change::{LOST_DIRECTORY, is_online, is_online_among};
pub use client_quotas::{
    CONTROLLER_MUTATION_RATE, QuotaAlteration, QuotaMatch, Quotas, alter_client_quotas,
    client_quota, describe_client_quotas, is_quota_key,
};
pub use configs::{ConfigChange, ConfigOp, NewConfigs, Sender, alter_configs, replace_configs};
pub use delegation_tokens::{
    NewToken, TOKENS_SWEPT_MAX, TokenLifetimes, create_delegation_token,
    describe_delegation_tokens, expire_delegation_token, renew_delegation_token,
    sweep_delegation_tokens,
};
pub use directories::{Assigned, told_directory};
pub use elections::{Elected, ElectionType};
pub use error::{ApiError, ErrorKind};
pub use features::{FeatureUpdate, Quorum, UpgradeType, update_features};
pub use health::{Ailment, Verdict};
pub use heartbeats::{Heartbeat, HeartbeatAnswer, LastRun, unclean_enabled};
pub use ids::{PRODUCER_ID_BLOCK_LEN, allocate_producer_ids};
pub use isr::{AlteredIsr, IsrAlteration};
pub use leader_changes::LeaderChanges;
pub use min_isr::clear_elr_for_config_change;
pub use moves::HandOver;
pub use mutations::{Allowance, Enforcement, MutationQuota, MutationQuotas, MutationRate};
pub use partitions::{NewPartitions, Placer, create_partitions, create_partitions_within};
pub use placement::{UsableBroker, place};
pub use reassignments::{Reassigned, Reassignment, Target};
pub use recovered_logs::lead_recovered_logs;
pub use registry::{REGISTRY_OWNER_KEY, SCHEMAS_TOPIC, is_owned_by_registry};
pub use repaired::{INSPECTED_INCARNATION, REPAIR_PENDING_KEY, mark_inspected};
pub use schema_ids::{SCHEMA_IDS_GROUP, highest_schema_id, note_schema_id};
pub use scram::{
    DescribedScram, SCRAM_ITERATIONS, ScramDeletion, ScramMechanism, ScramUpsertion,
    alter_user_scram_credentials, describe_user_scram_credentials,
};
pub use sessions::{ConnectedBroker, ConnectionId, Silence, neighbours};
pub use state_keys::{describe_state_as_defaults, keep_state};
pub use tiered::{Restore, restore_topic};
pub use topics::{
    CreatedTopic, DeletedTopic, NewTopic, TopicChoice, TopicDefaults, create_topics,
    create_topics_within, delete_topics, delete_topics_within,
};
pub use transactions::in_transaction;
pub use undelete::{
    Confirmation, KEPT_TOPICS_MAX, Undelete, end_kept, is_kept_at, keep_deleted, kept_until,
    to_release, undelete_topic,
};

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use flowstone_metadata::MetadataRecord;
use flowstone_types::Uuid;

/// The result of a decision.
#[derive(Clone, PartialEq, Debug)]
pub struct Decision<R> {
    /// The records to write.
    pub records: Vec<MetadataRecord>,
    /// Whether they must take effect together. They are then written as one batch, with at most
    /// [`RECORDS_MAX`](flowstone_metadata::log::BATCH_RECORDS_MAX) records.
    pub atomic: bool,
    /// The answer, once the records are committed.
    pub response: R,
}

impl<R> Decision<R> {
    /// A decision that changes nothing. Its answer is sent once all earlier decisions are
    /// committed.
    pub const fn read(response: R) -> Self {
        Self::atomic(Vec::new(), response)
    }

    const fn atomic(records: Vec<MetadataRecord>, response: R) -> Self {
        Self { records, atomic: true, response }
    }

    /// A decision whose records need not take effect together.
    const fn each(records: Vec<MetadataRecord>, response: R) -> Self {
        Self { records, atomic: false, response }
    }

    /// The same decision with a converted response.
    pub fn map<T>(self, answer: impl FnOnce(R) -> T) -> Decision<T> {
        Decision { records: self.records, atomic: self.atomic, response: answer(self.response) }
    }
}

impl<R> Decision<Result<R, ApiError>> {
    /// Converts an error to a decision without records.
    pub fn of(decided: Result<Decision<R>, ApiError>) -> Self {
        match decided {
            Ok(decision) => decision.map(Ok),
            Err(error) => Self::atomic(Vec::new(), Err(error)),
        }
    }
}

/// The items that occur more than once.
pub fn repeated<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    let mut repeated = BTreeSet::new();
    for item in items {
        if let Some(again) = seen.replace(item) {
            repeated.insert(again);
        }
    }
    repeated
}

/// A source of random numbers. Each call returns 64 random bits.
pub struct Random<'a>(pub &'a mut dyn FnMut() -> u64);

impl Random<'_> {
    /// A number below `bound`. The distribution is even enough for placement.
    fn below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "there is no number below zero");
        ((self.0)() % bound as u64) as usize
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
    }

    fn id(&mut self) -> Uuid {
        // One random id in 64 is refused, because its base64 text starts with a dash.
        const DRAWS_MAX: usize = 1000;
        let mut draw = || {
            let bits = (u128::from((self.0)()) << 64) | u128::from((self.0)());
            Uuid::from_random(bits.to_be_bytes())
        };
        (0..DRAWS_MAX).find_map(|_| draw()).expect("the source of randomness is stuck")
    }
}
