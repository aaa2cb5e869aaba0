//! Decodes through a mock registry on loopback. `tests/kafka/test_schemas.py` has the records of real serializers.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod avro;
mod framing;
mod mock;
mod protobuf;
mod registry;
#[path = "../../../cli/tests/support/timeouts.rs"]
mod timeouts;

use bytes::Bytes;
use lockgate_schemas::{DecodeError, Decoder, Framed, Part};

/// A value with the prefix for this schema.
fn framed(id: u32, body: &[u8]) -> Framed {
    let bytes = Bytes::from([&[0][..], &id.to_be_bytes(), body].concat());
    Framed::find(Part::Value, Some(&bytes), &[]).unwrap()
}

async fn json(decoder: &mut Decoder, id: u32, body: &[u8]) -> Result<String, DecodeError> {
    decoder.decode(&framed(id, body)).await.map(|decoded| decoded.json)
}

fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(number, &mut bytes);
    bytes
}

fn zigzag(number: i64) -> Vec<u8> {
    varint(((number << 1) ^ (number >> 63)) as u64)
}

/// Decodes every prefix of a valid body, and every replacement of one byte by a few others.
async fn survives_damage(decoder: &mut Decoder, id: u32, body: &[u8]) {
    json(decoder, id, body).await.unwrap();
    for at in 0..body.len() {
        let replaced =
            [0, 1, 0x0b, 0x0c, 0x7f, 0x80, 0xff].map(|byte| [&body[..at], &[byte], &body[at + 1..]].concat());
        for damaged in replaced.into_iter().chain([body[..at].to_vec()]) {
            match json(decoder, id, &damaged).await {
                Ok(text) => drop(serde_json::from_str::<serde::de::IgnoredAny>(&text).unwrap()),
                Err(error) => assert!(matches!(error, DecodeError::Mismatch(_) | DecodeError::TooLarge), "{error}"),
            }
        }
    }
}
