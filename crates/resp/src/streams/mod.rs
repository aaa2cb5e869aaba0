//! The commands on streams. Each becomes one operation per key; see `streams.proto`.

mod groups;
pub(crate) mod reads;
mod reply;

use bytes::Bytes;
use lockgate_wire::proto::{CacheOp, ElementAction, ElementOp, StreamId, StreamOptions, ValueType};

pub(crate) use self::reply::Form;
use crate::commands::{Call, Command, SYNTAX_ERROR, Translated, integer, is, read, write, wrong_arity};
use crate::composite::{KeySpec, reading, removing};
use crate::reply::{Failure, Shape};

const INVALID_ID: &str = "Invalid stream ID specified as stream command argument";
/// The most entries that approximate trimming removes without `LIMIT`.
const DEFAULT_TRIM_LIMIT: u64 = 10_000;

pub(crate) static COMMANDS: &[Command] = &[
    write("xadd", -5, add),
    read("xlen", 2, |call| {
        call.one(op(ElementAction::Count).on(call.arguments[0].clone(), Bytes::new()), Shape::Stream(Form::Number))
    }),
    read("xrange", -4, |call| range(call, false)),
    read("xrevrange", -4, |call| range(call, true)),
    write("xdel", -3, |call| {
        let arguments = StreamOptions::default().pack_with(&ids(&call.arguments[1..])?);
        call.one(existing(op(ElementAction::StreamDelete), &call.arguments[0], arguments), Shape::Stream(Form::Number))
    }),
    write("xtrim", -4, trim),
    write("xsetid", -3, set_id),
    reading("xread", -4, KeySpec::Streams, |run, words, replies| reads::in_block(run, words, false, replies)),
    removing("xreadgroup", -7, KeySpec::Streams, |run, words, replies| reads::in_block(run, words, true, replies)),
    write("xgroup", -2, groups::manage),
    write("xack", -4, groups::ack),
    read("xpending", -3, groups::pending),
    write("xclaim", -6, groups::claim),
    write("xautoclaim", -6, groups::auto_claim),
    read("xinfo", -2, groups::info),
];

fn op(action: ElementAction) -> ElementOp {
    ElementOp::new(action, ValueType::Stream)
}

/// An operation that does not create its key.
fn existing(op: ElementOp, key: &Bytes, arguments: Bytes) -> CacheOp {
    CacheOp { if_exists: Some(true), ..op.on(key.clone(), arguments) }
}

fn id(word: &[u8]) -> Result<StreamId, Failure> {
    Ok(StreamId::parse(word, 0).ok_or(INVALID_ID)?)
}

fn ids(words: &[Bytes]) -> Result<Vec<[u8; 16]>, Failure> {
    words.iter().map(|word| id(word).map(StreamId::to_bytes)).collect()
}

/// The first or the last id of a range.
fn bound(word: &[u8], is_end: bool) -> Result<Option<StreamId>, Failure> {
    let parse = |text: &[u8]| StreamId::parse(text, if is_end { u64::MAX } else { 0 }).ok_or(INVALID_ID);
    Ok(Some(match word {
        b"-" => StreamId::default(),
        b"+" => StreamId::MAX,
        [b'(', rest @ ..] if is_end => parse(rest)?.predecessor().ok_or("invalid end ID for the interval")?,
        [b'(', rest @ ..] => parse(rest)?.successor().ok_or("invalid start ID for the interval")?,
        _ => parse(word)?,
    }))
}

/// A negative number counts as 0.
fn clamped(word: &[u8]) -> Result<u64, Failure> {
    Ok(integer(word)?.max(0).cast_unsigned())
}

fn not_negative(word: &[u8], error: &str) -> Result<u64, Failure> {
    integer(word)?.try_into().map_err(|_| error.into())
}

/// The options that XADD and XTRIM share.
#[derive(Default)]
struct Trimming {
    options: StreamOptions,
    limit: Option<u64>,
}

impl Trimming {
    fn has_strategy(&self) -> bool {
        self.options.max_length.is_some() || self.options.min_id.is_some()
    }

    /// Takes the first option, and returns whether it is one of these.
    fn take(&mut self, words: &mut &[Bytes]) -> Result<bool, Failure> {
        let [name, value, rest @ ..] = *words else { return Ok(false) };
        if is(name, "limit") {
            (self.limit, *words) = (Some(not_negative(value, "The LIMIT argument must be >= 0.")?), rest);
            return Ok(true);
        }
        if !is(name, "maxlen") && !is(name, "minid") {
            return Ok(false);
        }
        if self.has_strategy() {
            return Err("syntax error, MAXLEN and MINID options at the same time are not compatible".into());
        }
        let (threshold, rest) = rest.split_first().filter(|_| value == "~" || value == "=").unwrap_or((value, rest));
        if is(name, "maxlen") {
            self.options.max_length = Some(not_negative(threshold, "The MAXLEN argument must be >= 0.")?);
        } else {
            self.options.min_id = Some(id(threshold)?);
        }
        (self.options.is_approximate, *words) = (value == "~", rest);
        Ok(true)
    }

    fn op(&self, action: ElementAction) -> Result<ElementOp, Failure> {
        let problem = match (self.has_strategy(), self.limit) {
            (false, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (false, _) if action == ElementAction::StreamTrim => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.options.is_approximate => "LIMIT cannot be used without the special ~ option",
            (_, limit) => {
                let limit = limit.or(self.options.is_approximate.then_some(DEFAULT_TRIM_LIMIT));
                return Ok(ElementOp { limit: limit.filter(|limit| *limit > 0), ..op(action) });
            }
        };
        Err(format!("{SYNTAX_ERROR}, {problem}").into())
    }
}

fn add(call: &mut Call<'_>) -> Translated {
    let (mut words, mut trimming, mut if_exists) = (&call.arguments[1..], Trimming::default(), None);
    loop {
        while trimming.take(&mut words)? {}
        match words.split_off_first() {
            Some(word) if is(word, "nomkstream") => if_exists = Some(true),
            Some(word) if word != "*" => {
                let time = word.strip_suffix(b"-*").filter(|time| !time.contains(&b'-'));
                (trimming.options.id, trimming.options.next_sequence) =
                    (Some(id(time.unwrap_or(word))?), time.is_some());
                break;
            }
            _ => break,
        }
    }
    let (add, options) = (trimming.op(ElementAction::StreamAdd)?, trimming.options);
    if words.is_empty() || words.len() % 2 == 1 {
        return Err(wrong_arity(call.name));
    }
    if options.id == Some(StreamId::default()) && !options.next_sequence {
        return Err("The ID specified in XADD must be greater than 0-0".into());
    }
    call.one(
        CacheOp { if_exists, ..add.on(call.arguments[0].clone(), options.pack_with(words)) },
        Shape::Stream(Form::Id),
    )
}

fn trim(call: &mut Call<'_>) -> Translated {
    let (mut words, mut trimming) = (&call.arguments[1..], Trimming::default());
    while trimming.take(&mut words)? {}
    if !words.is_empty() {
        return Err(SYNTAX_ERROR.into());
    }
    let trim = existing(trimming.op(ElementAction::StreamTrim)?, &call.arguments[0], trimming.options.pack());
    call.one(trim, Shape::Stream(Form::Number))
}

fn range(call: &mut Call<'_>, reverse: bool) -> Translated {
    let [start, end] = if reverse { [2, 1] } else { [1, 2] }.map(|at| &call.arguments[at]);
    let options = StreamOptions { id: bound(start, false)?, end: bound(end, true)?, ..StreamOptions::default() };
    let mut range = ElementOp { reverse, ..op(ElementAction::StreamRange) };
    for option in call.arguments[3..].chunks(2) {
        match option {
            [name, value] if is(name, "count") => range.limit = Some(clamped(value)?),
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    let form = if range.limit == Some(0) { Form::NoEntries } else { Form::Entries };
    call.one(range.on(call.arguments[0].clone(), options.pack()), Shape::Stream(form))
}

fn set_id(call: &mut Call<'_>) -> Translated {
    let mut options = StreamOptions { id: Some(id(&call.arguments[1])?), ..StreamOptions::default() };
    for option in call.arguments[2..].chunks(2) {
        match option {
            [name, value] if is(name, "entriesadded") => {
                options.count = Some(not_negative(value, "entries_added must be positive")?)
            }
            [name, value] if is(name, "maxdeletedid") => options.end = Some(id(value)?),
            _ => return Err(SYNTAX_ERROR.into()),
        }
        if options.id < options.end {
            return Err("The ID specified in XSETID is smaller than the provided max_deleted_entry_id".into());
        }
    }
    call.one(existing(op(ElementAction::StreamSetId), &call.arguments[0], options.pack()), Shape::Stream(Form::Ok))
}

/// Checks the arity of a subcommand of `XGROUP` or `XINFO`, as Redis does before it queues a command.
pub(crate) fn check_subcommand(command: &str, words: &[Bytes]) -> Result<(), Failure> {
    let name = String::from_utf8_lossy(&words[1]).to_ascii_lowercase();
    let allowed = match (command, name.as_str()) {
        (_, "help") => 2..=2,
        ("xinfo", "stream") => 3..=usize::MAX,
        ("xinfo", "groups") => 3..=3,
        ("xinfo", "consumers") | ("xgroup", "destroy") => 4..=4,
        ("xgroup", "create" | "setid") => 5..=usize::MAX,
        ("xgroup", "createconsumer" | "delconsumer") => 5..=5,
        _ => return Ok(()),
    };
    if allowed.contains(&words.len()) { Ok(()) } else { Err(wrong_arity(&format!("{command}|{name}"))) }
}
