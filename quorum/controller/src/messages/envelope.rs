//! Envelope (key 58): a broker passes a client's request on to the active controller (KIP-590).

use bytes::Bytes;
use flowstone_schema::{extensions, schema};

schema! {
    /// A request of a client.
    message EnvelopeRequest = 58, versions 0..=0, flexible 0 {
        /// The client's request, with its header.
        request_data: Bytes,
        /// The client's principal, as Kafka's `KafkaPrincipalSerde` writes it.
        request_principal: Option<Bytes>,
        /// The bytes of the client's address.
        client_host_address: Bytes,
        /// The claims of the client's token, as JSON.
        claims: Option<Bytes> [tag(extensions::CLAIMS)],
    }

    /// Answers [`EnvelopeRequest`].
    message EnvelopeResponse = 58, versions 0..=0, flexible 0 {
        /// The response to the client, with its header.
        response_data: Option<Bytes>,
        /// The error of the envelope.
        error_code: i16,
    }
}
