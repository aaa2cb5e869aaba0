//! Lua 5.1's patterns, matched within a script's bounds. Lua's own matcher cannot be interrupted.

use std::ops::Range;

use mlua::{Error, Result};

use super::meter::Meter;

const MAX_CAPTURES: usize = 32;
/// The longest pattern, which bounds the memory of its elements and of backtracking.
const MAX_PATTERN_BYTES: usize = 4096;
/// Comparisons are charged in batches, at this many per step.
const WORK_PER_STEP: usize = 8;
const WORK_PER_BATCH: usize = 4096;

#[derive(Clone, Copy, Default)]
struct ByteSet([u64; 4]);

impl ByteSet {
    fn of(bytes: impl IntoIterator<Item = u8>) -> Self {
        let mut set = Self::default();
        bytes.into_iter().for_each(|byte| set.0[usize::from(byte / 64)] |= 1 << (byte % 64));
        set
    }

    /// What `%` and this byte stand for.
    fn escaped(letter: u8) -> Self {
        let test: fn(&u8) -> bool = match letter.to_ascii_lowercase() {
            b'a' => u8::is_ascii_alphabetic,
            b'c' => u8::is_ascii_control,
            b'd' => u8::is_ascii_digit,
            b'l' => u8::is_ascii_lowercase,
            b'p' => u8::is_ascii_punctuation,
            b's' => |byte| matches!(byte, b'\t'..=b'\r' | b' '),
            b'u' => u8::is_ascii_uppercase,
            b'w' => u8::is_ascii_alphanumeric,
            b'x' => u8::is_ascii_hexdigit,
            b'z' => |byte| *byte == 0,
            _ => return Self::of([letter]),
        };
        Self::of((0..128).filter(test)).inverted_if(letter.is_ascii_uppercase())
    }

    /// Parses what follows a `[`, and returns the rest of the pattern.
    fn bracketed(source: &[u8]) -> Result<(Self, &[u8])> {
        let members = source.strip_prefix(b"^").unwrap_or(source);
        let (mut set, mut rest) = (Self::default(), members);
        loop {
            let (more, after) = match rest {
                [] => return Err(Error::runtime("malformed pattern (missing ']')")),
                [b']', after @ ..] if rest.len() < members.len() => {
                    return Ok((set.inverted_if(members.len() < source.len()), after));
                }
                [b'%', letter, after @ ..] => (Self::escaped(*letter), after),
                [low, b'-', high, after @ ..] if *high != b']' => (Self::of(*low..=*high), after),
                [byte, after @ ..] => (Self::of([*byte]), after),
            };
            (set, rest) = (Self(std::array::from_fn(|at| set.0[at] | more.0[at])), after);
        }
    }

    fn inverted_if(self, condition: bool) -> Self {
        if condition { Self(self.0.map(|word| !word)) } else { self }
    }

    fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & 1 << (byte % 64) != 0
    }
}

enum Element {
    /// As many bytes as possible, between two counts.
    Greedy(ByteSet, usize, usize),
    /// As few bytes as possible.
    Lazy(ByteSet),
    Open(usize),
    Close(usize),
    BackReference(usize),
    Balanced(u8, u8),
    Frontier(ByteSet),
    End,
}

pub(super) struct Capture {
    pub(super) range: Range<usize>,
    /// It is `()`, which yields its position.
    pub(super) is_position: bool,
}

pub(super) struct Pattern<'a> {
    elements: Vec<Element>,
    pub(super) is_anchored: bool,
    /// Those of the last match.
    pub(super) captures: Vec<Capture>,
    meter: &'a Meter,
    work: usize,
}

impl<'a> Pattern<'a> {
    pub(super) fn parse(source: &[u8], may_anchor: bool, meter: &'a Meter) -> Result<Self> {
        if source.len() > MAX_PATTERN_BYTES {
            return Err(Error::runtime(format!(
                "a pattern of {} bytes exceeds the limit of {MAX_PATTERN_BYTES}",
                source.len()
            )));
        }
        meter.charge(source.len())?;
        let is_anchored = may_anchor && source.starts_with(b"^");
        let (mut rest, mut elements) = (&source[usize::from(is_anchored)..], Vec::new());
        let (mut captures, mut open) = (Vec::new(), Vec::new());
        loop {
            let (element, after) = match rest {
                [] if open.is_empty() => return Ok(Self { elements, is_anchored, captures, meter, work: 0 }),
                [] => return Err(Error::runtime("unfinished capture")),
                [b'(', ..] if captures.len() == MAX_CAPTURES => return Err(Error::runtime("too many captures")),
                [b'(', after @ ..] => {
                    open.push(captures.len());
                    captures.push(Capture { range: 0..0, is_position: after.starts_with(b")") });
                    (Element::Open(captures.len() - 1), after)
                }
                [b')', after @ ..] => {
                    (Element::Close(open.pop().ok_or_else(|| Error::runtime("invalid pattern capture"))?), after)
                }
                [b'$'] => (Element::End, &[][..]),
                [b'%', b'b', opening, closing, after @ ..] => (Element::Balanced(*opening, *closing), after),
                [b'%', b'f', b'[', set @ ..] => {
                    ByteSet::bracketed(set).map(|(set, after)| (Element::Frontier(set), after))?
                }
                [b'%'] | [b'%', b'b' | b'f', ..] => return Err(Error::runtime("malformed pattern (incomplete '%')")),
                [b'%', digit @ b'0'..=b'9', after @ ..] => match usize::from(digit.wrapping_sub(b'1')) {
                    number if number < captures.len() && !open.contains(&number) => {
                        (Element::BackReference(number), after)
                    }
                    _ => return Err(Error::runtime("invalid capture index")),
                },
                [b'%', letter, after @ ..] => repetition((ByteSet::escaped(*letter), after)),
                [b'[', set @ ..] => repetition(ByteSet::bracketed(set)?),
                [b'.', after @ ..] => repetition((ByteSet([u64::MAX; 4]), after)),
                [byte, after @ ..] => repetition((ByteSet::of([*byte]), after)),
            };
            elements.push(element);
            rest = after;
        }
    }

    /// The first match that starts at `from` or later.
    pub(super) fn find(&mut self, text: &[u8], from: usize) -> Result<Option<Range<usize>>> {
        let mut choices = Vec::new();
        for start in (from..=text.len()).take(if self.is_anchored { 1 } else { usize::MAX }) {
            if let Some(end) = self.match_at(text, start, &mut choices)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// A choice is a repetition to backtrack to: its element, and the earliest and the current end of its match.
    fn match_at(
        &mut self,
        text: &[u8],
        mut at: usize,
        choices: &mut Vec<(usize, usize, usize)>,
    ) -> Result<Option<usize>> {
        let mut number = 0;
        while number < self.elements.len() {
            if self.work >= WORK_PER_BATCH {
                self.meter.charge(std::mem::take(&mut self.work) / WORK_PER_STEP)?;
            }
            let mut end = self.advance(number, text, at);
            match (&self.elements[number], end) {
                (Element::Greedy(_, least, _), Some(end)) if end > at + least => {
                    choices.push((number, at + least, end))
                }
                (Element::Lazy(_), _) => choices.push((number, at, at)),
                _ => {}
            }
            at = loop {
                if let Some(end) = end {
                    break end;
                }
                let Some((choice, earliest, current)) = choices.pop() else { return Ok(None) };
                end = match &self.elements[choice] {
                    Element::Lazy(set) => text.get(current).filter(|byte| set.has(**byte)).map(|_| current + 1),
                    _ => (current > earliest).then(|| current - 1),
                };
                choices.extend(end.map(|end| (choice, earliest, end)));
                number = choice;
            };
            number += 1;
        }
        Ok(Some(at))
    }

    /// Where an element's preferred match ends.
    fn advance(&mut self, number: usize, text: &[u8], at: usize) -> Option<usize> {
        let rest = &text[at..];
        let (length, is_match) = match self.elements[number] {
            Element::Greedy(ref set, least, most) => {
                let length = rest.iter().take(most).take_while(|byte| set.has(**byte)).count();
                (length, length >= least)
            }
            Element::Lazy(_) => (0, true),
            Element::Open(capture) => {
                self.captures[capture].range.start = at;
                (0, true)
            }
            Element::Close(capture) => {
                self.captures[capture].range.end = at;
                (0, true)
            }
            Element::BackReference(capture) => {
                let captured = &text[self.captures[capture].range.clone()];
                (captured.len(), rest.starts_with(captured) && !self.captures[capture].is_position)
            }
            Element::Balanced(opening, _) if rest.first() != Some(&opening) => (0, false),
            Element::Balanced(opening, closing) => {
                let mut depth = 1;
                let last = rest[1..].iter().position(|byte| {
                    depth += if *byte == closing { -1 } else { i32::from(*byte == opening) };
                    depth == 0
                });
                last.map_or((rest.len(), false), |last| (last + 2, true))
            }
            Element::Frontier(ref set) => {
                let [before, after] = [text[..at].last(), rest.first()].map(|byte| set.has(byte.copied().unwrap_or(0)));
                (0, !before && after)
            }
            Element::End => (0, rest.is_empty()),
        };
        self.work += 2 + length;
        is_match.then_some(at + length)
    }
}

fn repetition((set, rest): (ByteSet, &[u8])) -> (Element, &[u8]) {
    match rest {
        [b'*', after @ ..] => (Element::Greedy(set, 0, usize::MAX), after),
        [b'+', after @ ..] => (Element::Greedy(set, 1, usize::MAX), after),
        [b'?', after @ ..] => (Element::Greedy(set, 0, 1), after),
        [b'-', after @ ..] => (Element::Lazy(set), after),
        _ => (Element::Greedy(set, 1, 1), rest),
    }
}
