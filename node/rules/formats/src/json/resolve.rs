//! What a `$ref` names: the drafts, base URIs and anchors of a schema and its references. Nothing is fetched.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::tape::{Id, Kind, Tape, Value};

/// The most bytes of all URIs that one schema resolves. Each relative URI repeats its base.
const URI_BYTES_MAX: usize = 32 << 20;
/// The base of a schema without an `$id`.
const BASE: &str = "registry://schema/";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
    /// The keywords of all drafts, whatever `$schema` says. See [`super::Schema::tolerant`].
    Mixed,
}

impl Draft {
    /// The draft whose meta-schema has this URI.
    pub(super) fn named(uri: &str) -> Option<Self> {
        let rest = uri.strip_prefix("http://").or(uri.strip_prefix("https://"))?;
        match rest.split('#').next()?.strip_prefix("json-schema.org/")? {
            "schema" | "draft-04/schema" => Some(Self::V4),
            "draft-06/schema" => Some(Self::V6),
            "draft-07/schema" => Some(Self::V7),
            "draft/2019-09/schema" => Some(Self::V2019),
            "draft/2020-12/schema" => Some(Self::V2020),
            _ => None,
        }
    }

    /// The draft of a schema within a schema of this draft.
    fn of(self, schema: Value<'_>) -> Self {
        let named = schema.get("$schema").and_then(|it| Self::named(it.text()));
        named.filter(|_| self != Self::Mixed).unwrap_or(self)
    }

    /// Whether it has this keyword. A draft ignores the keywords of other drafts.
    pub(super) fn has(self, keyword: &str) -> bool {
        match keyword {
            "id" => matches!(self, Self::V4 | Self::Mixed),
            "$id" | "const" | "contains" | "propertyNames" => self >= Self::V6,
            "if" | "then" | "else" => self >= Self::V7,
            "dependentRequired" | "dependentSchemas" | "minContains" | "maxContains" => {
                self >= Self::V2019
            }
            "unevaluatedItems" | "unevaluatedProperties" => {
                matches!(self, Self::V2019 | Self::V2020)
            }
            "$recursiveRef" | "$recursiveAnchor" => self == Self::V2019,
            "$dynamicRef" | "$dynamicAnchor" => self == Self::V2020,
            "prefixItems" => self >= Self::V2020,
            "additionalItems" => self != Self::V2020,
            _ => true,
        }
    }

    pub(super) fn keyword<'a>(self, schema: Value<'a>, keyword: &str) -> Option<Value<'a>> {
        schema.get(keyword).filter(|_| self.has(keyword))
    }
}

/// A document, or a schema with an `$id` within it.
struct Resource {
    uri: String,
    root: Id,
    document: Id,
    draft: Draft,
}

pub(super) struct Resolver<'a> {
    tape: &'a Tape<'a>,
    resources: Vec<Resource>,
    /// The resource of each value of the tape.
    owners: Vec<u32>,
    /// Resources by their URIs, and documents by the names of the registry's references.
    targets: BTreeMap<String, Id>,
    anchors: BTreeMap<(u32, &'a str), Id>,
    /// By name, the schema in each resource. `$recursiveAnchor` has the empty name.
    pub dynamic_anchors: BTreeMap<&'a str, BTreeMap<u32, Id>>,
    /// The document that stands for the meta-schemas.
    meta: Option<Id>,
    uri_bytes: usize,
}

impl<'a> Resolver<'a> {
    /// Of equal names or `$id`s, that of the schema itself counts, and then that of the last reference.
    pub(super) fn new(
        tape: &'a Tape<'a>,
        (root, draft): (Id, Draft),
        references: &[(&str, Id)],
        meta: Option<Id>,
    ) -> Result<Self, String> {
        let mut resolver = Self {
            tape,
            resources: Vec::new(),
            owners: vec![0; tape.values().len()],
            targets: BTreeMap::new(),
            anchors: BTreeMap::new(),
            dynamic_anchors: BTreeMap::new(),
            meta,
            uri_bytes: 0,
        };
        resolver.add_document(root, BASE.to_owned(), draft)?;
        let own = resolver.owner(root);
        let draft = resolver.draft(root);
        for (name, document) in references.iter().rev().copied().chain(meta.map(|it| ("meta:", it)))
        {
            resolver.targets.entry(name.to_owned()).or_insert(document);
            let uri = resolver.absolute(own, name)?;
            resolver.add_document(document, uri, draft)?;
        }
        Ok(resolver)
    }

    pub(super) fn owner(&self, id: Id) -> u32 {
        self.owners[id as usize]
    }

    pub(super) fn draft(&self, id: Id) -> Draft {
        self.resources[self.owner(id) as usize].draft
    }

    /// The JSON pointer of a value within its document.
    pub(super) fn place(&self, id: Id) -> String {
        let mut value = self.tape.at(self.resources[self.owner(id) as usize].document);
        let mut pointer = String::new();
        // The value is within the last child that begins before it.
        while let Some((name, child)) =
            (value.members().map(|(name, it)| (name.text().to_owned(), it)))
                .chain(value.elements().enumerate().map(|(index, it)| (index.to_string(), it)))
                .filter(|(_, it)| it.id <= id)
                .max_by_key(|(_, it)| it.id)
        {
            pointer = pointer + "/" + &name;
            value = child;
        }
        pointer
    }

    fn add_document(&mut self, root: Id, uri: String, draft: Draft) -> Result<(), String> {
        let schema = self.tape.at(root);
        let owner = self.add(Resource { uri, root, document: root, draft: draft.of(schema) });
        self.index(schema, owner, true)
    }

    fn add(&mut self, resource: Resource) -> u32 {
        self.targets.entry(resource.uri.clone()).or_insert(resource.root);
        self.resources.push(resource);
        self.resources.len() as u32 - 1
    }

    /// Notes the names within a value. Unknown keywords are searched too, since a pointer may lead into them.
    fn index(&mut self, value: Value<'a>, mut owner: u32, is_schema: bool) -> Result<(), String> {
        if is_schema && value.kind() == Kind::Object {
            owner = self.note_names(value, owner)?;
        }
        self.owners[value.id as usize] = owner;
        for element in value.elements() {
            self.index(element, owner, is_schema)?;
        }
        for (keyword, member) in value.members() {
            match keyword.text() {
                "properties" | "patternProperties" | "definitions" | "$defs" | "dependencies"
                | "dependentSchemas"
                    if member.kind() == Kind::Object =>
                {
                    self.owners[member.id as usize] = owner;
                    for (_, inner) in member.members() {
                        self.index(inner, owner, is_schema)?;
                    }
                }
                "const" | "enum" | "default" | "examples" => self.index(member, owner, false)?,
                _ => self.index(member, owner, is_schema)?,
            }
        }
        Ok(())
    }

    /// Returns the resource of the schema.
    fn note_names(&mut self, schema: Value<'a>, mut owner: u32) -> Result<u32, String> {
        let Resource { document, draft, .. } = self.resources[owner as usize];
        let text = |draft: Draft, keyword| draft.keyword(schema, keyword).and_then(Value::as_str);
        let is_ignored =
            draft <= Draft::V7 && schema.id != document && schema.get("$ref").is_some();
        let id = text(draft, "$id").or(text(draft, "id")).filter(|_| !is_ignored).unwrap_or("");
        let (uri, fragment) = id.split_once('#').unwrap_or((id, ""));
        if !uri.is_empty() {
            let uri = self.absolute(owner, uri)?;
            owner = self.add(Resource { uri, root: schema.id, document, draft: draft.of(schema) });
        }
        let Resource { root, draft, .. } = self.resources[owner as usize];
        let dynamic = text(draft, "$dynamicAnchor");
        for name in [Some(fragment), text(draft, "$anchor"), dynamic].into_iter().flatten() {
            if !name.is_empty() {
                self.anchors.entry((owner, name)).or_insert(schema.id);
            }
        }
        let recursive = draft.keyword(schema, "$recursiveAnchor").and_then(Value::as_bool);
        if let Some(name) = dynamic.or((recursive == Some(true) && root == schema.id).then_some(""))
        {
            self.dynamic_anchors.entry(name).or_default().entry(owner).or_insert(schema.id);
        }
        Ok(owner)
    }

    /// The schema that the text of a `$ref` in the schema `from` names.
    pub(super) fn resolve(&mut self, from: Id, text: &str) -> Result<Option<Id>, String> {
        let (name, fragment) = text.split_once('#').unwrap_or((text, ""));
        let root = self.resource(from, name)?;
        let unescaped = percent_decode_str(fragment).decode_utf8().ok();
        let found = root.zip(unescaped).and_then(|(root, it)| self.within(root, &it));
        // The name of a reference may have a fragment.
        Ok(found.or_else(|| self.targets.get(text).copied()))
    }

    fn resource(&mut self, from: Id, name: &str) -> Result<Option<Id>, String> {
        if name.is_empty() {
            return Ok(Some(self.resources[self.owner(from) as usize].root));
        }
        let uri = self.absolute(self.owner(from), name)?;
        let names = [&*uri, name, name.trim_start_matches("./")];
        let root = names.into_iter().find_map(|it| self.targets.get(it).copied());
        let root = root.or(Draft::named(&uri).and(self.meta));
        if root.is_some() || self.draft(from) != Draft::Mixed {
            return Ok(root);
        }
        self.pay(self.targets.len())?;
        let end = name.trim_start_matches(['.', '/']);
        let ends =
            |uri: &str| uri.strip_suffix(end).is_some_and(|it| it.is_empty() || it.ends_with('/'));
        Ok(self.targets.iter().find(|(uri, _)| ends(uri)).map(|(_, root)| *root))
    }

    /// Confluent's registry also tries a pointer from the top of the document, and finds `definitions` as `$defs`.
    fn within(&self, root: Id, fragment: &str) -> Option<Id> {
        let document = self.resources[self.owner(root) as usize].document;
        let other = fragment.strip_prefix("/$defs/").map(|rest| format!("/definitions/{rest}"));
        [root, document].into_iter().find_map(|root| {
            let mut pointers = [Some(fragment), other.as_deref()].into_iter().flatten();
            let found = pointers.find_map(|it| self.tape.at(root).pointer(it)).map(|it| it.id);
            found.or_else(|| self.anchors.get(&(self.owner(root), fragment)).copied())
        })
    }

    /// Resolves a URI against that of a resource, by RFC 3986.
    fn absolute(&mut self, owner: u32, uri: &str) -> Result<String, String> {
        self.pay(self.resources[owner as usize].uri.len() + uri.len())?;
        let (base_origin, base_path) = origin_and_path(&self.resources[owner as usize].uri);
        let uri = uri.trim_end_matches('#');
        let (origin, path) = match origin_and_path(uri) {
            ("", _) if uri.starts_with("//") => {
                return Ok(format!("{}:{uri}", base_origin.split(':').next().unwrap_or("")));
            }
            ("", path) if path.starts_with('/') => (base_origin, path.to_owned()),
            ("", path) => {
                let folder = base_path.rsplit_once('/').map_or("", |(folder, _)| folder);
                (base_origin, format!("{folder}/{path}"))
            }
            (origin, path) => (origin, path.to_owned()),
        };
        let mut segments = Vec::new();
        for segment in path.split('/').filter(|it| *it != ".") {
            if segment == ".." {
                segments.truncate(segments.len().max(2) - 1);
            } else {
                segments.push(segment);
            }
        }
        Ok(format!("{origin}{}", segments.join("/")))
    }

    fn pay(&mut self, bytes: usize) -> Result<(), String> {
        self.uri_bytes += bytes;
        if self.uri_bytes > URI_BYTES_MAX {
            return Err(format!("the URIs of the schema have more than {URI_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

/// The scheme with the authority, and the rest. A relative URI has no origin.
fn origin_and_path(uri: &str) -> (&str, &str) {
    let Some((scheme, rest)) = uri.split_once(':').filter(|(it, _)| !it.contains('/')) else {
        return ("", uri);
    };
    let authority = rest.strip_prefix("//").map_or(0, |it| 2 + it.find('/').unwrap_or(it.len()));
    uri.split_at(scheme.len() + 1 + authority)
}
