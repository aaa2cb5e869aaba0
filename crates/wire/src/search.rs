//! The conditions of a record search, and their evaluation on stored batches.

use std::ops::Range;

use bytes::Bytes;
use memchr::memmem::Finder;

use crate::batch::{BatchHeader, Codec, MAX_DECOMPRESSED_BYTES, RecordRef, find_record};
use crate::filter::{FILTERED_BYTES_MAX, Filter};
use crate::{Error, ErrorKind, proto};

/// The longest key or text to search for.
pub const MAX_TERM_BYTES: usize = 4_096;
/// The matches of one response.
pub const MAX_MATCHES: u32 = 10_000;

/// A validated [`proto::SearchQuery`].
#[derive(Clone, Debug)]
pub struct Matcher {
    key: Option<Finder<'static>>,
    text: Option<Finder<'static>>,
    headers: Option<Filter>,
    times: Range<i64>,
}

/// The result of searching one batch.
#[derive(Default, Debug)]
pub struct Matches {
    /// Offsets relative to the batch's, ascending.
    pub indexes: Vec<u32>,
    /// The bytes that were decompressed or compared.
    pub cost: usize,
    /// Some of its records cannot be decoded.
    pub is_unreadable: bool,
}

impl Matcher {
    /// Checks a query's limits.
    pub fn new(query: &proto::SearchQuery) -> Result<Self, Error> {
        let finder = |term: &Bytes| {
            if term.len() <= MAX_TERM_BYTES {
                return Ok(Finder::new(term).into_owned());
            }
            let message = format!(
                "a search term has {} bytes, at most {MAX_TERM_BYTES} are allowed; search for a part of it as text",
                term.len()
            );
            Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(MAX_TERM_BYTES as u64))
        };
        let times = query.since_ms.unwrap_or(i64::MIN)..query.until_ms.unwrap_or(i64::MAX);
        if times.is_empty() {
            let message = format!("the time range from {} to {} is empty; end it later", times.start, times.end);
            return Err(Error::new(ErrorKind::InvalidRequest, message));
        }
        Ok(Self {
            key: query.key.as_ref().map(finder).transpose()?,
            text: Some(&query.contains).filter(|text| !text.is_empty()).map(finder).transpose()?,
            headers: Filter::new(query.headers.clone())?,
            times,
        })
    }

    /// The earliest timestamp that can match.
    pub fn since_ms(&self) -> i64 {
        self.times.start
    }

    /// Finds up to `max` matches, which must not be 0, among the records with these relative offsets.
    pub fn search(&self, batch: &Bytes, within: Range<u64>, max: usize) -> Result<Matches, Error> {
        if self.rules_out(batch) {
            return Ok(Matches { cost: batch.len(), ..Matches::default() });
        }
        let (mut indexes, mut capacity, mut steps) = (Vec::new(), MAX_DECOMPRESSED_BYTES, FILTERED_BYTES_MAX);
        let result = find_record(batch, &mut capacity, |record| {
            if within.contains(&record.index.into()) && self.matches(record, &mut steps) {
                indexes.push(record.index);
            }
            (indexes.len() == max || steps == 0).then_some(())
        });
        if steps == 0 {
            let message = format!(
                "the header patterns need more than {FILTERED_BYTES_MAX} comparisons in one batch; use fewer \
                 wildcards, or search for text"
            );
            return Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(FILTERED_BYTES_MAX as u64));
        }
        let cost = batch.len().max(MAX_DECOMPRESSED_BYTES - capacity) + (FILTERED_BYTES_MAX - steps);
        Ok(Matches { indexes, cost, is_unreadable: result.is_err() })
    }

    /// Scanning an uncompressed batch's bytes is much faster than decoding its records.
    fn rules_out(&self, batch: &Bytes) -> bool {
        let lacks_term = || self.key.iter().chain(&self.text).any(|term| term.find(batch).is_none());
        BatchHeader::parse(batch).is_ok_and(|header| {
            header.max_timestamp < self.times.start || (header.codec() == Ok(Codec::None) && lacks_term())
        })
    }

    fn matches(&self, record: &RecordRef<'_>, steps: &mut usize) -> bool {
        let parts = [record.key, record.value].into_iter().chain(record.headers().map(|(_, value)| value));
        self.times.contains(&record.timestamp_ms)
            && self.key.as_ref().is_none_or(|key| record.key == Some(key.needle()))
            && self.text.as_ref().is_none_or(|text| parts.flatten().any(|part| text.find(part).is_some()))
            && self.headers.as_ref().is_none_or(|filter| filter.fits_headers(|| record.headers(), steps))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Record, RecordHeader};
    use crate::proto::SearchQuery;

    fn batch(codec: Codec, records: &[(Option<&'static str>, &'static str, &str)]) -> Bytes {
        let mut builder = BatchBuilder::new(codec);
        for (timestamp_ms, (key, value, header)) in (100..).zip(records) {
            let headers = vec![RecordHeader { name: "h".into(), value: Some(header.to_string().into()) }];
            let (key, value) = (key.map(Bytes::from), Some((*value).into()));
            builder.push(&Record { key, value, headers, timestamp_ms }).unwrap();
        }
        builder.build(None)
    }

    #[test]
    fn a_record_has_to_meet_all_conditions_in_every_codec() {
        let records = [(Some("ab"), "one", "eu"), (Some("a"), "two", "us"), (None, "ab", "eu-1"), (Some(""), "", "ab")];
        let any = SearchQuery::default;
        let cases: [(_, &[u32]); 7] = [
            (SearchQuery { key: Some("a".into()), ..any() }, &[1]),
            (SearchQuery { key: Some("".into()), ..any() }, &[3]),
            (SearchQuery { contains: "ab".into(), ..any() }, &[0, 2, 3]),
            (SearchQuery { contains: "absent".into(), ..any() }, &[]),
            (SearchQuery { headers: [("h".into(), "eu*".into())].into(), ..any() }, &[0, 2]),
            (SearchQuery { since_ms: Some(101), until_ms: Some(103), ..any() }, &[1, 2]),
            (SearchQuery { key: Some("a".into()), contains: "one".into(), ..any() }, &[]),
        ];
        for batch in Codec::ALL.map(|codec| batch(codec, &records)) {
            let found = |query, within, max| Matcher::new(&query).unwrap().search(&batch, within, max).unwrap().indexes;
            for (query, expected) in &cases {
                assert_eq!(found(query.clone(), 0..4, 9), *expected, "{query:?}");
            }
            assert_eq!((found(any(), 1..3, 9), found(any(), 1..4, 1)), (vec![1, 2], vec![1]));
        }
    }

    #[test]
    fn a_costly_pattern_is_an_error_instead_of_a_false_match() {
        let query =
            SearchQuery { headers: [("h".into(), format!("*{}b", "a".repeat(200)))].into(), ..Default::default() };
        let batch = batch(Codec::None, &[(None, "", &"a".repeat(100_000))]);
        assert!(Matcher::new(&query).unwrap().search(&batch, 0..1, 1).is_err());
    }
}
