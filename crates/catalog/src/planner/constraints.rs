//! The topics' `require` and `prefer_leader`, evaluated once per plan for each distinct pair.

use std::collections::BTreeMap;

use crate::{ClusterView, Selector, TopicConfig};

/// How well a node suits a topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Excluded,
    /// It meets `require`, but not `prefer_leader`.
    Follower,
    Leader,
}

/// Rules and nodes are named by position.
#[derive(Default)]
pub(super) struct Constraints<'a> {
    rules: BTreeMap<[&'a Option<Selector>; 2], usize>,
    /// By rule and node.
    fits: Vec<Vec<Fit>>,
}

impl<'a> Constraints<'a> {
    /// The rule of a topic.
    pub(super) fn add(&mut self, view: &ClusterView, topic: &'a TopicConfig) -> usize {
        *self.rules.entry([&topic.require, &topic.prefer_leader]).or_insert_with(|| {
            let fits = view.nodes.values().map(|node| match node.may_hold(topic) {
                true if node.should_lead(topic) => Fit::Leader,
                true => Fit::Follower,
                false => Fit::Excluded,
            });
            self.fits.push(fits.collect());
            self.fits.len() - 1
        })
    }

    pub(super) fn fit(&self, rule: usize, node: usize) -> Fit {
        self.fits[rule][node]
    }

    /// A node's fit under every rule. No topic tells apart two nodes with the same.
    pub(super) fn profile(&self, node: usize) -> Vec<Fit> {
        self.fits.iter().map(|fits| fits[node]).collect()
    }
}
