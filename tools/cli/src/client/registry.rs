//! Reads schemas from a schema registry with Confluent's REST API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use flowstone_protect::{SchemaId, SchemaText};
use flowstone_tls::ClientTls;
use serde_json::Value;

use super::describe;
use super::http::{Call, Endpoint, escaped};
use crate::record_json::BASE64;

const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The most schemas that one schema may refer to, directly or through others.
const REFERENCES_MAX: usize = 256;
/// The registry's `error_code` for an unknown id. Another 404 may come from a wrong URL.
const SCHEMA_NOT_FOUND: u64 = 40403;

const USER_INFO: &str = "basic.auth.user.info";
const BEARER_TOKEN: &str = "bearer.auth.token";

/// A schema registry.
pub struct Registry {
    servers: Vec<(Endpoint, Option<ClientTls>)>,
    authorization: Option<String>,
}

impl Registry {
    /// The registry of the keys below `schema.registry.`. `None` if they have no `url`.
    pub fn new(settings: &BTreeMap<String, String>) -> Result<Option<Self>, String> {
        let is_known =
            |key: &str| ["url", USER_INFO, BEARER_TOKEN].contains(&key) || key.starts_with("ssl.");
        if let Some(key) = settings.keys().find(|key| !is_known(key)) {
            return Err(format!(
                "schema.registry.{key} is unknown. The keys are url, {USER_INFO}, {BEARER_TOKEN} and ssl.*"
            ));
        }
        let Some(urls) = settings.get("url") else { return Ok(None) };
        let server = |url: &str| {
            let endpoint = Endpoint::parse(url.trim().trim_end_matches('/'));
            let endpoint = endpoint.map_err(|why| format!("schema.registry.url: {why}"))?;
            let tls = endpoint.tls(&|key| settings.get(key).cloned());
            Ok((endpoint, tls.map_err(|why| format!("schema registry: {why}"))?))
        };
        let servers = urls.split(',').map(server).collect::<Result<_, String>>()?;
        let basic = settings.get(USER_INFO).map(|it| format!("Basic {}", BASE64.encode(it)));
        let bearer = settings.get(BEARER_TOKEN).map(|token| format!("Bearer {token}"));
        Ok(Some(Self { servers, authorization: basic.or(bearer) }))
    }

    /// A schema with all that it refers to. `None` if the registry does not have it.
    pub fn fetch(&self, id: SchemaId) -> Result<Option<SchemaText>, String> {
        let path = match id {
            SchemaId::Number(id) => format!("/schemas/ids/{id}"),
            SchemaId::Guid(guid) => {
                let hex = format!("{guid:032x}");
                let groups = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]];
                format!("/schemas/guids/{}", groups.join("-"))
            }
        };
        let Some(schema) = self.get(&path)? else { return Ok(None) };
        let schema_type = schema["schemaType"].as_str().unwrap_or("AVRO").to_owned();
        let mut texts = Vec::new();
        self.collect(&schema, &mut BTreeSet::new(), &mut texts)?;
        Ok(Some(SchemaText { schema_type, texts }))
    }

    /// Appends the texts of a schema's references, and then its own.
    fn collect(
        &self,
        schema: &Value,
        seen: &mut BTreeSet<String>,
        texts: &mut Vec<String>,
    ) -> Result<(), String> {
        for reference in schema["references"].as_array().into_iter().flatten() {
            let subject = escaped(reference["subject"].as_str().unwrap_or_default());
            let version = reference["version"].as_i64().unwrap_or(-1);
            let path = format!("/subjects/{subject}/versions/{version}");
            if seen.len() == REFERENCES_MAX {
                return Err(format!("a schema has more than {REFERENCES_MAX} references"));
            }
            if seen.insert(path.clone()) {
                let referred = self.get(&path)?.ok_or(format!("{path} is missing"))?;
                self.collect(&referred, seen, texts)?;
            }
        }
        texts.push(schema["schema"].as_str().ok_or("its response has no schema")?.to_owned());
        Ok(())
    }

    /// Asks one server after the other. An error has no id, since an id is content of a record.
    fn get(&self, path: &str) -> Result<Option<Value>, String> {
        let authorization = self.authorization.as_deref().map(|value| ("Authorization", value));
        let mut failure = String::new();
        for (endpoint, tls) in &self.servers {
            let ask = |format: &str| {
                let call = Call {
                    method: "GET",
                    target: &format!("{}{path}?{format}deleted=true", endpoint.path),
                    headers: authorization.as_slice(),
                    body: &[],
                    response_bytes_max: RESPONSE_BYTES_MAX,
                    timeout: TIMEOUT,
                };
                endpoint.call(tls.as_ref(), &call)
            };
            // Karapace fails to serialize a Protobuf schema that has references, and gives its text.
            let answer = match ask("format=serialized&") {
                Ok(response) if response.status == 500 => ask(""),
                answer => answer,
            };
            let why = match answer {
                Ok(response) => {
                    let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                    match response.status {
                        200 => return Ok(Some(json)),
                        404 if json["error_code"] == SCHEMA_NOT_FOUND => return Ok(None),
                        status => format!("HTTP status {status}"),
                    }
                }
                Err(error) => describe(&error),
            };
            failure = format!("{}: {why}. Check the keys schema.registry.*", endpoint.authority);
        }
        Err(failure)
    }
}
