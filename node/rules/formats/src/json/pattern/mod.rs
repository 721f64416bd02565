//! The regular expressions of `pattern` and `patternProperties`.
//!
//! The matcher backtracks, as those of Java and JavaScript do. It is our own because it must count its steps, which neither
//! `regex` nor `fancy-regex` can report. A program is as long as its pattern: `x{1,9999}` is one instruction.
//!
//! A search remembers where a loop has failed, so a pattern such as `^([a-z]+\.?)+@` takes quadratic time, and not exponential time.

mod parse;

use std::sync::Arc;

pub(super) use parse::Patterns;
use regex::Regex;

use crate::limits::{search_steps, steps_for};

/// One step of a validation pays for so many instructions or characters.
const OPERATIONS_PER_STEP: usize = 8;
/// Looking a character up in a Unicode property costs so many.
const OPERATIONS_PER_PROPERTY: usize = 24;
/// The most choices that one search may return to.
const FRAMES_MAX: usize = 1 << 21;
/// The most bits in which a search remembers its loops. A search that needs more remembers nothing.
const TRIED_BITS_MAX: usize = 1 << 18;

/// A search or a validation has used all its steps.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutOfSteps;

/// Why a search within a validation has no result.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unfinished {
    /// The validation lacks steps or memory.
    Effort,
    /// The search has used the steps that its text allows. More effort would change nothing.
    Backtracking,
}

#[derive(Debug)]
pub(super) struct Pattern {
    program: Vec<Instruction>,
    /// Each group and each loop has two.
    registers: usize,
    /// The first register of each group. It is empty if nothing refers to a group.
    groups: Vec<usize>,
}

/// Distances count from the instruction itself.
#[derive(Debug)]
enum Instruction {
    /// As many of these characters as possible.
    Run {
        set: Set,
        min: usize,
        max: usize,
    },
    Assert(Assertion),
    /// Goes on, and tries this distance after a failure.
    Fork(usize),
    Forward(usize),
    Back(usize),
    /// Notes the position in a register of a group.
    Save(usize),
    /// The text of a group, counted from 0.
    Again(usize),
    /// Precedes a loop. Its registers have the count of rounds, and the position at which the last round began.
    Enter(usize),
    Loop {
        register: usize,
        min: usize,
        max: usize,
        is_greedy: bool,
        /// Whether the rest of the search depends only on the position, once the loop has its `min` rounds.
        is_remembered: bool,
        exit: usize,
    },
    Round(usize),
    /// A search of its own, in the instructions up to `exit`.
    Look {
        look: Look,
        is_negated: bool,
        exit: usize,
    },
    Match,
}

#[derive(Clone, Copy, Debug)]
enum Assertion {
    Start,
    End,
    LineStart,
    LineEnd,
    Boundary(bool),
}

#[derive(Clone, Copy, Debug)]
enum Look {
    Ahead,
    /// At most so many characters back.
    Behind(usize),
    /// Keeps its first match.
    Atomic,
}

#[derive(Default, Debug)]
struct Set {
    /// The answer for each ASCII character.
    ascii: u128,
    /// Sorted, and apart from each other.
    ranges: Vec<(u32, u32)>,
    /// Unicode properties.
    properties: Vec<Arc<Regex>>,
    is_negated: bool,
}

impl Set {
    fn lists(&self, character: char) -> bool {
        let after = self.ranges.partition_point(|(first, _)| *first <= character.into());
        self.ranges[..after].last().is_some_and(|(_, last)| *last >= character.into())
            || self.properties.iter().any(|it| it.is_match(character.encode_utf8(&mut [0; 4])))
    }

    /// The length of the character at this position, if the set has it.
    fn length_at(&self, text: &str, at: usize) -> Option<usize> {
        let byte = *text.as_bytes().get(at)?;
        if byte.is_ascii() {
            return (self.ascii >> byte & 1 == 1).then_some(1);
        }
        text[at..]
            .chars()
            .next()
            .filter(|it| self.lists(*it) != self.is_negated)
            .map(char::len_utf8)
    }
}

impl Pattern {
    fn new(mut program: Vec<Instruction>, registers: usize, groups: Vec<usize>) -> Self {
        // Before this instruction, a search also depends on a group's text, on a count of rounds, or on an outer search.
        let mut dependent_end = if groups.is_empty() { 0 } else { program.len() };
        for (here, instruction) in program.iter_mut().enumerate() {
            match instruction {
                Instruction::Look { exit, .. } => dependent_end = dependent_end.max(here + *exit),
                Instruction::Loop { min, max, is_remembered, exit, .. } => {
                    *is_remembered = here >= dependent_end && *max == usize::MAX;
                    if *min > 1 || (2..usize::MAX).contains(max) {
                        dependent_end = dependent_end.max(here + *exit);
                    }
                }
                _ => {}
            }
        }
        Self { program, registers, groups }
    }

    /// Whether the pattern matches any part of the text.
    pub(super) fn is_found(&self, text: &str, steps: &mut usize) -> Result<bool, OutOfSteps> {
        let mut search = Search::new(self, text, *steps, usize::MAX);
        let is_found = search.anywhere();
        *steps = if is_found.is_ok() { search.steps_left() } else { 0 };
        is_found
    }

    /// The same with a limit of memory, and with no more of the steps than the length of the text allows.
    pub(super) fn is_found_within(
        &self,
        text: &str,
        steps: &mut usize,
        memory_bytes: usize,
    ) -> Result<bool, Unfinished> {
        let allowed = search_steps(text.len(), self.program.len());
        let given = allowed.min(*steps);
        let mut search = Search::new(self, text, given, memory_bytes);
        let is_found = search.anywhere();
        *steps -= given - search.steps_left();
        is_found.map_err(|OutOfSteps| {
            if given < allowed || search.lacks_memory() {
                Unfinished::Effort
            } else {
                Unfinished::Backtracking
            }
        })
    }

    /// The same with steps of its own. A search that uses them all has found nothing.
    pub(super) fn is_found_soon(&self, text: &str) -> bool {
        self.is_found(text, &mut steps_for(text.len())).unwrap_or(false)
    }
}

/// What a failure returns to.
#[derive(Clone, Copy)]
enum Frame {
    /// Goes on at `next`, from `at` and then from each earlier character down to `floor`.
    Choice {
        next: u32,
        floor: u32,
        at: u32,
    },
    Restore {
        register: u32,
        value: u32,
    },
}

struct Search<'a> {
    pattern: &'a Pattern,
    text: &'a str,
    registers: Vec<u32>,
    frames: Vec<Frame>,
    frames_max: usize,
    operations: usize,
    /// A bit for each pair of registers and each position: whether the search has gone on from there. It begins empty.
    tried: Vec<u64>,
}

impl<'a> Search<'a> {
    fn new(pattern: &'a Pattern, text: &'a str, steps: usize, memory_bytes: usize) -> Self {
        Self {
            pattern,
            text,
            registers: vec![0; pattern.registers],
            frames: Vec::new(),
            frames_max: FRAMES_MAX.min(memory_bytes / (2 * size_of::<Frame>())),
            operations: steps.saturating_mul(OPERATIONS_PER_STEP),
            tried: Vec::new(),
        }
    }

    const fn steps_left(&self) -> usize {
        self.operations / OPERATIONS_PER_STEP
    }

    const fn lacks_memory(&self) -> bool {
        self.frames.len() > self.frames_max
    }

    fn anywhere(&mut self) -> Result<bool, OutOfSteps> {
        self.pay(OPERATIONS_PER_STEP + self.registers.len() / 8)?;
        let is_anchored = matches!(self.pattern.program[0], Instruction::Assert(Assertion::Start));
        for start in 0..=if is_anchored { 0 } else { self.text.len() } {
            if self.text.is_char_boundary(start) && self.run(0, start, None)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The end of the first match that begins at `at`, and that ends at `end` if there is one.
    fn run(
        &mut self,
        mut next: usize,
        mut at: usize,
        end: Option<usize>,
    ) -> Result<Option<usize>, OutOfSteps> {
        let pattern = self.pattern;
        let text = self.text;
        let base = self.frames.len();
        loop {
            self.pay(1)?;
            let here = next;
            next += 1;
            let mut holds = true;
            match pattern.program[here] {
                Instruction::Run { ref set, min, max } => {
                    let mut count = 0;
                    let mut floor = at;
                    let start = at;
                    while count < max
                        && let Some(length) = set.length_at(text, at)
                    {
                        count += 1;
                        at += length;
                        floor = if count == min { at } else { floor };
                    }
                    let lookups = at - start - count + usize::from(!set.properties.is_empty());
                    self.pay(
                        count + lookups * (1 + OPERATIONS_PER_PROPERTY * set.properties.len()),
                    )?;
                    holds = count >= min;
                    if count > min {
                        self.choice(next, floor, text.floor_char_boundary(at - 1));
                    }
                }
                Instruction::Assert(assertion) => holds = assertion.holds(text, at),
                Instruction::Fork(distance) => self.choice(here + distance, at, at),
                Instruction::Forward(distance) => next = here + distance,
                Instruction::Back(distance) => next = here - distance,
                Instruction::Save(_) if pattern.groups.is_empty() => {}
                Instruction::Save(register) => self.set(register, at),
                Instruction::Again(group) => {
                    let [start, end] = self.pair(pattern.groups[group]);
                    let again = text.get(start..end).unwrap_or("");
                    self.pay(again.len() / 8)?;
                    holds = text[at..].starts_with(again);
                    at += again.len();
                }
                Instruction::Enter(register) => self.set(register, 0),
                Instruction::Loop { register, min, max, is_greedy, is_remembered, exit } => {
                    match self.pair(register) {
                        [rounds, began] if rounds > min && began == at => holds = false,
                        [rounds, _] if rounds < min => {}
                        [rounds, _] if rounds == max => next = here + exit,
                        [(1..), began]
                            if is_remembered && began != at && self.was_tried(register, at)? =>
                        {
                            holds = false;
                        }
                        _ if is_greedy => self.choice(here + exit, at, at),
                        _ => {
                            self.choice(next, at, at);
                            next = here + exit;
                        }
                    }
                }
                Instruction::Round(register) => {
                    self.set(register, self.registers[register] as usize + 1);
                    self.set(register + 1, at);
                }
                Instruction::Look { look, is_negated, exit } => {
                    let found = self.look(look, next, at)?;
                    holds = found.is_some() != is_negated;
                    next = here + exit;
                    at = found.unwrap_or(at);
                }
                Instruction::Match if end.is_some_and(|end| end != at) => holds = false,
                Instruction::Match => return Ok(Some(at)),
            }
            if !holds {
                let Some(choice) = self.backtrack(base) else { return Ok(None) };
                (next, at) = choice;
            }
        }
    }

    /// Whether the loop with this register has been at this position before, and so has failed there. Notes the position.
    fn was_tried(&mut self, register: usize, at: usize) -> Result<bool, OutOfSteps> {
        let positions = self.text.len() + 1;
        let bits = self.registers.len() / 2 * positions;
        if bits > TRIED_BITS_MAX {
            return Ok(false);
        }
        if self.tried.is_empty() {
            self.tried = vec![0; bits.div_ceil(64)];
            self.pay(self.tried.len() / 8)?;
        }
        let bit = register / 2 * positions + at;
        let word = &mut self.tried[bit / 64];
        let mask = 1 << (bit % 64);
        let was_tried = *word & mask != 0;
        *word |= mask;
        Ok(was_tried)
    }

    /// Where the search goes on if the inner search succeeds.
    fn look(&mut self, look: Look, next: usize, at: usize) -> Result<Option<usize>, OutOfSteps> {
        let base = self.frames.len();
        let mut start = at;
        let (mut reach, end) =
            if let Look::Behind(reach) = look { (reach, Some(at)) } else { (0, None) };
        loop {
            if let Some(end) = self.run(next, start, end)? {
                // No failure returns into the inner search, but it still restores the registers.
                self.pay(self.frames.len() - base)?;
                self.frames
                    .extract_if(base.., |it| matches!(it, Frame::Choice { .. }))
                    .for_each(drop);
                return Ok(Some(if matches!(look, Look::Atomic) { end } else { at }));
            }
            if reach == 0 || start == 0 {
                return Ok(None);
            }
            reach -= 1;
            start = self.text.floor_char_boundary(start - 1);
        }
    }

    fn backtrack(&mut self, base: usize) -> Option<(usize, usize)> {
        while self.frames.len() > base {
            match self.frames.pop()? {
                Frame::Restore { register, value } => self.registers[register as usize] = value,
                Frame::Choice { next, floor, at } => {
                    let next = next as usize;
                    let floor = floor as usize;
                    let at = at as usize;
                    if at > floor {
                        self.choice(next, floor, self.text.floor_char_boundary(at - 1));
                    }
                    return Some((next, at));
                }
            }
        }
        None
    }

    fn choice(&mut self, next: usize, floor: usize, at: usize) {
        self.frames.push(Frame::Choice { next: next as u32, floor: floor as u32, at: at as u32 });
    }

    fn set(&mut self, register: usize, value: usize) {
        let value = std::mem::replace(&mut self.registers[register], value as u32);
        self.frames.push(Frame::Restore { register: register as u32, value });
    }

    fn pair(&self, register: usize) -> [usize; 2] {
        [self.registers[register] as usize, self.registers[register + 1] as usize]
    }

    fn pay(&mut self, operations: usize) -> Result<(), OutOfSteps> {
        self.operations = self.operations.checked_sub(operations).ok_or(OutOfSteps)?;
        if self.lacks_memory() { Err(OutOfSteps) } else { Ok(()) }
    }
}

impl Assertion {
    fn holds(self, text: &str, at: usize) -> bool {
        let (before, after) = (text[..at].chars().next_back(), text[at..].chars().next());
        let ends_line = |it: char| matches!(it, '\n' | '\r' | '\u{2028}' | '\u{2029}');
        let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_';
        match self {
            Self::Start => before.is_none(),
            Self::End => after.is_none(),
            Self::LineStart => before.is_none_or(ends_line),
            Self::LineEnd => after.is_none_or(ends_line),
            Self::Boundary(is) => is == (before.is_some_and(is_word) != after.is_some_and(is_word)),
        }
    }
}
