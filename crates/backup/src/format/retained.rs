//! The points that a collection has kept. It has released every other point that is older than the newest of them.

use std::collections::BTreeSet;

use prost::Message;

use super::PointName;

/// See the module.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Retained {
    /// The keys of their roots.
    #[prost(string, repeated, tag = "1")]
    roots: Vec<String>,
}

impl Retained {
    /// The list of these points.
    pub fn new(points: &[PointName]) -> Self {
        Self { roots: points.iter().map(PointName::key).collect() }
    }

    /// The points in a list's object. `None`: this build cannot read it.
    pub fn read(object: &[u8]) -> Option<BTreeSet<PointName>> {
        Self::decode(object).ok()?.roots.iter().map(|key| PointName::parse(key)).collect()
    }
}
