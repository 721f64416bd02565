//! The paths of a rule as a tree, which a reader walks beside the value.
//!
//! An array is no level of the tree: its elements have the array's node. So `customer.id` still applies when a producer
//! begins to send a list of customers, and `[*]` in a path only documents the array.

use std::collections::BTreeMap;

use crate::Cause;

/// The most names in a path.
const NAMES_MAX: usize = 32;
/// The most nodes of a tree. Each `*` is copied below its named siblings.
const NODES_MAX: usize = 100_000;

/// What happens to a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Omit,
    Keep,
    Mask,
    MaskButLastFour,
    Token,
    Encrypt,
    Decrypt,
}

/// One entry of `keep`, `mask`, `token` or `encrypt`.
#[derive(Clone, Debug)]
pub(crate) struct Path {
    pub text: String,
    /// `None` is `*`.
    pub names: Vec<Option<String>>,
    pub action: Action,
    /// The operator knows that records may lack the field.
    pub is_optional: bool,
}

impl Path {
    /// Parses a list with commas. A backslash makes the next character part of a name.
    pub(crate) fn parse_list(list: &str, action: Action) -> Result<Vec<Self>, String> {
        let entries = split(list, ',').into_iter().map(str::trim).filter(|text| !text.is_empty());
        entries.map(|text| Self::parse(text, action)).collect()
    }

    fn parse(text: &str, action: Action) -> Result<Self, String> {
        let mut parts = split(text, ':');
        let is_optional = parts.len() > 1 && parts.pop_if(|it| *it == "optional").is_some();
        let (path, action) = match (&parts[..], action) {
            ([path], _) => (*path, action),
            ([path, "last4"], Action::Mask) => (*path, Action::MaskButLastFour),
            _ => {
                return Err(format!(
                    "`{text}`: a path may end with :optional, and one of mask with :last4 or :last4:optional"
                ));
            }
        };
        let mut names = Vec::new();
        for (index, mut name) in split(path, '.').into_iter().enumerate() {
            let is_array = name.ends_with("[*]");
            name = name.trim_end_matches("[*]");
            // Any other character may be a wrong separator. The path would match nothing, and its field would leave under a
            // shorter `keep`. Names such as `@timestamp` are common.
            let is_usual = |it: char| {
                it.is_alphanumeric()
                    || "_-\\".contains(it)
                    || (it == '@' && name.rfind(it) == Some(0))
            };
            let is_special =
                |it: &char| "*[] $".contains(*it) || (action != Action::Keep && !is_usual(*it));
            let is_plain = name.chars().filter(is_special).all(|it| split(name, it).len() == 1);
            match name {
                "*" => names.push(None),
                "" if index == 0 && is_array => {}
                _ if is_plain && !name.is_empty() => names.push(Some(unescape(name))),
                _ => {
                    return Err(format!(
                        "`{text}` is not a path such as customer.id, items[*].sku or prices.*; \
                         separate paths with commas, and put a backslash before a special character of a name"
                    ));
                }
            }
        }
        if names.len() > NAMES_MAX {
            return Err(format!("`{text}` has more than {NAMES_MAX} names"));
        }
        if action == Action::Keep && names == [None] {
            names.clear(); // Also a value that has no fields.
        }
        Ok(Self { text: text.to_owned(), names, action, is_optional })
    }

    /// Whether one of the two paths may name a field at or below the other.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.names.iter().zip(&other.names).all(|(a, b)| a.is_none() || b.is_none() || a == b)
    }

    /// Whether this path reaches into a field that `outer` would protect as a whole. The names within that field then leave,
    /// and all paths with `*` apply there.
    pub(crate) fn opens(&self, outer: &Self) -> bool {
        outer.action != Action::Keep
            && self.names.len() > outer.names.len()
            && self.overlaps(outer)
            && !outer.shields_from(self)
    }

    /// Of two paths to one field, a path without `*` wins. Between paths with `*`, `keep` loses.
    fn rank(&self) -> (bool, bool, usize) {
        let named = self.names.iter().flatten().count();
        (named == self.names.len(), self.action != Action::Keep, named)
    }

    /// Whether this path protects a field as a whole against `longer`, which has a `*` where this path has a name. The names
    /// within that field would otherwise leave.
    fn shields_from(&self, longer: &Self) -> bool {
        let mut pairs = self.names.iter().zip(&longer.names);
        matches!(
            self.action,
            Action::Mask | Action::MaskButLastFour | Action::Token | Action::Encrypt
        ) && pairs.any(|(own, other)| own.is_some() && other.is_none())
    }
}

/// Splits at each `separator` that has no backslash before it.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut is_escaped = false;
    let at_separator = |character| {
        let splits = !is_escaped && character == separator;
        is_escaped = !is_escaped && character == '\\';
        splits
    };
    text.split(at_separator).collect()
}

fn unescape(name: &str) -> String {
    let mut characters = name.chars();
    let mut plain = String::new();
    while let Some(character) = characters.next() {
        plain.extend(if character == '\\' { characters.next() } else { Some(character) });
    }
    plain
}

/// A place in a value. A leaf stands for everything below it too.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The action of the nearest path at or above this place.
    pub action: Action,
    /// That path, for errors.
    pub path: String,
    /// A path that protects a named field below this place.
    protects: Option<String>,
    named: BTreeMap<String, Node>,
    /// The fields without a node of their own. `None` in a leaf.
    other: Option<Box<Node>>,
    /// The fields below a leaf, if the leaf's own action would show too much of them.
    within: Option<Box<Node>>,
    /// The action of this leaf is for each field below it, and not for an object as a whole.
    is_for_each_field: bool,
}

impl Node {
    pub(crate) const fn leaf(action: Action) -> Self {
        Self {
            action,
            path: String::new(),
            protects: None,
            named: BTreeMap::new(),
            other: None,
            within: None,
            is_for_each_field: false,
        }
    }

    /// A tree that gives the same action to every field without members.
    pub(crate) fn each_field(action: Action) -> Self {
        Self { is_for_each_field: true, ..Self::leaf(action) }
    }

    /// The tree of a rule. `None` if it is too large.
    pub(crate) fn tree(paths: &[Path]) -> Option<Self> {
        let paths: Vec<&Path> = paths.iter().collect();
        let mut nodes_left = NODES_MAX;
        Self::below(&paths, 0, None, &mut nodes_left)
    }

    /// `paths` match this place with their first `depth` names.
    fn below(
        paths: &[&Path],
        depth: usize,
        inherited: Option<&Path>,
        nodes_left: &mut usize,
    ) -> Option<Self> {
        *nodes_left = nodes_left.checked_sub(1)?;
        let (ending, mut longer): (Vec<&Path>, Vec<&Path>) =
            paths.iter().partition(|path| path.names.len() == depth);
        let ending = ending.into_iter().max_by_key(|path| path.rank());
        // If one path reaches into the field by its name, all paths must apply there.
        let is_shielded = ending.is_some_and(|it| longer.iter().all(|path| it.shields_from(path)));
        let own = ending.or(inherited);
        let mut node = Self::leaf(own.map_or(Action::Omit, |path| path.action));
        if is_shielded {
            let hides_more = longer.drain(..).any(|path| path.action != Action::Keep);
            if hides_more && node.action == Action::MaskButLastFour {
                node.within = Some(Box::new(Self::leaf(Action::Mask)));
            }
        }
        node.path = own.map_or_default(|path| path.text.clone());
        if longer.iter().all(|path| path.action == Action::Keep && node.action == Action::Keep) {
            return Some(node);
        }
        // Below a `*`, a field without members is usual: `*.email` does not say that every field has an address.
        let is_named = |path: &Path| depth == 0 || path.names[depth - 1].is_some();
        let protecting = longer.iter().find(|path| path.action != Action::Keep && is_named(path));
        node.protects = protecting.map(|path| path.text.clone());
        let mut child = |name: Option<&String>| {
            let matches =
                |path: &&Path| path.names[depth].as_ref().is_none_or(|it| Some(it) == name);
            let matching: Vec<&Path> = longer.iter().copied().filter(matches).collect();
            Self::below(&matching, depth + 1, own, nodes_left)
        };
        for name in longer.iter().filter_map(|path| path.names[depth].as_ref()) {
            if !node.named.contains_key(name) {
                node.named.insert(name.clone(), child(Some(name))?);
            }
        }
        node.other = Some(Box::new(child(None)?));
        Some(node)
    }

    /// The node of a field of this object, record, map or message.
    pub(crate) fn member(&self, name: &str) -> &Self {
        self.named.get(name).or(self.other.as_deref()).or(self.within.as_deref()).unwrap_or(self)
    }

    /// Whether a path has this name below this place.
    pub(crate) fn names(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    /// The action for an object as a whole. `None` if each field has its own.
    pub(crate) fn on_object(&self) -> Option<Action> {
        (self.other.is_none() && !self.is_for_each_field).then_some(self.action)
    }

    /// The action for a field without members, which is not null.
    ///
    /// Such a field is never kept in the place of an object with protected fields: it may be that object as JSON text.
    pub(crate) fn on_scalar(&self) -> Result<Action, Cause> {
        match (&self.protects, self.action) {
            (Some(path), Action::Keep) => Err(Cause::Structure(path.clone())),
            (_, action) => Ok(action),
        }
    }

    /// `token` or `encrypt` has met a field that cannot hold text.
    pub(crate) fn not_text(&self) -> Cause {
        Cause::NotText(self.path.clone())
    }
}
