//! Finds the queues of a message, for publishes and for dead letters.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use lockgate_wire::amqp::Arguments;
use lockgate_wire::proto::AmqpValue;
use lockgate_wire::proto::amqp_value::Value;
use lockgate_wire::{Error, ErrorKind, TopicId};

use super::arguments::{ALTERNATE_EXCHANGE, MATCH, routing_kind};
use super::change::{described, not_found};
use super::consistent_hash;
use super::definitions::{
    Binding, CONSISTENT_HASH, DELAYED, KEY_END, NAME_END, WORD_END, push_routing_key, source_key, with_prefix, words,
};
use super::queue::find_queue;
use crate::paged_map::PagedMap;
use crate::{ClusterView, TopicView};

type Bindings = PagedMap<Arc<[u8]>, Arc<Binding>>;

/// Where a message is published.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'a> {
    /// `tenant/namespace`.
    pub namespace: &'a str,
    /// Empty for the default exchange.
    pub exchange: &'a str,
    /// The routing key, and those in the headers `CC` and `BCC`.
    pub routing_keys: &'a [&'a str],
    /// The message's encoded properties; may be empty.
    pub properties: &'a [u8],
}

/// Where a message goes.
#[derive(Default, Debug)]
pub struct Route<'v> {
    /// Each once, in the order of their ids.
    pub queues: Vec<&'v Arc<TopicView>>,
    /// Those that it reaches only through an `x-delayed-message` exchange, in the same order.
    pub delayed: Vec<TopicId>,
}

/// Checks that a client may publish to an exchange: it exists, and is not internal.
pub fn check_publish(view: &ClusterView, namespace: &str, exchange: &str) -> Result<(), Error> {
    if exchange.is_empty() {
        return Ok(());
    }
    let found = view.amqp.exchange(namespace, exchange).ok_or_else(|| not_found("exchange", namespace, exchange))?;
    if found.definition.internal {
        let message = format!("cannot publish to internal {}", described("exchange", namespace, exchange));
        return Err(Error::new(ErrorKind::Forbidden, message));
    }
    Ok(())
}

/// Finds the queues of a message. `headers` is called only if they depend on its headers or properties.
///
/// # Errors
/// The envelope's exchange does not exist.
pub fn route<'v>(
    view: &'v ClusterView,
    envelope: Envelope<'_>,
    headers: impl FnOnce() -> Arguments,
) -> Result<Route<'v>, Error> {
    let Envelope { namespace, exchange: first, routing_keys, .. } = envelope;
    let (bindings, headers) = (&view.amqp.bindings, LazyCell::new(headers));
    let mut queues: Vec<(&'v Arc<TopicView>, bool)> = Vec::new();
    let (mut pending, mut visited) = (vec![(first, false)], BTreeSet::new());
    while let Some((name, was_delayed)) = pending.pop() {
        if name.is_empty() {
            queues.extend(routing_keys.iter().filter_map(|key| Some((find_queue(view, namespace, key)?, was_delayed))));
            continue;
        }
        let exchange = match view.amqp.exchange(namespace, name) {
            Some(exchange) => &exchange.definition,
            None if name == first => return Err(not_found("exchange", namespace, name)),
            // An alternate exchange need not exist.
            None => continue,
        };
        let (source, mut matched) = (source_key(namespace, name), Vec::new());
        match routing_kind(exchange) {
            "direct" => routing_keys.iter().for_each(|key| match_key(bindings, &source, key, &mut matched)),
            "topic" => routing_keys.iter().for_each(|key| match_patterns(bindings, &source, key, &mut matched)),
            "headers" => matched.extend(
                with_prefix(bindings, &source).filter(|one| match_headers(&one.definition.arguments, &headers)),
            ),
            CONSISTENT_HASH => {
                let key = consistent_hash::key(&exchange.arguments, envelope, || &*headers);
                matched.extend(consistent_hash::select(with_prefix(bindings, &source), &key));
            }
            _ => matched.extend(with_prefix(bindings, &source)),
        }
        let is_delayed = was_delayed || exchange.kind == DELAYED;
        queues.extend(matched.iter().filter_map(|binding| Some((view.topic(TopicId(binding.queue?))?, is_delayed))));
        let by_policy = || view.amqp.policies.alternate_of(namespace, name);
        let alternate =
            if matched.is_empty() { exchange.arguments.get(ALTERNATE_EXCHANGE).or_else(by_policy) } else { None };
        let bound =
            matched.into_iter().filter(|one| one.queue.is_none()).map(|one| one.definition.destination.as_str());
        for next in bound.chain(alternate.and_then(|name| name.as_text())) {
            if next != first && visited.insert((next, is_delayed)) {
                pending.push((next, is_delayed));
            }
        }
    }
    queues.sort_unstable_by_key(|(topic, is_delayed)| (topic.id, *is_delayed));
    queues.dedup_by_key(|(topic, _)| topic.id);
    let delayed = queues.iter().filter(|(_, is_delayed)| *is_delayed).map(|(topic, _)| topic.id).collect();
    Ok(Route { queues: queues.into_iter().map(|(topic, _)| topic).collect(), delayed })
}

fn match_key<'v>(bindings: &'v Bindings, source: &[u8], routing_key: &str, matched: &mut Vec<&'v Arc<Binding>>) {
    let mut prefix = source.to_vec();
    push_routing_key(&mut prefix, routing_key);
    matched.extend(with_prefix(bindings, &prefix));
}

/// Runs all patterns at once, as a nondeterministic automaton whose states are prefixes of the bindings' keys. A state is
/// visited at most once per word, so no pattern causes backtracking.
fn match_patterns<'v>(bindings: &'v Bindings, source: &[u8], routing_key: &str, matched: &mut Vec<&'v Arc<Binding>>) {
    let mut trie = Trie { bindings, scratch: Vec::new() };
    let mut states = BTreeSet::new();
    trie.enter(stored_prefix(bindings, source), &mut states);
    for word in words(routing_key) {
        for state in std::mem::take(&mut states) {
            let repeated = matches!(state, [.., NAME_END | WORD_END, b'#', WORD_END]).then_some(state);
            for next in [repeated, trie.child(state, word), trie.child(state, "*")] {
                trie.enter(next, &mut states);
            }
        }
    }
    for state in states {
        matched.extend(with_prefix(bindings, &[state, &[KEY_END]].concat()));
    }
}

/// The patterns of topic exchanges. A node is a prefix of a binding's key.
struct Trie<'v> {
    bindings: &'v Bindings,
    scratch: Vec<u8>,
}

impl<'v> Trie<'v> {
    fn child(&mut self, parent: &[u8], word: &str) -> Option<&'v [u8]> {
        self.scratch.clear();
        self.scratch.extend_from_slice(parent);
        self.scratch.extend_from_slice(word.as_bytes());
        self.scratch.push(WORD_END);
        stored_prefix(self.bindings, &self.scratch)
    }

    /// Adds a state, and those that follow because `#` also matches zero words.
    fn enter(&mut self, mut next: Option<&'v [u8]>, states: &mut BTreeSet<&'v [u8]>) {
        while let Some(state) = next {
            next = if states.insert(state) { self.child(state, "#") } else { None };
        }
    }
}

/// The same bytes, borrowed from a key that starts with them.
fn stored_prefix<'v>(bindings: &'v Bindings, prefix: &[u8]) -> Option<&'v [u8]> {
    let (key, _) = bindings.entries_from(prefix).next()?;
    key.starts_with(prefix).then(|| &key[..prefix.len()])
}

/// A void argument matches any value of its header.
fn match_headers(arguments: &Arguments, headers: &Arguments) -> bool {
    let mode = arguments.get(MATCH).and_then(|mode| mode.as_text()).unwrap_or("all");
    let mut results = arguments
        .iter()
        .filter(|(name, _)| name.as_str() != MATCH && (mode.ends_with("-with-x") || !name.starts_with("x-")))
        .map(|(name, wanted)| headers.get(name).is_some_and(|value| wanted.value.is_none() || is_same(value, wanted)));
    if mode.starts_with("any") { results.any(|is_match| is_match) } else { results.all(|is_match| is_match) }
}

/// As in RabbitMQ, a string equals a byte array, and a float a double.
fn is_same(one: &AmqpValue, other: &AmqpValue) -> bool {
    one == other || Untyped::of(one).is_some_and(|one| Untyped::of(other) == Some(one))
}

#[derive(PartialEq)]
enum Untyped<'a> {
    Bytes(&'a [u8]),
    Float(f64),
}

impl<'a> Untyped<'a> {
    fn of(value: &'a AmqpValue) -> Option<Self> {
        let Some(Value::Other(encoded)) = &value.value else { return Some(Self::Bytes(value.as_text()?.as_bytes())) };
        match encoded.split_first()? {
            (b'S' | b'x', rest) => rest.get(size_of::<u32>()..).map(Self::Bytes),
            (b'f', rest) => Some(Self::Float(f32::from_be_bytes(rest.try_into().ok()?).into())),
            (b'd', rest) => Some(Self::Float(f64::from_be_bytes(rest.try_into().ok()?))),
            _ => None,
        }
    }
}
