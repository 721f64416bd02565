//! One `.proto` file as it is written. Its names are not resolved, so it may have options and types that no file declares.
//!
//! Invariant: [`Declarations::messages`] has protoc's order, with the entries of maps and the bodies of groups.

use std::collections::BTreeMap;

use super::wire;

/// The highest number of a field.
pub(super) const NUMBER_MAX: i32 = (1 << 29) - 1;
/// The longest full name of a type. Each type has a copy of its scope, and a lookup tries each outer scope.
pub(super) const NAME_BYTES_MAX: usize = 512;

/// The numbers that a descriptor has for the types that are not scalars.
pub(super) const GROUP: u8 = 10;
pub(super) const MESSAGE: u8 = 11;
pub(super) const ENUM: u8 = 14;

#[derive(Default)]
pub(super) struct File {
    /// `proto2`, `proto3` or `editions`. It is empty if the file does not say.
    pub syntax: String,
    pub package: String,
    pub imports: Vec<(Import, String)>,
    pub options: Options,
    pub inner: Declarations,
    pub services: Vec<Service>,
}

impl File {
    pub(super) fn scope(&self) -> String {
        if self.package.is_empty() { String::new() } else { format!(".{}", self.package) }
    }

    pub(super) fn is_proto2(&self) -> bool {
        matches!(&*self.syntax, "" | "proto2")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Import {
    Plain,
    Public,
    Weak,
}

/// What both a file and a message can declare.
#[derive(Default)]
pub(super) struct Declarations {
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
    pub extends: Vec<Extend>,
}

#[derive(Default)]
pub(super) struct Message {
    pub name: String,
    pub role: Role,
    pub options: Options,
    pub fields: Vec<Field>,
    pub oneofs: Vec<(String, Options)>,
    /// One list for each statement.
    pub reserved: Vec<Vec<Reserved>>,
    pub extensions: Vec<(Vec<Reserved>, Options)>,
    pub inner: Declarations,
}

/// Only a declared message is printed by itself. The others are printed with their field.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Role {
    #[default]
    Declared,
    /// The entry that `map<K, V>` implies.
    ImpliedEntry,
    /// An entry that the file declares with the option `map_entry`, as each descriptor of protoc does.
    DeclaredEntry,
    Group,
}

/// The label of a field.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Label {
    /// A member of a `oneof`, or a plain field of proto3.
    #[default]
    Absent = 0,
    /// `optional`.
    Optional = 1,
    /// `required`.
    Required = 2,
    /// `repeated`, or a map.
    Repeated = 3,
}

impl Label {
    pub(super) const NAMES: [(Self, &str); 3] =
        [(Self::Optional, "optional"), (Self::Required, "required"), (Self::Repeated, "repeated")];
}

#[derive(Default)]
pub(super) struct Field {
    pub label: Label,
    pub type_name: String,
    /// The number of the type in a descriptor. A text tells only [`GROUP`].
    pub type_number: u8,
    pub name: String,
    pub number: i32,
    /// They include `default` and `json_name`.
    pub options: Options,
    /// An index of [`Message::oneofs`].
    pub oneof: Option<usize>,
    /// The entry of a map or the body of a group, as an index of [`Declarations::messages`].
    pub body: Option<usize>,
}

pub(super) struct Extend {
    pub extendee: String,
    pub fields: Vec<Field>,
}

#[derive(Default)]
pub(super) struct Enum {
    pub name: String,
    pub options: Options,
    pub reserved: Vec<Vec<Reserved>>,
    pub values: Vec<(i32, String, Options)>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reserved {
    /// The first and the last number.
    Range(i32, i32),
    Name(Vec<u8>),
}

#[derive(Default)]
pub(super) struct Service {
    pub name: String,
    pub options: Options,
    pub methods: Vec<Method>,
}

pub(super) struct Method {
    pub name: String,
    /// The request and the response: whether it is a stream, and its type.
    pub types: [(bool, String); 2],
    pub options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Options {
    pub settings: Vec<Setting>,
    /// The options of a descriptor. They become settings once the types are linked.
    pub encoded: Vec<u8>,
}

impl Options {
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.settings.iter().rfind(|it| it.path == [name]).map(|it| &it.value)
    }

    pub(super) fn push(&mut self, name: &str, value: Value) {
        self.settings.push(Setting { path: vec![name.to_owned()], value });
    }

    /// A boolean option of `descriptor.proto`, which has this name and this number there.
    pub(super) fn flag(&self, name: &str, number: u64) -> Option<bool> {
        let encoded = wire::items(&self.encoded).flatten().find(|it| it.number == number);
        let written = self.get(name).map(|it| matches!(it, Value::Word(word) if word == "true"));
        written.or(encoded.map(|it| it.integer() != 0))
    }
}

#[derive(Clone)]
pub(super) struct Setting {
    /// The name of an extension keeps its parentheses.
    pub path: Vec<String>,
    pub value: Value,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// A number, a boolean or the name of an enum's value.
    Word(String),
    Text(Vec<u8>),
    List(Vec<Value>),
    /// The name of an extension keeps its brackets.
    Map(Vec<(String, Value)>),
}

impl Value {
    /// The elements of a list, or else the value itself.
    pub(super) fn elements(&self) -> &[Self] {
        if let Self::List(list) = self { list } else { std::slice::from_ref(self) }
    }

    /// Makes one list of both.
    pub(super) fn append(&mut self, other: Self) {
        let into_list = |value| if let Self::List(list) = value { list } else { vec![value] };
        let mut list = into_list(std::mem::replace(self, Self::List(Vec::new())));
        list.extend(into_list(other));
        *self = Self::List(list);
    }
}

impl Message {
    pub(super) fn is_entry(&self) -> bool {
        self.role == Role::ImpliedEntry || self.options.flag("map_entry", 7) == Some(true)
    }
}

impl Declarations {
    /// Makes `field` a map, and adds its entry.
    pub(super) fn add_entry(&mut self, field: &mut Field, key: &str, value: &str) {
        let member = |name: &str, number, type_name: &str| Field {
            name: name.to_owned(),
            number,
            type_name: type_name.to_owned(),
            ..Field::default()
        };
        field.label = Label::Repeated;
        field.type_name = entry_name(&field.name);
        field.body = Some(self.messages.len());
        self.messages.push(Message {
            name: field.type_name.clone(),
            role: Role::ImpliedEntry,
            fields: vec![member("key", 1, key), member("value", 2, value)],
            ..Message::default()
        });
    }

    /// Joins each declared entry or group with its field, which is one of `fields` or of the extensions.
    pub(super) fn join(&mut self, fields: &mut [Field]) {
        let names = self.messages.iter().enumerate().map(|(at, it)| (it.name.clone(), at));
        let names: BTreeMap<_, _> = names.collect();
        let own = fields.iter_mut().map(|it| (it.oneof.is_none(), it));
        let extensions = self.extends.iter_mut().flat_map(|it| &mut it.fields);
        for (may_be_map, field) in own.chain(extensions.map(|it| (false, it))) {
            let name = field.type_name.rsplit('.').next().unwrap_or_default();
            let Some(&at) = names.get(name).filter(|_| field.body.is_none()) else { continue };
            let body = &mut self.messages[at];
            let members = body.fields.iter().map(|it| (it.number, &*it.name, it.body));
            let is_map = may_be_map
                && field.label == Label::Repeated
                && name.eq_ignore_ascii_case(&entry_name(&field.name))
                && members.eq([(1, "key", None), (2, "value", None)])
                && body.is_entry();
            body.role = match body.role {
                Role::Declared if field.type_number == GROUP => Role::Group,
                Role::Declared if is_map => Role::DeclaredEntry,
                _ => continue,
            };
            field.body = Some(at);
        }
    }
}

/// The name that protoc gives to a field in JSON.
pub fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut text = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        text.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        text.extend(letters);
    }
    text
}

/// The name that protoc gives to the entry of a map.
fn entry_name(field: &str) -> String {
    camel_case(&format!("_{field}_entry"))
}
