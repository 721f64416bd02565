//! The subjects of any schema registry with Confluent's REST API, for `flowstone schemas`, `produce --encode` and the console.

mod difference;
mod file;

use std::time::{Duration, Instant};

use flowstone_formats::{Form, Format, Schema};
use flowstone_http::escaped;
use flowstone_runtime::{deadline, now};
use serde_json::Value;

use crate::client::{BUSY, Registry, block_on, in_context_of};
use crate::decode::RegistrySettings;
use crate::failure::Failure;
use crate::output::inert;
pub use difference::{Difference, Line, Verdict};
pub use file::read_schema;

/// The version that a registry takes for the newest one.
pub const LATEST: &str = "latest";

/// A blocking client.
pub struct Subjects {
    registry: Registry,
    settings: RegistrySettings,
    /// The time for one request with its repetitions.
    timeout: Duration,
}

/// One version of a subject.
pub struct Version {
    /// The subject, with its context.
    pub subject: String,
    /// The number within the subject.
    pub number: u64,
    /// The id that records have.
    pub id: u64,
    /// The `schemaType`.
    pub format: String,
    /// The schema as the registry serves it.
    pub text: String,
    /// The direct references.
    pub references: Vec<Reference>,
}

/// A schema that another schema refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reference {
    /// Avro's full name, Protobuf's import path, or the target of a `$ref`.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its version. `None` stands for the latest one.
    pub version: Option<u64>,
}

impl std::fmt::Display for Reference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={}", self.name, self.subject)?;
        self.version.map_or(Ok(()), |version| write!(f, "@{version}"))
    }
}

impl Version {
    /// Reads the response about a version of this subject.
    pub fn of(subject: &str, json: &Value) -> Result<Self, Failure> {
        let text = |json: &Value, key: &str| json[key].as_str().map(str::to_owned);
        let reference = |it: &Value| {
            let subject = in_context_of(subject, it["subject"].as_str()?);
            Some(Reference { name: text(it, "name")?, subject, version: it["version"].as_u64() })
        };
        let version = || {
            let references = json["references"].as_array().into_iter().flatten();
            Some(Self {
                subject: subject.to_owned(),
                number: json["version"].as_u64()?,
                id: json["id"].as_u64()?,
                format: text(json, "schemaType").unwrap_or_else(|| Format::Avro.name().to_owned()),
                text: text(json, "schema")?,
                references: references.map(reference).collect::<Option<_>>()?,
            })
        };
        version().ok_or_else(not_a_registry)
    }

    /// The path of the version.
    pub fn path(&self) -> String {
        format!("{}/versions/{}", subject_path(&self.subject), self.number)
    }
}

impl Subjects {
    /// It does not contact the registry.
    pub fn new(settings: RegistrySettings, timeout: Duration) -> Result<Self, Failure> {
        Ok(Self { registry: settings.client().map_err(Failure::Usage)?, settings, timeout })
    }

    /// The JSON of a request. It is repeated while the registry is busy. `subject` is for the error.
    pub fn call(
        &self,
        subject: Option<&str>,
        (method, path): (&str, &str),
        body: Option<&Value>,
    ) -> Result<Value, Failure> {
        let began = Instant::now();
        let mut pauses = self.settings.pauses();
        loop {
            let (status, json) = self.in_time(self.registry.request(method, path, body))?;
            if (200..300).contains(&status) {
                return Ok(json);
            }
            let is_busy = status == 500 || BUSY.contains(&status);
            match pauses.next().filter(|it| is_busy && began.elapsed() + *it < self.timeout) {
                Some(pause) => std::thread::sleep(pause),
                None => return Err(refusal(subject, status, &json)),
            }
        }
    }

    /// The same for a GET.
    pub fn get(&self, subject: Option<&str>, path: &str) -> Result<Value, Failure> {
        self.call(subject, ("GET", path), None)
    }

    /// The names of all subjects that the user may see, in order.
    pub fn names(&self, with_deleted: bool) -> Result<Vec<String>, Failure> {
        let json = self.get(None, &format!("/subjects?deleted={with_deleted}"))?;
        let mut names: Vec<String> = serde_json::from_value(json).map_err(|_| not_a_registry())?;
        names.sort_unstable();
        Ok(names)
    }

    /// The numbers of a subject's versions, in order.
    pub fn numbers(&self, subject: &str, with_deleted: bool) -> Result<Vec<u64>, Failure> {
        let path = format!("{}/versions?deleted={with_deleted}", subject_path(subject));
        let json = self.get(Some(subject), &path)?;
        let mut numbers: Vec<u64> = serde_json::from_value(json).map_err(|_| not_a_registry())?;
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The version with this number, also if it is soft-deleted. Without a number, the latest one that is not deleted.
    pub fn version(&self, subject: &str, number: Option<u64>) -> Result<Version, Failure> {
        let version = number.map_or(LATEST.to_owned(), |it| format!("{it}?deleted=true"));
        let path = format!("{}/versions/{version}", subject_path(subject));
        Version::of(subject, &self.get(Some(subject), &path)?)
    }

    /// The subjects and versions that have this id. `subject` selects the context.
    pub fn with_id(
        &self,
        id: u64,
        subject: Option<&str>,
        with_deleted: bool,
    ) -> Result<Vec<(String, u64)>, Failure> {
        let context = subject.filter(|it| it.starts_with(":."));
        let query = context.map_or_default(|it| format!("&subject={}", escaped(it)));
        let json =
            self.get(None, &format!("/schemas/ids/{id}/versions?deleted={with_deleted}{query}"))?;
        let place =
            |it: &Value| Some((it["subject"].as_str()?.to_owned(), it["version"].as_u64()?));
        json.as_array().and_then(|all| all.iter().map(place).collect()).ok_or_else(not_a_registry)
    }

    /// The value of a setting that applies to a subject, or to all, and whether it is set there.
    pub fn setting(
        &self,
        setting: Setting,
        subject: Option<&str>,
    ) -> Result<(String, bool), Failure> {
        let path = setting.path(subject);
        let own = found(self.get(subject, &path))?;
        let is_own = own.is_some();
        let json = match own {
            Some(json) => json,
            // Karapace knows no setting of a subject that it lacks.
            None => match found(self.get(subject, &format!("{path}?defaultToGlobal=true")))? {
                Some(json) => json,
                None => self.get(None, &setting.path(None))?,
            },
        };
        let key = if setting == Setting::Mode { "mode" } else { "compatibilityLevel" };
        match (json[key].as_str(), subject) {
            (Some(value), _) => Ok((value.to_owned(), is_own)),
            // The subject has other configs only.
            (None, Some(_)) => Ok((self.setting(setting, None)?.0, false)),
            (None, None) => Err(not_a_registry()),
        }
    }

    /// Fetches all that a version refers to, and compiles it. The inner error is about the schema.
    pub fn compile(&self, version: &Version) -> Result<Result<Schema, String>, Failure> {
        let Some(format) = Format::named(&version.format) else {
            return Ok(Err(format!("the format {} is unknown", inert(&version.format))));
        };
        // Protobuf is fetched again as a descriptor, which tells at which index this registry has each nested message.
        if version.references.is_empty() && format != Format::Protobuf {
            return Ok(Schema::compile(format, &version.text, &[]).map_err(|why| inert(&why.0)));
        }
        let fetch =
            async { self.registry.fetch_version(&version.path()).await.map_err(|it| it.why) };
        let mut all = self.in_time(fetch)?;
        let text = all.texts.pop().expect("the schema itself is last");
        let references = all.names.iter().zip(&all.texts);
        let references: Vec<_> =
            references.map(|(name, text)| flowstone_formats::Reference { name, text }).collect();
        Ok(Schema::compile(format, &text, &references).map_err(|why| inert(&why.0)))
    }

    /// The text of a version for people, and its schema if that compiles. A schema that does not is shown as it is served.
    pub fn readable(&self, version: &Version) -> (String, Option<Schema>) {
        let schema = self.compile(version).ok().and_then(Result::ok);
        let text = match &schema {
            // The served text is for people already, and may have comments.
            Some(Schema::Protobuf(_)) | None => version.text.clone(),
            Some(schema) => schema.text(Form::Indented),
        };
        (text, schema)
    }

    fn in_time<T>(&self, request: impl Future<Output = Result<T, String>>) -> Result<T, Failure> {
        let answer =
            block_on(async { deadline(now().after(self.timeout), Box::pin(request)).await });
        let late = || Err(format!("no answer within {} ms", self.timeout.as_millis()));
        answer
            .unwrap_or_else(late)
            .map_err(|why| Failure::NoRegistry(self.settings.without_secrets(why)))
    }
}

/// What a subject has for itself, or else from the registry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// The compatibility level.
    Compatibility,
    /// Whether schemas are registered, refused or imported.
    Mode,
}

impl Setting {
    /// Its name in requests, and in the output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Compatibility => "compatibility",
            Self::Mode => "mode",
        }
    }

    /// Its path for a subject, or for all.
    pub fn path(self, subject: Option<&str>) -> String {
        let root = if self == Self::Mode { "/mode" } else { "/config" };
        subject.map_or(root.to_owned(), |it| format!("{root}/{}", escaped(it)))
    }
}

/// The path of a subject.
pub fn subject_path(subject: &str) -> String {
    format!("/subjects/{}", escaped(subject))
}

/// `None` if the registry has answered that it lacks the subject, version, schema or setting. A plain 404 comes from a wrong URL.
pub fn found<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(Failure::RegistryRefused { code: 40401..=40499, .. }) => Ok(None),
        other => other.map(Some),
    }
}

fn not_a_registry() -> Failure {
    Failure::NoRegistry("the response is not that of a schema registry".to_owned())
}

fn refusal(subject: Option<&str>, status: u16, json: &Value) -> Failure {
    let code = json["error_code"].as_u64().unwrap_or(status.into());
    let what = subject.map_or("the schema registry".to_owned(), |it| format!("subject {it}"));
    let message = json["message"].as_str().unwrap_or("the response has no message");
    let advice = match (status, code) {
        (401, _) => {
            "\nGive basic.auth.user.info=USER:PASSWORD or bearer.auth.token in `--command-config`."
        }
        (_, 404) => "\nCheck the URL of the registry.",
        (_, 40401) => "\n`flowstone schemas list` shows the subjects.",
        (_, 40402) => "\n`flowstone schemas versions` shows the versions of a subject.",
        (409, _) => "\n`flowstone schemas compatibility` shows and changes the level of a subject.",
        _ => "",
    };
    Failure::RegistryRefused {
        code,
        text: inert(&format!("{what}: error {code}: {message}{advice}")),
    }
}
