//! Reads whole text files, such as configuration, password, key and PEM files, as editors save them.
//!
//! A byte order mark selects UTF-8 or UTF-16 and is removed. Line endings are kept: every consumer accepts CRLF, and a
//! password may contain one.

use std::io;
use std::io::Read;

use encoding_rs::{Encoding, UTF_8};

/// Reads at most `max_bytes` and decodes them.
///
/// # Errors
/// The source fails, exceeds `max_bytes`, or is neither UTF-8 nor UTF-16 with a byte order mark.
pub fn read(source: impl Read, max_bytes: u64) -> io::Result<String> {
    decode(&read_bytes(source, max_bytes)?)
}

/// Reads a PEM file. Text outside its sections may be in any 8-bit encoding. A DER file is returned unchanged, so that
/// [`crate::pem`] can name its format.
///
/// # Errors
/// The source fails, exceeds `max_bytes`, or is invalid UTF-16.
pub fn read_pem(source: impl Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let bytes = read_bytes(source, max_bytes)?;
    if crate::pem::is_der(&bytes) {
        return Ok(bytes);
    }
    let text = match Encoding::for_bom(&bytes) {
        Some((encoding, _)) if encoding != UTF_8 => decode(&bytes)?,
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    // In a concatenated chain, a mark before a later BEGIN line would hide that certificate.
    Ok(text.replace('\u{feff}', "").into_bytes())
}

/// Reads at most `max_bytes` without decoding them.
///
/// # Errors
/// The source fails or exceeds `max_bytes`.
pub fn read_bytes(source: impl Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("the file exceeds {max_bytes} bytes")));
    }
    Ok(bytes)
}

/// Decodes the contents of a text file.
///
/// # Errors
/// The bytes are neither UTF-8 nor UTF-16 with a byte order mark.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (encoding, mark) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]);
    text.map(Into::into).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the text is not valid {}; save it as UTF-8", encoding.name()),
        )
    })
}
