//! Decodes the fields of a request. No declared count or length is trusted: memory follows the bytes that are there.

use bytes::{Buf, Bytes};

use crate::errors::{Fatal, Result};

/// The items of all arrays in one request. Each takes far more memory than its few bytes.
const MAX_ITEMS: usize = 100_000;
/// The same before a login. Each item can get an error message of its own.
pub(crate) const MAX_ANONYMOUS_ITEMS: usize = 200;
/// The limit of the protocol's fixed-size length, which responses that repeat a string must keep.
const MAX_STRING_BYTES: usize = i16::MAX as usize;

pub(crate) struct Reader {
    bytes: Bytes,
    pub(crate) version: i16,
    /// Lengths are varints, and structures end with tagged fields.
    pub(crate) is_flexible: bool,
    items: usize,
    pub(crate) max_items: usize,
}

macro_rules! numbers {
    ($($name:ident: $get:ident),+) => {$(
        pub(crate) fn $name(&mut self) -> Result<$name> {
            self.bytes.$get().map_err(|_| truncated())
        }
    )+};
}

fn truncated() -> Fatal {
    Fatal("it ends before its last field".into())
}

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self { bytes, version: 0, is_flexible: false, items: 0, max_items: MAX_ITEMS }
    }

    numbers!(i8: try_get_i8, i16: try_get_i16, i32: try_get_i32, i64: try_get_i64, f64: try_get_f64);

    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn bool(&mut self) -> Result<bool> {
        Ok(self.i8()? != 0)
    }

    /// A field that exists from this version on.
    pub(crate) fn since<T: Default>(&mut self, version: i16, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.version >= version { read(self) } else { Ok(T::default()) }
    }

    fn varint(&mut self) -> Result<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.i8()?;
            value |= ((byte & 0x7f) as usize) << shift;
            if byte >= 0 {
                return Ok(value);
            }
        }
        Err(Fatal("a varint has more than five bytes".into()))
    }

    /// `None` is null.
    fn length(&mut self, is_short: bool) -> Result<Option<usize>> {
        let length = match (self.is_flexible, is_short) {
            (true, _) => self.varint()?.checked_sub(1),
            (false, true) => self.i16()?.try_into().ok(),
            (false, false) => self.i32()?.try_into().ok(),
        };
        match length {
            Some(length) if length > self.bytes.len() => {
                Err(Fatal(format!("it declares a length of {length}, but only {} bytes follow", self.bytes.len())))
            }
            length => Ok(length),
        }
    }

    pub(crate) fn fixed(&mut self, length: usize) -> Result<Bytes> {
        if length <= self.bytes.len() { Ok(self.bytes.split_to(length)) } else { Err(truncated()) }
    }

    /// Null is empty.
    pub(crate) fn bytes(&mut self) -> Result<Bytes> {
        let length = self.length(false)?;
        self.fixed(length.unwrap_or(0))
    }

    pub(crate) fn nullable_string(&mut self) -> Result<Option<String>> {
        let Some(length) = self.length(true)? else { return Ok(None) };
        if length > MAX_STRING_BYTES {
            return Err(Fatal(format!("a string has {length} bytes; at most {MAX_STRING_BYTES} are allowed")));
        }
        String::from_utf8(self.fixed(length)?.to_vec()).map(Some).map_err(|_| Fatal("a string is not UTF-8".into()))
    }

    /// Null is empty.
    pub(crate) fn string(&mut self) -> Result<String> {
        Ok(self.nullable_string()?.unwrap_or_default())
    }

    pub(crate) fn nullable_array<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Option<Vec<T>>> {
        let Some(count) = self.length(false)? else { return Ok(None) };
        self.items += count;
        if self.items > self.max_items {
            return Err(Fatal(format!("it has {} array items; at most {} are allowed", self.items, self.max_items)));
        }
        (0..count).map(|_| item(self)).collect::<Result<_>>().map(Some)
    }

    /// An array of plain values. Null is empty.
    pub(crate) fn array<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        Ok(self.nullable_array(item)?.unwrap_or_default())
    }

    pub(crate) fn nullable_structs<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Option<Vec<T>>> {
        self.nullable_array(|reader| {
            let item = item(reader)?;
            reader.tagged_fields().map(|()| item)
        })
    }

    /// An array of structures. Null is empty.
    pub(crate) fn structs<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        Ok(self.nullable_structs(item)?.unwrap_or_default())
    }

    /// Topics by name, each with an array of structures that start with a partition number.
    pub(crate) fn topics<T>(&mut self, mut partition: impl FnMut(&mut Self) -> Result<T>) -> Result<ByTopic<T>> {
        self.structs(|topic| Ok((topic.string()?, topic.structs(|one| Ok((one.i32()?, partition(one)?)))?)))
    }

    /// Skips them; none that a supported version defines has a meaning here.
    pub(crate) fn tagged_fields(&mut self) -> Result<()> {
        for _ in 0..if self.is_flexible { self.varint()? } else { 0 } {
            let (_tag, length) = (self.varint()?, self.varint()?);
            self.fixed(length)?;
        }
        Ok(())
    }
}

/// Topic names, each with partition numbers and their values.
pub(crate) type ByTopic<T> = Vec<(String, Vec<(i32, T)>)>;
