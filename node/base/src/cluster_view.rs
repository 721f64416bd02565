//! The cluster as one shard knows it: its latest image of the metadata log, and the configuration that follows
//! from it.

use crate::node::Node;
use crate::refusal::Refusal;
use crate::settings::{self, TopicSettings};
use flowstone_config::Config;
use flowstone_log::Durability;
use flowstone_metadata::Image;
use flowstone_types::{Offset, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use foldhash::fast::FixedState;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

/// The cluster metadata and the configuration of one shard.
pub struct ClusterView {
    image: RefCell<(Arc<Image>, Offset)>,
    /// The offset of the last image that created, deleted or enlarged a topic, or changed an ACL.
    pub topics_changed_at: Cell<Offset>,
    /// The offset of the last image that changed a config of a topic or a broker.
    pub configs_changed_at: Cell<Offset>,
    /// The node's configuration, overridden by the dynamic broker configs in the metadata log.
    config: RefCell<Rc<Config>>,
    settings: RefCell<HashMap<Uuid, Rc<TopicSettings>, FixedState>>,
    /// If it is set, the other topics are flushed, whatever their `flowstone.durability` is. The broker has stored that promise
    /// for its next start. After a change, call [`Self::forget_topic`].
    pub unflushed_topics: RefCell<Option<BTreeSet<Uuid>>>,
}

impl ClusterView {
    /// An empty cluster. The configuration is that of the node's file.
    pub fn new(config: &Config) -> Self {
        Self {
            image: RefCell::default(),
            topics_changed_at: Cell::default(),
            configs_changed_at: Cell::default(),
            config: RefCell::new(Rc::new(config.clone())),
            settings: RefCell::default(),
            unflushed_topics: RefCell::default(),
        }
    }

    /// The name of the topic with this id.
    pub fn topic_name(&self, id: Uuid) -> Option<Arc<str>> {
        self.image.borrow().0.topics.with_id(id).map(|topic| Arc::clone(&topic.name))
    }

    /// The latest image.
    pub fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.borrow().0)
    }

    /// The latest image, and the offset of the metadata log up to which it holds all changes.
    pub fn image_at(&self) -> (Arc<Image>, Offset) {
        self.image.borrow().clone()
    }

    /// Replaces the image by a newer one.
    pub fn set_image(&self, image: Arc<Image>, offset: Offset) {
        *self.image.borrow_mut() = (image, offset);
    }

    /// The configuration in force.
    pub fn config(&self) -> Rc<Config> {
        Rc::clone(&self.config.borrow())
    }

    /// Applies the dynamic broker configs of an image. Returns a message for each config that is not valid.
    pub fn reconfigure(&self, node: &Node, image: &Image) -> Vec<String> {
        let references = node.status.references.lock().expect("no shard panics and lives").clone();
        let fixed = node.config.with_references(references);
        let (config, problems) = settings::dynamic(&fixed, image, node.id);
        *self.config.borrow_mut() = Rc::new(config);
        self.settings.borrow_mut().clear();
        problems
    }

    /// Finds the partition that a request names, by topic id if there is one, else by topic name.
    pub fn resolve(&self, name: &str, id: Uuid, index: i32) -> Result<PartitionId, Refusal> {
        let (image, _) = &*self.image.borrow();
        let (topic, unknown) = if id.is_zero() {
            (image.topics.named(name), ErrorCode::UnknownTopicOrPartition)
        } else {
            (image.topics.with_id(id), ErrorCode::UnknownTopicId)
        };
        let topic = topic.ok_or(unknown)?;
        topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        Ok(PartitionId { topic: topic.id, index })
    }

    /// The settings of a topic. They are resolved on first use.
    pub fn settings(&self, topic: Uuid) -> Result<Rc<TopicSettings>, Refusal> {
        if let Some(settings) = self.settings.borrow().get(&topic) {
            return Ok(Rc::clone(settings));
        }
        let (image, _) = &*self.image.borrow();
        let topic = image.topics.with_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
        let mut settings = TopicSettings::resolve(&self.config.borrow(), image, &topic.name);
        if self.unflushed_topics.borrow().as_ref().is_some_and(|it| !it.contains(&topic.id)) {
            Arc::make_mut(&mut settings.log).durability = Durability::Flushed;
        }
        let settings = Rc::new(settings);
        self.settings.borrow_mut().insert(topic.id, Rc::clone(&settings));
        Ok(settings)
    }

    /// A topic was deleted, or its configs have changed.
    pub fn forget_topic(&self, topic: Uuid) {
        self.settings.borrow_mut().remove(&topic);
    }
}
