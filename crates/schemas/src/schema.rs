//! A schema in any of the three formats: its text from the registry, and its compiled form.

use serde::de::IgnoredAny;
use tokio::sync::oneshot;

use crate::error::{DecodeError, Result};
use crate::framing::Framed;
use crate::limits::MAX_RECORD_BYTES;
use crate::{avro, protobuf};

/// The parsers recurse over a schema's nesting and its imports. Both are bounded, but need more than a default stack.
const COMPILER_STACK_BYTES: usize = 32 << 20;

/// The format of a schema and of its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON with a JSON Schema.
    Json,
}

impl Format {
    /// `avro`, `protobuf` or `json`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "avro",
            Self::Protobuf => "protobuf",
            Self::Json => "json",
        }
    }
}

/// A decoded key or value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decoded {
    /// How it was encoded.
    pub format: Format,
    /// The full name of its Avro record or Protobuf message.
    pub type_name: Option<String>,
    /// Its data, as one line of JSON.
    pub json: String,
}

/// A schema as the registry has it.
pub(crate) struct Source {
    pub(crate) format: Format,
    pub(crate) text: String,
    /// Each one follows those that it refers to.
    pub(crate) references: Vec<Reference>,
}

pub(crate) struct Reference {
    /// The name of an Avro type, or the path of a Protobuf import.
    pub(crate) name: String,
    pub(crate) text: String,
}

impl Source {
    pub(crate) fn size(&self) -> usize {
        self.text.len() + self.references.iter().map(|reference| reference.text.len()).sum::<usize>()
    }
}

pub(crate) enum Schema {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json,
}

impl Schema {
    /// Runs on a thread of its own, because a large schema takes long.
    pub(crate) async fn compile(source: Source) -> Result<Self> {
        let (sender, compiled) = oneshot::channel();
        let compile = move || {
            drop(sender.send(match source.format {
                Format::Avro => avro::Schema::compile(&source).map(Self::Avro),
                Format::Protobuf => protobuf::Schema::compile(&source).map(Self::Protobuf),
                Format::Json => Ok(Self::Json),
            }));
        };
        let thread = std::thread::Builder::new().name("schema".into()).stack_size(COMPILER_STACK_BYTES).spawn(compile);
        thread
            .map_err(|error| DecodeError::invalid_schema(format!("cannot start a thread for its parser: {error}")))?;
        compiled.await.map_err(|_| DecodeError::invalid_schema("its parser failed"))?
    }

    /// The size of the built-in schemas that it includes.
    pub(crate) fn built_in_bytes(&self) -> usize {
        if let Self::Protobuf(schema) = self { schema.built_in_bytes() } else { 0 }
    }

    pub(crate) fn decode(&self, framed: &Framed) -> Result<Decoded> {
        if framed.body.len() > MAX_RECORD_BYTES {
            return Err(DecodeError::TooLarge);
        }
        match self {
            Self::Avro(schema) => schema.decode(&framed.body),
            Self::Protobuf(schema) => schema.decode(framed),
            Self::Json => json(&framed.body),
        }
    }
}

/// Checks the syntax, which needs no recursion, but not the schema. Numbers and the order of members stay as they are.
fn json(body: &[u8]) -> Result<Decoded> {
    let text = str::from_utf8(body).map_err(DecodeError::mismatch)?;
    serde_json::from_str::<IgnoredAny>(text).map_err(DecodeError::mismatch)?;
    // In valid JSON, a line break is always whitespace between tokens.
    let json = text.split(['\n', '\r']).map(str::trim_ascii).collect();
    Ok(Decoded { format: Format::Json, type_name: None, json })
}
