//! Once a key was reported missing, whether it expired or was deleted, no version from before that is seen again, under
//! any leader's clock.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{CacheEvent, ClientNo, Event, Facts, Observation};

/// Versions of one key.
#[derive(Clone, Copy, Default)]
struct Known {
    newest: u64,
    /// This one and all before it are gone.
    gone: u64,
}

#[derive(Default)]
pub(super) struct ExpiredKeysNeverReturn {
    keys: BTreeMap<u8, Known>,
    /// The known versions when each call in flight was invoked.
    at_invocation: BTreeMap<ClientNo, Known>,
}

impl Invariant for ExpiredKeysNeverReturn {
    fn name(&self) -> &'static str {
        "expired_keys_never_return"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Cache(CacheEvent::Invoked { key, .. }) => {
                self.at_invocation.insert(event.client, *self.keys.entry(key).or_default());
            }
            Observation::Cache(CacheEvent::Returned { key, version, .. }) => {
                let (earlier, known) =
                    (self.at_invocation.remove(&event.client).unwrap_or_default(), self.keys.entry(key).or_default());
                if version == 0 {
                    known.gone = known.gone.max(earlier.newest);
                } else if version <= earlier.gone {
                    return Err(format!("key {key} has version {version} again, after it was reported missing"));
                }
                known.newest = known.newest.max(version);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::ExpiredKeysNeverReturn as This;
    use super::*;
    use crate::history::CacheCall;
    use crate::invariants::testing::{bad, good, plain};

    fn reads<const N: usize>(versions: [u64; N]) -> impl Iterator<Item = Event> {
        let read = |version| {
            [
                CacheEvent::Invoked { key: 0, call: CacheCall::Get },
                CacheEvent::Returned { key: 0, value: None, version },
            ]
        };
        versions.into_iter().flat_map(read).map(|event| plain(Observation::Cache(event)))
    }

    #[test]
    fn only_a_newer_version_may_follow_a_miss() {
        good::<This>(reads([3, 3, 0, 5]));
        bad::<This>(reads([3, 0, 3]));
    }
}
