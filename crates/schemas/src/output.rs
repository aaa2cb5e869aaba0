//! Writes JSON of a bounded size.

use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use crate::error::{DecodeError, Result};
use crate::limits::MAX_RECORD_BYTES;

/// The JSON of one key or value. Every value adds to it, so its bound also ends loops that consume no input.
#[derive(Default)]
pub(crate) struct Output(Vec<u8>);

impl Output {
    /// Writes JSON syntax.
    pub(crate) fn raw(&mut self, text: &str) -> Result<()> {
        self.write_all(text.as_bytes()).map_err(|_| DecodeError::TooLarge)
    }

    pub(crate) fn value(&mut self, value: &(impl Serialize + ?Sized)) -> Result<()> {
        serde_json::to_writer(self, value).map_err(serialization_error)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.value(&STANDARD.encode(bytes))
    }

    /// JSON has no numbers that are not finite, so those become the strings of Protobuf's JSON mapping.
    pub(crate) fn float(&mut self, number: impl Serialize + Into<f64> + Copy) -> Result<()> {
        match number.into() {
            wide if wide.is_finite() => self.value(&number),
            wide if wide.is_nan() => self.value("NaN"),
            wide => self.value(if wide > 0.0 { "Infinity" } else { "-Infinity" }),
        }
    }

    /// Starts an element of the open array.
    pub(crate) fn element(&mut self) -> Result<()> {
        if matches!(self.0.last(), Some(b'[' | b'{')) { Ok(()) } else { self.raw(",") }
    }

    /// Starts a member of the open object.
    pub(crate) fn member(&mut self, name: &str) -> Result<()> {
        self.element()?;
        self.value(name)?;
        self.raw(":")
    }

    pub(crate) fn finish(self) -> Result<String> {
        String::from_utf8(self.0).map_err(DecodeError::mismatch)
    }
}

pub(crate) fn serialization_error(error: serde_json::Error) -> DecodeError {
    if error.is_io() { DecodeError::TooLarge } else { DecodeError::mismatch(error) }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_RECORD_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
