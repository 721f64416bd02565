//! What a page is made from, and the values of its query. A wrong value is a failure that names its field.

use std::collections::BTreeMap;
use std::str::FromStr;

use flowstone_wire::ErrorCode;
use maud::Html;

use super::{REGISTRY_TIME_MAX, failed};
use crate::client::{Cluster, Topic};
use crate::commands::mirror;
use crate::commands::partitions::Place;
use crate::console::Site;
use crate::console::copies::Copies;
use crate::console::history::{History, OWN_LOGIN};
use crate::decode::{Decoder, RegistrySettings};
use crate::failure::Failure;
use crate::http::{Request, StatusCode};

/// What a page is made from.
pub struct View<'a> {
    /// The user's client. It has the metadata of all topics that the user may describe.
    pub cluster: Cluster,
    /// The brokers that answer. The others are not asked again.
    pub serving: Vec<i32>,
    pub history: &'a History,
    pub copies: &'a Copies,
    pub mirrors: Option<&'a mirror::Status>,
    pub registry: &'a RegistrySettings,
    /// Whether each user has a Kafka login. The credentials of the registry are still those of the console.
    pub has_users: bool,
    /// The name of that login.
    pub user: &'a str,
    pub request: &'a Request,
    /// Which page of a long list is wanted, from 1 on.
    pub page: usize,
    /// The status of the response.
    pub status: StatusCode,
}

impl<'a> View<'a> {
    pub(in crate::console) fn new(
        cluster: Cluster,
        serving: Vec<i32>,
        site: &'a Site<'_>,
        request: &'a Request,
    ) -> Result<Self, Failure> {
        let has_users = !site.access.has_own_login();
        let login = request.login.as_ref().filter(|_| has_users);
        let mut view = Self {
            cluster,
            serving,
            history: &site.history,
            copies: &site.copies,
            mirrors: site.mirrors.as_ref(),
            registry: &site.registry,
            has_users,
            user: login.map_or(OWN_LOGIN, |(user, _)| user),
            request,
            page: 1,
            status: StatusCode::OK,
        };
        view.page = view.number("page", "Page")?.unwrap_or(1);
        Ok(view)
    }

    /// A value of the query, or the empty text.
    pub fn asked(&self, key: &str) -> &'a str {
        self.request.query.get(key).map_or("", String::as_str)
    }

    /// A value that the page cannot do without. `title` is the name of its field.
    pub fn required(&self, key: &str, title: &str) -> Result<&'a str, Failure> {
        let text = Some(self.asked(key)).filter(|it| !it.trim().is_empty());
        text.ok_or_else(|| Failure::Usage(format!("{title} is missing.\nThe link needs `{key}=`.")))
    }

    /// A number of 0 or more. It may have commas, as the pages write it.
    pub fn number<T: FromStr>(&self, key: &str, title: &str) -> Result<Option<T>, Failure> {
        let text = self.asked(key).trim();
        match text.replace(',', "").parse() {
            _ if text.is_empty() => Ok(None),
            Ok(number) if !text.starts_with('-') => Ok(Some(number)),
            _ => {
                Err(Failure::Usage(format!("{title}: {text} is not a whole number of 0 or more.")))
            }
        }
    }

    /// The id of a broker of this cluster. It may be down.
    pub fn broker(&mut self, key: &str, title: &str) -> Result<Option<i32>, Failure> {
        let Some(id) = self.number(key, title)? else { return Ok(None) };
        let mut partitions = self.cluster.topics().values().flat_map(|topic| &topic.partitions);
        let is_known = self.cluster.brokers.contains_key(&id)
            || partitions.any(|it| it.replicas.contains(&id))
            || self.cluster.fenced_brokers()?.contains(&id);
        let unknown =
            format!("{title}: the cluster has no broker {id}.\nThe overview lists the brokers.");
        if is_known { Ok(Some(id)) } else { Err(Failure::Usage(unknown)) }
    }

    /// The brokers that are in the metadata, but do not answer.
    pub fn silent(&self) -> Vec<i32> {
        self.cluster.brokers.keys().copied().filter(|id| !self.serving.contains(id)).collect()
    }

    /// A topic that the user may describe.
    pub fn topic(&self, name: &str) -> Result<Topic, Failure> {
        self.cluster.topics().get(name).cloned().ok_or_else(|| Failure::Refused {
            what: format!("topic {name}"),
            code: ErrorCode::UnknownTopicOrPartition as i16,
            message: None,
        })
    }

    /// A part of a page. Its failure stands in its place, and decides the status.
    pub fn part(&mut self, made: Result<Html, Failure>) -> Html {
        made.unwrap_or_else(|failure| {
            let (status, text) = failed(&failure, true);
            self.status = status;
            text
        })
    }

    /// Adds the end offsets of the wanted topics to the history, and returns them.
    pub fn sample(&mut self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<Place, i64> {
        self.history.sample(&mut self.cluster, &self.serving, self.user, is_wanted)
    }

    /// Each page fetches its own schemas.
    pub fn decoder(&self, topic: &str) -> Decoder {
        Decoder::new(self.registry.clone(), topic, REGISTRY_TIME_MAX).with_plain_binary()
    }
}
