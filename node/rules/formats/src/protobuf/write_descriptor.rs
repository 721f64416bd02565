//! Writes a `FileDescriptorProto` as protoc does. The numbers are those of `descriptor.proto`.

use std::collections::BTreeSet;

use super::options;
use super::tokens::escape;
use super::tree::{
    Declarations, ENUM, Enum, Field, File, GROUP, Import, Label, MESSAGE, Message, Options,
    Reserved, Role, Service, Value, camel_case,
};
use super::types::{Declared, SCALARS, Types};
use super::wire::{put_bytes, put_integer};

/// The registry does not know the name of a file. Confluent's gives it this one.
const FILE_NAME: &str = "default";

pub(super) fn write(mut file: File, types: &Types, has_unmarked_maps: bool) -> Vec<u8> {
    options::for_each(&mut file, types, options::encode);
    let writer = Writer { types, is_proto2: file.is_proto2(), has_unmarked_maps };
    let scope = file.scope();
    let mut out = named(FILE_NAME);
    if !file.package.is_empty() {
        put_bytes(&mut out, 2, &file.package);
    }
    let mut seen = BTreeSet::new();
    for (at, (kind, name)) in file.imports.iter().filter(|it| seen.insert(&it.1)).enumerate() {
        put_bytes(&mut out, 3, name);
        match kind {
            Import::Plain => {}
            Import::Public => put_integer(&mut out, 10, at as i64),
            Import::Weak => put_integer(&mut out, 11, at as i64),
        }
    }
    writer.declarations(&file.inner, &scope, [4, 5, 7], &mut out);
    for service in &file.services {
        put_bytes(&mut out, 6, writer.service(service, &scope));
    }
    put_options(&mut out, 8, &file.options);
    if !file.syntax.is_empty() {
        put_bytes(&mut out, 12, &file.syntax);
    }
    out
}

struct Writer<'a> {
    types: &'a Types,
    is_proto2: bool,
    has_unmarked_maps: bool,
}

impl Writer<'_> {
    fn declarations(
        &self,
        inner: &Declarations,
        scope: &str,
        [messages, enums, extensions]: [u64; 3],
        out: &mut Vec<u8>,
    ) {
        for message in &inner.messages {
            put_bytes(out, messages, self.message(message, &format!("{scope}.{}", message.name)));
        }
        for declared in &inner.enums {
            put_bytes(out, enums, enumeration(declared));
        }
        for extend in &inner.extends {
            for field in &extend.fields {
                let mut field = self.field(field, scope);
                put_bytes(&mut field, 2, self.types.qualified(scope, &extend.extendee));
                put_bytes(out, extensions, field);
            }
        }
    }

    fn message(&self, message: &Message, scope: &str) -> Vec<u8> {
        let mut out = named(&message.name);
        for (name, options) in &message.oneofs {
            let mut oneof = named(name);
            put_options(&mut oneof, 2, options);
            put_bytes(&mut out, 8, oneof);
        }
        let names = message.fields.iter().map(|it| &it.name);
        let mut taken: BTreeSet<_> =
            names.chain(message.oneofs.iter().map(|it| &it.0)).cloned().collect();
        let mut oneof_count = message.oneofs.len();
        for field in &message.fields {
            let mut bytes = self.field(field, scope);
            let mut oneof = field.oneof;
            // An optional field of proto3 is alone in a `oneof`, whose name must be new.
            if self.is_proto3_optional(field) {
                let mut name = format!("_{}", field.name.strip_prefix('_').unwrap_or(&field.name));
                if taken.contains(&name) {
                    name = format!("X{oneof_count}{name}");
                }
                put_bytes(&mut out, 8, named(&name));
                taken.insert(name);
                oneof = Some(oneof_count);
                oneof_count += 1;
            }
            if let Some(at) = oneof {
                put_integer(&mut bytes, 9, at as i64);
            }
            put_bytes(&mut out, 2, bytes);
        }
        self.declarations(&message.inner, scope, [3, 4, 6], &mut out);
        for (ranges, options) in &message.extensions {
            for mut range in ranges.iter().filter_map(|it| range(it, 1)) {
                put_options(&mut range, 3, options);
                put_bytes(&mut out, 5, range);
            }
        }
        if message.role == Role::ImpliedEntry {
            let mut options = Vec::new();
            put_integer(&mut options, 7, true);
            put_bytes(&mut out, 7, options);
        }
        put_options(&mut out, 7, &message.options);
        put_reserved(&mut out, [9, 10], &message.reserved, 1);
        out
    }

    fn field(&self, field: &Field, scope: &str) -> Vec<u8> {
        let mut out = named(&field.name);
        put_integer(&mut out, 3, field.number);
        put_integer(&mut out, 4, (field.label as u8).max(Label::Optional as u8));
        let declared = self.types.resolve(scope, &field.type_name);
        let scalar = SCALARS.iter().find(|it| it.2 == declared).map(|it| it.1);
        let other = match declared {
            Declared::Enum(_) => ENUM,
            _ if field.type_number == GROUP => GROUP,
            _ => MESSAGE,
        };
        let may_be_map = self.has_unmarked_maps
            && matches!(declared, Declared::Message(id) if self.types.message(id).is_like_entry);
        if declared != Declared::Unknown && !may_be_map {
            put_integer(&mut out, 5, scalar.unwrap_or(other));
        }
        if scalar.is_none() {
            put_bytes(&mut out, 6, self.types.qualified(scope, &field.type_name));
        }
        let default = match (declared, field.options.get("default").filter(|_| self.is_proto2)) {
            (Declared::String, Some(Value::Text(text))) => Some(text.clone()),
            (Declared::Bytes, Some(Value::Text(bytes))) => Some(escape(bytes, true).into()),
            (_, Some(Value::Word(word))) => {
                options::canonical(self.types, declared, word).map(String::into_bytes)
            }
            _ => None,
        };
        if let Some(default) = default {
            put_bytes(&mut out, 7, default);
        }
        put_options(&mut out, 8, &field.options);
        match field.options.get("json_name") {
            Some(Value::Text(name)) => put_bytes(&mut out, 10, name),
            _ => put_bytes(&mut out, 10, camel_case(&field.name)),
        }
        if self.is_proto3_optional(field) {
            put_integer(&mut out, 17, true);
        }
        out
    }

    fn is_proto3_optional(&self, field: &Field) -> bool {
        !self.is_proto2 && field.label == Label::Optional
    }

    fn service(&self, service: &Service, scope: &str) -> Vec<u8> {
        let mut out = named(&service.name);
        for method in &service.methods {
            let mut bytes = named(&method.name);
            for ((is_stream, name), [of_name, of_stream]) in
                method.types.iter().zip([[2, 5], [3, 6]])
            {
                put_bytes(&mut bytes, of_name, self.types.qualified(scope, name));
                if *is_stream {
                    put_integer(&mut bytes, of_stream, true);
                }
            }
            put_options(&mut bytes, 4, &method.options);
            put_bytes(&mut out, 2, bytes);
        }
        put_options(&mut out, 3, &service.options);
        out
    }
}

fn enumeration(declared: &Enum) -> Vec<u8> {
    let mut out = named(&declared.name);
    for (number, name, options) in &declared.values {
        let mut value = named(name);
        put_integer(&mut value, 2, *number);
        put_options(&mut value, 3, options);
        put_bytes(&mut out, 2, value);
    }
    put_options(&mut out, 3, &declared.options);
    put_reserved(&mut out, [4, 5], &declared.reserved, 0);
    out
}

/// Each message of `descriptor.proto` has its name in field 1.
fn named(name: &str) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, name);
    out
}

fn put_options(out: &mut Vec<u8>, number: u64, options: &Options) {
    if !options.encoded.is_empty() {
        put_bytes(out, number, &options.encoded);
    }
}

/// The range of a message ends one `beyond` its last number, and that of an enum does not.
fn range(reserved: &Reserved, beyond: i32) -> Option<Vec<u8>> {
    let Reserved::Range(first, last) = reserved else { return None };
    let mut out = Vec::new();
    put_integer(&mut out, 1, *first);
    put_integer(&mut out, 2, last.saturating_add(beyond));
    Some(out)
}

fn put_reserved(out: &mut Vec<u8>, [ranges, names]: [u64; 2], all: &[Vec<Reserved>], beyond: i32) {
    for reserved in all.iter().flatten() {
        match reserved {
            Reserved::Name(name) => put_bytes(out, names, name),
            Reserved::Range(..) => {
                put_bytes(out, ranges, range(reserved, beyond).unwrap_or_default());
            }
        }
    }
}
