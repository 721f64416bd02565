//! Decides a call on a table: the response, and the records that must commit before it is sent.

use std::cell::Cell;
use std::sync::Arc;

use flowstone_formats::{InvalidSchema, Schema};
use flowstone_types::AclOperation;

use crate::access::{Access, Question};
use crate::call::Call;
use crate::compiled::{Compiled, Sources};
use crate::ids::TopicOrigin;
use crate::json;
use crate::limits::{BATCH_BYTES_MAX, BYTES_PER_STEP, QUICK_STEPS_MAX, STEPS_MAX, WORK_BYTES_MAX};
use crate::record::{Key, Record};
use crate::response::{ApiError, Response, code};
use crate::settings::Mode;
use crate::stored::StoredSchema;
use crate::table::{Table, Versions};

/// The most bytes that a record takes in a batch, besides its key and its value.
const RECORD_OVERHEAD_BYTES: usize = 16;

/// Everything that a decision depends on, besides the call.
pub struct Situation<'a> {
    /// The registry.
    pub table: &'a Table,
    /// The broker's compiled schemas.
    pub compiled: &'a Compiled,
    /// The user's permissions.
    pub access: &'a Access,
    /// Whether this registry may write.
    pub writer: Writer,
    /// Where `_schemas` comes from.
    pub origin: TopicOrigin,
    /// A larger table takes no new versions, and no settings of subjects. Deletions pass.
    pub memory_bytes_max: usize,
    /// The time since 1970.
    pub now_ms: i64,
    /// Kafka's cluster id.
    pub cluster_id: &'a str,
    /// The version of this broker.
    pub server_version: &'a str,
}

/// Whether this registry may write to `_schemas`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Writer {
    /// It is the only writer.
    Owner,
    /// Each change is refused with this reason.
    NotOwner(String),
}

/// The result of a call.
#[derive(Debug)]
pub struct Decision {
    /// It waits for the commit of the records.
    pub response: Response,
    /// Keys and values for one batch, which may only be appended at the table's end offset.
    pub records: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The missing permission, for the audit log.
    pub denied: Option<Question>,
    /// What the records change, for the audit log.
    pub change: Option<Change>,
    /// Whether more tombstones follow than one batch holds. Append these, and decide again on the table that has them. If the last
    /// decision succeeds, send the response of the first, which lists all versions.
    pub is_partial: bool,
    /// Whether the response is about a known schema, so that a table that is behind may give it while `_schemas` has no leader.
    pub is_lasting: bool,
    /// Whether only a permanent deletion could change the response, so that the table need not catch up first.
    pub is_immutable: bool,
}

/// A change, for the audit log. It never has the text of a schema.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Change {
    /// The permission that allowed the change.
    pub permission: Option<Question>,
    /// `None` for a global setting.
    pub subject: Option<String>,
    /// The version that was registered or deleted.
    pub version: Option<u32>,
    /// Its id.
    pub id: Option<u32>,
    /// The new compatibility level or mode.
    pub setting: Option<String>,
    /// Whether versions were deleted permanently.
    pub is_permanent: bool,
}

/// Decides a call. An error lists questions for the authorizer: add their answers, and call again.
pub fn decide(call: &Call, situation: &Situation<'_>) -> Result<Decision, Vec<Question>> {
    run(call, situation, false).expect("only a quick decision gives up")
}

/// The same for a shard: it compiles nothing, and takes few steps. `None` means that the call needs [`decide`] on this table.
pub fn decide_quickly(
    call: &Call,
    situation: &Situation<'_>,
) -> Option<Result<Decision, Vec<Question>>> {
    run(call, situation, true)
}

fn run(
    call: &Call,
    situation: &Situation<'_>,
    is_quick: bool,
) -> Option<Result<Decision, Vec<Question>>> {
    let steps = Cell::new(0);
    let work_bytes = Cell::new(0);
    let deciding =
        Deciding { call, situation, table: situation.table, is_quick, steps, work_bytes };
    Some(match deciding.route() {
        Ok(decision) => Ok(decision),
        Err(Stop::Error(error)) => Ok(Decision::of(error.response())),
        Err(Stop::Denied(question, error)) => {
            Ok(Decision { denied: Some(question), ..Decision::of(error.response()) })
        }
        Err(Stop::Ask(questions)) => Err(questions),
        Err(Stop::Costly) => return None,
    })
}

impl Decision {
    pub(crate) const fn of(response: Response) -> Self {
        let records = Vec::new();
        Self {
            response,
            records,
            denied: None,
            change: None,
            is_partial: false,
            is_lasting: false,
            is_immutable: false,
        }
    }

    pub(crate) fn ok(body: Vec<u8>) -> Self {
        Self::of(Response::new(200, body))
    }

    pub(crate) fn json(value: &impl serde::Serialize) -> Self {
        Self::ok(json::bytes(value))
    }

    pub(crate) fn lasting(self, is_lasting: bool) -> Self {
        Self { is_lasting, ..self }
    }

    pub(crate) fn immutable(self, is_immutable: bool) -> Self {
        Self { is_lasting: self.is_lasting || is_immutable, is_immutable, ..self }
    }
}

/// Why a route ends without its usual response.
pub enum Stop {
    Error(ApiError),
    Denied(Question, ApiError),
    Ask(Vec<Question>),
    Costly,
}

pub type Step<T> = Result<T, Stop>;

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Error(error)
    }
}

impl From<InvalidSchema> for Stop {
    fn from(why: InvalidSchema) -> Self {
        ApiError::invalid_schema(why).into()
    }
}

/// A call that is being decided.
pub struct Deciding<'a> {
    pub call: &'a Call,
    pub situation: &'a Situation<'a>,
    pub table: &'a Table,
    is_quick: bool,
    steps: Cell<usize>,
    work_bytes: Cell<usize>,
}

impl<'a> Deciding<'a> {
    /// Counts entries of the table before they are visited.
    pub fn step(&self, count: usize) -> Step<()> {
        self.steps.set(self.steps.get() + count);
        if self.is_quick && self.steps.get() > QUICK_STEPS_MAX {
            return Err(Stop::Costly);
        }
        if self.steps.get() > STEPS_MAX {
            let message =
                format!("The request would visit more than {STEPS_MAX} entries of the registry.");
            return Err(ApiError::new(code::TOO_LARGE, message).into());
        }
        Ok(())
    }

    pub fn step_bytes(&self, bytes: usize) -> Step<()> {
        self.step(bytes / BYTES_PER_STEP)
    }

    /// Counts bytes of schemas before they are compiled, printed or compared.
    pub fn work(&self, bytes: usize) -> Step<()> {
        if self.is_quick {
            return Err(Stop::Costly);
        }
        self.work_bytes.set(self.work_bytes.get() + bytes);
        if self.work_bytes.get() > WORK_BYTES_MAX {
            let message = format!(
                "The request would compile and compare more than {WORK_BYTES_MAX} bytes of schemas. \
                 Delete old versions of the subject, or choose a level that is not transitive."
            );
            return Err(ApiError::new(code::TOO_LARGE, message).into());
        }
        Ok(())
    }

    /// The versions of a subject, for a pass over all of them. Sixteen make a step, because they lie side by side.
    pub fn versions(&self, subject: &str) -> Step<&'a Versions> {
        let versions = self.table.versions(subject);
        self.step(1 + versions.len() / 16).map(|()| versions)
    }

    /// A compiled schema of the table, and its bytes with those of its references.
    pub fn compile(
        &self,
        stored: &Arc<StoredSchema>,
    ) -> Step<Result<(Arc<Schema>, usize), InvalidSchema>> {
        self.work(0)?;
        let sources = Sources::of(self.table, &stored.text, &stored.references);
        let bytes = sources.map_or(stored.text.len(), |it| it.bytes);
        self.work(bytes)?;
        Ok(self.situation.compiled.compile(self.table, stored).map(|schema| (schema, bytes)))
    }

    pub fn require_writable(&self) -> Step<()> {
        let scope = &self.call.subject;
        match self.table.mode_of(scope) {
            Mode::ReadWrite | Mode::Import => Ok(()),
            mode => {
                let what = if scope.is_empty() {
                    "The registry".to_owned()
                } else {
                    format!("Subject {scope}")
                };
                Err(ApiError::not_permitted(format!(
                    "{what} is in read-only mode ({}).",
                    mode.name()
                ))
                .into())
            }
        }
    }

    pub fn require_owner(&self) -> Step<()> {
        match &self.situation.writer {
            Writer::Owner => Ok(()),
            Writer::NotOwner(reason) => Err(ApiError::not_permitted(reason).into()),
        }
    }

    pub fn require_memory(&self) -> Step<()> {
        let bytes_max = self.situation.memory_bytes_max;
        if self.table.memory_bytes() <= bytes_max {
            return Ok(());
        }
        let message = format!(
            "The registry takes more than {bytes_max} bytes of memory. Delete schemas permanently, or raise flowstone.registry.memory.bytes."
        );
        Err(ApiError::new(code::TOO_LARGE, message).into())
    }

    /// The start of the audit log's entry for this call.
    pub fn change(&self, operation: AclOperation) -> Change {
        let scope = &self.call.subject;
        let subject = Some(scope.clone()).filter(|it| !it.is_empty());
        Change { permission: Some(Question::new(operation, scope)), subject, ..Change::default() }
    }

    /// Adds records to a decision. Only a permanent deletion may take several batches, because each part of it is a valid state.
    pub fn write(
        &self,
        decision: Decision,
        mut records: Vec<Record>,
        change: Change,
    ) -> Step<Decision> {
        if records.is_empty() {
            return Ok(decision);
        }
        self.require_owner()?;
        let mut bytes = 0;
        let fitting = records.iter().take_while(|(key, value)| {
            bytes += RECORD_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Vec::len);
            bytes <= BATCH_BYTES_MAX
        });
        let mut fitting = fitting.count();
        let is_partial = fitting < records.len();
        // The tombstones for the spellings of one key stay together, because the first removes the entry.
        let key = |at: usize| Key::parse(&records[at].0).ok();
        while is_partial && fitting > 0 && key(fitting - 1) == key(fitting) {
            fitting -= 1;
        }
        if is_partial && (fitting == 0 || !change.is_permanent) {
            return Err(crate::body::too_large("The record for _schemas", BATCH_BYTES_MAX).into());
        }
        records.truncate(fitting);
        Ok(Decision { records, change: Some(change), is_partial, ..decision })
    }
}
