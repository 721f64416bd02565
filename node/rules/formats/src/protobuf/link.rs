//! Resolves the names of files, and makes their [`Types`].
//!
//! As in Confluent's registry, a file sees the types of all references and the built-in types, whatever it imports. So no
//! import is followed, and a cycle of imports does no harm.

use std::sync::LazyLock;

use prost_reflect::DescriptorPool;

use super::tree::{
    self, Declarations, ENUM, File, GROUP, Label, MESSAGE, NAME_BYTES_MAX, NUMBER_MAX, Role, Value,
    camel_case,
};
use super::types::{Declared, Enum, Field, Id, KEY, Message, Nested, Types, VALUE};
use super::{Unsupported, parse, read_descriptor};

/// The types that a schema imports without a reference, because every serializer has them.
static BUILT_IN: LazyLock<Types> = LazyLock::new(|| {
    let pool = DescriptorPool::global();
    let well_known = pool.files().map(|it| read_descriptor::read(&it.encode_to_vec()));
    let others = [
        include_str!("built_in/google.type.proto"),
        include_str!("built_in/confluent.proto"),
        include_str!("built_in/confluent.type.proto"),
    ];
    let files = well_known.chain(others.map(|text| parse::parse(text, Unsupported::Groups).ok()));
    let files: Vec<_> = files.collect::<Option<_>>().expect("the built-in files are valid");
    Linker::run(&files, None).expect("the built-in names are short").types
});

pub(super) struct Linked {
    pub types: Types,
    /// The messages at the top of each file. `types` has those of the last file.
    pub tops: Vec<Nested>,
    /// The first reason why no client could load the last file.
    pub fault: Option<String>,
}

/// The last file is the schema. The others are its references.
pub(super) fn link(files: &[File]) -> Result<Linked, String> {
    Linker::run(files, Some(&BUILT_IN))
}

/// The file of a declaration.
#[derive(Clone, Copy)]
struct Source<'a> {
    file: &'a File,
    is_last: bool,
}

#[derive(Default)]
struct Linker<'a> {
    types: Types,
    /// The declaration of each message of `types`.
    messages: Vec<(Source<'a>, &'a tree::Message)>,
    extends: Vec<(Source<'a>, String, &'a tree::Extend)>,
    /// The first message and the first enum of the file that is being declared.
    first: [usize; 2],
    fault: Option<String>,
}

impl<'a> Linker<'a> {
    fn run(files: &'a [File], built_in: Option<&'static Types>) -> Result<Linked, String> {
        let mut linker = Self { types: Types { built_in, ..Types::default() }, ..Self::default() };
        let mut tops = Vec::new();
        for (at, file) in files.iter().enumerate() {
            let source = Source { file, is_last: at + 1 == files.len() };
            linker.first = [linker.types.messages.len(), linker.types.enums.len()];
            full_name("", &file.package)?;
            tops.push(linker.declare(source, &file.scope(), &file.inner)?);
        }
        for (index, (source, message)) in std::mem::take(&mut linker.messages).iter().enumerate() {
            linker.define(*source, index, message);
        }
        let types = &linker.types;
        let like_entries: Vec<_> =
            types.messages.iter().flat_map(|it| like_entries(types, it)).collect();
        for id in like_entries {
            linker.types.messages[id.index as usize].is_like_entry = true;
        }
        for (source, scope, extend) in std::mem::take(&mut linker.extends) {
            linker.extend(source, &scope, extend)?;
        }
        if let Some(file) = files.last() {
            let source = Source { file, is_last: true };
            let scope = file.scope();
            for method in file.services.iter().flat_map(|it| &it.methods) {
                for (_, name) in &method.types {
                    linker.resolve(source, &scope, name, &method.name);
                }
            }
        }
        linker.types.top = tops.last().cloned().unwrap_or_default();
        Ok(Linked { types: linker.types, tops, fault: linker.fault })
    }

    /// Gives each type its name and its id.
    fn declare(
        &mut self,
        source: Source<'a>,
        scope: &str,
        inner: &'a Declarations,
    ) -> Result<Nested, String> {
        let mut nested = Nested::default();
        for message in &inner.messages {
            let full_name = full_name(scope, &message.name)?;
            let id = self.add_name(source, &full_name, self.messages.len(), Declared::Message);
            let is_entry = message.is_entry();
            nested.all.push(id);
            nested.without_entries.extend((!is_entry).then_some(id));
            self.messages.push((source, message));
            self.types.messages.push(Message::default());
            let mut roles = message.inner.messages.iter().map(|it| it.role);
            self.types.messages[id.index as usize] = Message {
                nested: self.declare(source, &full_name, &message.inner)?,
                full_name,
                is_entry,
                has_implied_entry: roles.any(|it| it == Role::ImpliedEntry),
                is_group: message.role == Role::Group,
                package_bytes: source.file.scope().len(),
                oneofs: message.oneofs.iter().map(|it| it.0.clone()).collect(),
                ..Message::default()
            };
        }
        for declared in &inner.enums {
            let full_name = full_name(scope, &declared.name)?;
            self.add_name(source, &full_name, self.types.enums.len(), Declared::Enum);
            let mut values: Vec<_> =
                declared.values.iter().map(|it| (it.0, it.1.clone())).collect();
            values.sort_by_key(|it| it.0);
            let by_name = order(&values, |it| &it.1);
            let is_closed = source.file.is_proto2();
            self.types.enums.push(Enum { full_name, values, by_name, is_closed });
        }
        self.extends.extend(inner.extends.iter().map(|it| (source, scope.to_owned(), it)));
        Ok(nested)
    }

    fn add_name(
        &mut self,
        source: Source<'_>,
        name: &str,
        at: usize,
        of: fn(Id) -> Declared,
    ) -> Id {
        let id = Id { is_built_in: self.types.built_in.is_none(), index: at as u32 };
        self.types.name_lengths[name.len() / 64] |= 1 << (name.len() % 64);
        let is_in_same_file = match self.types.names.insert(name.to_owned(), of(id)) {
            Some(Declared::Message(other)) => other.index as usize >= self.first[0],
            Some(Declared::Enum(other)) => other.index as usize >= self.first[1],
            _ => false,
        };
        if is_in_same_file {
            self.note(source, || format!("{} is declared twice", &name[1..]));
        }
        id
    }

    /// Gives a message its fields.
    fn define(&mut self, source: Source<'_>, index: usize, declared: &tree::Message) {
        let mut message = std::mem::take(&mut self.types.messages[index]);
        let name = &message.full_name[1..];
        let mut fields = Vec::with_capacity(declared.fields.len());
        for (position, written) in declared.fields.iter().enumerate().rev() {
            let mut field = self.field(source, &message.full_name, written);
            field.position = position;
            field.omits_zero &= !message.is_entry;
            fields.push(field);
        }
        fields.sort_by_key(|it| it.number);
        if let Some([it, _]) = fields.array_windows().find(|[it, next]| it.number == next.number) {
            self.note(source, || format!("{name} has two fields with the number {}", it.number));
        }
        fields.dedup_by_key(|it| it.number);
        for field in fields.iter_mut().filter(|it| it.label == Label::Required) {
            field.required_at = Some(message.required_count);
            message.required_count += 1;
        }
        message.by_name = order(&fields, |it| &it.name);
        message.by_json_name = order(&fields, |it| &it.json_name);
        let mut names =
            message.by_name.array_windows().map(|pair: &[_; 2]| pair.map(|at| &fields[at].name));
        if let Some([twice, _]) = names.find(|[it, next]| it == next) {
            self.note(source, || format!("{name} has two fields with the name {twice}"));
        }
        message.fields = fields;
        let is_key = |it: &Field| {
            matches!(it.declared, Declared::String | Declared::Int(..) | Declared::Long(..))
        };
        if message.is_entry && !message.field(KEY).is_some_and(is_key) {
            self.note(source, || format!("the key of {name} is no string, integer or boolean"));
        }
        self.types.messages[index] = message;
    }

    fn extend(
        &mut self,
        source: Source<'_>,
        scope: &str,
        extend: &tree::Extend,
    ) -> Result<(), String> {
        let extendee = self.resolve(source, scope, &extend.extendee, "an extension");
        let Declared::Message(id) = extendee else { return Ok(()) };
        let extendee = self.types.message(id).full_name.clone();
        for written in &extend.fields {
            let full_name = full_name(scope, &written.name)?;
            let name = format!("[{}]", &full_name[1..]);
            let field = Field { name, omits_zero: false, ..self.field(source, scope, written) };
            self.types.extension_names.insert(full_name, (extendee.clone(), field.number));
            self.types.extensions.entry(extendee.clone()).or_default().insert(field.number, field);
        }
        Ok(())
    }

    fn field(&mut self, source: Source<'_>, scope: &str, field: &tree::Field) -> Field {
        let declared = match self.resolve(source, scope, &field.type_name, &field.name) {
            Declared::Message(id) if field.type_number == GROUP => Declared::Group(id),
            other => other,
        };
        if !(1..=NUMBER_MAX).contains(&field.number) {
            let name = &field.name;
            self.note(source, || format!("the number of {name} is not from 1 to {NUMBER_MAX}"));
        }
        let is_proto2 = source.file.is_proto2();
        let is_message = matches!(declared, Declared::Message(_) | Declared::Group(_));
        Field {
            number: (field.number as u32).into(),
            declared,
            label: field.label,
            name: field.name.clone(),
            type_name: field.type_name.clone(),
            is_declared_message: field.type_number == MESSAGE,
            is_declared_enum: field.type_number == ENUM,
            oneof: field.oneof,
            json_name: match field.options.get("json_name") {
                Some(Value::Text(name)) => String::from_utf8_lossy(name).into_owned(),
                _ => camel_case(&field.name),
            },
            position: usize::MAX,
            required_at: None,
            is_packed: declared.is_number()
                && field.options.flag("packed", 2).unwrap_or(!is_proto2),
            omits_zero: field.label == Label::Absent
                && field.oneof.is_none()
                && !(is_proto2 || is_message),
        }
    }

    fn resolve(&mut self, source: Source<'_>, scope: &str, name: &str, user: &str) -> Declared {
        let declared = self.types.resolve(scope, name);
        if declared == Declared::Unknown {
            self.note(source, || {
                format!("the type {name} of {user} is not declared. Add a reference to its file")
            });
        }
        declared
    }

    fn note(&mut self, source: Source<'_>, fault: impl FnOnce() -> String) {
        if source.is_last {
            self.fault.get_or_insert_with(fault);
        }
    }
}

/// For `map<K, V> unit_prices`, protoc declares `repeated UnitPricesEntry unit_prices` and that message beside it.
fn like_entries(types: &Types, outer: &Message) -> impl Iterator<Item = Id> {
    outer.fields.iter().filter(|it| it.is_repeated()).filter_map(|field| {
        let Declared::Message(id) = field.declared else { return None };
        let inner = types.messages.get(id.index as usize).filter(|_| !id.is_built_in)?;
        let name = || format!("{}.{}Entry", outer.full_name, field.name.replace('_', ""));
        let fields = inner.fields.iter().map(|it| (it.number, &*it.name, it.is_repeated()));
        let is_like = !inner.is_entry
            && fields.eq([(KEY, "key", false), (VALUE, "value", false)])
            && inner.full_name.eq_ignore_ascii_case(&name());
        is_like.then_some(id)
    })
}

fn full_name(scope: &str, name: &str) -> Result<String, String> {
    if scope.len() + name.len() >= NAME_BYTES_MAX {
        return Err(format!("the full name of a type has {NAME_BYTES_MAX} bytes or more"));
    }
    Ok([scope, name].join("."))
}

/// The indexes of `list` in the order of a name.
fn order<T>(list: &[T], name: impl Fn(&T) -> &str) -> Vec<usize> {
    let mut order: Vec<_> = (0..list.len()).collect();
    order.sort_by_key(|at| name(&list[*at]));
    order
}
