//! The parts of an ACL, with Kafka's numbers. "Unknown" (0) and "any" (1) are left out, because no ACL has them.

macro_rules! numbered {
    ($( $(#[$about:meta])* $name:ident { $( $(#[$doc:meta])* $variant:ident = $number:literal, )+ } )+) => { $(
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum $name {
            $( $(#[$doc])* $variant, )+
        }

        impl $name {
            /// Kafka's number.
            pub const fn number(self) -> i8 {
                match self {
                    $( Self::$variant => $number, )+
                }
            }

            /// The value with Kafka's number, if there is one.
            pub const fn from_number(number: i8) -> Option<Self> {
                match number {
                    $( $number => Some(Self::$variant), )+
                    _ => None,
                }
            }
        }
    )+ };
}

numbered! {
    /// The type of the protected resource.
    AclResource {
        /// A topic.
        Topic = 2,
        /// A group.
        Group = 3,
        /// The cluster, named `kafka-cluster`.
        Cluster = 4,
        /// A transactional id.
        TransactionalId = 5,
        /// A delegation token.
        DelegationToken = 6,
        /// A user as the owner of tokens (KIP-373).
        User = 7,
    }

    /// How the name of a resource is matched.
    AclPattern {
        /// Exactly. `*` matches every name.
        Literal = 3,
        /// As a prefix (KIP-290).
        Prefixed = 4,
    }

    /// The operation.
    AclOperation {
        /// Every operation.
        All = 2,
        /// READ.
        Read = 3,
        /// WRITE.
        Write = 4,
        /// CREATE.
        Create = 5,
        /// DELETE.
        Delete = 6,
        /// ALTER.
        Alter = 7,
        /// DESCRIBE.
        Describe = 8,
        /// `CLUSTER_ACTION`: requests between brokers.
        ClusterAction = 9,
        /// `DESCRIBE_CONFIGS`.
        DescribeConfigs = 10,
        /// `ALTER_CONFIGS`.
        AlterConfigs = 11,
        /// `IDEMPOTENT_WRITE`.
        IdempotentWrite = 12,
        /// `CREATE_TOKENS` (KIP-373).
        CreateTokens = 13,
        /// `DESCRIBE_TOKENS` (KIP-373).
        DescribeTokens = 14,
        /// `TWO_PHASE_COMMIT` (KIP-939).
        TwoPhaseCommit = 15,
    }

    /// Whether the operation is allowed.
    AclPermission {
        /// It is denied, even if another ACL allows it.
        Deny = 2,
        /// It is allowed.
        Allow = 3,
    }
}

use AclOperation as O;

impl AclResource {
    /// The only name of the resource [`Self::Cluster`].
    pub const CLUSTER_NAME: &str = "kafka-cluster";

    /// The operations that exist on a resource of this type, as in Kafka's `AclEntry.supportedOperations`.
    pub const fn operations(self) -> &'static [AclOperation] {
        match self {
            Self::Topic => &[
                O::Read,
                O::Write,
                O::Create,
                O::Delete,
                O::Alter,
                O::Describe,
                O::DescribeConfigs,
                O::AlterConfigs,
            ],
            Self::Group => &[O::Read, O::Delete, O::Describe, O::DescribeConfigs, O::AlterConfigs],
            Self::Cluster => &[
                O::Create,
                O::Alter,
                O::Describe,
                O::ClusterAction,
                O::DescribeConfigs,
                O::AlterConfigs,
                O::IdempotentWrite,
            ],
            Self::TransactionalId => &[O::Describe, O::Write, O::TwoPhaseCommit],
            Self::DelegationToken => &[O::Describe],
            Self::User => &[O::CreateTokens, O::DescribeTokens],
        }
    }
}
