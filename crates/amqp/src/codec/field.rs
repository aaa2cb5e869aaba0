//! The types of a method's arguments and of a message's properties.

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{DecodeError, Table};

const MAX_SHORT_BYTES: usize = u8::MAX as usize;

/// At most 255 bytes, which are usually UTF-8. Conversions cut off the rest.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ShortStr(Bytes);

impl ShortStr {
    /// Its bytes.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// Its text, with invalid UTF-8 replaced.
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }
}

impl Deref for ShortStr {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Bytes> for ShortStr {
    fn from(mut bytes: Bytes) -> Self {
        bytes.truncate(MAX_SHORT_BYTES);
        Self(bytes)
    }
}

impl From<&str> for ShortStr {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(&text.as_bytes()[..text.floor_char_boundary(MAX_SHORT_BYTES)]))
    }
}

/// Escapes control characters, since it appears in errors and logs.
impl fmt::Display for ShortStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.text().escape_debug())
    }
}

/// Consecutive flags share a byte, starting at its lowest bit.
pub(super) struct Reader {
    rest: Bytes,
    flags: u8,
    /// The next flag's bit; 0 if it starts a byte.
    mask: u8,
}

impl Reader {
    pub(super) fn new(rest: Bytes) -> Self {
        Self { rest, flags: 0, mask: 0 }
    }

    fn take(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        if count > self.rest.len() { Err(DecodeError::Truncated) } else { Ok(self.rest.split_to(count)) }
    }

    pub(super) fn into_rest(self) -> Bytes {
        self.rest
    }

    pub(super) fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes(self.rest.len())) }
    }
}

pub(super) struct Writer<'a> {
    out: &'a mut BytesMut,
    /// As in [`Reader`].
    mask: u8,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut BytesMut) -> Self {
        Self { out, mask: 0 }
    }
}

pub(super) trait Field: Sized {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;
    fn write(&self, writer: &mut Writer<'_>);
}

macro_rules! integers {
    ($($integer:ty: $get:ident, $put:ident;)+) => {
        $(impl Field for $integer {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                reader.mask = 0;
                reader.rest.$get().map_err(|_| DecodeError::Truncated)
            }

            fn write(&self, writer: &mut Writer<'_>) {
                writer.mask = 0;
                writer.out.$put(*self);
            }
        })+
    };
}

integers! {
    u8: try_get_u8, put_u8;
    u16: try_get_u16, put_u16;
    u32: try_get_u32, put_u32;
    u64: try_get_u64, put_u64;
}

impl Field for bool {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        if reader.mask == 0 {
            reader.flags = u8::read(reader)?;
            reader.mask = 1;
        }
        let is_set = reader.flags & reader.mask != 0;
        reader.mask <<= 1;
        Ok(is_set)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        if writer.mask == 0 {
            writer.out.put_u8(0);
            writer.mask = 1;
        }
        if *self && let Some(flags) = writer.out.last_mut() {
            *flags |= writer.mask;
        }
        writer.mask <<= 1;
    }
}

impl Field for ShortStr {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let length = u8::read(reader)?;
        reader.take(length.into()).map(Self)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        (self.0.len() as u8).write(writer);
        writer.out.put_slice(&self.0);
    }
}

/// A long string.
impl Field for Bytes {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let length = u32::read(reader)?;
        reader.take(length as usize)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        (self.len() as u32).write(writer);
        writer.out.put_slice(self);
    }
}

impl Field for Table {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Self::decode(<Bytes as Field>::read(reader)?)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        Field::write(self.as_bytes(), writer);
    }
}
