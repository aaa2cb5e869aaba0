//! Converts Avro's binary encoding to JSON in one pass.

use apache_avro::Uuid;

use super::{Type, TypeId};
use crate::decimal;
use crate::error::{DecodeError, Result};
use crate::input::Input;
use crate::limits::MAX_DEPTH;
use crate::output::Output;

pub(super) fn to_json(types: &[Type], root: TypeId, body: &[u8]) -> Result<String> {
    let mut reader = Reader { types, input: Input(body), output: Output::default() };
    match types[root] {
        // Confluent's serializers omit the length if the whole schema is `bytes`.
        Type::Bytes(None) => reader.output.bytes(reader.input.take(body.len() as u64)?)?,
        _ => reader.value(root, 0)?,
    }
    match reader.input.0.len() {
        0 => reader.output.finish(),
        left => {
            Err(DecodeError::mismatch(format!("the data ends after {} of {} bytes", body.len() - left, body.len())))
        }
    }
}

struct Reader<'a> {
    types: &'a [Type],
    input: Input<'a>,
    output: Output,
}

impl<'a> Reader<'a> {
    /// `depth` counts the enclosing records and collections. A union adds no level, because it cannot contain a union.
    fn value(&mut self, id: TypeId, depth: usize) -> Result<()> {
        let types = self.types;
        match &types[id] {
            Type::Record(_) | Type::Array(_) | Type::Map(_) if depth == MAX_DEPTH => Err(DecodeError::TooDeep),
            Type::Record(fields) => {
                self.output.raw("{")?;
                for (name, field) in fields {
                    self.output.member(name)?;
                    self.value(*field, depth + 1)?;
                }
                self.output.raw("}")
            }
            Type::Array(items) => {
                self.output.raw("[")?;
                self.blocks(|reader| {
                    reader.output.element()?;
                    reader.value(*items, depth + 1)
                })?;
                self.output.raw("]")
            }
            Type::Map(values) => {
                self.output.raw("{")?;
                self.blocks(|reader| {
                    let key = reader.string()?;
                    reader.output.member(key)?;
                    reader.value(*values, depth + 1)
                })?;
                self.output.raw("}")
            }
            Type::Union(variants) => {
                let variant = *self.one_of(variants, "union")?;
                self.value(variant, depth)
            }
            Type::Enum(symbols) => self.one_of(symbols, "enum").and_then(|symbol| self.output.value(symbol)),
            Type::Null => self.output.raw("null"),
            Type::Boolean => self.boolean(),
            Type::Integer => self.input.zigzag().and_then(|number| self.output.value(&number)),
            Type::Float => self.input.array().and_then(|bits| self.output.float(f32::from_le_bytes(bits))),
            Type::Double => self.input.array().and_then(|bits| self.output.float(f64::from_le_bytes(bits))),
            Type::String => self.string().and_then(|text| self.output.value(text)),
            Type::Bytes(size) => self.bytes(*size).and_then(|bytes| self.output.bytes(bytes)),
            Type::Decimal { size, scale } => self.decimal(*size, *scale),
            Type::BigDecimal => self.big_decimal(),
            Type::Uuid(size) => self.uuid(*size),
            Type::Temporal(temporal) => self.input.zigzag().and_then(|count| match temporal.text(count) {
                Some(text) => self.output.value(&text),
                None => self.output.value(&count),
            }),
            Type::Duration => self.duration(),
        }
    }

    /// Reads each item of an array or a map.
    fn blocks(&mut self, mut item: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        loop {
            let count = self.input.zigzag()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                // The block's size, which is only needed to skip it.
                self.input.zigzag()?;
            }
            for _ in 0..count.unsigned_abs() {
                item(self)?;
            }
        }
    }

    fn one_of<T>(&mut self, choices: &'a [T], what: &str) -> Result<&'a T> {
        let index = self.input.zigzag()?;
        let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
        choice.ok_or_else(|| DecodeError::mismatch(format!("the {what} has no index {index}")))
    }

    fn bytes(&mut self, size: Option<usize>) -> Result<&'a [u8]> {
        match size {
            Some(size) => self.input.take(size as u64),
            None => with_length(&mut self.input),
        }
    }

    fn string(&mut self) -> Result<&'a str> {
        str::from_utf8(self.bytes(None)?).map_err(|_| DecodeError::mismatch("a string is not UTF-8"))
    }

    fn boolean(&mut self) -> Result<()> {
        match self.input.array()? {
            [byte @ (0 | 1)] => self.output.value(&(byte == 1)),
            [byte] => Err(DecodeError::mismatch(format!("a boolean is {byte}"))),
        }
    }

    fn decimal(&mut self, size: Option<usize>, scale: usize) -> Result<()> {
        let text = decimal::text(self.bytes(size)?, i64::try_from(scale).unwrap_or(i64::MAX))?;
        self.output.value(&text)
    }

    fn big_decimal(&mut self) -> Result<()> {
        let mut content = Input(self.bytes(None)?);
        let unscaled = with_length(&mut content)?;
        self.output.value(&decimal::text(unscaled, content.zigzag()?)?)
    }

    fn uuid(&mut self, size: Option<usize>) -> Result<()> {
        let bytes = self.bytes(size)?;
        match Uuid::from_slice(bytes) {
            Ok(uuid) => self.output.value(&uuid.to_string()),
            Err(_) => self.output.bytes(bytes),
        }
    }

    fn duration(&mut self) -> Result<()> {
        self.output.raw("{")?;
        for unit in ["months", "days", "milliseconds"] {
            self.output.member(unit)?;
            self.output.value(&u32::from_le_bytes(self.input.array()?))?;
        }
        self.output.raw("}")
    }
}

fn with_length<'a>(input: &mut Input<'a>) -> Result<&'a [u8]> {
    let length = u64::try_from(input.zigzag()?).map_err(|_| DecodeError::mismatch("a length is negative"))?;
    input.take(length)
}
