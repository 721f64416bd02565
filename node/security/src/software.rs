//! The software of a client, as its ApiVersions request names it (KIP-511).
//!
//! A client can send any name. So the name selects workarounds, and grants nothing.

/// The name and version of a client's software.
pub struct Software {
    /// Such as `apache-kafka-java`.
    pub name: String,
    /// Such as `4.3.1`.
    pub version: String,
}

impl Software {
    /// Whether it is the `flowstone` command.
    pub fn is_flowstone_command(&self) -> bool {
        self.name == "flowstone-cli"
    }

    /// Whether it is a Flowstone node.
    pub fn is_flowstone_node(&self) -> bool {
        self.name == "flowstone"
    }

    /// Whether it is librdkafka or one of its bindings.
    pub fn is_librdkafka(&self) -> bool {
        let Self { name, version } = self;
        name.starts_with("confluent-kafka")
            || name.contains("rdkafka")
            || version.contains("rdkafka")
    }

    /// Whether it may be this release of librdkafka, or a later one. Any binding may, because bindings have their own version numbers.
    pub fn may_be_librdkafka_since(&self, release: [u32; 2]) -> bool {
        if self.name == "librdkafka" {
            let numbers = self.version.trim_start_matches('v').split('.');
            return numbers.map(|it| it.parse().unwrap_or(u32::MAX)).ge(release);
        }
        self.is_librdkafka()
    }

    /// Whether its consumers know the leader epoch of their position, and find a truncation by it (KIP-320). Other clients
    /// may commit an outdated epoch: Sarama repeats the one that it has fetched at its start.
    pub fn tracks_leader_epochs(&self) -> bool {
        matches!(&*self.name, "apache-kafka-java" | "kgo") || self.may_be_librdkafka_since([2, 1])
    }
}

#[cfg(test)]
mod tests {
    use super::Software;

    #[test]
    fn clients_are_recognised_by_name_and_version() {
        for (name, version, want) in [
            ("librdkafka", "2.10.0", [true, true, false]),
            ("librdkafka", "2.8.0", [true, false, false]),
            ("confluent-kafka-python", "2.16.0-rdkafka-2.16.0", [true, true, false]),
            ("apache-kafka-java", "4.3.1", [false; 3]),
            ("kgo", "1.22.2", [false; 3]),
            ("flowstone-cli", "0.1.0", [false, false, true]),
        ] {
            let it = Software { name: name.to_owned(), version: version.to_owned() };
            let got = [
                it.is_librdkafka(),
                it.may_be_librdkafka_since([2, 10]),
                it.is_flowstone_command(),
            ];
            assert_eq!(got, want, "{name} {version}");
        }
    }

    #[test]
    fn only_known_clients_track_leader_epochs() {
        for (name, version, want) in [
            ("apache-kafka-java", "4.3.1", true),
            ("librdkafka", "2.1.0", true),
            ("librdkafka", "2.0.2", false),
            ("sarama", "1.46.0", false),
        ] {
            let it = Software { name: name.to_owned(), version: version.to_owned() };
            assert_eq!(it.tracks_leader_epochs(), want, "{name} {version}");
        }
    }
}
