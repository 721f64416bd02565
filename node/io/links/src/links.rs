//! The links of one shard.

use crate::{Address, Link, Security};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Links by address. Requests that may wait long need links of their own, because responses come in order.
pub struct Links {
    client_id: String,
    security: Security,
    open: RefCell<BTreeMap<Address, Link>>,
}

impl Links {
    /// Links whose requests have this client id.
    pub fn new(client_id: impl Into<String>, security: &Security) -> Self {
        let client_id = client_id.into();
        let security = security.clone();
        Self { client_id, security, open: RefCell::default() }
    }

    /// The link to `address`.
    pub fn to(&self, address: &Address) -> Link {
        if let Some(link) = self.open.borrow().get(address) {
            return link.clone();
        }
        let link = Link::new(address.clone(), self.client_id.clone(), &self.security);
        self.open.borrow_mut().insert(address.clone(), link.clone());
        link
    }

    /// Closes the links to addresses that are not `wanted` any more.
    pub fn retain(&self, wanted: impl Fn(&Address) -> bool) {
        self.open.borrow_mut().retain(|address, _| wanted(address));
    }
}
