//! Keeps a process with an old file, or with other keys, from writing to a protected copy.
//!
//! The copy has the fingerprint of its field rule: in `flowstone.mirror.source`, which the broker compares at each write, or
//! in the progress of `mode = copy`. A process that disagrees ends. If it stayed, it would keep the right ones out of the group.

use flowstone_client::mirror::{MirrorState, state_of};
use flowstone_client::{Cluster, Configs, Error, Network};

use crate::config::Mode;
use crate::flow::{Clients, Flow};
use crate::mark::Mark;
use crate::progress::Changes;
use crate::survey::{Step, Surveyed};

impl<N: Network + Clone> Flow<N> {
    /// A survey after which this process may write. Mirror topics get the fingerprints of its rules.
    pub(crate) async fn survey_for_writes(
        &self,
        clients: &mut Clients<N>,
    ) -> Result<Vec<Surveyed>, Error> {
        let mut topics = self.survey(&mut clients.0, &mut clients.1).await?;
        self.membership.borrow().exclusions().refuse(&mut topics);
        Box::pin(self.guard(clients, &mut topics)).await;
        let target = &mut clients.1;
        let mut changes = Vec::new();
        for topic in
            topics.iter_mut().filter(|it| it.step == Step::Copy && self.config.mode == Mode::Exact)
        {
            let mark = self.new_mark(topic).map_err(|why| self.disagree(why))?;
            changes.extend(mark.map(|mark| (topic, mark)));
        }
        for (topic, mark) in changes {
            let name = &topic.name;
            let own = &mut topic.target_configs.own;
            // A promotion may have begun since the survey.
            if state_of(&target.topic_config(name).await?.own) != state_of(own) {
                return Err(Error::Invalid(format!("{name} has just changed, and is read again")));
            }
            let mark = Configs::from([(MirrorState::SOURCE_KEY.to_owned(), mark)]);
            match target.alter_topic_configs(name, &mark, &[]).await {
                Ok(()) => {
                    self.log(format_args!("{name} has the fingerprint of this file now"));
                    own.extend(mark);
                }
                Err(error) if error.may_pass() => return Err(error),
                Err(error) => self.warn(format_args!(
                    "{name} lacks the fingerprint of this file, so a process with another field rule could write to it: {error}"
                )),
            }
        }
        Ok(topics)
    }

    /// Refuses the topics for which a process with this file would end, or which it would not copy.
    pub async fn refuse_other_rules(
        &self,
        target: &mut Cluster<N>,
        topics: &mut [Surveyed],
    ) -> Result<(), Error> {
        self.read_exclusions(target).await?.0.refuse(topics);
        let mut progress = Changes::new();
        if topics.iter().any(|it| it.step == Step::Copy) {
            progress = self.stored_progress(target).await?;
        }
        for topic in topics.iter_mut().filter(|it| it.step == Step::Copy) {
            let checked = match self.config.mode {
                Mode::Exact => self.new_mark(topic).map(drop),
                Mode::Copy => self.rule_after(topic, &progress).map(drop),
            };
            if let Err(why) = checked {
                topic.step = Step::Refused(why);
            }
        }
        Ok(())
    }

    /// `flowstone.mirror.source` with the fingerprint of this file. `None` if the topic has that already.
    fn new_mark(&self, topic: &Surveyed) -> Result<Option<String>, String> {
        let mark = &topic.target_mark;
        let rule = self.host.fingerprint(&topic.source.name).after(&mark.rule);
        let rule = rule.map_err(|why| format!("{} {why}", topic.name))?;
        let is_protected = mark.is_protected || !mark.rule.is_empty();
        Ok((rule != mark.rule).then(|| Mark { is_protected, rule, ..mark.clone() }.to_string()))
    }

    /// The fingerprint that follows the progress of a topic. All partitions count, because a new one has no progress.
    pub(crate) fn rule_after(&self, topic: &Surveyed, all: &Changes) -> Result<String, String> {
        let name = &topic.source.name;
        let own = self.host.fingerprint(name);
        let ids = Some(topic.topic_ids());
        let progress = all.range((name.clone(), 0)..=(name.clone(), i32::MAX)).flat_map(|it| it.1);
        let of_copy = progress.filter(|it| it.topic_ids == ids && !it.rule.is_empty());
        let mut stored: Vec<&str> = of_copy.map(|it| &*it.rule).collect();
        stored.dedup();
        let rule = stored.into_iter().try_fold(own.to_string(), |_, stored| own.after(stored));
        rule.map_err(|why| format!("{} {why}", topic.name))
    }

    /// Ends the flow with this error.
    pub(crate) fn disagree(&self, why: String) -> Error {
        let error = Error::Invalid(why);
        self.stop_with(error.clone());
        error
    }
}
