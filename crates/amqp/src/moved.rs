//! Turns a message that another broker has delivered into a record.

use bytes::Bytes;
use lockgate_wire::batch::Record;
use lockgate_wire::queue::header;

use crate::codec::ShortStr;
use crate::message::{Message, Publication, Sender};

/// A delivery of another broker.
pub struct Moved {
    /// The exchange to which it was published.
    pub exchange: ShortStr,
    /// The key with which it was published.
    pub routing_key: ShortStr,
    /// Encoded.
    pub properties: Bytes,
    /// The body.
    pub body: Bytes,
}

impl Moved {
    /// The record from which consumers get the same route, properties and body.
    ///
    /// # Errors
    /// Why Lockgate would refuse its properties.
    pub fn into_record(self) -> Result<Record, String> {
        let Self { exchange, routing_key, properties, body } = self;
        let sender = Sender { impersonates: &|| true, user: "", reply_address: None, wall_ms: 0 };
        let publication = Publication::new(&Message { exchange, routing_key, properties, body }, &sender);
        let mut record = publication.map_err(|failure| failure.to_string())?.record;
        // These meant nothing to the other broker, and would drop a message that it has kept.
        record
            .headers
            .retain(|one| ![header::EXPIRES, header::TTL, header::DEDUP_ID].iter().any(|name| one.name == *name));
        Ok(record)
    }
}
