//! Decodes Avro, Protobuf and JSON Schema records to JSON, through a schema registry with Confluent's API.
//!
//! [`Framed::find`] recognizes a key or value that names its schema, and a [`Decoder`] of a [`Registry`] decodes it.
//! Records and schemas are both untrusted: [`limits`] bounds the memory, stack and time that either can take.

mod avro;
mod cache;
mod client;
mod config;
mod decimal;
mod error;
mod framing;
mod input;
pub mod limits;
mod output;
mod protobuf;
mod registry;
mod schema;

pub use config::{Config, ConfigError, CredentialSource, Credentials, RegistryUrl};
pub use error::DecodeError;
pub use framing::{Framed, Part, SchemaId};
pub use registry::{Decoder, Registry};
pub use schema::{Decoded, Format};
