//! Lists and ends the connections of a broker, for `flowstone connections`.
//!
//! DescribeLogDirs carries the list in a tagged field, so the list needs Describe on the cluster. AlterReplicaLogDirs carries the
//! request to end connections, so that needs Alter on the cluster. A broker that does not know a field answers without it.

use flowstone_schema::extensions::{CONNECTIONS, END_CONNECTIONS};
use flowstone_schema::{Message, schema};
use std::fmt;

use crate::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse,
};

schema! {
    /// Selects the connections for which all fields hold. A null field holds for each connection.
    message Filter = 0, versions 0..=0, flexible 0 {
        /// The principal.
        principal: Option<String> = None,
        /// The `client.id`.
        client_id: Option<String> = None,
        /// A part of the software's name and version.
        software: Option<String> = None,
        /// The IP address, alone or with the port.
        address: Option<String> = None,
        /// The listener, in upper or lower case.
        listener: Option<String> = None,
    }

    /// A request to end connections.
    message EndConnections = 0, versions 0..=0, flexible 0 {
        /// Which connections of clients are ended.
        filter: Filter,
        /// How long the broker may first wait until it has the latest metadata, such as a new password. With 0, it does not wait.
        metadata_wait_ms: i32,
    }

    /// The connections that one broker has, or has ended.
    message Connections = 0, versions 0..=0, flexible 0 {
        /// The error of a request to end connections. After REQUEST_TIMED_OUT, they were ended without the latest metadata.
        error_code: i16,
        /// The connections, the oldest first.
        listed: Vec<Connection>,
        /// How many more there are, for which the response has no room.
        omitted: i32,
    }

    /// One connection.
    struct Connection {
        /// Whether another node has opened it.
        is_of_node: bool,
        /// The principal. It is empty until the client has authenticated.
        principal: String,
        /// The `client.id` of the last request.
        client_id: String,
        /// The name and version of the client's software (KIP-511).
        software: String,
        /// The client's IP address.
        host: String,
        /// The client's port.
        port: u16,
        /// The listener that has accepted it.
        listener: String,
        /// For how long it is open.
        age_ms: i64,
        /// The bytes of the batches that the client has produced.
        produced_bytes: i64,
        /// The bytes of the batches that the client has consumed.
        consumed_bytes: i64,
    }
}

impl Connection {
    /// `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl Filter {
    /// Whether it selects this connection.
    pub fn selects(&self, connection: &Connection) -> bool {
        let has_address = |it: &String| *it == connection.host || *it == connection.address();
        self.principal.as_ref().is_none_or(|it| *it == connection.principal)
            && self.client_id.as_ref().is_none_or(|it| *it == connection.client_id)
            && self.software.as_ref().is_none_or(|it| connection.software.contains(it))
            && self.address.as_ref().is_none_or(has_address)
            && self.listener.as_ref().is_none_or(|it| it.eq_ignore_ascii_case(&connection.listener))
    }

    /// The request for the list, which asks for no log. `None` if a text is too long.
    pub fn request(&self) -> Option<DescribeLogDirsRequest> {
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        Some(request.with_tag(CONNECTIONS, self.to_vec(0).ok()?.into()))
    }

    /// The filter of a request for the list.
    pub fn of(request: &DescribeLogDirsRequest) -> Option<Self> {
        Self::decode(0, request.unknown_tags.get(CONNECTIONS)?).ok()
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [
            ("principal", &self.principal),
            ("client_id", &self.client_id),
            ("software", &self.software),
            ("address", &self.address),
            ("listener", &self.listener),
        ];
        let set = fields.iter().filter_map(|(name, it)| Some(format!("{name}={}", it.as_ref()?)));
        let set: Vec<String> = set.collect();
        if set.is_empty() { f.write_str("*") } else { f.write_str(&set.join(", ")) }
    }
}

impl EndConnections {
    /// The request, which moves no replica. `None` if a text is too long.
    pub fn request(&self) -> Option<AlterReplicaLogDirsRequest> {
        let field = self.to_vec(0).ok()?.into();
        Some(AlterReplicaLogDirsRequest::default().with_tag(END_CONNECTIONS, field))
    }

    /// The field of a request. A request that also moves replicas ends no connection.
    pub fn of(request: &AlterReplicaLogDirsRequest) -> Option<Self> {
        let field = request.unknown_tags.get(END_CONNECTIONS).filter(|_| request.dirs.is_empty());
        Self::decode(0, field?).ok()
    }
}

impl Connections {
    /// The response to a request for the list.
    pub fn as_list(&self) -> DescribeLogDirsResponse {
        DescribeLogDirsResponse::default().with_tag(CONNECTIONS, self.to_field())
    }

    /// The response to a request to end connections.
    pub fn as_ended(&self) -> AlterReplicaLogDirsResponse {
        AlterReplicaLogDirsResponse::default().with_tag(END_CONNECTIONS, self.to_field())
    }

    /// The list in a response. `None` if the broker does not know the field.
    pub fn listed_in(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::decode(0, response.unknown_tags.get(CONNECTIONS)?).ok()
    }

    /// The ended connections in a response. `None` if the broker does not know the field.
    pub fn ended_in(response: &AlterReplicaLogDirsResponse) -> Option<Self> {
        Self::decode(0, response.unknown_tags.get(END_CONNECTIONS)?).ok()
    }

    fn to_field(&self) -> bytes::Bytes {
        self.to_vec(0).expect("the broker has shortened its texts").into()
    }
}
