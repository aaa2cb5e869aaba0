//! Kafka's group ids, which are any text, as native group names.
//!
//! An id that is a valid name stays as it is, so a native name always addresses its group. Other ids are escaped. The
//! mapping locates stored offsets, and must never change.

use std::fmt::Write;

use lockgate_wire::name::{MAX_NAME_BYTES, check_tenant_name};
use sha2::{Digest, Sha256};

/// Starts an escaped id. In the rest, `_` and two hex digits stand for a byte.
pub const ESCAPED: &str = "__k.";
/// An id that is too long keeps its start, followed by `__` and this much of its hash.
const HASH_BYTES: usize = 16;

/// The last part of the name of the group with this id. A stored name stays as it is.
pub fn to_name(id: &str) -> String {
    if check_tenant_name(id).is_ok() { id.to_owned() } else { escape(id) }
}

/// The id by which Kafka's clients know a group, given its full name or the last part. A shortened id keeps its name.
pub fn of_name(name: &str) -> String {
    let name = name.rsplit_once('/').map_or(name, |(_, last)| last);
    unescape(name).filter(|id| to_name(id) == name).unwrap_or_else(|| name.to_owned())
}

/// The escaped form of any id: the last part of its group's name.
pub fn escape(id: &str) -> String {
    let mut name = ESCAPED.to_owned();
    for byte in id.bytes().take(MAX_NAME_BYTES) {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-') {
            name.push(byte.into());
        } else {
            _ = write!(name, "_{byte:02x}");
        }
    }
    if name.len() > MAX_NAME_BYTES {
        name.replace_range(MAX_NAME_BYTES - 2 * HASH_BYTES - 2.., "__");
        Sha256::digest(id.as_bytes()).iter().take(HASH_BYTES).for_each(|byte| _ = write!(name, "{byte:02x}"));
    }
    name
}

/// Reverses [`escape`], unless that has shortened the id.
pub fn unescape(name: &str) -> Option<String> {
    let mut pieces = name.strip_prefix(ESCAPED)?.split('_');
    let mut id = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (hex, rest) = piece.split_at_checked(2)?;
        id.push(u8::from_str_radix(hex, 16).ok()?);
        id.extend(rest.bytes());
    }
    String::from_utf8(id).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shown_id_leads_back_to_its_group() {
        for id in ["plain", "__k.plain", "orders:sink", "a/b c", ".."] {
            assert_eq!(of_name(&format!("t/n/{}", to_name(id))), id);
        }
        let shortened = to_name(&" ".repeat(300));
        assert!(shortened.ends_with("__c86e56cf324fe343b9e324a2f7844b3a"), "{shortened}");
        assert_eq!(of_name(&shortened), shortened);
    }
}
