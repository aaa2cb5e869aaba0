//! Avro. `apache-avro` parses the schema, which is then kept as a flat table of types.
//!
//! The crate's own decoder is not used: it allocates by the lengths that a record declares, and its limits are global
//! to the process. [`reader`] writes JSON straight from the bytes instead.

mod names;
mod reader;
mod time;

use std::collections::HashMap;

use apache_avro::Schema as Parsed;
use apache_avro::schema::{DecimalSchema, InnerDecimalSchema, Name, UuidSchema};
use serde_json::{Value, json};

use self::time::{Temporal, Unit};
use crate::error::{DecodeError, Result};
use crate::limits::MAX_NAME_BYTES;
use crate::schema::{Decoded, Format, Source};

/// An index into the table of types.
type TypeId = usize;

enum Type {
    Null,
    Boolean,
    /// An `int` or a `long`.
    Integer,
    Float,
    Double,
    String,
    /// `bytes`, or with a size a `fixed`.
    Bytes(Option<usize>),
    Decimal {
        size: Option<usize>,
        scale: usize,
    },
    BigDecimal,
    Uuid(Option<usize>),
    Temporal(Temporal),
    Duration,
    Enum(Vec<String>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Vec<(String, TypeId)>),
}

pub(crate) struct Schema {
    types: Vec<Type>,
    root: TypeId,
    name: Option<String>,
}

impl Schema {
    pub(crate) fn compile(source: &Source) -> Result<Self> {
        names::accept_any();
        // As fields of one record, the references may be of any type, and each can use the earlier ones.
        let texts = source.references.iter().map(|reference| &reference.text).chain([&source.text]);
        let mut fields = Vec::new();
        for (at, text) in texts.enumerate() {
            let mut schema: Value = serde_json::from_str(text).map_err(DecodeError::invalid_schema)?;
            simplify(&mut schema)?;
            fields.push(json!({ "name": format!("schema{at}"), "type": schema }));
        }
        let all = json!({ "type": "record", "name": "LockgateSchemaWithReferences", "fields": fields });
        let Parsed::Record(all) = Parsed::parse(all).map_err(DecodeError::invalid_schema)? else {
            return Err(DecodeError::invalid_schema("it is not an Avro schema"));
        };
        let mut table = Table::default();
        let mut root = 0;
        for field in &all.fields {
            root = table.add(&field.schema)?;
        }
        let name = all.fields.last().and_then(|field| field.schema.name()).map(|name| name.fullname(None));
        Ok(Self { types: table.types, root, name })
    }

    pub(crate) fn decode(&self, body: &[u8]) -> Result<Decoded> {
        let json = reader::to_json(&self.types, self.root, body)?;
        Ok(Decoded { format: Format::Avro, type_name: self.name.clone(), json })
    }
}

/// Removes what only a reader's schema needs. The parser would copy a type for each of its aliases, and would reject
/// the invalid defaults that registries accept.
fn simplify(schema: &mut Value) -> Result<()> {
    match schema {
        Value::Array(items) => items.iter_mut().try_for_each(simplify),
        Value::Object(members) => {
            members.retain(|name, _| {
                matches!(name.as_str(), "type" | "name" | "namespace" | "fields" | "symbols" | "items" | "values")
                    || matches!(name.as_str(), "size" | "logicalType" | "precision" | "scale")
            });
            members.values_mut().try_for_each(simplify)
        }
        Value::String(name) if name.len() > MAX_NAME_BYTES => {
            Err(DecodeError::invalid_schema(format!("a name has {} bytes; the limit is {MAX_NAME_BYTES}", name.len())))
        }
        _ => Ok(()),
    }
}

#[derive(Default)]
struct Table {
    types: Vec<Type>,
    names: HashMap<Name, TypeId>,
}

impl Table {
    fn add(&mut self, schema: &Parsed) -> Result<TypeId> {
        let id = self.types.len();
        if !matches!(schema, Parsed::Ref { .. }) {
            // A record's fields may refer to the record, so its name is known before they are added.
            self.types.push(Type::Null);
            self.names.extend(schema.name().map(|name| (name.clone(), id)));
        }
        self.types[id] = match schema {
            Parsed::Ref { name } => {
                let undefined = || DecodeError::invalid_schema(format!("the type {name} is not defined"));
                return self.names.get(name).copied().ok_or_else(undefined);
            }
            Parsed::Null => Type::Null,
            Parsed::Boolean => Type::Boolean,
            Parsed::Int | Parsed::Long => Type::Integer,
            Parsed::Float => Type::Float,
            Parsed::Double => Type::Double,
            Parsed::String | Parsed::Uuid(UuidSchema::String) => Type::String,
            Parsed::Bytes => Type::Bytes(None),
            Parsed::Fixed(fixed) => Type::Bytes(Some(fixed.size)),
            Parsed::Decimal(DecimalSchema { scale, inner, .. }) => match inner {
                InnerDecimalSchema::Bytes => Type::Decimal { size: None, scale: *scale },
                InnerDecimalSchema::Fixed(fixed) => Type::Decimal { size: Some(fixed.size), scale: *scale },
            },
            Parsed::BigDecimal => Type::BigDecimal,
            Parsed::Uuid(UuidSchema::Bytes) => Type::Uuid(None),
            Parsed::Uuid(UuidSchema::Fixed(fixed)) => Type::Uuid(Some(fixed.size)),
            Parsed::Date => Type::Temporal(Temporal::Date),
            Parsed::TimeMillis => Type::Temporal(Temporal::Time(Unit::Millis)),
            Parsed::TimeMicros => Type::Temporal(Temporal::Time(Unit::Micros)),
            Parsed::TimestampMillis => Type::Temporal(Temporal::Timestamp(Unit::Millis)),
            Parsed::TimestampMicros => Type::Temporal(Temporal::Timestamp(Unit::Micros)),
            Parsed::TimestampNanos => Type::Temporal(Temporal::Timestamp(Unit::Nanos)),
            Parsed::LocalTimestampMillis => Type::Temporal(Temporal::LocalTimestamp(Unit::Millis)),
            Parsed::LocalTimestampMicros => Type::Temporal(Temporal::LocalTimestamp(Unit::Micros)),
            Parsed::LocalTimestampNanos => Type::Temporal(Temporal::LocalTimestamp(Unit::Nanos)),
            Parsed::Duration(_) => Type::Duration,
            Parsed::Enum(schema) => Type::Enum(schema.symbols.clone()),
            Parsed::Array(array) => Type::Array(self.add(&array.items)?),
            Parsed::Map(map) => Type::Map(self.add(&map.types)?),
            Parsed::Union(union) => {
                Type::Union(union.variants().iter().map(|variant| self.add(variant)).collect::<Result<_>>()?)
            }
            Parsed::Record(record) => {
                let fields = record.fields.iter().map(|field| Ok((field.name.clone(), self.add(&field.schema)?)));
                Type::Record(fields.collect::<Result<_>>()?)
            }
        };
        Ok(id)
    }
}
