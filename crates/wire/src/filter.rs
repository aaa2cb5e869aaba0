//! Filters of readers: patterns for record headers, all of which a record has to fit.
//!
//! The broker leaves out batches without a record that fits; readers leave out the other records of those that came.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::batch::{Record, RecordRef, find_record};
use crate::{Error, ErrorKind};

/// Headers that a filter may ask for.
pub const FILTER_HEADERS_MAX: usize = 16;
/// Bytes of a header's name or of its pattern in a filter.
pub const FILTER_TEXT_BYTES_MAX: usize = 256;
/// Bytes of all names and patterns of a filter: a thousand subscriptions with theirs fit one Reconcile.
pub const FILTER_BYTES_MAX: usize = 768;
/// So many bytes does the broker look at for one delivery: of records, uncompressed, and each time that one is compared. What is left
/// then counts as fitting: little that is sent may unpack to much, and others wait meanwhile.
pub const FILTERED_BYTES_MAX: usize = 8 << 20;

/// Patterns by header name; never empty. In a pattern `*` is any text, `?` any byte, everything else is itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter(BTreeMap<String, String>);

impl Filter {
    /// The filter for these patterns; `None` when there are none.
    pub fn new(patterns: BTreeMap<String, String>) -> Result<Option<Self>, Error> {
        let refuse = |message: String, limit: usize| {
            Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(limit as u64))
        };
        if patterns.len() > FILTER_HEADERS_MAX {
            let count = patterns.len();
            return refuse(
                format!("the filter has {count} headers, at most {FILTER_HEADERS_MAX} are allowed"),
                FILTER_HEADERS_MAX,
            );
        }
        if let Some(text) = patterns.iter().flat_map(|(name, pattern)| [name, pattern]).find(|t| is_long(t)) {
            let (bytes, max) = (text.len(), FILTER_TEXT_BYTES_MAX);
            return refuse(format!("a filter name or pattern has {bytes} bytes, at most {max} are allowed"), max);
        }
        let bytes: usize = patterns.iter().map(|(name, pattern)| name.len() + pattern.len()).sum();
        if bytes > FILTER_BYTES_MAX {
            let message =
                format!("the filter's names and patterns total {bytes} bytes, at most {FILTER_BYTES_MAX} are allowed");
            return refuse(message, FILTER_BYTES_MAX);
        }
        Ok(Some(Self(patterns)).filter(|filter| !filter.0.is_empty()))
    }

    /// The patterns by header name.
    pub fn patterns(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// Whether the record has every header with a value that fits.
    pub fn fits(&self, record: &Record) -> bool {
        let headers = || record.headers.iter().map(|header| (&header.name[..], header.value.as_deref()));
        self.fits_headers(headers, &mut { usize::MAX })
    }

    /// Whether some record of the batch fits. One that cannot be looked into does, so that nothing is left out. `room` begins
    /// with [`FILTERED_BYTES_MAX`], for all batches of a delivery.
    pub fn fits_some(&self, batch: &Bytes, room: &mut usize) -> bool {
        if *room == 0 {
            return true;
        }
        let mut steps = *room;
        let fits = |record: &RecordRef<'_>| self.fits_headers(|| record.headers(), &mut steps).then_some(());
        let found = find_record(batch, room, fits);
        *room = steps.min(*room);
        found != Ok(None)
    }

    /// `headers` gives them anew for each pattern. Without steps left, they count as fitting.
    pub(crate) fn fits_headers<'a, I: Iterator<Item = (&'a [u8], Option<&'a [u8]>)>>(
        &self,
        headers: impl Fn() -> I,
        steps: &mut usize,
    ) -> bool {
        self.0.iter().all(|(name, pattern)| {
            headers().any(|(found, value)| {
                *steps = steps.saturating_sub(1);
                let value = value.filter(|_| found == name.as_bytes());
                *steps == 0 || value.is_some_and(|value| is_like(pattern.as_bytes(), value, steps))
            })
        })
    }
}

fn is_long(text: &str) -> bool {
    text.len() > FILTER_TEXT_BYTES_MAX
}

/// Whether the text is as the pattern says, or takes more steps to compare than are left. What a `*` stands for grows only until
/// the rest up to the next one fits.
fn is_like(pattern: &[u8], text: &[u8], steps: &mut usize) -> bool {
    let (mut p, mut t) = (0, 0);
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        *steps = steps.saturating_sub(1);
        if *steps == 0 {
            return true;
        }
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p + 1, t));
                p += 1;
            }
            Some(byte) if *byte == b'?' || *byte == text[t] => (p, t) = (p + 1, t + 1),
            _ => match &mut star {
                Some((behind, from)) => {
                    *from += 1;
                    (p, t) = (*behind, *from);
                }
                None => return false,
            },
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{BatchBuilder, Codec, RecordHeader};

    /// The same in a few lines that take their time.
    fn plainly(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|from| plainly(rest, &text[from..])),
            ([b'?', rest @ ..], [_, text @ ..]) => plainly(rest, text),
            ([byte, rest @ ..], [first, text @ ..]) => byte == first && plainly(rest, text),
            (_, []) => false,
        }
    }

    fn record(headers: &[(&'static str, &'static str)]) -> Record {
        let header = |&(name, value): &(&'static str, &'static str)| RecordHeader {
            name: Bytes::from_static(name.as_bytes()),
            value: Some(Bytes::from_static(value.as_bytes())),
        };
        Record { headers: headers.iter().map(header).collect(), ..Record::default() }
    }

    fn filter(patterns: &[(&str, &str)]) -> Filter {
        let patterns = patterns.iter().map(|(name, pattern)| (name.to_string(), pattern.to_string()));
        Filter::new(patterns.collect()).unwrap().unwrap()
    }

    proptest! {
        #[test]
        fn a_pattern_fits_what_it_says(pattern in "[ab*?]{0,8}", text in "[ab]{0,10}") {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(is_like(pattern, text, &mut { usize::MAX }), plainly(pattern, text));
        }
    }

    #[test]
    fn a_record_has_to_fit_every_pattern() {
        let filter = filter(&[("type", "order.*"), ("region", "e?")]);
        assert!(filter.fits(&record(&[("type", "order.made"), ("region", "eu")])));
        assert!(filter.fits(&record(&[("type", "x"), ("type", "order."), ("region", "eu")])), "one of its values does");
        assert!(!filter.fits(&record(&[("type", "order.made")])), "without the header it does not");
        assert!(!filter.fits(&record(&[("type", "order.made"), ("region", "us")])));
    }

    #[test]
    fn a_batch_is_left_out_only_when_nothing_in_it_fits() {
        let filter = filter(&[("type", "a")]);
        for codec in Codec::ALL {
            let batch = |types: &[&'static str]| {
                let mut builder = BatchBuilder::new(codec);
                types.iter().for_each(|name| builder.push(&record(&[("type", name)])).unwrap());
                builder.build(None)
            };
            let fits = |batch: &Bytes| filter.fits_some(batch, &mut { FILTERED_BYTES_MAX });
            assert!(fits(&batch(&["b", "a"])) && !fits(&batch(&["b", "c", "c", "c"])));
            assert!(fits(&Bytes::from_static(b"no batch")));
        }
    }

    #[test]
    fn batches_that_unpack_to_much_are_looked_into_up_to_a_bound_and_then_fit() {
        let filter = filter(&[("type", "a")]);
        let mut builder = BatchBuilder::new(Codec::Zstd);
        builder.push(&Record { value: Some(vec![0; FILTERED_BYTES_MAX / 4].into()), ..Record::default() }).unwrap();
        let batch = builder.build(None);
        assert!(batch.len() < 2_000, "{} bytes", batch.len());
        let mut room = FILTERED_BYTES_MAX;
        let fits: Vec<bool> = (0..6).map(|_| filter.fits_some(&batch, &mut room)).collect();
        assert_eq!((fits, room), (vec![false, false, false, true, true, true], 0));
    }

    #[test]
    fn a_value_that_is_long_to_compare_is_given_up_by_the_broker_and_not_by_the_reader() {
        let pattern = format!("*{}b", "a".repeat(FILTER_TEXT_BYTES_MAX - 2));
        let (filter, value) = (filter(&[("type", &pattern)]), vec![b'a'; 1 << 20]);
        let headers = vec![RecordHeader { name: "type".into(), value: Some(value.into()) }];
        let record = Record { headers, ..Record::default() };
        let mut builder = BatchBuilder::new(Codec::Zstd);
        builder.push(&record).unwrap();
        let mut room = FILTERED_BYTES_MAX;
        assert!(filter.fits_some(&builder.build(None), &mut room) && room == 0);
        assert!(!filter.fits(&record));
    }

    #[test]
    fn a_filter_has_its_bounds() {
        let many = |count: usize| (0..count).map(|number| (number.to_string(), "*".to_owned())).collect();
        assert!(Filter::new(many(FILTER_HEADERS_MAX)).is_ok() && Filter::new(BTreeMap::new()) == Ok(None));
        let long = |bytes| BTreeMap::from([("type".to_owned(), "x".repeat(bytes))]);
        assert!(Filter::new(long(FILTER_TEXT_BYTES_MAX)).is_ok());
        let full = |last: usize| {
            let text = |first: &str, bytes| first.repeat(bytes);
            let patterns = [("a", text("*", 255)), ("b", text("*", 255)), ("c", text("*", last))];
            patterns.map(|(name, pattern)| (name.to_owned(), pattern)).into()
        };
        assert!(Filter::new(full(255)).is_ok());
        let refused = [(many(FILTER_HEADERS_MAX + 1), 16), (long(FILTER_TEXT_BYTES_MAX + 1), 256), (full(256), 768)];
        for (patterns, limit) in refused {
            let error = Filter::new(patterns).unwrap_err();
            assert_eq!((error.kind, error.details.limit), (ErrorKind::InvalidRequest, Some(limit)));
        }
    }
}
