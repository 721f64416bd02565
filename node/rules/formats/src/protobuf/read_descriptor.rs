//! Reads a `FileDescriptorProto`. The numbers are those of `descriptor.proto`.

use super::tokens::{is_word, unescape};
use super::tree::{
    Declarations, Enum, Extend, Field, File, Import, Label, Message, Method, Options, Reserved,
    Service, Value, camel_case,
};
use super::types::SCALARS;
use super::wire::{self, Item, LENGTH};
use crate::limits::DEPTH_MAX;

pub(super) fn read(bytes: &[u8]) -> Option<File> {
    let file = Descriptor::read(bytes)?;
    // Many short words are base64 of unknown fields.
    if !bytes.is_empty() && !(1..=12).any(|number| file.all(number).next().is_some()) {
        return None;
    }
    let imports = file.all(3).map(|it| Some((Import::Plain, str::from_utf8(it).ok()?.to_owned())));
    let mut imports: Vec<_> = imports.collect::<Option<_>>()?;
    for (number, kind) in [(10, Import::Public), (11, Import::Weak)] {
        for item in file.0.iter().filter(|it| it.number == number && it.wire_type != LENGTH) {
            imports.get_mut(item.integer() as usize)?.0 = kind;
        }
    }
    let syntax = file.text(12).filter(|it| matches!(*it, "" | "proto2" | "proto3" | "editions"))?;
    let reader = Reader { is_proto3: syntax == "proto3" };
    let mut inner = reader.declarations(&file, [4, 5, 7], 0)?;
    inner.join(&mut []);
    Some(File {
        syntax: syntax.to_owned(),
        package: file.text(2).filter(|it| it.is_empty() || is_word(it))?.to_owned(),
        imports,
        options: file.options(8),
        inner,
        services: file.each(6, service)?,
    })
}

struct Reader {
    is_proto3: bool,
}

impl Reader {
    fn declarations(
        &self,
        outer: &Descriptor<'_>,
        [messages, enums, extensions]: [u64; 3],
        depth: usize,
    ) -> Option<Declarations> {
        let mut extends = Vec::<Extend>::new();
        for (extendee, field) in outer.each(extensions, |it| it.name(2).zip(self.field(it)))? {
            match extends.last_mut().filter(|it| it.extendee == extendee) {
                Some(extend) => extend.fields.push(field),
                None => extends.push(Extend { extendee, fields: vec![field] }),
            }
        }
        Some(Declarations {
            messages: outer.each(messages, |it| self.message(it, depth))?,
            enums: outer.each(enums, enumeration)?,
            extends,
        })
    }

    fn message(&self, message: &Descriptor<'_>, depth: usize) -> Option<Message> {
        if depth == DEPTH_MAX {
            return None;
        }
        let mut inner = self.declarations(message, [3, 4, 6], depth + 1)?;
        let mut fields = message.each(2, |it| self.field(it))?;
        let oneofs = message.each(8, |it| Some((it.name(1)?, it.options(2))))?;
        for field in &mut fields {
            if field.oneof.is_some_and(|at| at >= oneofs.len()) {
                return None;
            }
            if let Some([key, value]) = map_types(&field.type_name) {
                inner.add_entry(field, &key, &value);
            }
        }
        inner.join(&mut fields);
        Some(Message {
            name: message.name(1)?,
            options: message.options(7),
            fields,
            oneofs,
            reserved: message.reserved([9, 10], 1)?,
            extensions: message.each(5, |it| Some((vec![it.range(1)], it.options(3))))?,
            inner,
            ..Message::default()
        })
    }

    fn field(&self, field: &Descriptor<'_>) -> Option<Field> {
        let type_number = field.integer(5) as u8;
        let type_name = match SCALARS.iter().find(|it| it.1 == type_number) {
            Some((name, ..)) => name,
            None => field.text(6).filter(|it| is_word(it) || map_types(it).is_some())?,
        };
        // An optional field of proto3 is alone in a `oneof` that the text does not have.
        let is_optional = field.integer(17) != 0;
        let oneof = field.last(9).filter(|_| !is_optional).map(|it| it.integer() as usize);
        let label = match field.integer(4) {
            _ if oneof.is_some() => Label::Absent,
            2 => Label::Required,
            3 => Label::Repeated,
            _ if self.is_proto3 && !is_optional => Label::Absent,
            _ => Label::Optional,
        };
        let name = field.name(1)?;
        let mut options = field.options(8);
        if let Some(default) = field.all(7).last().filter(|_| !self.is_proto3) {
            let value = match type_name {
                "string" => Some(Value::Text(default.to_vec())),
                "bytes" => Some(Value::Text(unescape(default))),
                _ => field.name(7).map(Value::Word),
            };
            if let Some(value) = value {
                options.push("default", value);
            }
        }
        // Some generators give each field the JSON name that it has anyway.
        if let Some(json) = field.all(10).last().filter(|it| *it != camel_case(&name).as_bytes()) {
            options.push("json_name", Value::Text(json.to_vec()));
        }
        let type_name = type_name.to_owned();
        let number = field.integer(3) as i32;
        Some(Field { label, type_name, type_number, name, number, options, oneof, body: None })
    }
}

/// Karapace's descriptors have `map<K, V>` as the name of a type.
fn map_types(type_name: &str) -> Option<[String; 2]> {
    let (key, value) = type_name.strip_prefix("map<")?.strip_suffix('>')?.split_once(',')?;
    Some([key, value].map(|it| it.trim().to_owned())).filter(|it| it.iter().all(|it| is_word(it)))
}

fn enumeration(declared: &Descriptor<'_>) -> Option<Enum> {
    Some(Enum {
        name: declared.name(1)?,
        options: declared.options(3),
        reserved: declared.reserved([4, 5], 0)?,
        values: declared.each(2, |it| Some((it.integer(2) as i32, it.name(1)?, it.options(3))))?,
    })
}

fn service(service: &Descriptor<'_>) -> Option<Service> {
    let methods = service.each(2, |it| {
        let types = [(it.integer(5) != 0, it.name(2)?), (it.integer(6) != 0, it.name(3)?)];
        Some(Method { name: it.name(1)?, types, options: it.options(4) })
    })?;
    Some(Service { name: service.name(1)?, options: service.options(3), methods })
}

/// The fields of one message of `descriptor.proto`.
struct Descriptor<'a>(Vec<Item<'a>>);

impl<'a> Descriptor<'a> {
    fn read(bytes: &'a [u8]) -> Option<Self> {
        wire::items(bytes).collect::<Option<_>>().map(Self)
    }

    fn all(&self, number: u64) -> impl Iterator<Item = &'a [u8]> {
        let items = self.0.iter().filter(move |it| it.number == number && it.wire_type == LENGTH);
        items.map(|item| item.bytes)
    }

    fn each<T>(&self, number: u64, read: impl Fn(&Self) -> Option<T>) -> Option<Vec<T>> {
        let mut all = Vec::new();
        for bytes in self.all(number) {
            all.push(read(&Self::read(bytes)?)?);
        }
        Some(all)
    }

    fn last(&self, number: u64) -> Option<Item<'a>> {
        self.0.iter().rfind(|item| item.number == number).copied()
    }

    fn integer(&self, number: u64) -> u64 {
        self.last(number).map_or(0, Item::integer)
    }

    fn text(&self, number: u64) -> Option<&'a str> {
        str::from_utf8(self.all(number).last().unwrap_or_default()).ok()
    }

    /// A name is printed without quotes, so it must be one word.
    fn name(&self, number: u64) -> Option<String> {
        self.text(number).filter(|it| is_word(it)).map(str::to_owned)
    }

    fn options(&self, number: u64) -> Options {
        Options { settings: Vec::new(), encoded: self.all(number).flatten().copied().collect() }
    }

    /// The range of a message ends one `beyond` its last number, and that of an enum does not.
    fn range(&self, beyond: i32) -> Reserved {
        Reserved::Range(self.integer(1) as i32, (self.integer(2) as i32).saturating_sub(beyond))
    }

    fn reserved(&self, [ranges, names]: [u64; 2], beyond: i32) -> Option<Vec<Vec<Reserved>>> {
        let mut all = self.each(ranges, |it| Some(vec![it.range(beyond)]))?;
        all.extend(self.all(names).map(|name| vec![Reserved::Name(name.to_vec())]));
        Some(all)
    }
}
