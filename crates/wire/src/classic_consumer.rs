//! The subscriptions and assignments that Kafka's consumers exchange in the classic group protocol.
//!
//! Kafka calls them `ConsumerProtocolSubscription` and `ConsumerProtocolAssignment`. Later versions only append fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};

/// The protocol type of the members that use these formats.
pub const PROTOCOL_TYPE: &str = "consumer";

/// Partitions by the client's name for their topic.
pub type NamedPartitions = BTreeMap<String, BTreeSet<u32>>;

/// A member's metadata in a join.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// The client's names for its topics.
    pub topics: Vec<String>,
    /// What a cooperative member keeps reading during the rebalance.
    pub owned: NamedPartitions,
}

/// What a member receives in a sync.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// What it may read.
    pub partitions: NamedPartitions,
    /// Only its assignor knows the meaning.
    pub user_data: Vec<u8>,
}

impl Subscription {
    /// `None`: the data is malformed.
    pub fn decode(data: &[u8]) -> Option<Self> {
        let mut input = Input(data);
        let (version, topics) = (input.u16()?, input.array(Input::string)?);
        input.bytes()?;
        // Some clients state version 1 without its field.
        let owned = if version == 0 || input.0.is_empty() { NamedPartitions::new() } else { input.partitions()? };
        Some(Self { topics, owned })
    }

    /// In version 1. Names must be shorter than 32 KiB.
    pub fn encode(&self) -> Bytes {
        let mut out: Vec<u8> = vec![0, 1];
        out.put_u32(self.topics.len() as u32);
        self.topics.iter().for_each(|name| put_string(&mut out, name));
        out.put_u32(0);
        put_partitions(&mut out, &self.owned);
        out.into()
    }
}

impl Assignment {
    /// `None`: the data is malformed. No data is an empty assignment.
    pub fn decode(data: &[u8]) -> Option<Self> {
        if data.is_empty() {
            return Some(Self::default());
        }
        let mut input = Input(data);
        input.u16()?;
        Some(Self { partitions: input.partitions()?, user_data: input.bytes()?.to_vec() })
    }

    /// In version 0. Names must be shorter than 32 KiB.
    pub fn encode(&self) -> Bytes {
        let mut out: Vec<u8> = vec![0, 0];
        put_partitions(&mut out, &self.partitions);
        out.put_u32(self.user_data.len() as u32);
        out.put_slice(&self.user_data);
        out.into()
    }
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn put_partitions(out: &mut Vec<u8>, topics: &NamedPartitions) {
    out.put_u32(topics.len() as u32);
    for (name, partitions) in topics {
        put_string(out, name);
        out.put_u32(partitions.len() as u32);
        partitions.iter().for_each(|partition| out.put_u32(*partition));
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn u16(&mut self) -> Option<u16> {
        self.take(2)?.first_chunk().copied().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take(4)?.first_chunk().copied().map(u32::from_be_bytes)
    }

    /// Null counts as empty.
    fn length(&mut self) -> Option<usize> {
        Some(self.u32()?.cast_signed().max(0) as usize)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.length()?;
        self.take(length)
    }

    fn string(&mut self) -> Option<String> {
        let length = self.u16()?;
        String::from_utf8(self.take(length.into())?.to_vec()).ok()
    }

    fn array<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let length = self.length()?;
        (0..length).map(|_| item(self)).collect()
    }

    fn partitions(&mut self) -> Option<NamedPartitions> {
        let mut topics = NamedPartitions::new();
        for _ in 0..self.length()? {
            let name = self.string()?;
            topics.entry(name).or_default().extend(self.array(Self::u32)?);
        }
        Some(topics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_later_version_with_null_user_data() {
        let data = b"\0\x02\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x05\0\0\0\x09";
        let owned = NamedPartitions::from([("t".to_owned(), BTreeSet::from([5]))]);
        let expected = Subscription { topics: vec!["t".to_owned()], owned };
        assert_eq!(Subscription::decode(data).as_ref(), Some(&expected));
        assert_eq!(Subscription::decode(&expected.encode()), Some(expected));
    }

    #[test]
    fn rejects_truncated_data() {
        let partitions = NamedPartitions::from([("t".to_owned(), BTreeSet::from([1, 2]))]);
        let assignment = Assignment { partitions, user_data: vec![7] };
        let data = assignment.encode();
        assert_eq!(Assignment::decode(&data), Some(assignment));
        assert!((1..data.len()).all(|end| Assignment::decode(&data[..end]).is_none()));
        assert_eq!(Subscription::decode(b"\0\0\x7f\xff\xff\xff"), None);
    }
}
