//! An acknowledged rotation of a tenant's signing key survives every crash, and a revoked or retired key never verifies
//! again.

use lockgate_engine::catalog_limits::MAX_SIGNING_KEYS;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, KeyEvent, Observation};

/// Key ids increase with every rotation.
#[derive(Default)]
pub(super) struct RevokedKeysNeverReturn {
    /// Every key's id is at least this.
    oldest: u64,
    /// The signing key's id is at least this; 0: there may be none.
    newest: u64,
}

impl Invariant for RevokedKeysNeverReturn {
    fn name(&self) -> &'static str {
        "revoked_keys_never_return"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Keys(KeyEvent::Rotated { revokes }) => {
                self.newest += 1;
                self.oldest = if *revokes { self.newest } else { self.oldest };
            }
            Observation::Keys(KeyEvent::Listed(ids)) => {
                let (oldest, newest) = (ids.first().copied().unwrap_or(0), ids.last().copied().unwrap_or(0));
                if oldest < self.oldest || newest < self.newest || ids.len() > MAX_SIGNING_KEYS {
                    let Self { oldest, newest } = self;
                    return Err(format!(
                        "the keys are {ids:?}; expected none below {oldest}, and one from {newest} on"
                    ));
                }
                *self = Self { oldest, newest };
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::RevokedKeysNeverReturn as This;
    use crate::history::{Event, KeyEvent, Observation};

    fn rotated(revokes: bool) -> Event {
        plain(Observation::Keys(KeyEvent::Rotated { revokes }))
    }

    fn listed(ids: &[u64]) -> Event {
        plain(Observation::Keys(KeyEvent::Listed(ids.into())))
    }

    #[test]
    fn a_lost_rotation_and_a_returning_key_are_found() {
        good::<This>([
            listed(&[]),
            rotated(false),
            listed(&[4]),
            rotated(false),
            listed(&[4, 6]),
            rotated(true),
            listed(&[9]),
        ]);
        bad::<This>([listed(&[4]), rotated(false), listed(&[4])]);
        bad::<This>([listed(&[4]), rotated(true), listed(&[4, 6])]);
        bad::<This>([listed(&[6]), listed(&[4, 6])]);
    }
}
