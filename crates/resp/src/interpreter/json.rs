//! `cjson.encode` and `cjson.decode`. As in Redis, strings are bytes and need not be UTF-8.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::convert::{MAX_DEPTH, as_number, format_number};
use super::library::metered;
use super::meter::Meter;

const DIGITS: usize = 14;
/// Bytes, and the letters that stand for them after a backslash.
const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];
/// Strings are charged in pieces of this size.
const PIECE_BYTES: usize = 256;

pub(super) fn install(lua: &Lua, host: &Table, meter: &Rc<Meter>) -> Result<()> {
    let cjson =
        lua.create_table_from([("encode", metered(lua, meter, encode)?), ("decode", metered(lua, meter, decode)?)])?;
    cjson.set("null", Value::NULL)?;
    host.set("cjson", cjson)
}

fn encode(lua: &Lua, meter: &Meter, value: Value) -> Result<LuaString> {
    let mut encoder = Encoder { meter, text: Vec::new() };
    encoder.value(&value, 0)?;
    lua.create_string(encoder.text)
}

fn decode(lua: &Lua, meter: &Meter, text: LuaString) -> Result<Value> {
    let text = text.as_bytes();
    let mut decoder = Decoder { lua, meter, rest: &text, length: text.len() };
    let value = decoder.value(0)?;
    if decoder.rest.trim_ascii().is_empty() { Ok(value) } else { Err(decoder.expected("the end")) }
}

fn unserialisable(what: &str) -> Error {
    Error::runtime(format!("Cannot serialise {what}"))
}

struct Encoder<'a> {
    meter: &'a Meter,
    text: Vec<u8>,
}

impl Encoder<'_> {
    fn charge(&self) -> Result<()> {
        self.meter.charge(1).and(self.meter.check_size(self.text.len()))
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.charge()?;
        match (value, as_number(value)) {
            (_, Some(number)) if number.is_finite() => self.text.extend(format_number(number, DIGITS).bytes()),
            (_, Some(_)) => return Err(unserialisable("number: must not be NaN or Inf")),
            (Value::Nil | Value::LightUserData(_), _) => self.text.extend(b"null"),
            (Value::Boolean(truth), _) => self.text.extend(truth.to_string().bytes()),
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Table(table), _) if depth < MAX_DEPTH => self.table(table, depth + 1)?,
            (Value::Table(_), _) => return Err(unserialisable(&format!("table: more than {MAX_DEPTH} levels"))),
            (other, _) => return Err(unserialisable(&format!("{}: type not supported", other.type_name()))),
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.text.push(b'"');
        for piece in text.chunks(PIECE_BYTES) {
            self.charge()?;
            for byte in piece {
                match ESCAPES.iter().find(|(escaped, _)| escaped == byte) {
                    Some((_, letter)) => self.text.extend([b'\\', *letter]),
                    None if byte.is_ascii_control() => self.text.extend(format!("\\u{byte:04x}").bytes()),
                    None => self.text.push(*byte),
                }
            }
        }
        self.text.push(b'"');
        Ok(())
    }

    /// The highest index of a table whose keys are all indexes; otherwise 0.
    fn array_length(&self, table: &Table) -> Result<i64> {
        let (mut highest, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.charge()?;
            let Value::Integer(index @ 1..) = pair?.0 else { return Ok(0) };
            (highest, count) = (highest.max(index), count + 1);
        }
        if highest > (2 * count).max(10) { Err(unserialisable("table: excessively sparse array")) } else { Ok(highest) }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let length @ 1.. = self.array_length(table)? {
            for index in 1..=length {
                self.text.push(if index == 1 { b'[' } else { b',' });
                self.value(&table.raw_get(index)?, depth)?;
            }
            self.text.push(b']');
            return Ok(());
        }
        self.text.push(b'{');
        for (at, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            self.text.extend((at > 0).then_some(b','));
            match (&key, as_number(&key)) {
                (Value::String(name), _) => self.string(&name.as_bytes())?,
                (_, Some(number)) => self.string(format_number(number, DIGITS).as_bytes())?,
                _ => return Err(unserialisable("table: a key must be a number or a string")),
            }
            self.text.push(b':');
            self.value(&value, depth)?;
        }
        self.text.push(b'}');
        Ok(())
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    rest: &'a [u8],
    length: usize,
}

impl Decoder<'_> {
    fn expected(&self, what: &str) -> Error {
        Error::runtime(format!(
            "Expected {what} but found invalid token at character {}",
            self.length - self.rest.len() + 1
        ))
    }

    /// Takes the token if it is next.
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).inspect(|rest| self.rest = rest).is_some()
    }

    fn require(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.meter.charge(1)?;
        if self.accept("\"") {
            return self.string();
        }
        if let Some((_, closing)) = [("[", "]"), ("{", "}")].into_iter().find(|(opening, _)| self.accept(opening)) {
            return self.table(closing, depth + 1);
        }
        let words = [("null", Value::NULL), ("true", Value::Boolean(true)), ("false", Value::Boolean(false))];
        if let Some((_, value)) = words.into_iter().find(|(word, _)| self.accept(word)) {
            return Ok(value);
        }
        let length =
            self.rest.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E')).count();
        let number = String::from_utf8_lossy(&self.rest[..length]).parse().map_err(|_| self.expected("value"))?;
        self.rest = &self.rest[length..];
        Ok(Value::Number(number))
    }

    fn table(&mut self, closing: &str, depth: usize) -> Result<Value> {
        if depth > MAX_DEPTH {
            return Err(Error::runtime(format!("the document nests deeper than {MAX_DEPTH} levels")));
        }
        let (table, mut count) = (self.lua.create_table()?, 0);
        while !self.accept(closing) {
            self.require(if count == 0 { "" } else { "," })?;
            count += 1;
            let key = if closing == "]" { Value::Integer(count) } else { self.key()? };
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn key(&mut self) -> Result<Value> {
        self.require("\"")?;
        let key = self.string()?;
        self.require(":").map(|()| key)
    }

    /// Parses what follows the opening quote.
    fn string(&mut self) -> Result<Value> {
        let mut text = Vec::new();
        loop {
            let (plain, rest) =
                self.rest.split_at(self.rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\')).count());
            text.extend_from_slice(plain);
            self.rest = rest;
            self.meter.charge(1)?;
            match rest {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return self.lua.create_string(text).map(Value::String);
                }
                [_, letter, rest @ ..] if let Some((byte, _)) = ESCAPES.iter().find(|(_, own)| own == letter) => {
                    text.push(*byte);
                    self.rest = rest;
                }
                _ => {
                    let decoded = char::decode_utf16(std::iter::from_fn(|| self.code_unit())).next();
                    let Some(Ok(character)) = decoded else { return Err(self.expected("the rest of a string")) };
                    text.extend(character.encode_utf8(&mut [0; 4]).bytes());
                }
            }
        }
    }

    fn code_unit(&mut self) -> Option<u16> {
        let (digits, rest) = self.rest.strip_prefix(b"\\u")?.split_at_checked(4)?;
        self.rest = rest;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    }
}
