//! Where another broker is reached.

use flowstone_links::Address;
use flowstone_metadata::Image;
use flowstone_types::NodeId;

/// The address of a broker on the listener for connections between brokers.
pub fn address(image: &Image, broker: NodeId, listener: &str) -> Option<Address> {
    let endpoints = &image.brokers.get(&broker)?.end_points;
    let endpoint = endpoints.iter().find(|endpoint| endpoint.name == listener)?;
    Some(Address { host: endpoint.host.clone(), port: endpoint.port })
}
