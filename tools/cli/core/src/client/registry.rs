//! The client of a schema registry with Confluent's REST API.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use flowstone_http::escaped;
use flowstone_links::http::{HttpError, Request, Server, Url};
use flowstone_protect::{SchemaId, SchemaText};
use flowstone_tls::{ClientTls, Settings, cas_of_host};
use flowstone_wire::{Uuid, hyphenated};
use serde_json::Value;

use super::registry_login::Login;
use super::security::clock;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The list of a million subjects fits. Memory grows only as a response arrives.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// The most schemas that one schema may refer to, directly or through others.
const REFERENCES_MAX: usize = 1_000;
/// The longest chain of references. It bounds the stack.
const CHAIN_MAX: usize = 256;
const CONTENT_TYPE: (&str, &str) = ("Content-Type", "application/vnd.schemaregistry.v1+json");
/// The registry's `error_code` for an unknown id. Another 404 may come from a wrong URL.
const SCHEMA_NOT_FOUND: u64 = 40403;
/// Confluent's clients repeat a request after these statuses, and after 500.
pub const BUSY: [u16; 5] = [408, 429, 502, 503, 504];
const GUIDS: &str = "/schemas/guids/";

const UNKNOWN_WAIT_KEY: &str = "unknown.wait.ms";
const UNKNOWN_WAIT: Duration = Duration::from_mins(3);

/// Why a registry has not given a schema.
pub struct Unanswered {
    /// The reason.
    pub why: String,
    /// Whether the same request may succeed later.
    pub may_pass: bool,
}

impl From<String> for Unanswered {
    fn from(why: String) -> Self {
        Self { why, may_pass: false }
    }
}

/// A schema registry.
pub struct Registry {
    servers: Vec<Server>,
    login: Login,
    /// How long its servers may lag behind the producers.
    pub unknown_wait: Duration,
}

impl Registry {
    /// The registry of the keys below `schema.registry.`. `None` if they have no `url`.
    pub fn new(settings: &BTreeMap<String, String>) -> Result<Option<Self>, String> {
        let known: Vec<&str> = ["url", UNKNOWN_WAIT_KEY].into_iter().chain(Login::keys()).collect();
        let is_known = |key: &str| known.contains(&key) || key.starts_with("ssl.");
        if let Some(key) = settings.keys().find(|key| !is_known(key)) {
            return Err(format!(
                "schema.registry.{key} is unknown. The keys are {} and ssl.*",
                known.join(", ")
            ));
        }
        let Some(urls) = settings.get("url") else { return Ok(None) };
        let server = |url: &str| {
            let url: Url = url.parse().map_err(|why| format!("schema.registry.url: {why}"))?;
            let tls = url.is_https().then(|| tls_of(settings)).transpose()?;
            Ok(Server::new(url, tls, None, TIMEOUT, 1))
        };
        let servers = urls.split(',').map(server).collect::<Result<_, String>>()?;
        let wait = settings.get(UNKNOWN_WAIT_KEY).map(|ms| ms.parse().map(Duration::from_millis));
        let unknown_wait = wait
            .unwrap_or(Ok(UNKNOWN_WAIT))
            .map_err(|_| format!("schema.registry.{UNKNOWN_WAIT_KEY} is not a number"))?;
        Ok(Some(Self { servers, login: Login::new(settings)?, unknown_wait }))
    }

    /// A schema of a record of `topic`, with all that it refers to. `None` if no server has it.
    pub async fn fetch(&self, id: SchemaId, topic: &str) -> Result<Option<SchemaText>, Unanswered> {
        // The subject selects the context of the id. With another strategy for subject names, there is no such subject.
        let by_number = async |id: u32, part: &str| {
            let path = format!("/schemas/ids/{id}");
            let found = self.get(&path, Some(&format!("{topic}-{part}"))).await?;
            if found.is_some() { Ok(found) } else { self.get(&path, None).await }
        };
        let found = match id {
            SchemaId::Number(id) => by_number(id, "value").await,
            SchemaId::OfKey(id) => by_number(id, "key").await,
            SchemaId::Guid(guid) => {
                self.get(&format!("{GUIDS}{}", hyphenated(Uuid(guid))), None).await
            }
        };
        let Some(schema) = found? else { return Ok(None) };
        self.with_references(&schema).await.map(Some)
    }

    /// The schema at the path of a version, with all that it refers to.
    pub async fn fetch_version(&self, path: &str) -> Result<SchemaText, Unanswered> {
        let schema = self.get(path, None).await?.ok_or(format!("{path} is missing"))?;
        self.with_references(&schema).await
    }

    /// The status and the JSON of any request. The next server is asked if one does not answer, or is busy.
    pub async fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(u16, Value), String> {
        let headers = self.login.headers().await?;
        let headers = headers.iter().map(|(name, value)| (*name, value.as_str()));
        let headers: Vec<_> = headers.chain([CONTENT_TYPE]).collect();
        let mut last = Err(String::new());
        for server in &self.servers {
            match call(server, method, path, &headers, body).await {
                Ok((status, json)) if !BUSY.contains(&status) => return Ok((status, json)),
                Ok(busy) => last = Ok(busy),
                Err(error) => {
                    last = last.map_err(|_| format!("{}: {error}", server.url().authority()));
                }
            }
        }
        last
    }

    async fn with_references(&self, schema: &Value) -> Result<SchemaText, Unanswered> {
        let schema_type = schema["schemaType"].as_str().unwrap_or("AVRO").to_owned();
        let mut text = SchemaText { schema_type, texts: Vec::new(), names: Vec::new() };
        self.collect(schema, 0, &mut BTreeSet::new(), &mut text).await?;
        Ok(text)
    }

    /// The latest schema of the topic's values, if a server tells it.
    pub async fn latest(&self, topic: &str) -> Option<SchemaId> {
        let path = format!("/subjects/{}-value/versions/latest", escaped(topic));
        Some(SchemaId::Number(self.get(&path, None).await.ok()??["id"].as_u64()?.try_into().ok()?))
    }

    /// Appends the texts of a schema's references, and then its own.
    async fn collect(
        &self,
        schema: &Value,
        depth: usize,
        seen: &mut BTreeSet<(String, String)>,
        text: &mut SchemaText,
    ) -> Result<(), Unanswered> {
        if depth > CHAIN_MAX {
            return Err(format!("a schema has a chain of more than {CHAIN_MAX} references").into());
        }
        let own = schema["subject"].as_str().unwrap_or_default();
        for reference in schema["references"].as_array().into_iter().flatten() {
            let [subject, name] =
                ["subject", "name"].map(|key| reference[key].as_str().unwrap_or_default());
            let subject = escaped(&in_context_of(own, subject));
            let version = reference["version"].as_i64().unwrap_or(-1);
            let path = format!("/subjects/{subject}/versions/{version}");
            if seen.insert((path.clone(), name.to_owned())) {
                if seen.len() > REFERENCES_MAX {
                    return Err(
                        format!("a schema has more than {REFERENCES_MAX} references").into()
                    );
                }
                let referred = self.get(&path, None).await?.ok_or(format!("{path} is missing"))?;
                Box::pin(self.collect(&referred, depth + 1, seen, text)).await?;
                text.names.push(name.to_owned());
            }
        }
        let own =
            schema["schema"].as_str().ok_or_else(|| "its response has no schema".to_owned())?;
        text.texts.push(own.to_owned());
        Ok(())
    }

    /// Asks one server after the other. A follower may lag, so `None` needs the answers of all. An error has no id, since
    /// an id is content of a record.
    async fn get(&self, path: &str, subject: Option<&str>) -> Result<Option<Value>, Unanswered> {
        let headers = self.login.headers().await?;
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let query = subject.map_or_default(|it| format!("&subject={}", escaped(it)));
        let mut failure = None::<Unanswered>;
        let mut lacks_subject = false;
        for server in &self.servers {
            let answer = ask(server, path, &format!("deleted=true{query}"), &headers).await;
            let (why, may_pass) = match answer {
                Ok((200, json)) => return Ok(Some(json)),
                Ok((403 | 404, _)) if subject.is_some() => {
                    lacks_subject = true;
                    continue;
                }
                // A registry without GUIDs does not know their path.
                Ok((404, json))
                    if json["error_code"] == SCHEMA_NOT_FOUND || path.starts_with(GUIDS) =>
                {
                    continue;
                }
                Ok((status, _)) => {
                    if status == 401 {
                        self.login.refused();
                    }
                    (format!("HTTP status {status}"), BUSY.contains(&status) || status == 500)
                }
                Err(error) => (error.to_string(), true),
            };
            let server = server.url().authority();
            failure = Some(Unanswered {
                why: format!("{server}: {why}. Check the keys schema.registry.*"),
                may_pass: may_pass || failure.is_some_and(|it| it.may_pass),
            });
        }
        failure.filter(|_| !lacks_subject).map_or(Ok(None), Err)
    }
}

/// The prefix `:.NAME:` of a subject, which is empty in the default context, and the rest.
pub fn split_context(subject: &str) -> (&str, &str) {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    subject.split_at(end.map_or(0, |at| at + ":.:".len()))
}

/// The subject of a reference. Without a context, it is in the context of the subject `own`.
pub fn in_context_of(own: &str, subject: &str) -> String {
    let context = if subject.starts_with(":.") { "" } else { split_context(own).0 };
    format!("{context}{subject}")
}

/// The status and the JSON for a schema. Only a Protobuf schema is asked for as a descriptor too, because Apicurio refuses that
/// format for the other types. Karapace fails with 500 if the schema has references, and then its text is used.
async fn ask(
    server: &Server,
    path: &str,
    query: &str,
    headers: &[(&str, &str)],
) -> Result<(u16, Value), HttpError> {
    let plain = call(server, "GET", &format!("{path}?{query}"), headers, None).await?;
    if plain.0 != 200 || plain.1["schemaType"] != "PROTOBUF" {
        return Ok(plain);
    }
    let serialized =
        call(server, "GET", &format!("{path}?format=serialized&{query}"), headers, None).await?;
    Ok(if serialized.0 == 200 || BUSY.contains(&serialized.0) { serialized } else { plain })
}

/// The TLS settings of the keys `ssl.*`. Without a truststore, the host's CAs are trusted.
fn tls_of(keys: &BTreeMap<String, String>) -> Result<ClientTls, String> {
    let read = |path: &str| fs::read(path);
    let value = |key: &str| keys.get(key).cloned();
    let settings = Settings { value: &value, read: &read, revocation_lists: &[], clock };
    let tls = ClientTls::new(&settings, &cas_of_host(read).unwrap_or_default());
    tls.map_err(|why| format!("schema registry: {why}"))
}

/// A request for `path` below the server's URL.
async fn call(
    server: &Server,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<&Value>,
) -> Result<(u16, Value), HttpError> {
    let target = format!("{}{path}", server.url().target().trim_end_matches('/'));
    let body = body.map(|json| json.to_string().into());
    let (head, call) = server.send(&Request { method, target: &target, headers }, body).await?;
    let body = call.body(RESPONSE_BYTES_MAX).await?;
    Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
}
