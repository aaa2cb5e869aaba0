//! The client side of RESP2.

use bytes::{Buf, Bytes, BytesMut};

/// A reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// A simple or bulk string.
    Text(String),
    /// An error, with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A null string or array.
    Null,
    /// An array.
    Array(Vec<Reply>),
}

/// Encodes a command.
pub fn encode(words: &[&str]) -> Bytes {
    let header = format!("*{}\r\n", words.len());
    words.iter().fold(header, |text, word| format!("{text}${}\r\n{word}\r\n", word.len())).into()
}

/// Takes the first reply from the buffer, if it is complete. Panics if it is malformed.
pub fn decode(buffer: &mut BytesMut) -> Option<Reply> {
    let mut rest = &buffer[..];
    let reply = parse(&mut rest)?;
    buffer.advance(buffer.len() - rest.len());
    Some(reply)
}

fn parse(rest: &mut &[u8]) -> Option<Reply> {
    let line = take_line(rest, rest.windows(2).position(|pair| pair == b"\r\n")?)?;
    let (kind, text) = line.split_at(1);
    let number = || text.parse::<i64>().expect("a length or an integer");
    Some(match kind {
        "+" => Reply::Text(text.into()),
        "-" => Reply::Error(text.into()),
        ":" => Reply::Integer(number()),
        "$" | "*" if number() == -1 => Reply::Null,
        "$" => Reply::Text(take_line(rest, number() as usize)?),
        "*" => Reply::Array((0..number()).map(|_| parse(rest)).collect::<Option<_>>()?),
        _ => panic!("not a RESP2 reply: {line:?}"),
    })
}

fn take_line(rest: &mut &[u8], bytes: usize) -> Option<String> {
    let line = rest.split_off(..bytes + 2)?.strip_suffix(b"\r\n").expect("a line ends with CRLF");
    Some(String::from_utf8_lossy(line).into())
}
