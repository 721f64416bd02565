//! The table of APIs: every fact about each supported request.
//!
//! `ApiVersions`, decoding, encoding, dispatch (`with_request!`), the broker's request loop, size limits,
//! authorisation and the table in docs/reference-apis.md use it. An API is added only when the daemon has a handler for
//! it, so every advertised API works.
//!
//! CONTRIBUTING.md lists the steps to add an API.
//!
//! These columns are optional. They stand in this order before `at most`:
//!
//! | column | field | without it |
//! |---|---|---|
//! | `advertised from 0` | [`Row::advertised_lowest`] | the lowest supported version |
//! | `before authentication` | [`Row::before_authentication`] | the client must be authenticated |
//! | `without throttle_time` | | the response has a throttle time |
//! | `overlaps others` | [`Row::overlaps`] | the request waits for earlier responses |
//! | `waits ForRecords` | [`Row::wait`] | [`Wait::Short`] |

use flowstone_schema::{DecodeError, EncodeError, Message, Reader, Writer};
use flowstone_types::AclOperation;

use crate::api::{ApiRequest, LISTS, LOGIN, Listener, Need, On, RECORDS, Row, RunsOn, SMALL, Wait};
use crate::client::RequestVisitor;
use crate::{frame, messages as m};

/// Sets the throttle time of a response. With a third argument, the response has no such field, and
/// nothing is set.
macro_rules! set_throttle_time {
    ($response:ident, $ms:ident) => {
        $response.throttle_time_ms = $ms
    };
    ($response:ident, $ms:ident, $without:ident) => {{
        let _ = $response;
    }};
}

macro_rules! apis {
    ($(
        $key:literal $name:ident $lowest:literal..=$highest:literal,
        $listener:ident, $runs_on:ident, $(advertised from $advertised:literal,)?
        $(before $authentication:ident,)? $(without $throttle_time:ident,)?
        $(overlaps $others:ident,)? $(waits $wait:ident,)? at most $limit:ident,
        needs { $( $($when:literal:)? $($operation:ident $on:ident)|+; )* },
        $about:literal;
    )+) => { pastey::paste! {
        /// The supported APIs. The number is the API key.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(i16)]
        pub enum Api {
            $( #[doc = $about] $name = $key, )+
        }

        impl Api {
            /// Every supported API, ascending by key.
            pub const ALL: &[Self] = &[$( Self::$name ),+];

            /// The API with this key.
            pub const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $( $key => Some(Self::$name), )+
                    _ => None,
                }
            }

            /// The row of this API.
            pub const fn row(self) -> &'static Row {
                match self {
                    $( Self::$name => const { &Row {
                        api: Self::$name,
                        name: stringify!($name),
                        lowest: $lowest,
                        highest: $highest,
                        advertised_lowest: [$( $advertised, )? $lowest][0],
                        listener: Listener::$listener,
                        runs_on: RunsOn::$runs_on,
                        before_authentication: false $(|| stringify!($authentication).len() > 0)?,
                        overlaps: false $(|| stringify!($others).len() > 0)?,
                        wait: [$( Wait::$wait, )? Wait::Short][0],
                        request_bytes_max: $limit,
                        needs: &[$( Need {
                            when: concat!($($when)?),
                            any_of: &[$( (AclOperation::$operation, On::$on) ),+],
                        } ),*],
                        about: $about,
                    } }, )+
                }
            }

            /// The version of the request header for `version` (1, or 2 with tagged fields).
            pub fn request_header_version(self, version: i16) -> i16 {
                match self {
                    $( Self::$name => frame::request_header_version::<m::[<$name Request>]>(version), )+
                }
            }

            /// The version of the response header for `version` (0, or 1 with tagged fields).
            pub fn response_header_version(self, version: i16) -> i16 {
                match self {
                    $( Self::$name => frame::response_header_version::<m::[<$name Request>]>(version), )+
                }
            }
        }

        /// A decoded request. The daemon dispatches on it.
        #[derive(Clone, PartialEq, Debug)]
        pub enum RequestBody {
            $( #[doc = $about] $name(m::[<$name Request>]), )+
        }

        impl RequestBody {
            pub(crate) fn decode(api: Api, version: i16, body: &mut Reader<'_>) -> Result<Self, DecodeError> {
                match api {
                    $( Api::$name => Message::decode_from(version, body).map(Self::$name), )+
                }
            }

            pub(crate) fn encode(&self, version: i16, out: &mut Writer) -> Result<(), EncodeError> {
                match self {
                    $( Self::$name(body) => body.encode_to(version, out), )+
                }
            }

            /// The API of this request.
            pub const fn api(&self) -> Api {
                match self {
                    $( Self::$name(_) => Api::$name, )+
                }
            }
        }

        /// A response that is ready to be encoded.
        #[derive(Clone, PartialEq, Debug)]
        pub enum ResponseBody {
            $( #[doc = $about] $name(m::[<$name Response>]), )+
        }

        impl ResponseBody {
            /// Decodes a body without its header.
            pub fn decode(api: Api, version: i16, body: &mut Reader<'_>) -> Result<Self, DecodeError> {
                match api {
                    $( Api::$name => Message::decode_from(version, body).map(Self::$name), )+
                }
            }

            /// The API of this response.
            pub const fn api(&self) -> Api {
                match self {
                    $( Self::$name(_) => Api::$name, )+
                }
            }

            /// Sets the throttle time, unless this response or its version has no such field.
            pub fn set_throttle_time(&mut self, ms: i32) {
                match self {
                    $( Self::$name(response) => {
                        set_throttle_time!(response, ms $(, $throttle_time)?);
                    } )+
                }
            }

            pub(crate) fn encode(&self, version: i16, out: &mut Writer) -> Result<(), EncodeError> {
                match self {
                    $( Self::$name(body) => body.encode_to(version, out), )+
                }
            }
        }

        /// Evaluates an expression with the request in a [`RequestBody`], which has another type for each API:
        /// `with_request!(body, request => answer(request))`.
        #[macro_export]
        macro_rules! with_request {
            ($body:expr, $each:ident => $work:expr) => {
                match $body {
                    $( $crate::RequestBody::$name($each) => $work, )+
                }
            };
        }

        $( impl ApiRequest for m::[<$name Request>] {
            const API: Api = Api::$name;
            type Response = m::[<$name Response>];
        } )+

        $( impl From<m::[<$name Response>]> for ResponseBody {
            fn from(response: m::[<$name Response>]) -> Self {
                Self::$name(response)
            }
        } )+

        /// Visits the request of every API, ascending by key. For tests and fuzzing.
        pub fn each_request(visitor: &mut impl RequestVisitor) {
            $( visitor.visit::<m::[<$name Request>]>(); )+
        }

        $( const _: () = assert!(
            m::[<$name Request>]::KEY == $key && m::[<$name Request>]::VERSION_MIN <= $lowest && $highest <= m::[<$name Request>]::VERSION_MAX,
            concat!("the messages of ", stringify!($name), " do not have this key or these versions"),
        ); )+
    } };
}

apis! {
    0 Produce 3..=13, Broker, Broker, advertised from 0,
        overlaps others, at most RECORDS,
        needs { Write Topic; "a transaction": Write TransactionalId; },
        "Append record batches; acks 0, 1 and all; topic ids since 13";
    1 Fetch 4..=18, Broker, Broker,
        waits ForRecords, at most LISTS,
        needs { "a consumer": Read Topic; "a follower": ClusterAction Cluster; },
        "Read record batches; long poll, sessions, topic ids since 13";
    2 ListOffsets 1..=11, Broker, Broker, at most LISTS,
        needs { Describe Topic; },
        "Offsets by time: earliest, latest, greatest timestamp, any timestamp";
    3 Metadata 0..=13, Broker, Broker, at most LISTS,
        needs { Describe Topic; "a missing topic that is created": Create Cluster | Create Topic; },
        "Brokers, topics and their leaders; creates topics where that is on";
    8 OffsetCommit 2..=10, Broker, Broker, overlaps others, at most LISTS,
        needs { Read Group; Read Topic; },
        "Keep a group's position; topic ids since 10";
    9 OffsetFetch 1..=10, Broker, Broker, at most LISTS,
        needs { Describe Group; Describe Topic; },
        "A group's position, for several groups since 8; topic ids since 10";
    10 FindCoordinator 0..=6, Broker, Broker, at most LISTS,
        needs {
            "a group": Describe Group;
            "a transactional id": Describe TransactionalId;
            "a share group's state": ClusterAction Cluster;
        },
        "Which broker coordinates a group, a transactional id or a share partition";
    11 JoinGroup 0..=9, Broker, Broker,
        waits ForMembers, at most LISTS,
        needs { Read Group; },
        "Enter a classic group; static members since 5";
    12 Heartbeat 0..=4, Broker, Broker, at most SMALL,
        needs { Read Group; },
        "Stay in a classic group";
    13 LeaveGroup 0..=5, Broker, Broker, at most LISTS,
        needs { Read Group; },
        "Leave a classic group, or have members leave";
    14 SyncGroup 0..=5, Broker, Broker,
        waits ForMembers, at most LISTS,
        needs { Read Group; },
        "Hand out and get a classic group's assignment";
    15 DescribeGroups 0..=6, Broker, Broker, at most LISTS,
        needs { Describe Group; },
        "State and members of classic groups";
    16 ListGroups 0..=5, Broker, Broker, at most SMALL,
        needs { Describe Cluster | Describe Group; },
        "All groups, by state since 4 and by type since 5";
    17 SaslHandshake 0..=1, BrokerAndController, Broker,
        before authentication, without throttle_time, at most SMALL,
        needs {},
        "Choose the SASL mechanism";
    18 ApiVersions 0..=5, BrokerAndController, Broker,
        before authentication, at most SMALL,
        needs {},
        "This table, and the features; any version is answered";
    19 CreateTopics 2..=7, BrokerAndController, Controller, at most LISTS,
        needs { Create Cluster | Create Topic; "the configs in the response": DescribeConfigs Topic; },
        "New topics, with configs and placement, or only checked";
    20 DeleteTopics 1..=6, BrokerAndController, Controller, at most LISTS,
        needs { Delete Topic | Delete Cluster; }, // An ACL for ALL on the cluster is enough.
        "Delete topics by name, or by id since 6";
    21 DeleteRecords 0..=2, Broker, Broker, at most LISTS,
        needs { Delete Topic; },
        "Drop the records below an offset";
    22 InitProducerId 0..=5, Broker, Broker, at most SMALL,
        needs {
            "a transactional producer": Write TransactionalId;
            "an idempotent producer": IdempotentWrite Cluster | Write AnyTopic;
        },
        "An id and an epoch for an idempotent or transactional producer";
    23 OffsetForLeaderEpoch 2..=4, Broker, Broker, at most LISTS,
        needs { Describe Topic | ClusterAction Cluster; },
        "Where a leader's epoch ended";
    24 AddPartitionsToTxn 0..=5, Broker, Broker, at most LISTS,
        needs {
            "a producer": Write TransactionalId;
            "a producer": Write Topic;
            "a broker": ClusterAction Cluster;
        },
        "Add partitions to a transaction; from brokers, also to verify them, since 4";
    25 AddOffsetsToTxn 0..=4, Broker, Broker, at most SMALL,
        needs { Write TransactionalId; Read Group; },
        "Add a group's offsets to a transaction";
    26 EndTxn 0..=5, Broker, Broker, at most SMALL,
        needs { Write TransactionalId; },
        "Commit or abort a transaction; a new epoch for each since 5";
    27 WriteTxnMarkers 1..=2, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { Alter Cluster | ClusterAction Cluster; },
        "End a transaction in partitions";
    28 TxnOffsetCommit 0..=6, Broker, Broker, at most LISTS,
        needs { Write TransactionalId; Read Group; Read Topic; },
        "Commit a group's offsets in a transaction; topic ids since 6";
    29 DescribeAcls 1..=3, BrokerAndController, Broker, at most SMALL,
        needs { Describe Cluster; },
        "ACLs by resource, principal, host, operation and permission";
    30 CreateAcls 1..=3, BrokerAndController, Controller, at most LISTS,
        needs { Alter Cluster; },
        "Add ACLs";
    31 DeleteAcls 1..=3, BrokerAndController, Controller, at most LISTS,
        needs { Alter Cluster; },
        "Remove the ACLs that filters select";
    32 DescribeConfigs 1..=4, BrokerAndController, Broker, at most LISTS,
        needs {
            "topics": DescribeConfigs Topic;
            "groups": DescribeConfigs Group;
            "other resources": DescribeConfigs Cluster;
        },
        "Configs with their sources, synonyms, types and documentation";
    33 AlterConfigs 0..=2, BrokerAndController, Controller, at most LISTS,
        needs {
            "topics": AlterConfigs Topic;
            "groups": AlterConfigs Group;
            "other resources": AlterConfigs Cluster;
        },
        "Replace all configs of a topic or broker (the old way)";
    34 AlterReplicaLogDirs 1..=2, Broker, Broker, at most LISTS,
        needs { Alter Cluster; },
        "Move replicas to other data directories of their broker";
    35 DescribeLogDirs 1..=5, Broker, Broker, at most LISTS,
        needs { Describe Cluster; },
        "Sizes of data directories and of the partitions in them";
    36 SaslAuthenticate 0..=2, BrokerAndController, Broker,
        before authentication, without throttle_time, at most LOGIN,
        needs {},
        "SASL authentication messages; session lifetimes since 1";
    37 CreatePartitions 0..=3, BrokerAndController, Controller, at most LISTS,
        needs { Alter Topic; },
        "More partitions for a topic";
    38 CreateDelegationToken 1..=3, BrokerAndController, Controller, at most SMALL,
        needs { "a token for another owner": CreateTokens User; },
        "A new delegation token; for another owner since 3";
    39 RenewDelegationToken 1..=2, BrokerAndController, Controller, at most SMALL,
        needs {},
        "Extend the life of a delegation token, by its owner or a renewer";
    40 ExpireDelegationToken 1..=2, BrokerAndController, Controller, at most SMALL,
        needs {},
        "End a delegation token, by its owner or a renewer";
    41 DescribeDelegationToken 1..=3, BrokerAndController, Broker, at most SMALL,
        needs { "tokens of others": Describe DelegationToken | DescribeTokens User; },
        "Delegation tokens, with their secrets";
    42 DeleteGroups 0..=3, Broker, Broker, at most LISTS,
        needs { Delete Group; },
        "Delete empty groups";
    43 ElectLeaders 0..=2, BrokerAndController, Controller, at most LISTS,
        needs { Alter Cluster; },
        "Elect the preferred replicas as leaders, or any replica where there is no leader";
    44 IncrementalAlterConfigs 0..=1, BrokerAndController, Controller, at most LISTS,
        needs {
            "topics": AlterConfigs Topic;
            "groups": AlterConfigs Group;
            "other resources": AlterConfigs Cluster;
        },
        "Set, delete, append to and subtract from configs";
    45 AlterPartitionReassignments 0..=1, BrokerAndController, Controller, at most LISTS,
        needs { Alter Cluster; },
        "Move partitions to other brokers, or stop doing so";
    46 ListPartitionReassignments 0..=0, BrokerAndController, Controller, at most LISTS,
        needs { Describe Cluster; },
        "Partitions that are being moved to other brokers";
    47 OffsetDelete 0..=0, Broker, Broker, at most LISTS,
        needs { Delete Group; Read Topic; },
        "Forget a group's position in some topics";
    48 DescribeClientQuotas 0..=1, Broker, Broker, at most LISTS,
        needs { DescribeConfigs Cluster; },
        "Quotas by user, client id and address";
    49 AlterClientQuotas 0..=1, BrokerAndController, Controller, at most LISTS,
        needs { AlterConfigs Cluster; },
        "Set and remove quotas";
    50 DescribeUserScramCredentials 0..=0, BrokerAndController, Broker, at most LISTS,
        needs { Describe Cluster; },
        "Which users have SCRAM credentials";
    51 AlterUserScramCredentials 0..=0, BrokerAndController, Controller, at most LISTS,
        needs { Alter Cluster; },
        "Set and delete SCRAM credentials";
    55 DescribeQuorum 0..=2, BrokerAndController, Controller,
        without throttle_time, at most SMALL,
        needs { Describe Cluster; },
        "Leader, voters and observers of the metadata quorum";
    57 UpdateFeatures 0..=2, BrokerAndController, Controller, at most LISTS,
        needs { Alter Cluster; },
        "Change the feature levels of the cluster, such as `metadata.version`";
    60 DescribeCluster 0..=2, BrokerAndController, Broker, at most SMALL,
        needs { "authorized operations": Describe Cluster; "controllers": Alter Cluster; },
        "Cluster id, brokers or controllers";
    61 DescribeProducers 0..=0, Broker, Broker, at most LISTS,
        needs { Read Topic; },
        "Which producers a partition remembers";
    64 UnregisterBroker 0..=0, BrokerAndController, Controller, at most SMALL,
        needs { Alter Cluster; },
        "Forget a broker that is gone for good";
    65 DescribeTransactions 0..=0, Broker, Broker, at most LISTS,
        needs { Describe TransactionalId; "its topics": Describe Topic; },
        "The producer, state and partitions of transactional ids";
    66 ListTransactions 0..=2, Broker, Broker, at most LISTS,
        needs { Describe TransactionalId; },
        "Transactional ids by state and producer id; by duration since 1, by pattern since 2";
    68 ConsumerGroupHeartbeat 0..=1, Broker, Broker, at most LISTS,
        needs { Read Group; Describe Topic; },
        "Join, stay in or leave a consumer group; regular expressions since 1";
    69 ConsumerGroupDescribe 0..=1, Broker, Broker, at most LISTS,
        needs { Describe Group; },
        "State, members and assignments of consumer groups";
    74 ListConfigResources 0..=1, Broker, Broker, at most SMALL,
        needs { DescribeConfigs Cluster; },
        "Which resources have configs";
    75 DescribeTopicPartitions 0..=0, Broker, Broker, at most LISTS,
        needs { Describe Topic; },
        "Topics and their partitions, page by page";
    76 ShareGroupHeartbeat 1..=1, Broker, Broker, at most LISTS,
        needs { Read Group; Describe Topic; },
        "Join, stay in or leave a share group";
    77 ShareGroupDescribe 1..=1, Broker, Broker, at most LISTS,
        needs { Describe Group; },
        "State, members and assignments of share groups";
    78 ShareFetch 1..=2, Broker, Broker,
        waits ForRecords, at most LISTS,
        needs { Read Group; Read Topic; },
        "Acquire records for a share consumer, and acknowledge others; record limits and renewals since 2";
    79 ShareAcknowledge 1..=2, Broker, Broker, at most LISTS,
        needs { Read Group; Read Topic; },
        "Accept, release or reject acquired records; renew their locks since 2";
    80 AddRaftVoter 0..=1, Broker, Controller, at most SMALL,
        needs { Alter Cluster; },
        "Make an observer of the metadata quorum a voter";
    81 RemoveRaftVoter 0..=0, Broker, Controller, at most SMALL,
        needs { Alter Cluster; },
        "Make a voter of the metadata quorum an observer";
    83 InitializeShareGroupState 0..=0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Create or reset the state of share partitions; from brokers";
    84 ReadShareGroupState 0..=0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Load the state of share partitions, and fence earlier leaders; from brokers";
    85 WriteShareGroupState 0..=1, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Store acknowledgements and delivery counts; from brokers";
    86 DeleteShareGroupState 0..=0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Delete the state of share partitions; from brokers";
    87 ReadShareGroupStateSummary 0..=1, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "The start offsets of share partitions; from brokers";
    88 StreamsGroupHeartbeat 0..=1, Broker, Broker, at most LISTS,
        needs { Read Group; Describe Topic; "a missing internal topic": Create Cluster | Create Topic; },
        "Join, stay in or leave a streams group; creates its internal topics";
    89 StreamsGroupDescribe 0..=1, Broker, Broker, at most LISTS,
        needs { Describe Group; },
        "State, topology, members and tasks of streams groups";
    90 DescribeShareGroupOffsets 0..=1, Broker, Broker, at most LISTS,
        needs { Describe Group; Describe Topic; },
        "The start offsets of share groups; their lag since 1";
    91 AlterShareGroupOffsets 0..=0, Broker, Broker, at most LISTS,
        needs { Read Group; Read Topic; },
        "Set the start offsets of an empty share group";
    92 DeleteShareGroupOffsets 0..=0, Broker, Broker, at most LISTS,
        needs { Delete Group; Read Topic; },
        "Delete the state that an empty share group has in some topics";
    94 UnregisterController 0..=0, BrokerAndController, Controller, at most SMALL,
        needs { Alter Cluster; },
        "Forget a controller that is gone for good";
}
