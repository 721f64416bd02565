//! The keys of permissions, of `/metrics` and of proxies that have no field.

use super::{ANY, Fallback, Key, Kind, Treatment, Updates, at_least, fallback, other_keys};

other_keys! {
    /// The keys of permissions, of `/metrics` and of proxies that have no field.
    ACCESS;
    Treatment::Used => {
        "opa.authorizer.truststore.password" Password = none, ANY, ReadOnly,
            "Password of opa.authorizer.truststore.path; changeit where not set.";
        "flowstone.metrics.password" Password = none, ANY, ReadOnly,
            "Password that /metrics asks for, by HTTP basic authentication.";
        "flowstone.tiered.s3.proxy" Password = none, ANY, ReadOnly,
            "Address of an HTTP proxy to the S3 server of tiered storage, as http://HOST:PORT.";
    }
    Treatment::NotNeeded("the type of a store is found by its content") => {
        "opa.authorizer.truststore.type" String = "PKCS12", ANY, ReadOnly,
            "Format of opa.authorizer.truststore.path.";
    }
    Treatment::NotNeeded("the cache of decisions grows as it is used") => {
        "opa.authorizer.cache.initial.capacity" Int = "5000", at_least(0), ReadOnly,
            "Decisions for which the cache has room at the start.";
    }
    Treatment::NotNeeded("the metrics of the policy are always on") => {
        "opa.authorizer.metrics.enabled" Boolean = "false", ANY, ReadOnly,
            "Whether the decisions of the policy have metrics.";
    }
}
