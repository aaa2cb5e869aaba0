//! Decodes the keys and values of a response through the node's schema registry.
//!
//! A route first selects its records and then decodes them, so a slow registry does not change which ones it returns.

use std::time::Duration;

use lockgate_schemas::limits::MAX_RECORD_BYTES;
use lockgate_schemas::{DecodeError, Decoder, Framed, Part, Registry, SchemaId};
use lockgate_wire::{TopicName, batch};
use tokio::time::{Instant, timeout_at};

use crate::Api;

/// The time to decode one response, including the waits for the registry.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A response decodes nothing more once it has this much decoded text.
const MAX_TEXT_BYTES: usize = 4 << 20;

/// A node's schema registry.
#[derive(Clone, Debug)]
pub struct SchemaRegistry {
    /// The registry.
    pub registry: Registry,
    /// The tenants whose topics are decoded. A record can name any schema, so they can learn each other's.
    pub tenants: Vec<String>,
}

response! {
    /// A key or value that names a schema in the registry. It has either `text` or `error`.
    #[derive(Default)]
    Decoded {
        #[serde(skip_serializing_if = "Option::is_none")]
        schema_id: Option<u32>,
        /// Instead of `schema_id`, if a header names the schema by its GUID.
        #[serde(skip_serializing_if = "Option::is_none")]
        schema_guid: Option<String>,
        /// `avro`, `protobuf` or `json`.
        #[serde(skip_serializing_if = "Option::is_none")]
        format: Option<String>,
        /// The full name of the Avro record or the Protobuf message.
        #[serde(skip_serializing_if = "Option::is_none")]
        type_name: Option<String>,
        /// The data as JSON text.
        #[serde(skip_serializing_if = "Option::is_none")]
        text: Option<String>,
        /// The text of a value was cut to `max_value_bytes`.
        is_truncated: bool,
        /// Why it was not decoded.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
        #[serde(skip)]
        pending: Option<Framed>,
    }
}

impl Decoded {
    /// Keeps a part of a record for [`decode_all`], if it names a schema.
    pub(super) fn find(part: Part, record: &batch::Record) -> Option<Box<Self>> {
        let bytes = if part == Part::Key { &record.key } else { &record.value };
        let framed = Framed::find(part, bytes.as_ref(), &record.headers)?;
        let mut decoded = match framed.id {
            SchemaId::Number(id) => Self { schema_id: Some(id), ..Self::default() },
            SchemaId::Guid(_) => Self { schema_guid: Some(framed.id.to_string()), ..Self::default() },
        };
        if framed.size() > MAX_RECORD_BYTES {
            decoded.error = Some(DecodeError::TooLarge.to_string());
        } else {
            decoded.pending = Some(framed.detached());
        }
        Some(Box::new(decoded))
    }

    /// The bytes that it holds until it is decoded.
    pub(super) fn size(&self) -> usize {
        self.pending.as_ref().map_or(0, Framed::size)
    }
}

/// A key or value in a response.
pub(super) struct Item<'a> {
    /// The full name of its topic.
    pub(super) topic: &'a str,
    pub(super) decoded: &'a mut Decoded,
    /// Its text is cut to this size.
    pub(super) max_bytes: usize,
}

/// Gives each item its text, or the reason why it has none.
pub(super) async fn decode_all(api: &Api, items: Vec<Item<'_>>) {
    let Some(SchemaRegistry { registry, tenants }) = &api.0.settings.schema_registry else { return };
    let mut budget = Budget { decoder: registry.decoder(), deadline: Instant::now() + TIMEOUT, text_bytes: 0 };
    for Item { topic, decoded, max_bytes } in items {
        let Some(framed) = decoded.pending.take() else { continue };
        if !TopicName::parse(topic).is_ok_and(|name| tenants.iter().any(|tenant| tenant == name.tenant())) {
            let reason =
                "this tenant does not use the schema registry; an operator can add it to schema_registry.tenants";
            decoded.error = Some(reason.into());
            continue;
        }
        match budget.decode(&framed).await {
            Ok(lockgate_schemas::Decoded { format, type_name, json }) => {
                let text = &json[..json.floor_char_boundary(max_bytes)];
                budget.text_bytes += text.len();
                decoded.format = Some(format.name().into());
                decoded.type_name = type_name;
                decoded.is_truncated = text.len() < json.len();
                decoded.text = Some(text.into());
            }
            Err(reason) => decoded.error = Some(reason),
        }
        // A large record takes long, and other requests share this thread.
        tokio::task::yield_now().await;
    }
}

/// What one response may spend on decoding.
struct Budget {
    decoder: Decoder,
    deadline: Instant,
    text_bytes: usize,
}

impl Budget {
    async fn decode(&mut self, framed: &Framed) -> Result<lockgate_schemas::Decoded, String> {
        let too_slow = || format!("decoding this response took more than {TIMEOUT:?}; retry, or request fewer records");
        if self.text_bytes >= MAX_TEXT_BYTES {
            return Err(format!("this response already has {MAX_TEXT_BYTES} decoded bytes; request fewer records"));
        }
        if Instant::now() >= self.deadline {
            return Err(too_slow());
        }
        let decoded = timeout_at(self.deadline, self.decoder.decode(framed)).await.map_err(|_| too_slow())?;
        decoded.map_err(|error| error.to_string())
    }
}
