//! Parses a request into its route and its parameters.

use flowstone_http::unescaped;

use crate::body::{self, Posted};
use crate::response::{ApiError, code};
use crate::settings::{Config, Mode};
use crate::stored::LATEST;
use crate::subject::{self, DEFAULT_CONTEXT};

/// A parsed request.
#[derive(Debug)]
pub struct Call {
    pub(crate) route: Route,
    /// The subject, scope or prefix that the request names, with its context. It may be empty.
    pub(crate) subject: String,
    pub(crate) query: Query,
    /// Older clients fail on members that they do not know.
    pub(crate) accepts_unknown_properties: bool,
}

macro_rules! routes {
    ($( $name:literal $variant:ident $(($($field:ty),+))?, )+) => {
        #[derive(Debug)]
        pub enum Route { $( $variant $(($($field),+))?, )+ }

        impl Call {
            /// Every result of [`Self::name`].
            pub const NAMES: &[&str] = &[$($name),+];

            /// The name of the route, for metrics and the audit log.
            pub const fn name(&self) -> &'static str {
                match self.route { $( Route::$variant { .. } => $name, )+ }
            }
        }
    };
}

routes! {
    "GetRoot" Root,
    "GetClusterId" ClusterId,
    "GetServerVersion" ServerVersion,
    "ListSchemaTypes" Types,
    "GetSchemaById" Id(u32),
    "GetSchemaTextById" IdText(u32),
    "ListSubjectsOfId" IdSubjects(u32),
    "ListVersionsOfId" IdVersions(u32),
    "GetSchemaByGuid" Guid(u128),
    "ListIdsOfGuid" GuidIds(u128),
    "ListSchemas" Schemas,
    "ListSubjects" Subjects,
    "ListContexts" Contexts,
    "ListVersions" Versions,
    "GetVersion" Version(i32),
    "GetVersionText" VersionText(i32),
    "ListReferrers" Referrers(i32),
    "GetVersionByMetadata" WithMetadata,
    "LookUpSchema" LookUp(Posted),
    "RegisterSchema" Register(Posted),
    "CheckCompatibility" Compatibility(Posted, Option<i32>),
    "DeleteSubject" DeleteSubject,
    "DeleteVersion" DeleteVersion(i32),
    "DeleteContext" DeleteContext,
    "GetConfig" Config,
    "SetConfig" SetConfig(Config),
    "DeleteConfig" DeleteConfig,
    "GetMode" Mode,
    "SetMode" SetMode(Mode),
    "DeleteMode" DeleteMode,
}

impl Call {
    /// `target` is the path with its query, not yet decoded. The time is linear in the target and the body.
    pub fn parse(
        method: &str,
        target: &str,
        body: &[u8],
        accepts_unknown_properties: bool,
    ) -> Result<Self, ApiError> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query = Query::parse(query)?;
        // The path is split first, because a subject may contain an escaped slash.
        let segments = path.trim_matches('/').split('/').map(decoded);
        let segments = segments.collect::<Result<Vec<_>, _>>()?;
        let segments: Vec<_> = segments.iter().map(String::as_str).collect();
        let (context, segments) = match &segments[..] {
            ["contexts", name, rest @ ..] if !rest.is_empty() => (Some(context_named(name)?), rest),
            all => (None, all),
        };
        let route = |method: &str| route(method, segments, context.as_deref(), &query, body);
        let Some((route, subject)) = route(method)? else {
            let has_other_method =
                ["GET", "POST"].into_iter().any(|it| !matches!(route(it), Ok(None)));
            return Err(if has_other_method {
                ApiError::new(code::WRONG_METHOD, "This route does not take this method.")
            } else {
                let message = "This registry has no such route. It has no associations, exporters, keys or tags.";
                ApiError::new(code::UNKNOWN_ROUTE, message)
            });
        };
        query.refuse_unsupported()?;
        Ok(Self { route, subject, query, accepts_unknown_properties })
    }

    /// Whether a decision may have records.
    pub const fn may_write(&self) -> bool {
        use Route as R;
        matches!(
            self.route,
            R::Register(_)
                | R::DeleteSubject
                | R::DeleteVersion(_)
                | R::DeleteContext
                | R::SetConfig(_)
                | R::DeleteConfig
                | R::SetMode(_)
                | R::DeleteMode
        )
    }
}

/// The route, and the subject that it names. `None` if there is no such route.
fn route(
    method: &str,
    segments: &[&str],
    context: Option<&str>,
    query: &Query,
    body: &[u8],
) -> Result<Option<(Route, String)>, ApiError> {
    use Route as R;
    let named = match segments {
        [_, _, ..] if segments.contains(&"") => return Ok(None),
        ["subjects" | "config" | "mode", name, ..] | ["compatibility", "subjects", name, ..] => {
            name
        }
        ["contexts", name] => &*format!(":{}:", context_named(name)?),
        ["schemas", "ids", ..] => query.get("subject").unwrap_or_default(),
        ["subjects"] if context.is_none() && !query.has("subjectPrefix") => ":*:",
        ["subjects" | "schemas"] => query.get("subjectPrefix").unwrap_or_default(),
        _ => "",
    };
    let subject = subject::qualified(context.unwrap_or(DEFAULT_CONTEXT), named);
    let posted = || body::schema(body, subject::context(&subject));
    let route = match (method, segments) {
        ("GET" | "POST", [""]) => R::Root,
        ("GET", ["v1", "metadata", "id"]) => R::ClusterId,
        ("GET", ["v1", "metadata", "version"]) => R::ServerVersion,
        ("GET", ["schemas"]) => R::Schemas,
        ("GET", ["schemas", "types"]) => R::Types,
        ("GET", ["schemas", "ids", it]) => R::Id(id(it)?),
        ("GET", ["schemas", "ids", it, "schema"]) => R::IdText(id(it)?),
        ("GET", ["schemas", "ids", it, "subjects"]) => R::IdSubjects(id(it)?),
        ("GET", ["schemas", "ids", it, "versions"]) => R::IdVersions(id(it)?),
        ("GET", ["schemas", "guids", it]) => R::Guid(guid(it)?),
        ("GET", ["schemas", "guids", it, "ids"]) => R::GuidIds(guid(it)?),
        ("GET", ["subjects"]) => R::Subjects,
        ("POST", ["subjects", _]) => R::LookUp(posted()?),
        ("DELETE", ["subjects", _]) => R::DeleteSubject,
        ("GET", ["subjects", _, "metadata"]) => R::WithMetadata,
        ("GET", ["subjects", _, "versions"]) => R::Versions,
        ("POST", ["subjects", _, "versions"]) => R::Register(posted()?),
        ("GET", ["subjects", _, "versions", it]) => R::Version(version(it)?),
        ("DELETE", ["subjects", _, "versions", it]) => R::DeleteVersion(version(it)?),
        ("GET", ["subjects", _, "versions", it, "schema"]) => R::VersionText(version(it)?),
        ("GET", ["subjects", _, "versions", it, "referencedby"]) => R::Referrers(version(it)?),
        ("POST", ["compatibility", "subjects", _, "versions"]) => R::Compatibility(posted()?, None),
        ("POST", ["compatibility", "subjects", _, "versions", it]) => {
            R::Compatibility(posted()?, Some(version(it)?))
        }
        ("GET", ["config"] | ["config", _]) => R::Config,
        ("PUT", ["config"] | ["config", _]) => R::SetConfig(body::config(body)?),
        ("DELETE", ["config"] | ["config", _]) => R::DeleteConfig,
        ("GET", ["mode"] | ["mode", _]) => R::Mode,
        ("PUT", ["mode"] | ["mode", _]) => R::SetMode(body::mode(body)?),
        ("DELETE", ["mode"] | ["mode", _]) => R::DeleteMode,
        ("GET", ["contexts"]) => R::Contexts,
        ("DELETE", ["contexts", _]) => R::DeleteContext,
        _ => return Ok(None),
    };
    Ok(Some((route, subject)))
}

/// A context in a path may lack its dot, and may have its colons.
fn context_named(segment: &str) -> Result<String, ApiError> {
    let name = segment.trim_matches(':');
    if name.contains(':') {
        return Err(ApiError::new(code::BAD_REQUEST, "The name of a context cannot have a colon."));
    }
    Ok(format!(".{}", name.strip_prefix('.').unwrap_or(name)))
}

fn id(segment: &str) -> Result<u32, ApiError> {
    segment.parse().map_err(|_| ApiError::schema_not_found())
}

fn guid(segment: &str) -> Result<u128, ApiError> {
    let digits = segment.replace('-', "");
    let guid = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32);
    guid.ok_or_else(ApiError::schema_not_found)
}

fn version(segment: &str) -> Result<i32, ApiError> {
    match segment.trim().parse() {
        Ok(number @ (LATEST | 1..)) => Ok(number),
        _ if segment.trim().eq_ignore_ascii_case("latest") => Ok(LATEST),
        _ => Err(ApiError::new(
            code::INVALID_VERSION,
            format!(
                "The specified version '{segment}' is not a valid version id. Use a positive number, or latest."
            ),
        )),
    }
}

fn decoded(text: &str) -> Result<String, ApiError> {
    String::from_utf8(unescaped(text))
        .map_err(|_| ApiError::new(code::BAD_REQUEST, "The path or the query is not UTF-8."))
}

/// The parameters of a request, in their order.
#[derive(Debug)]
pub struct Query(Vec<(String, String)>);

impl Query {
    fn parse(query: &str) -> Result<Self, ApiError> {
        let query = query.replace('+', " ");
        let pairs = query.split('&').filter(|it| !it.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok((decoded(name)?, decoded(value)?))
        });
        pairs.collect::<Result<_, _>>().map(Self)
    }

    fn refuse_unsupported(&self) -> Result<(), ApiError> {
        let filters = ["findTags", "ruleType", "resourceType", "associationType", "lifecycle"];
        let unsupported = filters.into_iter().find(|name| self.get(name).is_some());
        match unsupported.or(self.is("aliases").then_some("aliases")) {
            Some(name) => Err(ApiError::unsupported(&format!("the parameter {name}"))),
            None => Ok(()),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }

    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(it, _)| it == name).map(|(_, value)| &**value)
    }

    /// An empty value counts as a missing one.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next().filter(|value| !value.is_empty())
    }

    /// Python's client sends `True`.
    pub fn is(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The part of a list that `offset` and `limit` choose.
    pub fn page<T>(
        &self,
        all: impl IntoIterator<Item = T>,
        default_limit: usize,
    ) -> Result<Vec<T>, ApiError> {
        let positive = |name: &str| match self.get(name).map(str::parse::<i64>).transpose() {
            Ok(number) => Ok(number.filter(|it| *it > 0).map(|it| it as usize)),
            Err(_) => Err(ApiError::new(
                code::BAD_REQUEST,
                format!("The parameter {name} is not a number."),
            )),
        };
        let offset = positive("offset")?;
        let limit = positive("limit")?;
        Ok(all.into_iter().skip(offset.unwrap_or(0)).take(limit.unwrap_or(default_limit)).collect())
    }
}
