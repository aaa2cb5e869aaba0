//! Redis's keyspace notifications: which are wanted, and their messages.

use std::fmt;

use bytes::Bytes;

use crate::cache::split_database;
use crate::glob;
use crate::proto::{ChannelKind, ChannelMessage};

/// Redis's flags, in the order in which it prints them.
const FLAGS: &[u8] = b"g$lshzxetdnKE";
/// What `A` stands for: those before `n`.
const ALL_CLASSES: u16 = (1 << 10) - 1;
/// How the channels of notifications start.
pub const CHANNEL_PREFIXES: [&str; 2] = ["__keyspace@", "__keyevent@"];

/// The value of Redis's setting `notify-keyspace-events`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EventFlags(u16);

fn bit(flag: u8) -> Option<u16> {
    if flag == b'A' { Some(ALL_CLASSES) } else { FLAGS.iter().position(|own| *own == flag).map(|at| 1 << at) }
}

impl EventFlags {
    /// No notifications.
    pub const NONE: Self = Self(0);

    /// Parses flags such as `Egx`. The error is the first unknown one.
    pub fn parse(text: &str) -> Result<Self, char> {
        text.chars()
            .try_fold(Self::NONE, |all, flag| Ok(Self(all.0 | u8::try_from(flag).ok().and_then(bit).ok_or(flag)?)))
    }

    fn has(self, flag: u8) -> bool {
        bit(flag).is_some_and(|bits| self.0 & bits == bits)
    }

    /// The messages that an event causes.
    pub fn messages(self, event: &KeyEvent) -> impl Iterator<Item = ChannelMessage> {
        let ((database, key), name) = (split_database(&event.key), event.name.as_bytes());
        let both = [(b'K', key, name), (b'E', name, key)].into_iter().zip(CHANNEL_PREFIXES);
        both.filter(move |((flag, ..), _)| self.has(*flag) && self.has(event.class)).map(
            move |((_, subject, payload), prefix)| ChannelMessage {
                channel: [format!("{prefix}{database}__:").as_bytes(), subject].concat().into(),
                payload: Bytes::copy_from_slice(payload),
                is_sharded: false,
            },
        )
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = if self.has(b'A') { b"AnKE" } else { FLAGS };
        flags.iter().filter(|flag| self.has(**flag)).try_for_each(|flag| write!(f, "{}", char::from(*flag)))
    }
}

/// A change of a key, as Redis names it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyEvent {
    /// The flag that enables it.
    pub class: u8,
    /// Such as `set` or `expired`.
    pub name: &'static str,
    /// With its database prefix.
    pub key: Bytes,
}

impl KeyEvent {
    /// An event with these fields.
    pub fn new(class: u8, name: &'static str, key: Bytes) -> Self {
        Self { class, name, key }
    }
}

/// Whether a subscription may get notifications. Each partition sends those of its own keys.
pub fn may_be_notified(kind: ChannelKind, name: &[u8]) -> bool {
    let literal = &name[..glob::prefix_length(name)];
    CHANNEL_PREFIXES.map(str::as_bytes).iter().any(|prefix| match kind {
        ChannelKind::Plain => name.starts_with(prefix),
        ChannelKind::Pattern => name.starts_with(prefix) || prefix.starts_with(literal),
        ChannelKind::Sharded => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_have_one_canonical_form() {
        let shown = ["", "Egx", "KA", "$lshzxeKEgtd"].map(|text| EventFlags::parse(text).unwrap().to_string());
        assert_eq!(shown, ["", "gxE", "AK", "AKE"]);
        assert_eq!(EventFlags::parse("Em"), Err('m'));
    }

    #[test]
    fn an_event_names_its_database_and_needs_its_class() {
        let event = KeyEvent::new(b'x', "expired", "__db3__:a".into());
        let sent = |flags| Vec::from_iter(EventFlags::parse(flags).unwrap().messages(&event).map(|one| one.channel));
        assert_eq!(sent("KEx"), ["__keyspace@3__:a", "__keyevent@3__:expired"]);
        assert!(sent("KEg").is_empty() && sent("A").is_empty());
    }
}
