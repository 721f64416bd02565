//! The keys and values of `_schemas`, in the format of Confluent's registry.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flowstone_formats::Format;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::findings::FindingKind;
use crate::ids::UsedIds;
use crate::json::{self, Object};
use crate::limits::NUMBER_MAX;
use crate::settings::{Config, LEVEL, Level, Mode};
use crate::stored::{Author, Reference, StoredSchema};
use crate::subject;
use crate::table::Version;

/// A key, and its value unless it is a tombstone.
pub type Record = (Vec<u8>, Option<Vec<u8>>);

/// The subject of a global config or mode is empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Key {
    Schema(Arc<str>, u32),
    Config(Arc<str>),
    Mode(Arc<str>),
    DeleteSubject(Arc<str>),
    ClearSubject(Arc<str>),
    Context(Arc<str>),
    Noop,
}

/// Why replay passes over a record.
#[derive(Clone, Debug)]
pub struct Skip(pub FindingKind, pub String);

impl Skip {
    pub fn unreadable(why: &str) -> Self {
        Self(FindingKind::UnreadableRecord, why.to_owned())
    }
}

/// Serde's own message would quote the record.
impl From<serde_json::Error> for Skip {
    fn from(error: serde_json::Error) -> Self {
        Self::unreadable(if error.is_data() {
            "a member of the key or the value is missing, or has the wrong type"
        } else {
            "the key or the value is not JSON"
        })
    }
}

impl Key {
    pub fn parse(bytes: &[u8]) -> Result<Self, Skip> {
        #[derive(Deserialize)]
        struct Members<'a> {
            #[serde(borrow)]
            keytype: Cow<'a, str>,
            subject: Option<String>,
            version: Option<i64>,
            context: Option<String>,
        }
        let Members { keytype, subject, version, context } = serde_json::from_slice(bytes)?;
        let subject = subject.unwrap_or_default().into();
        Ok(match &*keytype {
            "SCHEMA" => match version.filter(|it| (1..=NUMBER_MAX.into()).contains(it)) {
                Some(version) => Self::Schema(subject, version as u32),
                None => return Err(Skip::unreadable("the key has no valid version")),
            },
            "CONFIG" => Self::Config(subject),
            "MODE" => Self::Mode(subject),
            "DELETE_SUBJECT" => Self::DeleteSubject(subject),
            "CLEAR_SUBJECT" => Self::ClearSubject(subject),
            "CONTEXT" => Self::Context(context.unwrap_or_default().into()),
            "NOOP" => Self::Noop,
            other => {
                let why = format!(
                    "records with the keytype {:.40} are ignored",
                    other.escape_debug().to_string()
                );
                return Err(Skip(FindingKind::UnsupportedRecord, why));
            }
        })
    }

    pub fn bytes(&self) -> Vec<u8> {
        let typed = |keytype: &str| Object::new().with("keytype", keytype);
        let scoped = |keytype, scope: &str| {
            typed(keytype).with("subject", &Some(scope).filter(|it| !it.is_empty()))
        };
        let key = match self {
            Self::Schema(subject, version) => {
                typed("SCHEMA").with("subject", &**subject).with("version", version)
            }
            Self::Config(scope) => scoped("CONFIG", scope),
            Self::Mode(scope) => scoped("MODE", scope),
            Self::DeleteSubject(subject) => scoped("DELETE_SUBJECT", subject),
            Self::ClearSubject(scope) => scoped("CLEAR_SUBJECT", scope),
            Self::Context(name) => context_members(typed("CONTEXT"), name),
            // Confluent's registry writes tombstones for the compact spelling, and compaction would then remove our value.
            // With the space, this is another key for compaction, and the same key for both other registries.
            Self::Noop => return br#"{"keytype":"NOOP", "magic":0}"#.to_vec(),
        };
        key.with("magic", &u8::from(matches!(self, Self::Schema(..)))).end()
    }
}

pub fn read_version(
    subject: &str,
    number: u32,
    offset: i64,
    value: &[u8],
) -> Result<Version, Skip> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Members {
        #[serde(default, rename = "subject")]
        _subject: serde::de::IgnoredAny,
        #[serde(default, rename = "version")]
        _version: serde::de::IgnoredAny,
        id: u32,
        schema: Box<str>,
        schema_type: Option<String>,
        references: Option<Box<[Reference]>>,
        metadata: Option<Box<RawValue>>,
        rule_set: Option<Box<RawValue>>,
        deleted: Option<bool>,
        offset: Option<i64>,
        ts: Option<i64>,
        #[serde(flatten)]
        unused: BTreeMap<String, Value>,
    }
    let it: Members = serde_json::from_slice(value)?;
    let format = it.schema_type.as_deref().map_or(Some(Format::Avro), Format::named);
    let format =
        format.ok_or_else(|| Skip::unreadable("the schemaType is not AVRO, PROTOBUF or JSON"))?;
    if it.id > NUMBER_MAX {
        return Err(Skip::unreadable("the id is too high"));
    }
    let mut references = it.references.unwrap_or_default();
    Reference::qualify(&mut references, subject::context(subject));
    let mut schema = StoredSchema::new(format, it.schema, references, it.metadata, it.rule_set);
    schema.id = it.id;
    schema.author = match it.ts {
        Some(_) => Author::Timed,
        None if value.ends_with(br#""schemaType":"PROTOBUF"}"#) => Author::Karapace,
        None => Author::Untimed,
    };
    // Confluent's registry stores the GUID when it encrypts metadata.
    let md5 = it.unused.get("md5").and_then(|it| BASE64_STANDARD.decode(it.as_str()?).ok());
    schema.guid = md5.and_then(|it| it.try_into().ok()).unwrap_or(schema.guid);
    let unused = (!it.unused.is_empty()).then(|| {
        let object = json::text(&it.unused);
        object[1..object.len() - 1].into()
    });
    Ok(Version {
        number,
        is_deleted: it.deleted.unwrap_or(false),
        author: schema.author,
        schema: Arc::new(schema),
        offset: it.offset.unwrap_or(offset),
        time_ms: it.ts.unwrap_or(0),
        unused,
    })
}

/// The id of a SCHEMA record whose other members may be unreadable.
pub fn read_id(value: &[u8]) -> Option<u32> {
    #[derive(Deserialize)]
    struct Members {
        id: u32,
    }
    serde_json::from_slice(value).ok().map(|Members { id }| id).filter(|id| *id <= NUMBER_MAX)
}

/// `keeps_offset` is for an id with several schemas, where the oldest record wins. A rewrite must not change the winner.
pub fn version(subject: &str, version: &Version, keeps_offset: bool) -> Record {
    let Version { number, schema, .. } = version;
    let head =
        Object::new().with("subject", subject).with("version", number).with("id", &schema.id);
    let is_of_karapace = version.author == Author::Karapace;
    let head = if is_of_karapace {
        schema.annotate(head, &schema.references)
    } else {
        schema.describe(head, &schema.references, false)
    };
    let mut value = head
        .with("schema", &schema.text)
        .with("deleted", &version.is_deleted)
        .with_some("offset", keeps_offset.then_some(version.offset))
        .with_some("ts", version.time());
    if let Some(unused) = &version.unused {
        value = value.members(&[unused]);
    }
    let value = value.with_some("schemaType", is_of_karapace.then(|| schema.format.name()));
    (Key::Schema(subject.into(), *number).bytes(), Some(value.end()))
}

pub fn read_config(value: &[u8]) -> Result<Config, Skip> {
    let mut config: Config = serde_json::from_slice(value)?;
    config.retain(|name, it| !it.is_null() && !matches!(&**name, "subject" | "offset" | "ts"));
    if config.get(LEVEL).is_some_and(|level| Level::of(level).is_none()) {
        return Err(Skip::unreadable("the compatibility level is unknown"));
    }
    Ok(config)
}

pub fn config(scope: &str, mut config: Config) -> Record {
    config.extend((!scope.is_empty()).then(|| ("subject".to_owned(), scope.into())));
    (Key::Config(scope.into()).bytes(), Some(json::bytes(&config)))
}

pub fn read_mode(value: &[u8]) -> Result<Mode, Skip> {
    let value: Value = serde_json::from_slice(value)?;
    value["mode"]
        .as_str()
        .and_then(Mode::named)
        .ok_or_else(|| Skip::unreadable("the mode is unknown"))
}

pub fn mode(scope: &str, mode: Mode) -> Record {
    let value = Object::new().with_some("subject", Some(scope).filter(|it| !it.is_empty()));
    (Key::Mode(scope.into()).bytes(), Some(value.with("mode", mode.name()).end()))
}

/// The highest version that a DELETE_SUBJECT record soft-deletes.
pub fn read_deletion(value: &[u8]) -> Result<u32, Skip> {
    #[derive(Deserialize)]
    struct Members {
        version: u32,
    }
    Ok(serde_json::from_slice::<Members>(value)?.version)
}

pub fn deletion(subject: &str, version_max: u32) -> Record {
    let value = Object::new().with("subject", subject).with("version", &version_max);
    (Key::DeleteSubject(subject.into()).bytes(), Some(value.end()))
}

pub fn context(name: &str) -> Record {
    (Key::Context(name.into()).bytes(), Some(context_members(Object::new(), name).end()))
}

fn context_members(object: Object, name: &str) -> Object {
    object.with("tenant", "default").with("context", name)
}

#[derive(Serialize, Deserialize)]
struct Noop {
    flowstone: UsedIds,
}

pub fn read_used_ids(value: &[u8]) -> Option<UsedIds> {
    serde_json::from_slice(value).ok().map(|Noop { flowstone }| flowstone)
}

pub fn used_ids(flowstone: UsedIds) -> Record {
    (Key::Noop.bytes(), Some(json::bytes(&Noop { flowstone })))
}
