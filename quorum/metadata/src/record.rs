//! A record of the metadata log, with the format of its value.
//!
//! Invariant: [`MetadataRecord::encode`] writes the same format as Kafka's `MetadataRecordSerde`: frame version
//! 1, record type, record version and body, with nothing after it.

use crate::features::MetadataVersion;
#[allow(clippy::wildcard_imports, reason = "every record, each by its own name")]
use crate::records::*;
use alloc::boxed::Box;
use alloc::vec::Vec;
use flowstone_schema::{DecodeError, EncodeError, Message, Reader, varint};

/// The only frame version.
const FRAME_VERSION: u32 = 1;

macro_rules! records {
    ($($record:ident),+ $(,)?) => {
        /// Any metadata record.
        #[derive(Clone, PartialEq, Debug)]
        #[non_exhaustive]
        pub enum MetadataRecord {
            $(
                #[doc = concat!("See [`", stringify!($record), "`].")]
                $record(Box<$record>),
            )+
        }

        $(
            impl From<$record> for MetadataRecord {
                fn from(record: $record) -> Self {
                    Self::$record(Box::new(record))
                }
            }
        )+

        impl MetadataRecord {
            /// Every record type: key, name, newest version.
            pub const TYPES: &[(i16, &str, i16)] =
                &[$(($record::KEY, $record::NAME, $record::VERSION_MAX)),+];

            /// Kafka's name of the record.
            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$record(_) => $record::NAME,)+
                }
            }

            /// The type of the record on disk.
            pub const fn key(&self) -> i16 {
                match self {
                    $(Self::$record(_) => $record::KEY,)+
                }
            }

            /// The fields of the record, with their names.
            #[inline]
            pub fn view(&self) -> flowstone_schema::View<'_> {
                match self {
                    $(Self::$record(record) => flowstone_schema::Field::view(&**record),)+
                }
            }

            fn encode_body(&self, version: i16, out: &mut Vec<u8>) -> Result<(), EncodeError> {
                match self {
                    $(Self::$record(record) => record.encode(version, out),)+
                }
            }

            fn decode_body(key: i16, version: i16, body: &[u8]) -> Result<Self, RecordError> {
                match key {
                    $($record::KEY => Ok($record::decode(version, body)?.into()),)+
                    other => Err(RecordError::UnknownType(other)),
                }
            }

            /// An example record of type `key` that `version` can express completely, with values from `draw`.
            /// For tests.
            pub fn example(key: i16, version: i16, draw: &mut dyn FnMut() -> u64) -> Option<Self> {
                use flowstone_schema::Field;
                match key {
                    $($record::KEY => Some($record::example(version, draw).into()),)+
                    _ => None,
                }
            }
        }
    };
}

records! {
    RegisterBrokerRecord,
    UnregisterBrokerRecord,
    TopicRecord,
    PartitionRecord,
    ConfigRecord,
    PartitionChangeRecord,
    FenceBrokerRecord,
    UnfenceBrokerRecord,
    RemoveTopicRecord,
    DelegationTokenRecord,
    UserScramCredentialRecord,
    FeatureLevelRecord,
    ClientQuotaRecord,
    ProducerIdsRecord,
    BrokerRegistrationChangeRecord,
    AccessControlEntryRecord,
    RemoveAccessControlEntryRecord,
    NoOpRecord,
    ZkMigrationStateRecord,
    RemoveUserScramCredentialRecord,
    BeginTransactionRecord,
    EndTransactionRecord,
    AbortTransactionRecord,
    RemoveDelegationTokenRecord,
    RegisterControllerRecord,
    ClearElrRecord,
    UnregisterControllerRecord,
}

impl MetadataRecord {
    /// The version in which a cluster with `metadata_version` writes this record. Changes of broker
    /// registrations are an exception: they use the lowest version that can express the change.
    pub fn version_at(&self, metadata_version: MetadataVersion) -> i16 {
        match self {
            Self::RegisterBrokerRecord(_) => metadata_version.register_broker_version(),
            Self::PartitionRecord(_) | Self::PartitionChangeRecord(_) => {
                metadata_version.partition_version()
            }
            Self::BrokerRegistrationChangeRecord(change) => {
                if change.cordoned_log_dirs.is_some() {
                    3
                } else if !change.log_dirs.is_empty() {
                    2
                } else {
                    i16::from(change.in_controlled_shutdown != 0)
                }
            }
            _ => 0, // The other records have only one version.
        }
    }

    /// Encodes the record as a value for the log.
    pub fn encode(&self, version: i16) -> Result<Vec<u8>, EncodeError> {
        let mut out = Vec::with_capacity(64);
        varint::write(FRAME_VERSION, &mut out);
        varint::write(self.key() as u32, &mut out);
        varint::write(version as u32, &mut out);
        self.encode_body(version, &mut out)?;
        Ok(out)
    }

    /// Decodes the value of a record. Also returns the version in which it was written.
    pub fn decode(value: &[u8]) -> Result<(Self, i16), RecordError> {
        let mut reader = Reader::new(value);
        match reader.varint()? {
            FRAME_VERSION => {}
            other => return Err(RecordError::UnknownFrame(other)),
        }
        let mut number = || {
            let number = reader.varint()?;
            i16::try_from(number).map_err(|_| RecordError::BadNumber(number))
        };
        let key = number()?;
        let version = number()?;
        Ok((Self::decode_body(key, version, reader.rest())?, version))
    }
}

/// Why a value cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// The frame version is unknown.
    #[error("unknown frame version {0}")]
    UnknownFrame(u32),
    /// The record type or version is not a 16-bit number.
    #[error("{0} is no record type or version")]
    BadNumber(u32),
    /// The record type is unknown. It comes from a newer `metadata.version`.
    #[error("unknown record type {0}")]
    UnknownType(i16),
    /// The body of the record is not valid.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}
