//! Prints a file in the layout of Confluent's registry.
//!
//! That layout has the fields of a message before its nested messages. A map or a group counts as a nested message for Python
//! and Go, so that order would change the indexes. Here a nested message precedes the maps that it was declared before.

use std::collections::BTreeMap;

use super::tokens::escape;
use super::tree::{
    Declarations, Enum, Field, File, Import, Label, Message, NUMBER_MAX, Options, Reserved, Role,
    Service, Setting, Value,
};

/// Deeper levels are not indented further, so that a text cannot grow with the square of its depth.
const INDENTS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// Each message keeps its index.
    Stored,
    /// The same, with each `oneof` in the order of its first field.
    Normalized,
    /// Confluent's normalized order, in which all maps precede the nested messages.
    Lookup,
}

pub(super) fn print(file: &File, layout: Layout) -> String {
    let mut printer = Printer { out: String::new(), depth: 0, layout };
    printer.file(file);
    printer.out
}

struct Printer {
    out: String,
    depth: usize,
    layout: Layout,
}

/// The messages of one scope while it is printed.
struct Siblings<'a> {
    all: &'a [Message],
    /// The declared messages before this index are printed.
    next: usize,
    /// How many are printed, with the entries and the groups.
    count: usize,
}

impl<'a> Siblings<'a> {
    const fn new(inner: &'a Declarations) -> Self {
        Self { all: inner.messages.as_slice(), next: 0, count: 0 }
    }

    /// The next declared message. Without `is_last`, only one that would otherwise get a higher index.
    fn take(&mut self, is_last: bool) -> Option<&'a Message> {
        while self.all.get(self.next)?.role != Role::Declared {
            self.next += 1;
        }
        (is_last || self.next <= self.count).then(|| {
            self.next += 1;
            self.count += 1;
            &self.all[self.next - 1]
        })
    }
}

impl Printer {
    fn file(&mut self, file: &File) {
        if !file.syntax.is_empty() {
            self.line(&["syntax = \"", &file.syntax, "\";"]);
        }
        if !file.package.is_empty() {
            self.line(&["package ", &file.package, ";"]);
        }
        self.section(!file.imports.is_empty());
        for (kind, word) in
            [(Import::Plain, ""), (Import::Public, "public "), (Import::Weak, "weak ")]
        {
            for (_, name) in file.imports.iter().filter(|it| it.0 == kind) {
                self.line(&["import ", word, &quoted(name.as_bytes()), ";"]);
            }
        }
        self.option_section(&file.options);
        let mut siblings = Siblings::new(&file.inner);
        if file.inner.messages.iter().any(|it| it.role == Role::Group) {
            self.extends(&file.inner, &mut siblings);
            self.types(&file.inner, &mut siblings);
        } else {
            self.types(&file.inner, &mut siblings);
            self.extends(&file.inner, &mut siblings);
        }
        self.section(!file.services.is_empty());
        file.services.iter().for_each(|it| self.service(it));
    }

    /// The braces of a message or a group, and what is between them.
    fn body(&mut self, message: &Message) {
        self.open();
        self.reserved(&message.reserved, NUMBER_MAX);
        self.option_section(&message.options);
        let mut siblings = Siblings::new(&message.inner);
        let mut plain = Vec::new();
        let mut groups = Vec::new();
        let mut oneofs = BTreeMap::<_, Vec<_>>::new();
        for field in &message.fields {
            match (field.oneof, field.body.map(|at| siblings.all[at].role)) {
                (Some(at), _) => oneofs.entry(at).or_default().push(field),
                (None, Some(Role::Group)) => groups.push(field),
                (None, _) => plain.push(field),
            }
        }
        let mut oneofs: Vec<_> = oneofs.into_iter().collect();
        if self.layout != Layout::Stored {
            oneofs.sort_by_key(|(_, fields)| fields[0].number);
        }
        self.fields(&plain, &mut siblings);
        self.section(!oneofs.is_empty());
        for (at, fields) in oneofs {
            let (name, options) = &message.oneofs[at];
            self.block(["oneof ", name], options, &fields, &mut siblings);
        }
        self.fields(&groups, &mut siblings);
        self.section(!message.extensions.is_empty());
        for (ranges, options) in &message.extensions {
            self.begin(&["extensions ", &range_list(ranges, NUMBER_MAX)]);
            self.bracketed_options(options);
            self.out += ";\n";
        }
        self.extends(&message.inner, &mut siblings);
        self.types(&message.inner, &mut siblings);
        self.close();
    }

    fn fields(&mut self, fields: &[&Field], siblings: &mut Siblings<'_>) {
        self.section(!fields.is_empty());
        if self.messages_before(fields, siblings) {
            self.out.push('\n');
        }
        for field in fields {
            self.messages_before(&[field], siblings);
            self.field(field, siblings);
        }
    }

    /// A `oneof` or an `extend`.
    fn block(
        &mut self,
        head: [&str; 2],
        options: &Options,
        fields: &[&Field],
        siblings: &mut Siblings<'_>,
    ) {
        self.messages_before(fields, siblings);
        self.begin(&head);
        self.open();
        self.option_section(options);
        self.section(!fields.is_empty());
        for field in fields {
            self.field(field, siblings);
        }
        self.close();
    }

    /// Prints the messages that these fields would move. Returns whether there are any.
    fn messages_before(&mut self, fields: &[&Field], siblings: &mut Siblings<'_>) -> bool {
        let count = siblings.count;
        if self.layout != Layout::Lookup && fields.iter().any(|it| it.body.is_some()) {
            self.messages(siblings, false);
        }
        siblings.count > count
    }

    fn messages(&mut self, siblings: &mut Siblings<'_>, is_last: bool) {
        while let Some(message) = siblings.take(is_last) {
            self.begin(&["message ", &message.name]);
            self.body(message);
        }
    }

    fn types(&mut self, inner: &Declarations, siblings: &mut Siblings<'_>) {
        let has_messages = siblings.all[siblings.next..].iter().any(|it| it.role == Role::Declared);
        self.section(has_messages || !inner.enums.is_empty());
        self.messages(siblings, true);
        inner.enums.iter().for_each(|it| self.enumeration(it));
    }

    fn extends(&mut self, inner: &Declarations, siblings: &mut Siblings<'_>) {
        self.section(!inner.extends.is_empty());
        for extend in &inner.extends {
            let fields: Vec<_> = extend.fields.iter().collect();
            self.block(["extend ", &extend.extendee], &Options::default(), &fields, siblings);
        }
    }

    fn field(&mut self, field: &Field, siblings: &mut Siblings<'_>) {
        let label = Label::NAMES.iter().find(|it| it.0 == field.label);
        let (label, space) = label.map_or(("", ""), |it| (it.1, " "));
        let body = field.body.map(|at| &siblings.all[at]);
        siblings.count += usize::from(body.is_some());
        match body {
            None => self.begin(&[label, space, &field.type_name, " ", &field.name]),
            Some(Message { role: Role::Group, name, .. }) => {
                self.begin(&[label, space, "group ", name]);
            }
            Some(Message { fields, .. }) => {
                let [key, value] = [0, 1].map(|at| &*fields[at].type_name);
                self.begin(&["map<", key, ", ", value, "> ", &field.name]);
            }
        }
        self.out.extend([" = ", &field.number.to_string()]);
        self.bracketed_options(&field.options);
        match body.filter(|it| it.role == Role::Group) {
            Some(group) => self.body(group),
            None => self.out += ";\n",
        }
    }

    fn enumeration(&mut self, declared: &Enum) {
        self.begin(&["enum ", &declared.name]);
        self.open();
        self.reserved(&declared.reserved, i32::MAX);
        let is_empty = declared.options.settings.is_empty() && declared.values.is_empty();
        self.section(declared.reserved.is_empty() && !is_empty);
        self.options(&declared.options);
        for (number, name, options) in &declared.values {
            self.begin(&[name, " = ", &number.to_string()]);
            self.bracketed_options(options);
            self.out += ";\n";
        }
        self.close();
    }

    fn service(&mut self, service: &Service) {
        self.begin(&["service ", &service.name]);
        self.open();
        self.option_section(&service.options);
        self.section(!service.methods.is_empty());
        for method in &service.methods {
            self.begin(&["rpc ", &method.name]);
            for ((is_stream, name), before) in method.types.iter().zip([" (", " returns ("]) {
                self.out.extend([before, if *is_stream { "stream " } else { "" }, name, ")"]);
            }
            if !method.options.settings.is_empty() {
                self.open();
                self.option_section(&method.options);
                self.depth -= 1;
                self.begin(&["}"]);
            }
            self.out += ";\n";
        }
        self.close();
    }

    fn reserved(&mut self, reserved: &[Vec<Reserved>], max: i32) {
        self.section(!reserved.is_empty());
        for ranges in reserved {
            self.line(&["reserved ", &range_list(ranges, max), ";"]);
        }
    }

    fn option_section(&mut self, options: &Options) {
        self.section(!options.settings.is_empty());
        self.options(options);
    }

    fn options(&mut self, options: &Options) {
        for setting in &options.settings {
            self.begin(&["option "]);
            self.setting(setting);
            self.out += ";\n";
        }
    }

    fn bracketed_options(&mut self, options: &Options) {
        let mut settings: Vec<_> = options.settings.iter().collect();
        if self.layout == Layout::Stored {
            settings.sort_by_key(|it| (it.path == ["json_name"], it.path == ["default"]));
        }
        if let [only] = settings[..] {
            self.out += " [";
            self.setting(only);
            self.out += "]";
        } else if !settings.is_empty() {
            self.list([" [", "]"], &settings, |printer, it| printer.setting(it));
        }
    }

    fn setting(&mut self, setting: &Setting) {
        self.out.extend([&setting.path.join("."), " = "]);
        if let Value::List(list) = &setting.value
            && let [only] = &list[..]
        {
            self.out += "[";
            self.value(only);
            self.out += "]";
        } else {
            self.value(&setting.value);
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Word(word) => self.out += word,
            Value::Text(text) => self.out += &quoted(text),
            Value::List(list) => self.list(["[", "]"], list, Self::value),
            Value::Map(members) => self.list(["{", "}"], members, |printer, (name, value)| {
                printer.out.extend([name, ": "]);
                printer.value(value);
            }),
        }
    }

    /// One element on each line.
    fn list<T>(&mut self, [open, close]: [&str; 2], all: &[T], print: impl Fn(&mut Self, &T)) {
        self.out.extend([open, "\n"]);
        self.depth += 1;
        for (at, element) in all.iter().enumerate() {
            self.begin(&[]);
            print(self, element);
            self.out += if at + 1 < all.len() { ",\n" } else { "\n" };
        }
        self.depth -= 1;
        self.begin(&[close]);
    }

    /// Ends the line of an opening brace, or else leaves an empty line.
    fn section(&mut self, has_content: bool) {
        if has_content && self.out.ends_with('\n') {
            // Confluent's text has the indentation of the enclosing block on its empty lines.
            self.indent(self.depth.saturating_sub(1));
        }
        self.out += if has_content { "\n" } else { "" };
    }

    fn open(&mut self) {
        self.out += " {";
        self.depth += 1;
    }

    fn close(&mut self) {
        self.depth -= 1;
        if self.out.ends_with('\n') {
            self.begin(&[]);
        }
        self.out += "}\n";
    }

    fn line(&mut self, parts: &[&str]) {
        self.begin(parts);
        self.out.push('\n');
    }

    fn begin(&mut self, parts: &[&str]) {
        self.indent(self.depth);
        self.out.extend(parts.iter().copied());
    }

    fn indent(&mut self, depth: usize) {
        self.out.extend(std::iter::repeat_n("  ", depth.min(INDENTS_MAX)));
    }
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", escape(bytes, false))
}

fn range_list(ranges: &[Reserved], max: i32) -> String {
    let texts = ranges.iter().map(|it| match it {
        Reserved::Name(name) => quoted(name),
        Reserved::Range(first, last) if first == last => first.to_string(),
        Reserved::Range(first, last) if *last >= max => format!("{first} to max"),
        Reserved::Range(first, last) => format!("{first} to {last}"),
    });
    texts.collect::<Vec<_>>().join(", ")
}
