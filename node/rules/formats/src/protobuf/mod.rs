//! Protobuf schemas.
//!
//! `parse` and `read_descriptor` read the two forms of a file into one `tree`, and `print` and `write_descriptor` write them.
//! `link` resolves the names of a file and its references to [`Types`], with which values are validated and encoded.
//!
//! protoc's rules are not checked here, because Confluent's registry and Karapace store files that protoc refuses.

mod compatibility;
mod encode;
mod link;
mod normalize;
mod options;
mod other_registries;
mod parse;
mod print;
mod read_descriptor;
mod tokens;
mod tree;
mod types;
mod validate;
pub mod wire;
mod write_descriptor;

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

pub use other_registries::Rendering;
use print::Layout;
use tree::{File, Import};
pub use tree::{Label, camel_case};
pub use types::{Coding, Declared, Enum, Field, Id, KEY, Mapping, Message, Types, VALUE};

use crate::json_tree::Json;
use crate::varint::put_signed;
use crate::{
    Form, Incompatibility, InvalidSchema, InvalidValue, NotEncoded, Payload, Reference, TooComplex,
};

/// Every serializer has the files in these folders.
const BUILT_IN_FOLDERS: [&str; 3] = ["google/protobuf/", "google/type/", "confluent/"];

/// A compiled schema. Everything in it follows from `stored`, so a descriptor and its printed text behave alike.
#[derive(Debug)]
pub struct Schema {
    stored: String,
    package: String,
    types: Box<Types>,
    /// The messages at the top of the file.
    own: Vec<Id>,
    /// The imports that are neither built in nor references.
    missing: BTreeSet<String>,
    fault: Option<String>,
}

/// What a user of the types cannot read values of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unsupported {
    Editions,
    Groups,
}

impl Types {
    /// The types for a reader of values that has no need of the features of editions, and cannot read groups. The last text
    /// is the schema, and the others are its references.
    pub fn read(texts: &[String]) -> Result<Self, String> {
        let files = texts.iter().map(|it| read(it, Unsupported::Groups).map(|(file, _)| file));
        Ok(link::link(&files.collect::<Result<Vec<_>, _>>()?)?.types)
    }

    /// The message of a value. If its indexes may mean two messages, the bytes decide.
    pub fn message_of(&self, indexes: &[usize], bytes: &[u8]) -> Option<Id> {
        let mut ids = self.indexed(indexes);
        let fits = |id| validate::validate(self, self.message(id), bytes).is_ok();
        let first = ids.next()?;
        Some(ids.find(|other| !fits(first) && fits(*other)).unwrap_or(first))
    }
}

/// Reads either form of a file. Also returns whether it is a descriptor. No text with a declaration is base64.
fn read(text: &str, unsupported: Unsupported) -> Result<(File, bool), String> {
    let descriptor = STANDARD_NO_PAD.decode(text.trim().trim_end_matches('=')).ok();
    let file = match &descriptor {
        Some(bytes) => read_descriptor::read(bytes)
            .ok_or("the text is neither a .proto file nor a valid Protobuf descriptor in base64")?,
        None => parse::parse(text, unsupported)?,
    };
    if unsupported == Unsupported::Editions && file.syntax == "editions" {
        return Err(
            "Protobuf editions are not supported. Use the syntax proto2 or proto3".to_owned()
        );
    }
    Ok((file, descriptor.is_some()))
}

impl Schema {
    pub(crate) fn compile(text: &str, references: &[Reference<'_>]) -> Result<Self, InvalidSchema> {
        Self::of(text, references).map_err(InvalidSchema)
    }

    fn of(text: &str, references: &[Reference<'_>]) -> Result<Self, String> {
        let mut files = Vec::new();
        for Reference { name, text } in references {
            let file = read(text, Unsupported::Editions);
            files.push(file.map_err(|why| format!("the reference {name}: {why}"))?.0);
        }
        let (file, is_descriptor) = read(text, Unsupported::Editions)?;
        let last = files.len();
        files.push(file);
        if is_descriptor {
            let types = link::link(&files)?.types;
            options::for_each(&mut files[last], &types, options::decode);
        }
        let stored = print::print(&files[last], Layout::Stored);
        files[last] = parse::parse(&stored, Unsupported::Editions)?;
        let link::Linked { mut types, tops, fault } = link::link(&files)?;
        let File { package, imports, inner, .. } = files.swap_remove(last);
        let own = types.top.all.clone();
        // Confluent's clients take a file that only passes on another file for that file.
        if let [(Import::Public, name)] = &imports[..]
            && own.is_empty()
            && inner.enums.is_empty()
            && let Some(at) = references.iter().rposition(|it| it.name == name)
        {
            types.top = tops[at].clone();
        }
        let given: BTreeSet<_> = references.iter().map(|it| it.name).collect();
        let missing = imports.into_iter().map(|it| it.1).filter(|name| {
            !given.contains(&**name) && !BUILT_IN_FOLDERS.iter().any(|it| name.starts_with(it))
        });
        Ok(Self { stored, package, types: Box::new(types), own, missing: missing.collect(), fault })
    }

    /// The tree is many times larger than its text, and only printing needs it.
    fn file(&self) -> File {
        parse::parse(&self.stored, Unsupported::Editions).expect("`compile` has parsed this text")
    }

    pub(crate) fn check_new(&self) -> Result<(), InvalidSchema> {
        self.fault.clone().map_or(Ok(()), |why| Err(InvalidSchema(why)))
    }

    pub(crate) fn text(&self, form: Form) -> String {
        match form {
            Form::Stored | Form::Indented => self.stored.clone(),
            Form::Normalized => self.normalized(Layout::Normalized),
        }
    }

    pub(crate) fn lookup_text(&self) -> String {
        self.normalized(Layout::Lookup)
    }

    fn normalized(&self, layout: Layout) -> String {
        let mut file = self.file();
        normalize::normalize(&mut file, &self.types);
        print::print(&file, layout)
    }

    /// Like Confluent's, it lacks the imports and the options that no reference declares. No client could load it otherwise.
    pub(crate) fn serialized(&self, has_unmarked_maps: bool) -> String {
        let mut file = self.file();
        file.imports.retain(|it| !self.missing.contains(&it.1));
        STANDARD.encode(write_descriptor::write(file, &self.types, has_unmarked_maps))
    }

    pub(crate) fn rendered(&self, rendering: Rendering) -> String {
        let mut file = self.file();
        other_registries::reduce(&mut file, &self.types, rendering);
        print::print(&file, Layout::Stored)
    }

    pub(crate) fn incompatibilities(
        &self,
        writer: &Self,
    ) -> Result<Vec<Incompatibility>, TooComplex> {
        compatibility::compare(self, writer)
    }

    pub(crate) fn validate(&self, payload: Payload<'_>) -> Result<(), InvalidValue> {
        let mut messages = self.types.indexed(payload.indexes).map(|id| self.types.message(id));
        let check = |message| validate::validate(&self.types, message, payload.bytes);
        let Some(first) = messages.next() else {
            let cause = "the message indexes name no message of the schema".to_owned();
            return Err(InvalidValue { field: String::new(), cause });
        };
        check(first).or_else(|error| messages.find_map(|it| check(it).ok()).ok_or(error))
    }

    pub(crate) fn record_name(&self, payload: Payload<'_>) -> Option<&str> {
        let id = self.types.message_of(payload.indexes, payload.bytes)?;
        Some(&self.types.message(id).full_name[1..])
    }

    pub(crate) fn encode(&self, json: &str, name: Option<&str>) -> Result<Vec<u8>, NotEncoded> {
        let (message, indexes) = self.message_named(name).map_err(NotEncoded)?;
        let json =
            Json::parse(json).map_err(|why| NotEncoded(format!("the JSON is invalid: {why}")))?;
        let bytes = encode::encode(&self.types, message, &json).map_err(NotEncoded)?;
        validate::validate(&self.types, message, &bytes)
            .map_err(|why| NotEncoded(why.to_string()))?;
        let mut out = Vec::new();
        // An empty list stands for the first message.
        let indexes = if indexes == [0] { &[] } else { &indexes[..] };
        for number in [indexes.len()].iter().chain(indexes) {
            put_signed(&mut out, *number as i64);
        }
        out.extend(bytes);
        Ok(out)
    }

    /// The first message, or the one with this name, which may lack the package. Its indexes are those of the descriptor.
    fn message_named(&self, name: Option<&str>) -> Result<(&Message, Vec<usize>), String> {
        let types = &self.types;
        let first = *types.top().first().ok_or("the schema declares no message")?;
        let Some(name) = name else { return Ok((types.message(first), vec![0])) };
        let unknown = || format!("the schema does not declare the message {name}");
        let Message { full_name, package_bytes, .. } = types.message(first);
        let Declared::Message(id) = types.resolve(&full_name[..*package_bytes], name) else {
            return Err(unknown());
        };
        let wanted = types.message(id);
        let mut indexes = Vec::new();
        let mut siblings = types.top();
        loop {
            let leads_to_it = |outer: &Id| {
                let rest = wanted.full_name.strip_prefix(&types.message(*outer).full_name);
                rest.is_some_and(|it| it.is_empty() || it.starts_with('.'))
            };
            let at = siblings.iter().position(leads_to_it).ok_or_else(unknown)?;
            indexes.push(at);
            if siblings[at] == id && !wanted.is_entry {
                return Ok((wanted, indexes));
            }
            siblings = &types.message(siblings[at]).nested.all;
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let texts = self.missing.iter().chain(&self.fault).chain([&self.stored, &self.package]);
        size_of::<Self>()
            + texts.map(|it| 96 + it.capacity()).sum::<usize>()
            + self.types.memory_bytes()
    }
}
