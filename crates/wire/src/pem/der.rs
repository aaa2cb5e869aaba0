//! Just enough DER to tell keys, certificates and their containers apart. It validates nothing.

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_ID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
/// The explicit tag `[0]`.
pub(super) const TAGGED_0: u8 = 0xa0;

/// The leading fields of a structure identify it.
const MAX_ELEMENTS: usize = 4;

/// A tag and its value.
#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    pub(super) body: &'a [u8],
}

/// The leading elements of these bytes, up to the first malformed one.
pub(super) fn elements(bytes: &[u8]) -> Vec<Element<'_>> {
    let all = std::iter::successors(split(bytes), |&(_, rest)| split(rest));
    all.map(|(element, _)| element).take(MAX_ELEMENTS).collect()
}

/// The leading fields of the sequence that these bytes start with; none if they start with anything else.
pub(super) fn fields(bytes: &[u8]) -> Vec<Element<'_>> {
    match split(bytes) {
        Some((Element { tag: SEQUENCE, body }, _)) => elements(body),
        _ => Vec::new(),
    }
}

/// The first element, and the bytes after it.
fn split(bytes: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (&[tag, first], rest) = bytes.split_first_chunk::<2>()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        // Some tools write PKCS#12 with BER's indefinite length.
        0x80 => (rest.len(), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (digits.iter().fold(0_usize, |length, digit| length * 256 + usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (body, rest) = rest.split_at_checked(length)?;
    Some((Element { tag, body }, rest))
}
