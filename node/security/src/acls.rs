//! The ACLs that this node enforces, at one state of the metadata log.

use flowstone_access::{Authorizer, SuperUsers};
use flowstone_config::Config;
use flowstone_metadata::Image;
use flowstone_runtime::offload;
use std::sync::Arc;

/// With more ACLs than this, the authorizer is built on another thread. It takes 1 ms for these.
const BUILT_HERE_MAX: usize = 500;

/// The state before the ACLs of the cluster are known.
const UNKNOWN: u64 = 0;

/// The ACLs, for all shards.
pub struct Acls {
    /// Decides who may do what.
    pub authorizer: Authorizer,
    /// The ACLs as records, for the log. The image has nothing else.
    pub image: Image,
    /// Grows with each change.
    pub state: u64,
}

impl Acls {
    /// No ACLs: only super users may do anything. This counts until those of the cluster are known. `None` without an
    /// authorizer.
    pub fn unknown(config: &Config) -> Option<Arc<Self>> {
        let image = Image::default();
        let state = UNKNOWN;
        let authorizer = Authorizer::new(super_users(config), false, &image);
        config.settings.has_authorizer().then(|| Arc::new(Self { authorizer, image, state }))
    }

    /// The ACLs of an image, after those that are in force now.
    pub async fn after(before: &Arc<Self>, config: &Config, image: &Image) -> Arc<Self> {
        let super_users = super_users(config);
        let open = config.settings.allow_if_no_acl;
        let image = Image { acls: image.acls.clone(), ..Image::default() };
        let is_short = image.acls.len() <= BUILT_HERE_MAX;
        let before = Arc::clone(before);
        let build = move || {
            let authorizer = match before.state {
                UNKNOWN => Authorizer::new(super_users, open, &image),
                _ => before.authorizer.updated(&before.image, &image),
            };
            Arc::new(Self { authorizer, image, state: before.state + 1 })
        };
        if is_short { build() } else { offload(build).await }
    }

    /// Frees them, if nobody else has them. Many are freed on another thread.
    pub async fn free(self: Arc<Self>) {
        if self.image.acls.len() > BUILT_HERE_MAX {
            offload(move || drop(self)).await;
        }
    }
}

fn super_users(config: &Config) -> SuperUsers {
    SuperUsers::new(config.settings.super_users())
}
