//! Reads the text of a `.proto` file. Like Confluent's parser it checks the grammar, and none of protoc's other rules.

use std::collections::BTreeMap;

use super::Unsupported;
use super::tokens::Tokens;
use super::tree::{
    Declarations, Enum, Extend, Field, File, GROUP, Import, Label, Message, Method, NAME_BYTES_MAX,
    NUMBER_MAX, Options, Reserved, Role, Service, Setting, Value,
};
use crate::limits::DEPTH_MAX;

/// The most ranges of one statement `extensions` with options. A descriptor has a copy of the options for each range.
const RANGES_WITH_OPTIONS_MAX: usize = 16;

pub(super) fn parse(text: &str, unsupported: Unsupported) -> Result<File, String> {
    Parser { tokens: Tokens::new(text), unsupported, scope_bytes: 0, depth: 0 }.file()
}

struct Parser<'a> {
    tokens: Tokens<'a>,
    unsupported: Unsupported,
    /// The length of the full name of the open message.
    scope_bytes: usize,
    /// The open messages and the open braces of an option.
    depth: usize,
}

impl Parser<'_> {
    fn file(&mut self) -> Result<File, String> {
        let mut file = File::default();
        while !self.tokens.peek().is_empty() {
            if self.declaration(&mut file.inner)? || self.option(&mut file.options)? {
                continue;
            }
            if self.tokens.takes("service") {
                file.services.push(self.service()?);
                continue;
            }
            if self.tokens.takes("syntax") {
                self.tokens.expect("=")?;
                file.syntax = self.text()?;
                if !matches!(&*file.syntax, "proto2" | "proto3") {
                    return self.tokens.error("has a syntax that is neither proto2 nor proto3");
                }
            } else if self.tokens.takes("edition") {
                self.tokens.expect("=")?;
                self.text()?;
                "editions".clone_into(&mut file.syntax);
            } else if self.tokens.takes("package") {
                file.package = self.name()?;
                self.scope_bytes = 1 + file.package.len();
            } else if self.tokens.takes("import") {
                let kind = match self.tokens.is_at_string() {
                    true => Import::Plain,
                    false if self.tokens.word()? == "public" => Import::Public,
                    false => Import::Weak,
                };
                file.imports.push((kind, self.text()?));
            } else if self.tokens.peek() != ";" {
                return self.tokens.expected("a declaration");
            }
            self.tokens.expect(";")?;
        }
        Ok(file)
    }

    /// Reads a message, an enum or extensions, if one of them follows.
    fn declaration(&mut self, inner: &mut Declarations) -> Result<bool, String> {
        if self.tokens.takes("message") {
            let name = self.name()?;
            inner.messages.push(self.message(name)?);
        } else if self.tokens.takes("enum") {
            inner.enums.push(self.enumeration()?);
        } else if self.tokens.takes("extend") {
            let mut extend = Extend { extendee: self.name()?, fields: Vec::new() };
            self.tokens.expect("{")?;
            while self.has_statement() {
                extend.fields.push(self.field(inner, false)?);
            }
            inner.extends.push(extend);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn message(&mut self, name: String) -> Result<Message, String> {
        if self.scope_bytes + name.len() >= NAME_BYTES_MAX {
            return self
                .tokens
                .error(&format!("has a full name of {NAME_BYTES_MAX} bytes or more"));
        }
        self.scope_bytes += 1 + name.len();
        self.descend()?;
        let mut message = Message { name, ..Message::default() };
        self.tokens.expect("{")?;
        while self.has_statement() {
            if self.declaration(&mut message.inner)? || self.option(&mut message.options)? {
                continue;
            }
            if self.tokens.takes("oneof") {
                self.oneof(&mut message)?;
            } else if self.tokens.takes("reserved") {
                message.reserved.push(self.ranges(NUMBER_MAX)?);
                self.tokens.expect(";")?;
            } else if self.tokens.takes("extensions") {
                let ranges = self.ranges(NUMBER_MAX)?;
                let options = self.bracketed_options()?;
                if ranges.len() > RANGES_WITH_OPTIONS_MAX && !options.settings.is_empty() {
                    let why = format!("has options for more than {RANGES_WITH_OPTIONS_MAX} ranges");
                    return self.tokens.error(&why);
                }
                message.extensions.push((ranges, options));
                self.tokens.expect(";")?;
            } else {
                message.fields.push(self.field(&mut message.inner, true)?);
            }
        }
        // Java's client sends entries as messages, and counts them. So they stay messages if another message follows them.
        if message.inner.messages.is_sorted_by_key(Message::is_entry) {
            message.inner.join(&mut message.fields);
        }
        self.depth -= 1;
        self.scope_bytes -= 1 + message.name.len();
        Ok(message)
    }

    fn oneof(&mut self, message: &mut Message) -> Result<(), String> {
        let name = self.name()?;
        let mut options = Options::default();
        self.tokens.expect("{")?;
        while self.has_statement() {
            if !self.option(&mut options)? {
                let field = self.field(&mut message.inner, false)?;
                let oneof = Some(message.oneofs.len());
                message.fields.push(Field { label: Label::Absent, oneof, ..field });
            }
        }
        message.oneofs.push((name, options));
        Ok(())
    }

    fn field(&mut self, inner: &mut Declarations, may_be_map: bool) -> Result<Field, String> {
        let label = Label::NAMES.iter().find(|(_, name)| self.tokens.takes(name));
        let mut field = Field { label: label.map_or(Label::Absent, |it| it.0), ..Field::default() };
        field.type_name = self.name()?;
        let mut map = None;
        if may_be_map && field.type_name == "map" && self.tokens.takes("<") {
            let key = self.name()?;
            self.tokens.expect(",")?;
            map = Some((key, self.name()?));
            self.tokens.expect(">")?;
        }
        field.name = self.name()?;
        self.tokens.expect("=")?;
        field.number = self.tokens.number()?;
        field.options = self.bracketed_options()?;
        if field.type_name == "group" && self.tokens.peek() == "{" {
            if self.unsupported == Unsupported::Groups {
                return self.tokens.error("declares a group, which is not supported");
            }
            field.type_name.clone_from(&field.name);
            field.name.make_ascii_lowercase();
            field.type_number = GROUP;
            field.body = Some(inner.messages.len());
            let body = self.message(field.type_name.clone())?;
            inner.messages.push(Message { role: Role::Group, ..body });
            return Ok(field);
        }
        if let Some((key, value)) = map {
            inner.add_entry(&mut field, &key, &value);
        }
        self.tokens.expect(";").map(|()| field)
    }

    fn enumeration(&mut self) -> Result<Enum, String> {
        let mut declared = Enum { name: self.name()?, ..Enum::default() };
        self.tokens.expect("{")?;
        while self.has_statement() {
            let word = self.name()?;
            if self.tokens.takes("=") {
                declared.values.push((self.tokens.number()?, word, self.bracketed_options()?));
            } else if word == "option" {
                declared.options.settings.push(self.setting()?);
            } else if word == "reserved" {
                declared.reserved.push(self.ranges(i32::MAX)?);
            } else {
                return self.tokens.expected("`=`");
            }
            self.tokens.expect(";")?;
        }
        Ok(declared)
    }

    fn ranges(&mut self, max: i32) -> Result<Vec<Reserved>, String> {
        let mut ranges = Vec::new();
        while ranges.is_empty() || self.tokens.takes(",") {
            ranges.push(if self.tokens.is_at_string() {
                Reserved::Name(self.tokens.string()?)
            } else if self.tokens.peek().starts_with(|it: char| it.is_alphabetic() || it == '_') {
                Reserved::Name(self.name()?.into())
            } else {
                let first = self.tokens.number()?;
                let last = match self.tokens.takes("to") {
                    true if self.tokens.takes("max") => max,
                    true => self.tokens.number()?,
                    false => first,
                };
                Reserved::Range(first, last.min(max))
            });
        }
        Ok(ranges)
    }

    fn service(&mut self) -> Result<Service, String> {
        let mut service = Service { name: self.name()?, ..Service::default() };
        self.tokens.expect("{")?;
        while self.has_statement() {
            if self.option(&mut service.options)? {
                continue;
            }
            self.tokens.expect("rpc")?;
            let name = self.name()?;
            let request = self.parameter()?;
            self.tokens.expect("returns")?;
            let types = [request, self.parameter()?];
            let mut options = Options::default();
            let has_body = self.tokens.takes("{");
            while has_body && self.has_statement() {
                if !self.option(&mut options)? {
                    return self.tokens.expected("an option");
                }
            }
            service.methods.push(Method { name, types, options });
        }
        Ok(service)
    }

    fn parameter(&mut self) -> Result<(bool, String), String> {
        self.tokens.expect("(")?;
        let parameter = (self.tokens.takes("stream"), self.name()?);
        self.tokens.expect(")").map(|()| parameter)
    }

    /// Reads the statement `option`, if it follows.
    fn option(&mut self, options: &mut Options) -> Result<bool, String> {
        if !self.tokens.takes("option") {
            return Ok(false);
        }
        options.settings.push(self.setting()?);
        self.tokens.expect(";").map(|()| true)
    }

    fn bracketed_options(&mut self) -> Result<Options, String> {
        let mut options = Options::default();
        let has_options = self.tokens.takes("[");
        while has_options && !self.tokens.takes("]") {
            options.settings.push(self.setting()?);
            self.tokens.takes(",");
        }
        Ok(options)
    }

    fn setting(&mut self) -> Result<Setting, String> {
        let mut path = Vec::new();
        while path.is_empty() || !self.tokens.takes("=") {
            if self.tokens.takes("(") {
                path.push(format!("({})", self.tokens.word()?));
                self.tokens.expect(")")?;
            } else if path.is_empty() || self.tokens.peek().starts_with('.') {
                let parts = self.tokens.word()?.split('.').filter(|it| !it.is_empty());
                path.extend(parts.map(str::to_owned));
            } else {
                return self.tokens.expected("`=`");
            }
        }
        Ok(Setting { path, value: self.values()? })
    }

    /// A list or one value.
    fn values(&mut self) -> Result<Value, String> {
        if !self.tokens.takes("[") {
            return self.value();
        }
        let mut list = Vec::new();
        while !self.tokens.takes("]") {
            list.push(self.value()?);
            self.tokens.takes(",");
        }
        Ok(Value::List(list))
    }

    fn value(&mut self) -> Result<Value, String> {
        if self.tokens.is_at_string() {
            return self.tokens.string().map(Value::Text);
        }
        let brackets = [("{", "}"), ("<", ">")].into_iter().find(|it| self.tokens.takes(it.0));
        let Some((_, end)) = brackets else {
            let sign = if self.tokens.takes("-") { "-" } else { "" };
            return Ok(Value::Word(format!("{sign}{}", self.tokens.word()?)));
        };
        self.descend()?;
        let mut members = Vec::<(String, Value)>::new();
        let mut places = BTreeMap::new();
        while !self.tokens.takes(end) {
            let name = self.member_name()?;
            self.tokens.takes(":");
            let value = self.values()?;
            let place = *places.entry(name.clone()).or_insert(members.len());
            match members.get_mut(place) {
                Some((_, earlier)) => earlier.append(value),
                None => members.push((name, value)),
            }
            _ = self.tokens.takes(",") || self.tokens.takes(";");
        }
        self.depth -= 1;
        Ok(Value::Map(members))
    }

    /// The name of a field. An extension, or the URL of an `Any`, is in brackets.
    fn member_name(&mut self) -> Result<String, String> {
        if !self.tokens.takes("[") {
            return self.name();
        }
        let mut name = format!("[{}", self.tokens.word()?);
        while self.tokens.takes("/") {
            name.extend(["/", self.tokens.word()?]);
        }
        self.tokens.expect("]").map(|()| name + "]")
    }

    /// Skips empty statements. At the end of a block, it takes the brace.
    fn has_statement(&mut self) -> bool {
        while self.tokens.takes(";") {}
        !self.tokens.takes("}")
    }

    fn descend(&mut self) -> Result<(), String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return self.tokens.error(&format!("is nested more than {DEPTH_MAX} levels deep"));
        }
        Ok(())
    }

    fn name(&mut self) -> Result<String, String> {
        self.tokens.word().map(str::to_owned)
    }

    fn text(&mut self) -> Result<String, String> {
        Ok(String::from_utf8_lossy(&self.tokens.string()?).into_owned())
    }
}
