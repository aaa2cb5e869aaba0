//! The regular expressions of policies and permissions. As in RabbitMQ, they match bytes, anywhere in a name.
//!
//! Matching takes linear time, so there are no backreferences, and lookaheads only in the usual form `^(?!amq\.)`. Syntax
//! that RabbitMQ would read differently is refused, since a permission must never be widened.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use lockgate_wire::Error;
use lockgate_wire::name::shown;
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::syntax;

use super::change::invalid;
use crate::limits::MAX_PATTERN_BYTES;

/// A compiled expression may take this much for each byte of its text, beyond a base. Counted repetitions need more.
const COMPILED_FACTOR: usize = 128;
const COMPILED_BASE_BYTES: usize = 32 << 10;
const MAX_LOOKAHEADS: usize = 16;

/// See the module. Patterns compare by their texts.
#[derive(Clone)]
pub struct Pattern {
    text: Arc<str>,
    /// Each expression, and whether it has to match or must not.
    conditions: Arc<[(PikeVM, bool)]>,
}

impl Pattern {
    /// Compiles a pattern.
    pub fn new(text: &str) -> Result<Self, Error> {
        if text.len() > MAX_PATTERN_BYTES {
            let message = format!("a pattern has {} bytes; at most {MAX_PATTERN_BYTES} are allowed", text.len());
            return Err(invalid(message).with_limit(MAX_PATTERN_BYTES as u64));
        }
        let conditions =
            conditions(text).map_err(|problem| invalid(format!("invalid pattern '{}': {problem}", shown(text))))?;
        Ok(Self { text: text.into(), conditions: conditions.into() })
    }

    /// The text that it was compiled from.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether it matches any part of the name.
    pub fn is_match(&self, name: &str) -> bool {
        self.conditions.iter().all(|(machine, wanted)| machine.is_match(&mut machine.create_cache(), name) == *wanted)
    }
}

fn conditions(text: &str) -> Result<Vec<(PikeVM, bool)>, String> {
    if matches!(text, "" | ".*") {
        return Ok(Vec::new());
    }
    let outline = Outline::of(text.as_bytes())?;
    if outline.has_alternatives || !text.starts_with('^') {
        return Ok(vec![(compile(text)?, true)]);
    }
    let (mut conditions, mut at) = (Vec::new(), 1);
    for end in outline.group_ends.into_iter().take(MAX_LOOKAHEADS) {
        let is_repeated = text[end + 1..].starts_with(['?', '*', '+', '{']);
        let Some(kind @ ("(?!" | "(?=")) = text.get(at..at + 3).filter(|_| !is_repeated) else { break };
        conditions.push((compile(&format!("^(?:{})", &text[at + 3..end]))?, kind == "(?="));
        at = end + 1;
    }
    conditions.push((compile(&format!("^{}", &text[at..]))?, true));
    Ok(conditions)
}

fn compile(text: &str) -> Result<PikeVM, String> {
    let options = syntax::Config::new().unicode(false).utf8(false);
    let parsed = syntax::parse_with(text, &options).map_err(|error| match error.to_string() {
        report if report.contains("look-around") => {
            r"a lookahead works only at the start, as in ^(?!amq\.).*".to_owned()
        }
        report => report.rsplit("error: ").next().unwrap_or_default().to_owned(),
    })?;
    let max_bytes = COMPILED_BASE_BYTES + COMPILED_FACTOR * text.len();
    let limits =
        thompson::Config::new().utf8(false).which_captures(WhichCaptures::Implicit).nfa_size_limit(Some(max_bytes));
    let built = thompson::Compiler::new().configure(limits).build_from_hir(&parsed);
    let machine = built.ok().and_then(|automaton| PikeVM::new_from_nfa(automaton).ok());
    machine.ok_or_else(|| format!("it does not compile within {max_bytes} bytes; use fewer counted repetitions"))
}

/// The outermost level of a pattern.
#[derive(Default)]
struct Outline {
    /// The positions of closing parentheses.
    group_ends: Vec<usize>,
    has_alternatives: bool,
}

impl Outline {
    fn of(text: &[u8]) -> Result<Self, String> {
        let (mut outline, mut at, mut depth, mut is_in_class) = (Self::default(), 0, 0_usize, false);
        while at < text.len() {
            at += match (is_in_class, &text[at..]) {
                (true, rest @ [b'[', b':', ..]) if let Some(end) = rest.windows(2).position(|two| two == b":]") => {
                    end + 2
                }
                (false, [b'(', b'?', rest @ ..])
                    if rest.iter().take_while(|one| one.is_ascii_alphabetic()).any(|one| !b"isP".contains(one)) =>
                {
                    return Err(format!("the flags at byte {at} are not supported; only i and s are"));
                }
                (_, [b'\\', b'<' | b'>' | b'v', ..] | [b'\\', b'b', b'{', ..])
                | (true, [b'[', ..] | [b'&', b'&', ..] | [b'-', b'-', ..] | [b'~', b'~', ..])
                | (false, [b'*' | b'+' | b'?' | b'}', b'+', ..] | [_, 0x80..=0xff, b'*' | b'+' | b'?' | b'{', ..]) => {
                    let part = text[at..text.len().min(at + 2)].escape_ascii();
                    return Err(format!("`{part}` at byte {at} is not supported; escape it, or write it differently"));
                }
                (_, [b'\\', ..]) => 2,
                (true, rest) => {
                    is_in_class = rest[0] != b']';
                    1
                }
                (false, rest @ [b'[', ..]) => {
                    is_in_class = true;
                    // A bracket at the start of a class is a literal.
                    [&b"[^]"[..], b"[]"].into_iter().find(|start| rest.starts_with(start)).map_or(1, <[u8]>::len)
                }
                (false, rest) => {
                    depth = (depth + usize::from(rest[0] == b'(')).saturating_sub(usize::from(rest[0] == b')'));
                    outline.group_ends.extend((depth == 0 && rest[0] == b')').then_some(at));
                    outline.has_alternatives |= depth == 0 && rest[0] == b'|';
                    1
                }
            };
        }
        Ok(outline)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl PartialOrd for Pattern {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Pattern {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_rabbitmq_does() {
        for (pattern, matching, other) in [
            ("mail", "e-mail:high", "mai"),
            (r"^(?!amq\.).*", "amqp", "amq.gen-1"),
            (r"^(?!(a|b)\))(?!.*[)|]$)(?=\w)..", "c)d", "cd|"),
            (r"^a$|^[[:digit:]]+\-é", "12-é", "ab"),
            ("(?i)^Jobs$", "jOBS", "jobs2"),
        ] {
            let pattern = Pattern::new(pattern).unwrap();
            assert!(pattern.is_match(matching) && !pattern.is_match(other), "{pattern:?}");
        }
    }

    #[test]
    fn refuses_what_it_would_read_differently() {
        for pattern in [
            "(",
            "^(?!a)b|c",
            "^(?!a)?b",
            "a(?!b)",
            r"(a)\1",
            "a*+a",
            "(?ix)a",
            "[a&&b]",
            "[[a]]",
            "é?",
            "(a{999}){999}",
        ] {
            assert!(Pattern::new(pattern).unwrap_err().message.starts_with("invalid pattern"), "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn an_accepted_pattern_keeps_its_text(text in r"\^?(\(\?[!=]|[\[\]()|\\:^aé*{}2]){0,12}") {
            proptest::prop_assert!(Pattern::new(&text).ok().is_none_or(|pattern| pattern.as_str() == text));
        }
    }
}
