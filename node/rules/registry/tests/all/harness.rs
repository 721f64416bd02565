//! A registry on a log in memory. It acts as the broker does.

use std::collections::BTreeMap;

use flowstone_registry::{
    Access, BATCH_BYTES_MAX, Call, Compiled, Decision, Question, Situation, Table, TopicOrigin,
    Writer, decide, decide_quickly,
};
use serde_json::{Value, json};

/// The offset, the key and the value.
pub type Record = (i64, Vec<u8>, Option<Vec<u8>>);

pub struct Registry {
    pub log: Vec<Record>,
    pub table: Table,
    pub compiled: Compiled,
    pub writer: Writer,
    pub origin: TopicOrigin,
    pub memory_bytes_max: usize,
    /// Such as `Write orders`. `None` allows everything.
    pub permissions: Option<Vec<&'static str>>,
    pub accepts_unknown_properties: bool,
    /// Of the last call.
    pub was_quick: bool,
    pub denied: Option<Question>,
    pub survives_without_leader: bool,
    pub batches: usize,
    end: i64,
}

impl Registry {
    pub fn new() -> Self {
        Self {
            log: Vec::new(),
            table: Table::default(),
            compiled: Compiled::new(64 << 20),
            writer: Writer::Owner,
            origin: TopicOrigin { identity: 1, is_copy: false, highest_id: 0 },
            memory_bytes_max: 256 << 20,
            permissions: None,
            accepts_unknown_properties: false,
            was_quick: false,
            denied: None,
            survives_without_leader: false,
            batches: 0,
            end: 0,
        }
    }

    pub fn append(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.table.apply(self.end, Some(&key), value.as_deref());
        self.log.push((self.end, key, value));
        self.end += 1;
    }

    /// A SCHEMA record of another registry. `more` has further members of the value.
    pub fn store(&mut self, subject: &str, version: u32, id: u32, text: &str, more: Value) {
        let mut value = json!({"subject": subject, "version": version, "id": id, "schema": text});
        if let (Value::Object(value), Value::Object(more)) = (&mut value, more) {
            value.extend(more);
        }
        self.append(schema_key(subject, version).into(), Some(value.to_string().into()));
    }

    /// Compacts the log below an offset, and replays it. Tombstones below the second offset expire.
    pub fn compacted(&self, below: i64, tombstones_below: i64) -> Self {
        let cleaned = self.log.iter().filter(|it| it.0 < below);
        let last: BTreeMap<_, _> = cleaned.map(|(offset, key, _)| (key, *offset)).collect();
        let mut copy = Self { origin: self.origin, end: self.end, ..Self::new() };
        for (offset, key, value) in &self.log {
            let has_expired = value.is_none() && *offset < tombstones_below;
            if *offset >= below || (last[key] == *offset && !has_expired) {
                copy.table.apply(*offset, Some(key), value.as_deref());
                copy.log.push((*offset, key.clone(), value.clone()));
            }
        }
        copy
    }

    pub fn fully_compacted(&self) -> Self {
        self.compacted(i64::MAX, i64::MAX)
    }

    pub fn end(&self) -> i64 {
        self.end
    }

    fn decide(&mut self, call: &Call) -> Decision {
        let answers = Access::Answers(BTreeMap::new());
        let mut access = if self.permissions.is_some() { answers } else { Access::Everything };
        self.was_quick = true;
        for _ in 0..10 {
            let situation = Situation {
                table: &self.table,
                compiled: &self.compiled,
                access: &access,
                writer: self.writer.clone(),
                origin: self.origin,
                memory_bytes_max: self.memory_bytes_max,
                now_ms: 1234,
                cluster_id: "c1",
                server_version: "1.2.3",
            };
            let quick = decide_quickly(call, &situation);
            self.was_quick &= quick.is_some();
            match (quick.unwrap_or_else(|| decide(call, &situation)), &mut access) {
                (Ok(decision), _) => return decision,
                (Err(questions), Access::Answers(answers)) => {
                    for it in questions {
                        let wanted = format!("{:?} {}", it.operation, it.name);
                        let may = self.permissions.iter().flatten().any(|it| *it == wanted);
                        assert_eq!(answers.insert(it, may), None, "asked twice");
                    }
                }
                (Err(questions), Access::Everything) => panic!("{questions:?}"),
            }
        }
        panic!("too many rounds of questions");
    }

    /// The status and the body. A body that is no JSON is returned as a string.
    pub fn send(&mut self, method: &str, target: &str, body: &[u8]) -> (u16, Value) {
        self.batches = 0;
        let response = match Call::parse(method, target, body, self.accepts_unknown_properties) {
            Err(error) => error.response(),
            Ok(call) => {
                let mut first = None;
                loop {
                    let decision = self.decide(&call);
                    self.survives_without_leader = decision.is_lasting;
                    assert_eq!(decision.change.is_some(), !decision.records.is_empty());
                    let sizes = decision.records.iter();
                    let sizes =
                        sizes.map(|(key, it)| 14 + key.len() + it.as_ref().map_or(0, Vec::len));
                    assert!(sizes.sum::<usize>() <= BATCH_BYTES_MAX);
                    self.batches += usize::from(!decision.records.is_empty());
                    assert!(
                        self.batches == 0 || (call.may_write() && decision.response.status < 300)
                    );
                    for (key, value) in decision.records {
                        self.append(key, value);
                    }
                    self.denied = decision.denied;
                    let first = first.get_or_insert(decision.response);
                    if !decision.is_partial {
                        break first.clone();
                    }
                }
            }
        };
        let text = String::from_utf8(response.body).unwrap();
        (response.status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// `request` is the method and the target. Returns the body, or the code of an error.
    pub fn with(&mut self, request: &str, body: &Value) -> Value {
        let (method, target) = request.split_once(' ').unwrap();
        let (status, mut body) = self.send(method, target, body.to_string().as_bytes());
        if status < 300 {
            return body;
        }
        assert!(body["error_code"].to_string().starts_with(&status.to_string()), "{body}");
        json!(format!("error {}", body["error_code"].take()))
    }

    pub fn ask(&mut self, request: &str) -> Value {
        self.with(request, &Value::Null)
    }

    pub fn message(&mut self, request: &str, body: &Value) -> String {
        let (method, target) = request.split_once(' ').unwrap();
        let (_, body) = self.send(method, target, body.to_string().as_bytes());
        body["message"].as_str().unwrap().to_owned()
    }

    /// Returns the id, or the error.
    pub fn register(&mut self, subject: &str, body: &Value) -> Value {
        let response = self.with(&format!("POST /subjects/{subject}/versions"), body);
        response.get("id").cloned().unwrap_or(response)
    }

    pub fn set(&mut self, path: &str, name: &str, value: &str) {
        assert_eq!(self.with(&format!("PUT {path}"), &json!({name: value}))[name], value);
    }

    /// Each line is a request, ` => `, and the expected JSON or error.
    #[track_caller]
    pub fn check(&mut self, lines: &str) {
        for line in lines.lines().map(str::trim).filter(|it| !it.is_empty()) {
            let (request, expected) = line.split_once(" => ").unwrap();
            let expected = serde_json::from_str(expected).unwrap_or_else(|_| json!(expected));
            assert_eq!(self.ask(request), expected, "{request}");
        }
    }
}

pub fn schema_key(subject: &str, version: u32) -> String {
    format!(r#"{{"keytype":"SCHEMA","subject":{},"version":{version},"magic":1}}"#, json!(subject))
}

/// An Avro record in its stored form. A field that ends with `?` has a default.
pub fn text(fields: &str) -> String {
    let field = |name: &str| match name.strip_suffix('?') {
        Some(name) => format!(r#"{{"name":"{name}","type":"int","default":0}}"#),
        None => format!(r#"{{"name":"{name}","type":"int"}}"#),
    };
    let fields: Vec<_> = fields.split_whitespace().map(field).collect();
    format!(r#"{{"type":"record","name":"R","fields":[{}]}}"#, fields.join(","))
}

pub fn avro(fields: &str) -> Value {
    json!({"schema": text(fields)})
}

pub fn plus(mut body: Value, more: Value) -> Value {
    if let (Value::Object(body), Value::Object(more)) = (&mut body, more) {
        body.extend(more);
    }
    body
}

/// An Avro record with a field for each reference: a type's name, a subject and a version.
pub fn referring(name: &str, references: &[(&str, &str, i32)]) -> Value {
    let fields = references.iter().map(|(it, ..)| format!(r#"{{"name":"f{it}","type":"{it}"}}"#));
    let fields = fields.collect::<Vec<_>>().join(",");
    let references = references.iter();
    let references: Vec<_> =
        references.map(|(name, subject, version)| json!({"name": name, "subject": subject, "version": version})).collect();
    json!({"schema": format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#), "references": references})
}
