//! What other registries store of a posted file. They print it again, and change parts that no value depends on.
//!
//! A client posts the same file after a takeover, and must find that text.

use std::mem::take;

use super::options::{self, Place};
use super::tokens::unescape;
use super::tree::{Declarations, File, Import, Message, Options, Role, Setting, Value};
use super::types::Types;

/// The options of a file that Karapace keeps, in the order in which it prints them.
const KARAPACE_FILE_OPTIONS: [&str; 20] = [
    "java_package",
    "java_outer_classname",
    "optimize_for",
    "java_multiple_files",
    "go_package",
    "cc_generic_services",
    "java_generic_services",
    "py_generic_services",
    "java_generate_equals_and_hash",
    "deprecated",
    "java_string_check_utf8",
    "cc_enable_arenas",
    "objc_class_prefix",
    "csharp_namespace",
    "swift_prefix",
    "php_class_prefix",
    "php_namespace",
    "php_generic_services",
    "php_metadata_namespace",
    "ruby_package",
];
/// The values of `optimize_for`, from the number 1 on.
const OPTIMIZE_MODES: [&str; 3] = ["SPEED", "CODE_SIZE", "LITE_RUNTIME"];

/// The way in which another registry prints a posted file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rendering {
    /// Karapace drops the services, the extensions and almost all options of a descriptor, also `map_entry`.
    KarapaceDescriptor,
    /// Of a text, it drops the reserved values of enums, and spells some options differently. It also respells the numbers of a JSON schema.
    KarapaceText,
    /// Confluent's registry drops the custom options of a descriptor, except its own.
    ConfluentDescriptor,
}

pub(super) fn reduce(file: &mut File, types: &Types, rendering: Rendering) {
    match rendering {
        Rendering::KarapaceDescriptor => as_in_karapace(file, types),
        Rendering::KarapaceText => {
            remove_reserved_values(&mut file.inner);
            options::for_each(file, types, respell);
        }
        Rendering::ConfluentDescriptor => options::for_each(file, types, remove_custom),
    }
}

fn remove_reserved_values(inner: &mut Declarations) {
    inner.enums.iter_mut().for_each(|it| it.reserved.clear());
    inner.messages.iter_mut().for_each(|it| remove_reserved_values(&mut it.inner));
}

/// Karapace escapes only the strings that are the whole option of a file or a message.
fn respell(place: Place<'_>, options: &mut Options) {
    options.settings.retain(|it| it.path != ["default"] || it.value != Value::Text(Vec::new()));
    for Setting { path, value } in &mut options.settings {
        let is_escaped = path.len() == 1 && matches!(place.kind, "File" | "Message");
        match value {
            Value::Word(_) => {}
            Value::Text(_) if is_escaped => {}
            _ => quote(value),
        }
    }
}

/// Within braces, Karapace prints each scalar as a string.
fn quote(value: &mut Value) {
    match value {
        Value::Word(word) => *value = Value::Text(take(word).into()),
        Value::Text(text) => *text = unescape(text),
        Value::List(list) => list.iter_mut().for_each(quote),
        Value::Map(members) => members.iter_mut().for_each(|it| quote(&mut it.1)),
    }
}

fn remove_custom(_: Place<'_>, options: &mut Options) {
    let is_custom = |name: &str| name.starts_with('(') && !name.starts_with("(confluent.");
    options.settings.retain(|it| !it.path.first().is_some_and(|name| is_custom(name)));
}

fn as_in_karapace(file: &mut File, types: &Types) {
    for (kind, _) in file.imports.iter_mut().filter(|it| it.0 == Import::Weak) {
        *kind = Import::Plain;
    }
    let options = take(&mut file.options);
    for name in KARAPACE_FILE_OPTIONS {
        if let Some(value) = options.get(name) {
            file.options.push(name, as_printed(value));
        }
    }
    file.services.clear();
    remove_reserved_values(&mut file.inner);
    let scope = file.scope();
    reduce_declarations(&mut file.inner, &scope, types);
}

/// Karapace prints the value of an enum as its number.
fn as_printed(value: &Value) -> Value {
    match value {
        Value::Word(word) if let Some(at) = OPTIMIZE_MODES.iter().position(|it| it == word) => {
            Value::Word((at + 1).to_string())
        }
        other => other.clone(),
    }
}

fn reduce_declarations(inner: &mut Declarations, scope: &str, types: &Types) {
    inner.extends.clear();
    for message in &mut inner.messages {
        reduce_message(message, &format!("{scope}.{}", message.name), types);
    }
    let is_deprecation = |it: &Setting| {
        it.path == ["deprecated"] && matches!(&it.value, Value::Word(word) if word == "true")
    };
    for declared in &mut inner.enums {
        declared.options = Options::default();
        for (_, _, options) in &mut declared.values {
            options.settings.retain(is_deprecation);
        }
    }
}

/// The entry of a map becomes an ordinary message. Karapace also damages groups and the optional fields of proto2. Those stay
/// here, because the text must still describe the values.
fn reduce_message(message: &mut Message, scope: &str, types: &Types) {
    if message.role != Role::Group {
        message.role = Role::Declared;
    }
    message.options = Options::default();
    message.extensions.clear();
    if !message.reserved.is_empty() {
        message.reserved = vec![message.reserved.concat()];
    }
    for (_, options) in &mut message.oneofs {
        *options = Options::default();
    }
    for field in &mut message.fields {
        field.options = Options::default();
        if field.body.take_if(|at| message.inner.messages[*at].role != Role::Group).is_some() {
            field.type_name = types.qualified(scope, &field.type_name).to_owned();
        }
    }
    reduce_declarations(&mut message.inner, scope, types);
}
