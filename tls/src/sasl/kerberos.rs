//! Kerberos, as far as it needs no library: the JAAS line, and `sasl.kerberos.principal.to.local.rules`.

use super::jaas::LoginModule;
use crate::java_regex::{Pattern, Piece, TooManySteps};
use crate::principal_rules::Case;
use thiserror::Error;

/// The name of the mechanism.
pub const NAME: &str = "GSSAPI";
const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule";
const NOT_IN_FIPS: &str = "the FIPS build has no GSSAPI, since Kerberos has cryptography of its own: use SCRAM, \
                           OAUTHBEARER or certificates, or the usual build";

/// Who this process is, by the options of `Krb5LoginModule`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// `None` is any principal of the keytab, or that of the ticket cache.
    pub principal: Option<String>,
    /// Where its secret is.
    pub secret: Secret,
}

/// Where the secret of a principal is. Without a path, the Kerberos library takes its default.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Secret {
    /// `useKeyTab` and `keyTab`.
    Keytab(Option<String>),
    /// `useTicketCache` and `ticketCache`: the tickets of `kinit`.
    TicketCache(Option<String>),
}

impl Identity {
    /// Reads a JAAS line.
    pub fn new(module: &LoginModule) -> Result<Self, String> {
        if crate::fips::IS_BUILD {
            return Err(NOT_IN_FIPS.to_owned());
        }
        module.must_be(MODULE, NAME)?;
        let path = |name| {
            let path = module.option(name)?;
            Some(path.strip_prefix("file:").unwrap_or(path).to_owned())
        };
        let secret = if module.is_on("useKeyTab") {
            module.option("principal").ok_or("useKeyTab=true needs principal=\"...\"")?;
            Secret::Keytab(path("keyTab"))
        } else if module.is_on("useTicketCache") {
            Secret::TicketCache(path("ticketCache"))
        } else {
            return Err("Krb5LoginModule needs useKeyTab=true or useTicketCache=true".to_owned());
        };
        let principal = module.option("principal").filter(|name| *name != "*").map(str::to_owned);
        Ok(Self { principal, secret })
    }
}

/// The first part of the principals of the servers: `serviceName` of the JAAS line, or `sasl.kerberos.service.name`.
pub(super) fn service_name(
    module: &LoginModule,
    configured: Option<&str>,
) -> Result<String, String> {
    match (module.option("serviceName"), configured) {
        (Some(one), Some(other)) if one != other => Err(format!(
            "serviceName is {one}, but sasl.kerberos.service.name is {other}: remove one of them"
        )),
        (Some(name), _) | (_, Some(name)) => Ok(name.to_owned()),
        (None, None) => Err("set sasl.kerberos.service.name, for example to kafka".to_owned()),
    }
}

/// `sasl.kerberos.principal.to.local.rules`, as Kafka's `KerberosShortNamer` applies them.
#[derive(Debug)]
pub struct Rules {
    default_realm: String,
    rules: Vec<Rule>,
}

#[derive(Debug)]
enum Rule {
    /// The first part of a name in the default realm.
    Default,
    Format(Box<Format>),
}

/// `RULE:[parts:format](whole)s/pattern/replacement/g/L`
#[derive(Debug)]
struct Format {
    parts: usize,
    /// Group 0 is the realm.
    template: Vec<Piece>,
    whole: Option<Pattern>,
    /// The last one says whether all matches are replaced.
    substitution: Option<(Pattern, Vec<Piece>, bool)>,
    case: Case,
}

/// A rule cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error(
    "sasl.kerberos.principal.to.local.rules: `{0}` is not a rule; write DEFAULT or \
     RULE:[PARTS:FORMAT](PATTERN)s/PATTERN/REPLACEMENT/, with g for all matches and /L or /U for lower or upper case"
)]
pub struct InvalidRule(String);

/// The rules make no user name of a Kerberos name.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("sasl.kerberos.principal.to.local.rules make no name without / and @ of {0:?}")]
pub struct NoLocalName(String);

impl Rules {
    /// Reads the rules.
    pub fn parse(rules: &[String], default_realm: &str) -> Result<Self, InvalidRule> {
        let rule = |text: &String| match text.as_str() {
            "DEFAULT" => Ok(Rule::Default),
            _ => Format::parse(text)
                .map(|format| Rule::Format(Box::new(format)))
                .ok_or_else(|| InvalidRule(text.clone())),
        };
        let rules = rules.iter().map(rule).collect::<Result<_, _>>()?;
        Ok(Self { default_realm: default_realm.to_owned(), rules })
    }

    /// The user name for `service/host@REALM` or `user@REALM`.
    pub fn apply(&self, name: &str) -> Result<String, NoLocalName> {
        let Some((before, realm)) = name.split_once('@') else { return Ok(name.to_owned()) };
        let parts: Vec<&str> = [realm].into_iter().chain(before.split('/')).collect();
        let is_simple = |text: &str| !text.contains(['/', '@']);
        let local = self.rules.iter().find_map(|rule| match rule {
            Rule::Default => (realm == self.default_realm).then(|| Ok(parts[1].to_owned())),
            Rule::Format(format) => format.apply(&parts).transpose(),
        });
        let local = local.and_then(Result::ok);
        let local = local.filter(|local| parts.len() <= 3 && is_simple(realm) && is_simple(local));
        local.ok_or_else(|| NoLocalName(name.to_owned()))
    }
}

impl Format {
    fn parse(text: &str) -> Option<Self> {
        let (parts, rest) = text.strip_prefix("RULE:[")?.split_once(':')?;
        let parts = parts.parse().ok()?;
        let (template, mut rest) = rest.split_once(']')?;
        let mut whole = None;
        let mut substitution = None;
        if let Some(inside) = rest.strip_prefix('(') {
            let (pattern, behind) = inside.split_once(')')?;
            whole = Some(Pattern::new(pattern).ok()?);
            rest = behind;
        }
        if let Some(inside) = rest.strip_prefix("s/") {
            let (pattern, inside) = inside.split_once('/')?;
            let (replacement, behind) = inside.split_once('/')?;
            let pattern = Pattern::new(pattern).ok()?;
            let replacement = pattern.pieces(replacement)?;
            substitution = Some((pattern, replacement, behind.starts_with('g')));
            rest = behind.strip_prefix('g').unwrap_or(behind);
        }
        let case = match rest.strip_prefix('/').unwrap_or(rest) {
            "" => Case::Keep,
            "L" => Case::Lower,
            "U" => Case::Upper,
            _ => return None,
        };
        Some(Self { parts, template: parse_template(template, parts)?, whole, substitution, case })
    }

    /// `parts` begin with the realm.
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, TooManySteps> {
        if parts.len() - 1 != self.parts {
            return Ok(None);
        }
        let texts = self.template.iter().map(|piece| match piece {
            Piece::Text(text) => text.as_str(),
            Piece::Group(part) => parts[*part],
        });
        let name: String = texts.collect();
        if let Some(whole) = &self.whole
            && !whole.matches(&name)?
        {
            return Ok(None);
        }
        Ok(Some(self.case.apply(match &self.substitution {
            Some((pattern, replacement, all)) => pattern.replace(&name, replacement, *all)?,
            None => name,
        })))
    }
}

/// `$1@$0`, for names with this many parts.
fn parse_template(text: &str, parts: usize) -> Option<Vec<Piece>> {
    let mut between = text.split('$');
    let mut pieces = vec![Piece::Text(between.next()?.to_owned())];
    for behind in between {
        let text = behind.trim_start_matches(|c: char| c.is_ascii_digit());
        let part =
            behind[..behind.len() - text.len()].parse().ok().filter(|part| *part <= parts)?;
        pieces.extend([Piece::Group(part), Piece::Text(text.to_owned())]);
    }
    Some(pieces)
}
