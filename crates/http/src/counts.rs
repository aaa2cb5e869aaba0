//! Bounds the arrays and objects of a JSON body before any of their items is stored.
//!
//! An item of three bytes can take a hundred times that in memory, so a limit on the body's size is not enough. This
//! pass stores nothing and knows no schema, and therefore covers every route and every level of nesting.

use std::fmt;

use lockgate_wire::name::shown;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde_path_to_error::Track;

use crate::error::{Result, malformed, too_many};

/// The items of one array or the members of one object, unless a route allows fewer.
pub(crate) const MAX_ITEMS: usize = 10_000;
/// The items of all arrays of a body, such as records and their headers.
pub(crate) const MAX_TOTAL_ITEMS: usize = 250_000;

/// Returns the number of items in all arrays.
pub(crate) fn count_items(json: &[u8], max_items: usize) -> Result<usize> {
    let (mut counter, mut track) = (Counter { max_items, total: 0, oversized: None }, Track::new());
    let mut json = serde_json::Deserializer::from_slice(json);
    let outcome = (&mut counter).deserialize(serde_path_to_error::Deserializer::new(&mut json, &mut track));
    match (outcome, counter.oversized) {
        (_, Some(count)) => {
            Err(too_many(&format!("items in `{}`", shown(&track.path().to_string())), count, max_items))
        }
        (Err(error), None) => Err(malformed("body", serde_path_to_error::Error::new(track.path(), error))),
        _ if counter.total > MAX_TOTAL_ITEMS => Err(too_many("items in all arrays", counter.total, MAX_TOTAL_ITEMS)),
        _ => Ok(counter.total),
    }
}

struct Counter {
    max_items: usize,
    total: usize,
    /// The length of the array or object that ended the pass.
    oversized: Option<usize>,
}

impl Counter {
    fn check<E: Error>(&mut self, count: usize) -> std::result::Result<(), E> {
        if count <= self.max_items {
            return Ok(());
        }
        self.oversized = Some(count);
        Err(E::custom("too many items"))
    }
}

impl<'de> DeserializeSeed<'de> for &mut Counter {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

/// Visitor methods that accept a scalar.
macro_rules! accept {
    ($($method:ident($($type:ty)?)),+) => {
        $(fn $method<E: Error>(self $(, _: $type)?) -> std::result::Result<(), E> { Ok(()) })+
    };
}

impl<'de> Visitor<'de> for &mut Counter {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    accept!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<(), A::Error> {
        let mut count = 0;
        while items.next_element_seed(&mut *self)?.is_some() {
            count += 1;
        }
        self.total += count;
        self.check(count)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> std::result::Result<(), A::Error> {
        let mut count = 0;
        // A key is read as a string, so that an error's path can name it.
        while members.next_key_seed(&mut *self)?.is_some() {
            members.next_value_seed(&mut *self)?;
            count += 1;
        }
        self.check(count)
    }
}
