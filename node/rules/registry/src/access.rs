//! Who may do what. A subject has the ACLs of its topic, and a context those of the cluster.
//!
//! A permission is checked before the table is read, so an error never tells whether a hidden subject exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_types::AclOperation::{self, Describe};
use flowstone_types::AclResource;

use crate::decide::{Deciding, Step, Stop};
use crate::response::{ApiError, code};
use crate::stored::LATEST;
use crate::subject;
use crate::table::Context;

/// So many subjects of an id are tried before all of them. One id may have thousands, and most readers may read the first.
const FIRST_HOLDERS: usize = 16;

/// A question for the authorizer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Question {
    /// The operation.
    pub operation: AclOperation,
    /// A topic, or the cluster.
    pub resource: AclResource,
    /// The resource's name.
    pub name: String,
}

/// What is known about the user's permissions.
#[derive(Clone, Debug)]
pub enum Access {
    /// There is no authorizer, or the user is a super user.
    Everything,
    /// The authorizer's answers so far.
    Answers(BTreeMap<Question, bool>),
}

impl Question {
    /// For a subject, or for the scope of a whole context.
    pub(crate) fn new(operation: AclOperation, scope: &str) -> Self {
        let (resource, name) = match subject::topic(scope) {
            "" => (AclResource::Cluster, AclResource::CLUSTER_NAME),
            topic => (AclResource::Topic, topic),
        };
        Self { operation, resource, name: name.to_owned() }
    }
}

impl Deciding<'_> {
    /// The answer for each subject. It asks for all missing answers at once.
    pub fn may_each<S: AsRef<str>>(
        &self,
        operation: AclOperation,
        subjects: impl IntoIterator<Item = S>,
    ) -> Step<Vec<bool>> {
        self.answers(subjects.into_iter().map(|it| move || Question::new(operation, it.as_ref())))
    }

    /// The same for several operations on one subject.
    pub fn may(&self, operations: &[AclOperation], subject: &str) -> Step<Vec<bool>> {
        self.answers(operations.iter().map(|it| || Question::new(*it, subject)))
    }

    fn answers(
        &self,
        questions: impl Iterator<Item = impl FnOnce() -> Question>,
    ) -> Step<Vec<bool>> {
        let mut answers = Vec::new();
        let mut open = BTreeSet::new();
        for question in questions {
            self.step(1)?;
            let Access::Answers(known) = self.situation.access else {
                answers.push(true);
                continue;
            };
            let question = question();
            match known.get(&question) {
                Some(answer) => answers.push(*answer),
                None => drop(open.insert(question)),
            }
        }
        if open.is_empty() { Ok(answers) } else { Err(Stop::Ask(open.into_iter().collect())) }
    }

    pub fn require(&self, operation: AclOperation, scope: &str) -> Step<()> {
        if self.may(&[operation], scope)?[0] {
            return Ok(());
        }
        let question = Question::new(operation, scope);
        let resource = match question.resource {
            AclResource::Cluster => "the cluster".to_owned(),
            _ => format!("the topic '{}'", question.name),
        };
        let message =
            format!("The user is not authorized: this request needs {operation:?} on {resource}.");
        Err(Stop::Denied(question, ApiError::new(code::FORBIDDEN, message)))
    }

    /// Keeps the entries whose subjects the user may read.
    pub fn readable<T>(&self, all: Vec<T>, subject: impl Fn(&T) -> &str) -> Step<Vec<T>> {
        let answers = self.may_each(Describe, all.iter().map(subject))?;
        Ok(all.into_iter().zip(answers).filter_map(|(it, may)| may.then_some(it)).collect())
    }

    /// Requires each version to be readable: through its subject, or through a readable subject that refers to it.
    /// A deserializer fetches the references of a schema by their subjects and versions.
    pub fn require_versions(&self, versions: &[(&str, i32)]) -> Step<()> {
        let answers = self.may_each(Describe, versions.iter().map(|it| it.0))?;
        let mut hidden = Vec::new();
        let denied = versions.iter().zip(answers).filter(|(_, may)| !may);
        for (subject, number) in denied.map(|(it, _)| *it).collect::<BTreeSet<_>>() {
            let start = (number != LATEST).then_some((subject, number as u32));
            hidden.push((subject, self.all_referrers(start.into_iter().collect())?));
        }
        self.may_each(Describe, hidden.iter().flat_map(|it| &it.1))?;
        for (subject, referrers) in hidden {
            if !self.may_each(Describe, referrers)?.contains(&true) {
                self.require(Describe, subject)?;
            }
        }
        Ok(())
    }

    /// Whether a readable subject has this id, or refers to it.
    pub fn may_read_id(&self, context: &Context, id: u32) -> Step<bool> {
        if matches!(self.situation.access, Access::Everything) {
            return Ok(true);
        }
        let named = Some(&self.call.subject).filter(|it| self.table.holds(it, id));
        let named = named.filter(|it| std::ptr::eq(self.table.context_of(it), context));
        if self.may_each(Describe, named)?.contains(&true)
            || self.may_each(Describe, context.holders(id).take(FIRST_HOLDERS))?.contains(&true)
            || self.may_each(Describe, context.holders(id))?.contains(&true)
        {
            return Ok(true);
        }
        let mut versions = Vec::new();
        for subject in context.holders(id) {
            let with_id = self.versions(subject)?.iter().filter(|it| it.schema.id == id);
            versions.extend(with_id.map(|it| (&**subject, it.number)));
        }
        Ok(self.may_each(Describe, self.all_referrers(versions)?)?.contains(&true))
    }

    /// The subjects that refer to one of these versions, directly or indirectly.
    fn all_referrers<'a>(&'a self, mut open: Vec<(&'a str, u32)>) -> Step<BTreeSet<&'a Arc<str>>> {
        let mut seen = BTreeSet::new();
        while let Some((subject, number)) = open.pop() {
            for (referrer, version) in self.table.referrers(subject, number) {
                self.step(1)?;
                if seen.insert((referrer, version.number)) {
                    open.push((referrer, version.number));
                }
            }
        }
        Ok(seen.into_iter().map(|(subject, _)| subject).collect())
    }
}
