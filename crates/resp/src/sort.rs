//! SORT and SORT_RO. The keys that `BY` and `GET` name must be in the partition of the sorted key.

use bytes::Bytes;
use lockgate_wire::elements::{Unpack, encode_score, pack, push};
use lockgate_wire::proto::{ElementAction, ElementOp, ValueType};

use crate::collections::sorted_set::score;
use crate::commands::{Command, SYNTAX_ERROR, integer, is};
use crate::composite::{KeySpec, Ran, reading, storing};
use crate::interpreter::{Execution, Stop};
use crate::reply::{Failure, Replies, wrong_type};

/// The time to sort an element or to look one up, and its memory without its bytes.
const ELEMENT_NS: usize = 500;
const ELEMENT_BYTES: usize = 100;
/// The arguments of one operation, unless a single element is larger.
const OP_BYTES: usize = 256 << 10;

pub(crate) static COMMANDS: &[Command] = &[
    storing("sort", -2, KeySpec::Sort, sort),
    reading("sort_ro", -2, KeySpec::First(1), |run, words, replies| match destination(words) {
        Some(_) => Err(Stop::Fail(SYNTAX_ERROR.into())),
        None => sort(run, words, replies),
    }),
];

#[derive(Default)]
struct Options<'a> {
    by: Option<&'a Bytes>,
    gets: Vec<&'a Bytes>,
    store: Option<&'a Bytes>,
    offset: usize,
    count: Option<usize>,
    is_alpha: bool,
    is_descending: bool,
    is_unsorted: bool,
}

impl<'a> Options<'a> {
    fn parse(mut words: &'a [Bytes]) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let Some(name) = words.split_off_first() {
            let mut next = || words.split_off_first().ok_or(SYNTAX_ERROR);
            match &name.to_ascii_lowercase()[..] {
                b"asc" | b"desc" => options.is_descending = is(name, "desc"),
                b"alpha" => options.is_alpha = true,
                b"get" => options.gets.push(next()?),
                b"store" => options.store = Some(next()?),
                b"by" => options.is_unsorted |= !options.by.insert(next()?).contains(&b'*'),
                b"limit" => {
                    let (offset, count) = (next()?, next()?);
                    options.offset = integer(offset)?.try_into().unwrap_or(0);
                    options.count = integer(count)?.try_into().ok();
                }
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        Ok(options)
    }
}

/// The key after `STORE`.
pub(crate) fn destination(arguments: &[Bytes]) -> Option<&Bytes> {
    Options::parse(&arguments[1..]).ok()?.store
}

/// Reads what a command needs, within its budget.
struct Reader<'a, 'b> {
    run: &'a mut Execution<'b>,
    count: usize,
    bytes: usize,
}

impl Reader<'_, '_> {
    fn hold(&mut self, count: usize, bytes: usize) -> Ran {
        (self.count, self.bytes) = (self.count + count, self.bytes + bytes);
        self.run.check_budget(self.count * ELEMENT_NS + self.bytes, self.count * ELEMENT_BYTES + self.bytes)
    }

    fn ordered(&mut self, key: &Bytes, options: &Options<'_>) -> Result<Vec<Bytes>, Stop> {
        let value_type = match self.run.type_of(key)? {
            None => return Ok(Vec::new()),
            Some(found @ (ValueType::List | ValueType::Set | ValueType::SortedSet)) => found,
            Some(_) => return Err(wrong_type().into()),
        };
        let packed = self.run.elements(ElementOp::new(ElementAction::Range, value_type), key, Bytes::new())?.value;
        self.hold(Unpack(&packed).count(), packed.len())?;
        let mut elements = Vec::from_iter(Unpack(&packed).map(|element| packed.slice_ref(element)));
        if options.is_unsorted {
            if value_type == ValueType::Set {
                elements.sort_unstable();
            }
            if options.is_descending {
                elements.reverse();
            }
            return Ok(elements);
        }
        let mut weighted = Vec::with_capacity(elements.len());
        for element in elements {
            let weight = match options.by {
                Some(pattern) => self.look_up(pattern, &element)?,
                None => Some(element.clone()),
            };
            let number = match weight.as_deref().filter(|text| !options.is_alpha && !text.is_empty()) {
                Some(text) => score(text.trim_ascii_start())
                    .map_err(|_| Failure::from("One or more scores can't be converted into double"))?,
                None => 0.0,
            };
            let text = if options.is_alpha { weight } else { Some(element.clone()) };
            weighted.push(((encode_score(number), text), element));
        }
        weighted.sort_by(|(one, _), (other, _)| if options.is_descending { other.cmp(one) } else { one.cmp(other) });
        Ok(weighted.into_iter().map(|(_, element)| element).collect())
    }

    fn look_up(&mut self, pattern: &[u8], element: &Bytes) -> Result<Option<Bytes>, Stop> {
        let found = match pattern.iter().position(|byte| *byte == b'*') {
            Some(star) => self.fetch(&pattern[..star], element, &pattern[star + 1..])?,
            None => (pattern == b"#").then(|| element.clone()),
        };
        self.hold(1, pattern.len() + found.as_ref().map_or(0, Bytes::len))?;
        Ok(found)
    }

    /// A string or, if the suffix ends in `->FIELD`, that field of a hash.
    fn fetch(&mut self, prefix: &[u8], element: &[u8], suffix: &[u8]) -> Result<Option<Bytes>, Stop> {
        let arrow = suffix.windows(3).position(|window| window.starts_with(b"->"));
        let key = Bytes::from([prefix, element, &suffix[..arrow.unwrap_or(suffix.len())]].concat());
        match (self.run.type_of(&key)?, arrow) {
            (Some(ValueType::String), None) => self.run.string(&key),
            (Some(ValueType::Hash), Some(arrow)) => {
                let get = ElementOp { with_values: true, ..ElementOp::new(ElementAction::Get, ValueType::Hash) };
                let found = self.run.elements(get, &key, pack([&suffix[arrow + 2..]]))?.value;
                Ok(Unpack(&found).next().and_then(|marked| marked.get(1..)).map(|value| found.slice_ref(value)))
            }
            _ => Ok(None),
        }
    }
}

fn sort(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let options = Options::parse(&words[1..])?;
    let (mut reader, mut values) = (Reader { run, count: 0, bytes: 0 }, Vec::new());
    let elements = reader.ordered(&words[0], &options)?;
    for element in elements.into_iter().skip(options.offset).take(options.count.unwrap_or(usize::MAX)) {
        for pattern in &options.gets {
            values.push(reader.look_up(pattern, &element)?);
        }
        if options.gets.is_empty() {
            values.push(Some(element));
        }
    }
    if let Some(key) = options.store {
        return store(run, key, &values).map(|()| replies.integer(values.len() as i64));
    }
    replies.array(values.len());
    for value in values {
        match value {
            Some(value) => replies.bulk(value),
            None => replies.null(),
        }
    }
    Ok(())
}

fn store(run: &mut Execution<'_>, key: &Bytes, values: &[Option<Bytes>]) -> Ran {
    run.delete(key)?;
    let mut values = values.iter().map(|value| value.as_deref().unwrap_or_default()).peekable();
    while values.peek().is_some() {
        let mut packed = Vec::<u8>::new();
        while let Some(value) = values.next_if(|value| packed.is_empty() || packed.len() + value.len() <= OP_BYTES) {
            push(&mut packed, &[value]);
        }
        run.elements(ElementOp::new(ElementAction::Add, ValueType::List), key, packed.into())?;
    }
    Ok(())
}
