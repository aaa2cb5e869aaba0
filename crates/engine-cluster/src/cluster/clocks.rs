//! Compares this node's wall clock with its peers', so that one wrong clock expires nothing.

use lockgate_engine_base::config::limits::CLOCKS_APART_MS;
use lockgate_wire::{Now, WallMs};

/// A peer's wall clock in its handshake or its latest response to a ping, and this node's clocks at that time.
#[derive(Clone, Copy)]
pub(super) struct PeerClock {
    theirs: WallMs,
    own: Now,
}

impl PeerClock {
    /// `None` if the peer has reported no time.
    pub(super) fn new(wall_ms: i64, own: Now) -> Option<Self> {
        (wall_ms != 0).then_some(Self { theirs: WallMs(wall_ms), own })
    }

    /// How far this node's clock is ahead. Either clock may have been corrected since, so a lead counts only if it was
    /// there at that time, and this node has not been set back by it.
    fn lead_ms(self, now: Now) -> i64 {
        let elapsed_ms = now.mono.ms_since(self.own.mono);
        let own = self.own.wall.0.min(now.wall.0.saturating_sub_unsigned(elapsed_ms));
        own.saturating_sub(self.theirs.0)
    }
}

/// How far this node's clock is ahead of at least half of these clocks and its own; 0 unless that is far.
pub(super) fn lead_ms(peers: impl Iterator<Item = PeerClock>, now: Now) -> u64 {
    let mut leads = Vec::from_iter(peers.map(|peer| peer.lead_ms(now)).chain([0]));
    leads.sort_unstable();
    u64::try_from(leads[leads.len() / 2]).ok().filter(|ms| *ms > CLOCKS_APART_MS).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use lockgate_wire::MonoTime;

    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    /// The lead in hours, if the peers' clocks showed these hours when this node's showed 5.
    fn lead(peers: &[i64], hours_now: i64) -> i64 {
        let at = |hours: i64| Now { mono: MonoTime(0), wall: WallMs(hours * HOUR_MS) };
        let peers = peers.iter().map(|hours| PeerClock { theirs: at(*hours).wall, own: at(5) });
        lead_ms(peers, at(hours_now)).cast_signed() / HOUR_MS
    }

    #[test]
    fn the_majority_decides_and_a_tie_goes_to_the_earlier_clock() {
        let cases: [&[i64]; 6] = [&[], &[3, 3], &[3, 5], &[9, 9], &[3], &[9]];
        assert_eq!(cases.map(|peers| lead(peers, 5)), [0, 2, 0, 0, 2, 0]);
    }

    #[test]
    fn a_corrected_clock_has_no_lead() {
        assert_eq!(lead(&[3, 3], 3), 0);
        assert_eq!(lead(&[5, 5], 9), 0, "all clocks may have been set forward together");
    }
}
