//! The quotas of addresses on new connections (KIP-612).

use crate::paces::{Kind, Quota};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use core::net::IpAddr;
use flowstone_metadata::Image;

const IP: &str = "ip";

/// `connection_creation_rate` by address.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct AddressRates {
    own: BTreeMap<IpAddr, f64>,
    /// For each address without a quota of its own.
    default: Option<f64>,
}

impl AddressRates {
    /// Those of an image.
    pub fn of(image: &Image) -> Self {
        let mut rates = Self::default();
        for (entity, quotas) in &image.client_quotas {
            let [(kind, name)] = &entity[..] else { continue };
            let Some(rate) = quotas.get(Kind::Connection.key()).filter(|_| kind == IP) else {
                continue;
            };
            match name.as_deref().map(str::parse::<IpAddr>) {
                None => rates.default = Some(*rate),
                Some(Ok(address)) => {
                    rates.own.insert(address.to_canonical(), *rate);
                }
                // Apache Kafka's controller may have stored a host name.
                Some(Err(_)) => {}
            }
        }
        rates
    }

    /// The quota of an address.
    pub fn quota(&self, address: IpAddr) -> Option<Quota> {
        let address = address.to_canonical();
        let rate = *self.own.get(&address).or(self.default.as_ref())?;
        let sharers = [(IP.to_string(), Some(address.to_string()))].into();
        Some(Quota { kind: Kind::Connection, sharers, rate })
    }
}
