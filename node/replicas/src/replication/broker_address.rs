//! Where another broker is reached.

use flowstone_links::Address;
use flowstone_metadata::Image;
use flowstone_types::NodeId;

/// The address of a broker on the listener for connections between brokers.
pub fn address(image: &Image, broker: NodeId, listener: &str) -> Option<Address> {
    let (host, port) = host_and_port(image, broker, listener)?;
    Some(Address { host: host.to_owned(), port })
}

/// As `address`, without a copy.
pub(super) fn host_and_port<'a>(
    image: &'a Image,
    broker: NodeId,
    listener: &str,
) -> Option<(&'a str, u16)> {
    let endpoints = &image.brokers.get(&broker)?.end_points;
    let endpoint = endpoints.iter().find(|endpoint| endpoint.name == listener)?;
    Some((&endpoint.host, endpoint.port))
}
