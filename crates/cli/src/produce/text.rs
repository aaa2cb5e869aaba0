//! Streaming text input: removes a byte order mark (BOM) and converts UTF-16 to UTF-8. Other bytes pass unchanged.
//!
//! `encoding_rs_io` is not used: it waits for three bytes, which delays a short first line on a pipe, and it silently
//! replaces malformed UTF-16.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

const UTF_32_BOMS: [&[u8]; 2] = [b"\xff\xfe\0\0", b"\0\0\xfe\xff"];
const OTHER_BOMS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// Reads just enough of the input to detect its encoding, and returns a reader of its text.
///
/// Pass the reader buffers of at least four bytes, the longest UTF-8 character.
pub(super) fn decode<R: Read>(mut input: R) -> io::Result<Text<R>> {
    let mut start = Vec::new();
    let is_partial_bom = |start: &[u8]| {
        UTF_32_BOMS.iter().chain(&OTHER_BOMS).any(|bom| bom.len() > start.len() && bom.starts_with(start))
    };
    let mut has_more = true;
    while has_more && is_partial_bom(&start) {
        has_more = input.by_ref().take(1).read_to_end(&mut start)? > 0;
    }
    if UTF_32_BOMS.contains(&start.as_slice()) {
        return Err(invalid("UTF-32 is not supported"));
    }
    let (encoding, bom_bytes) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
    // A terminal reports the end of its input only once.
    let rest = input.take(if has_more { u64::MAX } else { 0 });
    Ok(Text {
        input: BufReader::new(Cursor::new(start.split_off(bom_bytes)).chain(rest)),
        decoder: (encoding != UTF_8).then(|| encoding.new_decoder_without_bom_handling()),
        state: State::Reading,
    })
}

/// The input after its BOM.
pub(super) struct Text<R> {
    input: BufReader<Chain<Cursor<Vec<u8>>, io::Take<R>>>,
    /// Present for UTF-16.
    decoder: Option<Decoder>,
    state: State,
}

enum State {
    Reading,
    Finished,
    /// Reported after the text that precedes the malformed sequence.
    Malformed,
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Some(decoder) = &mut self.decoder else { return self.input.read(out) };
        loop {
            match self.state {
                State::Reading => {}
                State::Finished => return Ok(0),
                State::Malformed => return Err(invalid("malformed UTF-16")),
            }
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read, written) = decoder.decode_to_utf8_without_replacement(bytes, out, is_last);
            self.input.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.state = State::Malformed,
                DecoderResult::InputEmpty if is_last => self.state = State::Finished,
                DecoderResult::InputEmpty => {}
                DecoderResult::OutputFull => assert!(written > 0, "the buffer holds at least one character"),
            }
            if written > 0 {
                return Ok(written);
            }
        }
    }
}

fn invalid(problem: &str) -> io::Error {
    let message = format!("{problem}; convert the input to UTF-8, or use --format raw for binary data");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one byte per read.
    struct Trickle<'a>(&'a [u8]);

    impl Read for Trickle<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut out[..1])
        }
    }

    fn decoded(input: &[u8]) -> io::Result<Vec<u8>> {
        let mut text = decode(Trickle(input))?;
        let (mut all, mut buffer) = (Vec::new(), [0; 4]);
        loop {
            match text.read(&mut buffer)? {
                0 => return Ok(all),
                read => all.extend_from_slice(&buffer[..read]),
            }
        }
    }

    #[test]
    fn decoding_does_not_depend_on_read_boundaries() {
        let text = "\u{feff}ä𝄞\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for input in [text.as_bytes(), &little, &big] {
            assert_eq!(decoded(input).unwrap(), "ä𝄞\n".as_bytes());
        }
    }

    #[test]
    fn input_without_a_bom_is_unchanged() {
        for input in [&b""[..], b"\n", b"\xef\xbb", b"\xef\xbbx\xff", b"\0\0\0\0"] {
            assert_eq!(decoded(input).unwrap(), input);
        }
    }

    #[test]
    fn malformed_utf_16_and_utf_32_are_rejected() {
        for input in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x00\xd8a\0", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(decoded(input).unwrap_err().to_string().contains("convert the input to UTF-8"));
        }
    }
}
