//! The actions of grants, and the rights that they give on a topic.
//!
//! `publish`, `subscribe` and `manage` are bundles. Each of Kafka's ACL operations has an action of its own, so that an
//! ACL allows no more than it says and is listed as it was created.

use std::fmt;
use std::ops::BitOr;

/// What may be done.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    /// Write records, or use a transactional id.
    Publish,
    /// Read records and keep cursors.
    Subscribe,
    /// See that something exists, and describe it.
    View,
    /// Create, change and delete.
    Manage,
    /// Have the grants of a role.
    Assume,
    /// On a topic, [`Self::Subscribe`] without consumer groups. On a group, join it and commit offsets.
    Read,
    /// The part of [`Self::Subscribe`] that RabbitMQ's `read` permission gives: take and settle a queue's messages,
    /// without reading its log. No grant names it.
    Consume,
    /// [`Self::Publish`] without describing consumer groups.
    Write,
    /// Create a topic.
    Create,
    /// Delete a topic or its records, or a group or its offsets.
    Delete,
    /// Add partitions.
    Alter,
    /// Change a topic's settings.
    Configure,
    /// Read a topic's settings, which every other grant on it allows too.
    Inspect,
    /// Kafka's ClusterAction. It is only recorded, because nodes do not use Kafka's protocol among themselves.
    Replicate,
    /// Every one of Kafka's operations on the resource.
    All,
    /// Move and delete a group's offsets without reading its topics. Kafka has no such operation.
    Reset,
}

impl Action {
    pub(super) const ON_TOPICS: &[Self] = &[
        Self::Publish,
        Self::Subscribe,
        Self::Manage,
        Self::View,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Configure,
        Self::Inspect,
        Self::All,
    ];
    pub(super) const PERMISSIONS: &[Self] = &[Self::Configure, Self::Write, Self::Read];
    pub(super) const ON_GROUPS: &[Self] =
        &[Self::Read, Self::View, Self::Delete, Self::Configure, Self::Inspect, Self::All, Self::Reset];
    pub(super) const ON_KAFKA: &[Self] =
        &[Self::Create, Self::Alter, Self::View, Self::Configure, Self::Inspect, Self::Replicate, Self::All];
    pub(super) const ON_TRANSACTIONS: &[Self] = &[Self::Publish, Self::View, Self::All];

    pub(super) fn find(word: &str, among: &[Self]) -> Option<Self> {
        among.iter().copied().find(|action| action.name() == word)
    }

    /// The word for it in a grant.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::View => "view",
            Self::Manage => "manage",
            Self::Assume => "assume",
            Self::Read => "read",
            Self::Consume => "consume",
            Self::Write => "write",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Alter => "alter",
            Self::Configure => "configure",
            Self::Inspect => "inspect",
            Self::Replicate => "replicate",
            Self::All => "all",
            Self::Reset => "reset",
        }
    }

    /// Whether revoking this action also revokes the other one.
    pub(super) fn includes(self, other: Self) -> bool {
        match (self, other) {
            (Self::Publish, Self::Write)
            | (Self::Subscribe, Self::Read)
            | (Self::Manage, Self::Create | Self::Delete | Self::Alter | Self::Configure) => true,
            (Self::All, Self::Subscribe | Self::Manage | Self::Reset) => false,
            (Self::All, _) => true,
            _ => self == other,
        }
    }

    /// Whether it allows the other one on a group, a transactional id or Kafka's cluster resource, as in Kafka.
    pub(super) fn implies(self, other: Self) -> bool {
        match (self, other) {
            (Self::Read | Self::Publish | Self::Delete | Self::Alter | Self::Reset, Self::View)
            | (Self::Configure, Self::Inspect) => true,
            _ => self.includes(other),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Publish => "publish to",
            Self::Subscribe | Self::Consume => "subscribe to",
            other => other.name(),
        })
    }
}

/// What may be done with one topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicRights(u16);

impl TopicRights {
    /// Nothing.
    pub const NONE: Self = Self(0);
    /// Everything.
    pub const ALL: Self = Self(Self::OPERATIONS | Self::VISIBLE | Self::SETTINGS);

    const OPERATIONS: u16 = 0xff | Self::CONSUME;
    const CONSUME: u16 = 0x400;
    /// Every grant on a topic implies these two, and a Deny rule can remove them.
    const VISIBLE: u16 = 0x100;
    const SETTINGS: u16 = 0x200;

    /// What a grant of this action on a topic allows.
    pub(crate) fn of(action: Action) -> Self {
        Self(Self::only(action).0 | Self::VISIBLE | Self::SETTINGS)
    }

    /// The action without what it implies.
    pub(super) fn only(action: Action) -> Self {
        /// What only `manage` allows, such as changing replication and work groups.
        const MANAGE_ONLY: u16 = 0b0100_0000;
        Self(match action {
            Action::Publish | Action::Write => 0b0000_0001,
            Action::Subscribe | Action::Read => 0b0000_0010 | Self::CONSUME,
            Action::Consume => Self::CONSUME,
            Action::Create => 0b0000_0100,
            Action::Delete => 0b0000_1000,
            Action::Alter => 0b0001_0000,
            Action::Configure => 0b0010_0000,
            Action::Manage => 0b0011_1100 | MANAGE_ONLY,
            Action::View | Action::Inspect => 0b1000_0000,
            Action::All => Self::OPERATIONS & !MANAGE_ONLY,
            Action::Assume | Action::Replicate | Action::Reset => 0,
        })
    }

    /// What remains under a Deny rule for this action. A hidden topic cannot be used at all.
    pub(super) fn without(self, action: Action) -> Self {
        match action {
            Action::View | Action::All => Self::NONE,
            Action::Inspect => Self(self.0 & !Self::SETTINGS),
            action => Self(self.0 & !Self::only(action).0),
        }
    }

    pub(super) fn overlap(self, other: Self) -> bool {
        self.0 & other.0 & Self::OPERATIONS != 0
    }

    /// Whether this is allowed.
    pub fn allow(self, action: Action) -> bool {
        match action {
            Action::View => self.0 & Self::VISIBLE != 0,
            Action::Inspect => self.0 & Self::SETTINGS != 0,
            Action::Assume | Action::Replicate | Action::Reset => false,
            action => (self | Self::only(action)) == self,
        }
    }
}

impl BitOr for TopicRights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
