//! The syntax of ECMA 262, by code points. Confluent's registry reads patterns with Java, so Java's usual additions are
//! accepted too: `(?i)`, `(?>x)`, `x++`, `\A`, `\z`, `\Q...\E` and `\p{Alpha}`.

use std::collections::BTreeMap;
use std::sync::Arc;

use regex::Regex;

use super::{Assertion, Instruction, Look, Pattern, Set};

/// The most bytes of all different patterns of a schema.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// The most levels of groups.
const GROUP_DEPTH_MAX: usize = 32;
/// The most Unicode properties of a schema, with each spelling counted.
const PROPERTIES_MAX: usize = 64;
/// Upper estimates of memory.
const MEMORY_PER_PATTERN_BYTE: usize = 256;
const MEMORY_PER_PROPERTY: usize = 256 << 10;

const DIGITS: &[(u32, u32)] = &[(0x30, 0x39)];
const WORD: &[(u32, u32)] = &[(0x30, 0x39), (0x41, 0x5a), (0x5f, 0x5f), (0x61, 0x7a)];
const LINE_ENDS: &[(u32, u32)] = &[(0xa, 0xa), (0xd, 0xd), (0x2028, 0x2029)];
#[rustfmt::skip]
const SPACES: &[(u32, u32)] = &[
    (0x9, 0xd), (0x20, 0x20), (0xa0, 0xa0), (0x1680, 0x1680), (0x2000, 0x200a), (0x2028, 0x2029),
    (0x202f, 0x202f), (0x205f, 0x205f), (0x3000, 0x3000), (0xfeff, 0xfeff),
];
/// The names of `\p{...}` that mean ASCII characters in Java.
const POSIX_CLASSES: &str =
    "Lower Upper ASCII Alpha Digit Alnum Punct Graph Print Blank Cntrl XDigit Space";

type Program = Vec<Instruction>;
type Parsed<T> = Result<T, &'static str>;

/// The patterns of one schema. Each is compiled once.
#[derive(Default)]
pub(in crate::json) struct Patterns<'a> {
    compiled: BTreeMap<&'a str, Parsed<Arc<Pattern>>>,
    properties: BTreeMap<String, Option<Property>>,
    bytes: usize,
}

#[derive(Clone)]
struct Property {
    regex: Arc<Regex>,
    ascii: u128,
}

impl<'a> Patterns<'a> {
    pub(in crate::json) fn compile(&mut self, text: &'a str) -> Parsed<Arc<Pattern>> {
        let compiled = self.compiled.entry(text).or_insert_with(|| {
            if self.bytes + text.len() > PATTERN_BYTES_MAX {
                return Err("the patterns of the schema have more than 1 MiB");
            }
            self.bytes += text.len();
            let parser = Parser {
                rest: text,
                flags: Flags::default(),
                registers: 0,
                groups: Vec::new(),
                names: BTreeMap::new(),
                groups_needed: 0,
                properties: &mut self.properties,
            };
            parser.pattern().map(Arc::new)
        });
        compiled.clone()
    }

    pub(in crate::json) fn memory_bytes(&self) -> usize {
        (self.bytes + self.compiled.len()) * MEMORY_PER_PATTERN_BYTE
            + self.properties.len() * MEMORY_PER_PROPERTY
    }
}

#[derive(Clone, Copy, Default)]
struct Flags {
    /// Only of ASCII letters, as in Java.
    ignores_case: bool,
    dot_is_all: bool,
    has_lines: bool,
}

struct Parser<'a> {
    rest: &'a str,
    flags: Flags,
    registers: usize,
    groups: Vec<usize>,
    names: BTreeMap<&'a str, usize>,
    /// The highest number of a back reference.
    groups_needed: usize,
    properties: &'a mut BTreeMap<String, Option<Property>>,
}

impl<'a> Parser<'a> {
    fn pattern(mut self) -> Parsed<Pattern> {
        let mut program = self.alternatives(0)?;
        if !self.rest.is_empty() {
            return Err("a closing parenthesis has no group");
        }
        if self.groups_needed > self.groups.len() {
            return Err("a back reference has no group");
        }
        program.push(Instruction::Match);
        program.shrink_to_fit();
        self.groups.truncate(self.groups_needed);
        Ok(Pattern::new(program, self.registers, self.groups))
    }

    fn alternatives(&mut self, depth: usize) -> Parsed<Program> {
        let mut program = Vec::new();
        let mut exits = Vec::new();
        loop {
            let mut branch = Vec::new();
            while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
                let atom = self.atom(depth, &mut branch)?;
                branch.extend(self.repeated(atom)?);
            }
            if !self.skips("|") {
                program.extend(branch);
                break;
            }
            program.push(Instruction::Fork(branch.len() + 2));
            program.extend(branch);
            exits.push(program.len());
            program.push(Instruction::Forward(0));
        }
        for exit in exits {
            program[exit] = Instruction::Forward(program.len() - exit);
        }
        Ok(program)
    }

    /// What a quantifier would repeat. Quoted characters before the last are added to `branch`.
    fn atom(&mut self, depth: usize, branch: &mut Program) -> Parsed<Program> {
        if self.skips("\\Q") {
            let quoted = self.until("\\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            branch.extend(quoted.chars().map(|it| self.literal(it.into())));
            return Ok(branch.pop_if(|_| !quoted.is_empty()).into_iter().collect());
        }
        let Flags { dot_is_all, has_lines, .. } = self.flags;
        Ok(vec![match self.next()? {
            '(' if depth == GROUP_DEPTH_MAX => return Err("its groups have more than 32 levels"),
            '(' => return self.group(depth + 1),
            '*' | '+' | '?' => return Err("a quantifier has nothing to repeat"),
            '^' => {
                Instruction::Assert(if has_lines { Assertion::LineStart } else { Assertion::Start })
            }
            '$' => Instruction::Assert(if has_lines { Assertion::LineEnd } else { Assertion::End }),
            '.' => {
                let ranges = if dot_is_all { Vec::new() } else { LINE_ENDS.to_vec() };
                self.one_of(Set { ranges, is_negated: true, ..Set::default() })
            }
            '[' => self.class()?,
            '\\' if self.skips("b") => Instruction::Assert(Assertion::Boundary(true)),
            '\\' if self.skips("B") => Instruction::Assert(Assertion::Boundary(false)),
            '\\' if self.skips("A") => Instruction::Assert(Assertion::Start),
            '\\' if self.skips("z") || self.skips("Z") => Instruction::Assert(Assertion::End),
            '\\' if self.skips("k<") => {
                let group = self.until(">").and_then(|name| self.names.get(name).copied());
                self.again(group.ok_or("a back reference has no group")?)
            }
            '\\' if !self.rest.starts_with('0')
                && let Some(group) = self.number() =>
            {
                self.again(group)
            }
            '\\' => {
                let mut set = Set::default();
                let character = self.escape(&mut set)?;
                set.ranges.extend(character.map(|it| (it, it)));
                self.one_of(set)
            }
            character => self.literal(character.into()),
        }])
    }

    fn group(&mut self, depth: usize) -> Parsed<Program> {
        let outer = self.flags;
        let mut register = None;
        let look = ["?=", "?!", "?<=", "?<!", "?>"].into_iter().find(|it| self.skips(it));
        if look.is_none() {
            let is_named = self.skips("?<") || self.skips("?P<");
            if is_named {
                let name = self.until(">").ok_or("the name of a group does not end")?;
                self.names.insert(name, self.groups.len() + 1);
            }
            if is_named || !self.skips("?") {
                register = Some(self.two_registers());
                self.groups.extend(register);
            } else if self.read_flags()? == ')' {
                return Ok(Vec::new());
            }
        }
        let body = self.alternatives(depth)?;
        self.flags = outer;
        if !self.skips(")") {
            return Err("a group does not end");
        }
        Ok(match (look, register) {
            (Some("?>"), _) => inner_search(Look::Atomic, false, body),
            (Some(mark @ ("?=" | "?!")), _) => inner_search(Look::Ahead, mark == "?!", body),
            (Some(mark), _) => inner_search(Look::Behind(reach(&body)), mark == "?<!", body),
            (None, Some(at)) => around([Instruction::Save(at)], body, Instruction::Save(at + 1)),
            (None, None) => body,
        })
    }

    /// Returns the character that ends the flags.
    fn read_flags(&mut self) -> Parsed<char> {
        let mut is_on = true;
        loop {
            match self.next()? {
                'i' => self.flags.ignores_case = is_on,
                's' => self.flags.dot_is_all = is_on,
                'm' => self.flags.has_lines = is_on,
                '-' => is_on = false,
                end @ (':' | ')') => return Ok(end),
                _ => return Err("only the flags i, m and s are supported"),
            }
        }
    }

    fn repeated(&mut self, mut body: Program) -> Parsed<Program> {
        let Some((min, max)) = self.quantifier() else { return Ok(body) };
        if min > max {
            return Err("the counts of a quantifier are in the wrong order");
        }
        let is_greedy = !self.skips("?");
        if let (true, [Instruction::Run { min: least @ 1, max: most @ 1, .. }]) =
            (is_greedy, &mut body[..])
        {
            (*least, *most) = (min, max);
        } else {
            let register = self.two_registers();
            let length = body.len();
            let head = Instruction::Loop {
                register,
                min,
                max,
                is_greedy,
                is_remembered: false,
                exit: length + 3,
            };
            let head = [Instruction::Enter(register), head, Instruction::Round(register)];
            body = around(head, body, Instruction::Back(length + 2));
        }
        Ok(if is_greedy && self.skips("+") {
            inner_search(Look::Atomic, false, body)
        } else {
            body
        })
    }

    /// A brace that begins no quantifier is a character.
    fn quantifier(&mut self) -> Option<(usize, usize)> {
        let before = self.rest;
        let counts = match self.next().ok()? {
            '*' => Some((0, usize::MAX)),
            '+' => Some((1, usize::MAX)),
            '?' => Some((0, 1)),
            '{' if let Some(min) = self.number() => {
                let max = if self.skips(",") { self.number().unwrap_or(usize::MAX) } else { min };
                self.skips("}").then_some((min, max))
            }
            _ => None,
        };
        self.rest = if counts.is_some() { self.rest } else { before };
        counts
    }

    fn class(&mut self) -> Parsed<Instruction> {
        let mut set = Set { is_negated: self.skips("^"), ..Set::default() };
        while !self.skips("]") {
            let Some(first) = self.class_member(&mut set)? else { continue };
            let is_range = !self.rest.starts_with("-]") && self.skips("-");
            match if is_range { self.class_member(&mut set)? } else { Some(first) } {
                Some(last) if last < first => return Err("a range is in the wrong order"),
                Some(last) => set.ranges.push((first, last)),
                None => set.ranges.extend([(first, first), ('-'.into(), '-'.into())]),
            }
        }
        Ok(self.one_of(set))
    }

    fn class_member(&mut self, set: &mut Set) -> Parsed<Option<u32>> {
        match self.next()? {
            '\\' => self.escape(set),
            character => Ok(Some(character.into())),
        }
    }

    /// Reads what follows a backslash. Returns one character, or adds a class to `set`.
    fn escape(&mut self, set: &mut Set) -> Parsed<Option<u32>> {
        let letter = self.next()?;
        let ranges = match letter.to_ascii_lowercase() {
            'd' => DIGITS,
            'w' => WORD,
            's' => SPACES,
            'p' => return self.property(letter == 'P', set).map(|()| None),
            _ => return self.escaped_character(letter).map(Some).ok_or("an escape is unknown"),
        };
        if letter.is_lowercase() {
            set.ranges.extend(ranges);
        } else {
            let firsts = [0].into_iter().chain(ranges.iter().map(|(_, last)| last + 1));
            let lasts = ranges.iter().map(|(first, _)| first - 1).chain([char::MAX.into()]);
            set.ranges.extend(firsts.zip(lasts));
        }
        Ok(None)
    }

    fn escaped_character(&mut self, letter: char) -> Option<u32> {
        match letter {
            _ if let Some(at) = "abtnvfr".find(letter) => Some(7 + at as u32),
            'e' => Some(0x1b),
            '0' => Some((1..=3).rev().find_map(|count| self.digits(count, 8)).unwrap_or(0)),
            'c' => self.next().ok().filter(char::is_ascii_alphabetic).map(|it| u32::from(it) % 32),
            'x' | 'u' if self.skips("{") => {
                u32::from_str_radix(self.until("}")?, 16).ok().filter(|it| *it <= char::MAX.into())
            }
            'x' => self.digits(2, 16),
            'u' => {
                let first = self.digits(4, 16)?;
                let before = self.rest;
                if (0xd800..0xdc00).contains(&first)
                    && self.skips("\\u")
                    && let Some(second @ 0xdc00..0xe000) = self.digits(4, 16)
                {
                    return Some(0x10000 + ((first - 0xd800) << 10) + second - 0xdc00);
                }
                self.rest = before;
                Some(first)
            }
            _ => (!letter.is_ascii_alphanumeric()).then_some(letter.into()),
        }
    }

    fn property(&mut self, is_negated: bool, set: &mut Set) -> Parsed<()> {
        const UNKNOWN: &str = "a Unicode property is not supported";
        let letter = self.rest.get(..1);
        let name = if self.next()? == '{' { self.until("}") } else { letter };
        let name = name
            .filter(|it| it.bytes().all(|it| it.is_ascii_alphanumeric() || b"_=".contains(&it)));
        let name = name.ok_or(UNKNOWN)?;
        let negation = if is_negated { "^" } else { "" };
        let class = if POSIX_CLASSES.split(' ').any(|it| it == name) {
            format!("[[:{negation}{}:]]", name.to_ascii_lowercase())
        } else {
            format!(r"[{negation}\p{{{name}}}]")
        };
        if self.properties.len() == PROPERTIES_MAX && !self.properties.contains_key(&class) {
            return Err("the schema has more than 64 Unicode properties");
        }
        let property = self.properties.entry(class).or_insert_with_key(|class| {
            let regex = regex::RegexBuilder::new(class).dfa_size_limit(0).build().ok()?;
            let ascii =
                (0..128_u8).filter(|it| regex.is_match(char::from(*it).encode_utf8(&mut [0])));
            Some(Property { ascii: ascii.fold(0, |all, it| all | 1 << it), regex: Arc::new(regex) })
        });
        let Property { regex, ascii } = property.clone().ok_or(UNKNOWN)?;
        set.ascii |= ascii;
        if !set.properties.iter().any(|it| Arc::ptr_eq(it, &regex)) {
            set.properties.push(regex);
        }
        Ok(())
    }

    fn literal(&self, character: u32) -> Instruction {
        self.one_of(Set { ranges: vec![(character, character)], ..Set::default() })
    }

    /// Merges the ranges, and completes the answers for ASCII.
    fn one_of(&self, mut set: Set) -> Instruction {
        set.ranges.sort_unstable();
        set.ranges.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            kept.1 = if overlaps { kept.1.max(next.1) } else { kept.1 };
            overlaps
        });
        for (first, last) in set.ranges.iter().filter(|(first, _)| *first < 128) {
            set.ascii |= (u128::MAX << first) & (u128::MAX >> 127_u32.saturating_sub(*last));
        }
        if self.flags.ignores_case {
            let letters = (set.ascii >> b'A' | set.ascii >> b'a') & ((1 << 26) - 1);
            set.ascii |= letters << b'A' | letters << b'a';
        }
        set.ascii = if set.is_negated { !set.ascii } else { set.ascii };
        Instruction::Run { set, min: 1, max: 1 }
    }

    /// `group` counts from 1.
    fn again(&mut self, group: usize) -> Instruction {
        self.groups_needed = self.groups_needed.max(group);
        Instruction::Again(group - 1)
    }

    const fn two_registers(&mut self) -> usize {
        self.registers += 2;
        self.registers - 2
    }

    fn number(&mut self) -> Option<usize> {
        let count = self.rest.bytes().take_while(u8::is_ascii_digit).count();
        self.digits(count, 10).map(|it| it as usize)
    }

    fn digits(&mut self, count: usize, radix: u32) -> Option<u32> {
        let (digits, rest) =
            self.rest.split_at_checked(count).filter(|(it, _)| !it.starts_with('+'))?;
        let number = u32::from_str_radix(digits, radix).ok()?;
        self.rest = rest;
        Some(number)
    }

    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }

    fn skips(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Parsed<char> {
        let character = self.rest.chars().next().ok_or("it ends too early")?;
        self.rest = &self.rest[character.len_utf8()..];
        Ok(character)
    }
}

fn inner_search(look: Look, is_negated: bool, body: Program) -> Program {
    around([Instruction::Look { look, is_negated, exit: body.len() + 2 }], body, Instruction::Match)
}

fn around(
    head: impl IntoIterator<Item = Instruction>,
    body: Program,
    tail: Instruction,
) -> Program {
    head.into_iter().chain(body).chain([tail]).collect()
}

/// The most characters that a program can match.
fn reach(program: &[Instruction]) -> usize {
    program.iter().fold(0, |reach, instruction| match instruction {
        Instruction::Run { max, .. } => reach.saturating_add(*max),
        Instruction::Loop { .. } | Instruction::Again(_) => usize::MAX,
        _ => reach,
    })
}
