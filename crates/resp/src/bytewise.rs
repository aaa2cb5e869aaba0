//! The commands on parts of a string: ranges of bytes, bits and bit fields. A write logs only the bytes that it changes.

use std::ops::Range;

use bytes::Bytes;
use lockgate_wire::cache::parse_integer;

use crate::commands::{Command, SYNTAX_ERROR, integer, is};
use crate::composite::{KeySpec, Ran, reading, storing};
use crate::interpreter::{Execution, Stop};
use crate::reply::{Failure, Replies};

const KEY: KeySpec = KeySpec::First(1);
/// Redis's bound. A write is also bounded by the topic's `max_batch_bytes`.
const MAX_BITS: i64 = 1 << 32;
const BAD_OFFSET: &str = "bit offset is not an integer or out of range";

pub(crate) static COMMANDS: &[Command] = &[
    storing("append", 3, KEY, |run, words, replies| {
        let len = length(run, &words[0])?;
        run.write_bytes(&words[0], len, &words[1]).map(|len| replies.integer(len))
    }),
    reading("getrange", 4, KEY, get_range),
    reading("substr", 4, KEY, get_range),
    storing("setrange", 4, KEY, |run, words, replies| {
        let offset = usize::try_from(integer(&words[1])?).map_err(|_| Failure::from("offset is out of range"))?;
        let len = match &words[2][..] {
            [] => length(run, &words[0])? as i64,
            bytes => run.write_bytes(&words[0], offset, bytes)?,
        };
        replies.integer(len);
        Ok(())
    }),
    reading("getbit", 3, KEY, |run, words, replies| {
        let at = bit_offset(parse_integer(&words[1]))?;
        replies.integer(Window::read(run, &words[0], at..at + 1)?.number().cast_signed());
        Ok(())
    }),
    storing("setbit", 4, KEY, set_bit),
    reading("bitcount", -2, KEY, count_bits),
    reading("bitpos", -3, KEY, find_bit),
    storing("bitop", -4, KeySpec::From(1), combine),
    storing("bitfield", -2, KEY, |run, words, replies| fields(run, words, true, replies)),
    reading("bitfield_ro", -2, KEY, |run, words, replies| fields(run, words, false, replies)),
];

/// The positions from `start` to `stop`, which count from the end if they are negative.
fn span(start: i64, stop: i64, len: usize) -> Range<usize> {
    let absolute = |at: i64| (if at < 0 { at + len as i64 } else { at }).max(0) as usize;
    let end = absolute(stop).saturating_add(1).min(len);
    absolute(start).min(end)..end
}

fn length(run: &mut Execution<'_>, key: &Bytes) -> Result<usize, Stop> {
    Ok(run.read_bytes(key, 0..0)?.map_or(0, |(len, _)| len))
}

fn get_range(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let (start, stop) = (integer(&words[1])?, integer(&words[2])?);
    let range = if stop < start && start < 0 { 0..0 } else { span(start, stop, length(run, &words[0])?) };
    replies.bulk(run.read_bytes(&words[0], range)?.unwrap_or_default().1);
    Ok(())
}

fn bit_offset(offset: Option<i64>) -> Result<usize, Failure> {
    Ok(offset.filter(|offset| (0..MAX_BITS).contains(offset)).ok_or(BAD_OFFSET)? as usize)
}

fn bit(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

fn set_bit(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let at = bit_offset(parse_integer(&words[1]))?;
    let Some(new @ 0..=1) = parse_integer(&words[2]) else {
        return Err(Stop::Fail("bit is not an integer or out of range".into()));
    };
    let window = Window::read(run, &words[0], at..at + 1)?;
    window.write(run, new.cast_unsigned())?;
    replies.integer(window.number().cast_signed());
    Ok(())
}

/// Up to 64 bits of a string, with the bytes that hold them.
struct Window<'a> {
    key: &'a Bytes,
    offset: usize,
    /// Counted from that offset.
    bits: Range<usize>,
    /// Fewer at the end of the string.
    bytes: Bytes,
}

impl<'a> Window<'a> {
    fn read(run: &mut Execution<'_>, key: &'a Bytes, bits: Range<usize>) -> Result<Self, Stop> {
        let offset = bits.start / 8;
        let (_, bytes) = run.read_bytes(key, offset..bits.end.div_ceil(8))?.unwrap_or_default();
        Ok(Self { key, offset, bits: bits.start - 8 * offset..bits.end - 8 * offset, bytes })
    }

    fn number(&self) -> u64 {
        self.bits.clone().fold(0, |number, at| number << 1 | u64::from(bit(&self.bytes, at)))
    }

    /// Stores the low bits of a number, unless the string has them already.
    fn write(&self, run: &mut Execution<'_>, number: u64) -> Ran {
        let mut written = self.bytes.to_vec();
        written.resize(self.bits.end.div_ceil(8), 0);
        for (shift, at) in self.bits.clone().rev().enumerate() {
            let (byte, mask) = (&mut written[at / 8], 0x80 >> (at % 8));
            *byte = if number >> shift & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
        if self.bytes != written {
            run.write_bytes(self.key, self.offset, &written)?;
        }
        Ok(())
    }
}

fn bits_per(unit: &Bytes) -> Result<usize, Failure> {
    match unit {
        _ if is(unit, "byte") => Ok(8),
        _ if is(unit, "bit") => Ok(1),
        _ => Err(SYNTAX_ERROR.into()),
    }
}

/// The bits that `[start [stop [BYTE|BIT]]]` select in a value of this length.
fn bit_span(words: &[Bytes], len: usize) -> Result<Range<usize>, Failure> {
    let number = |at: usize, default| words.get(at).map_or(Ok(default), |word| integer(word));
    let (start, stop) = (number(0, 0)?, number(1, -1)?);
    let unit = words.get(2).map_or(Ok(8), bits_per)?;
    let Range { start, end } = span(start, stop, len * 8 / unit);
    Ok(start * unit..end * unit)
}

/// The bytes that have these bits, each with its position and the mask of those bits.
fn masked(
    run: &mut Execution<'_>,
    key: &Bytes,
    bits: Range<usize>,
) -> Result<impl Iterator<Item = (usize, u8, u8)> + use<>, Stop> {
    let bytes = if bits.is_empty() { 0..0 } else { bits.start / 8..bits.end.div_ceil(8) };
    let value = Vec::from(run.read_bytes(key, bytes.clone())?.unwrap_or_default().1);
    Ok(bytes.zip(value).map(move |(at, byte)| {
        let (before, after) = (bits.start.saturating_sub(8 * at), (8 * at + 8).saturating_sub(bits.end));
        (at, byte, (0xff >> before) & (0xff << after))
    }))
}

fn count_bits(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let mut count = 0;
    if let Some((len, _)) = run.read_bytes(&words[0], 0..0)? {
        if words.len() == 2 || words.len() > 4 {
            return Err(Stop::Fail(SYNTAX_ERROR.into()));
        }
        let ends = words.get(1..3).map(|ends| [&ends[0], &ends[1]].map(|word| parse_integer(word)));
        if !matches!(ends, Some([Some(start @ ..0), Some(stop)]) if stop < start) {
            let bytes = masked(run, &words[0], bit_span(&words[1..], len)?)?;
            count = bytes.map(|(_, byte, mask)| i64::from((byte & mask).count_ones())).sum();
        }
    }
    replies.integer(count);
    Ok(())
}

fn find_bit(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let wanted @ 0..=1 = integer(&words[1])? else { return Err(Stop::Fail("The bit argument must be 1 or 0.".into())) };
    let mut position = -wanted;
    if let Some((len, _)) = run.read_bytes(&words[0], 0..0)? {
        // Redis checks the number of arguments, then the start, the unit and the stop.
        match &words[2..] {
            [_, _, _, _, ..] => return Err(Stop::Fail(SYNTAX_ERROR.into())),
            [start, _, unit] => _ = (integer(start)?, bits_per(unit)?),
            _ => {}
        }
        let bits = bit_span(&words[2..], len)?;
        let found = masked(run, &words[0], bits.clone())?.find_map(|(at, byte, mask)| {
            let hits = (if wanted == 1 { byte } else { !byte }) & mask;
            (hits != 0).then(|| 8 * at + hits.leading_zeros() as usize)
        });
        // Without an end, the value counts as padded with zeros.
        let padding = (wanted == 0 && words.len() < 4 && !bits.is_empty()).then_some(bits.end);
        position = found.or(padding).map_or(-1, |at| at as i64);
    }
    replies.integer(position);
    Ok(())
}

fn combine(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let operator: fn(u8, u8) -> u8 = match &words[0].to_ascii_lowercase()[..] {
        b"and" => |one, other| one & other,
        b"or" => |one, other| one | other,
        b"xor" => |one, other| one ^ other,
        b"not" if words.len() == 3 => |_, other| !other,
        b"not" => return Err(Stop::Fail("BITOP NOT must be called with a single source key.".into())),
        _ => return Err(Stop::Fail(SYNTAX_ERROR.into())),
    };
    let (mut result, mut work) = (Vec::<u8>::new(), 0);
    for (number, key) in words[2..].iter().enumerate() {
        let value = run.string(key)?.unwrap_or_default();
        let padding = if number == 0 && is(&words[0], "and") { 0xff } else { 0 };
        result.resize(result.len().max(value.len()), padding);
        work += result.len();
        if work > MAX_COMBINED_BYTES {
            return Err(Stop::Fail(format!("BITOP reads at most {MAX_COMBINED_BYTES} bytes; use fewer keys").into()));
        }
        let padded = value.iter().copied().chain(std::iter::repeat(0));
        result.iter_mut().zip(padded).for_each(|(byte, other)| *byte = operator(*byte, other));
    }
    run.delete(&words[1])?;
    let len = if result.is_empty() { 0 } else { run.write_bytes(&words[1], 0, &result)? };
    replies.integer(len);
    Ok(())
}

/// About 100 ms of work.
const MAX_COMBINED_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// One operation of BITFIELD.
struct Field {
    bits: Range<usize>,
    is_signed: bool,
    overflow: Overflow,
    /// The operand of a write, and whether it is added.
    write: Option<(i64, bool)>,
}

impl Field {
    fn parse(kind: &[u8], offset: &[u8], overflow: Overflow) -> Result<Self, Failure> {
        const BAD_TYPE: &str =
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (is_signed, width) = match (kind.first(), kind.get(1..).and_then(parse_integer)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width),
            _ => return Err(BAD_TYPE.into()),
        };
        let (text, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |text| (text, width));
        let start = bit_offset(parse_integer(text).and_then(|offset| offset.checked_mul(unit)))?;
        Ok(Self { bits: start..start + width as usize, is_signed, overflow, write: None })
    }

    fn wrapped(&self, number: i128) -> i128 {
        let unused = 128 - self.bits.len();
        if self.is_signed {
            number << unused >> unused
        } else {
            (number.cast_unsigned() << unused >> unused).cast_signed()
        }
    }

    /// `None`: it overflows, and fails.
    fn fitted(&self, number: i128) -> Option<i128> {
        let max = (1 << (self.bits.len() - usize::from(self.is_signed))) - 1;
        match self.overflow {
            Overflow::Saturate => Some(number.clamp(if self.is_signed { -max - 1 } else { 0 }, max)),
            overflow => Some(self.wrapped(number)).filter(|wrapped| overflow == Overflow::Wrap || *wrapped == number),
        }
    }
}

fn parse_fields(mut words: &[Bytes]) -> Result<Vec<Field>, Failure> {
    let (mut fields, mut overflow) = (Vec::new(), Overflow::Wrap);
    loop {
        words = match words {
            [] => return Ok(fields),
            [name, how, rest @ ..] if is(name, "overflow") => {
                let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
                overflow = all.iter().find(|(name, _)| is(how, name)).ok_or("Invalid OVERFLOW type specified")?.1;
                rest
            }
            [name, kind, offset, rest @ ..] if is(name, "get") => {
                fields.push(Field::parse(kind, offset, overflow)?);
                rest
            }
            [name, kind, offset, operand, rest @ ..] if is(name, "set") || is(name, "incrby") => {
                let field = Field::parse(kind, offset, overflow)?;
                fields.push(Field { write: Some((integer(operand)?, is(name, "incrby"))), ..field });
                rest
            }
            _ => return Err(SYNTAX_ERROR.into()),
        };
    }
}

fn fields(run: &mut Execution<'_>, words: &[Bytes], may_write: bool, replies: &mut Replies) -> Ran {
    let (key, fields) = (&words[0], parse_fields(&words[1..])?);
    let written_bytes =
        fields.iter().filter(|field| field.write.is_some()).map(|field| field.bits.end.div_ceil(8)).max();
    if written_bytes.is_some() && !may_write {
        return Err(Stop::Fail("BITFIELD_RO only supports the GET subcommand".into()));
    }
    let (stored_bytes, mut results) = (length(run, key)?, Vec::new());
    if let Some(len) = written_bytes.filter(|len| *len > stored_bytes) {
        run.write_bytes(key, len, &[])?;
    }
    for field in fields {
        let window = Window::read(run, key, field.bits.clone())?;
        let old = field.wrapped(window.number().into());
        let Some((operand, adds)) = field.write else {
            results.push(Some(old));
            continue;
        };
        // Redis takes the value for an unsigned field as unsigned.
        let operand = if adds || field.is_signed { i128::from(operand) } else { operand.cast_unsigned().into() };
        let new = field.fitted(if adds { old + operand } else { operand });
        if let Some(new) = new {
            window.write(run, new as u64)?;
        }
        results.push(new.map(|new| if adds { new } else { old }));
    }
    replies.array(results.len());
    for result in results {
        if let Some(number) = result { replies.integer(number as i64) } else { replies.null() }
    }
    Ok(())
}
