//! After the faults end, the cluster starts and completes a new point.

use super::Verdict;
use crate::time::Time;

/// The invariant's name.
pub const NAME: &str = "backups_resume";

/// When the catalog recorded its last two points, the earlier one first.
#[derive(Default)]
pub struct Completions([Time; 2]);

impl Completions {
    /// The catalog has recorded a point.
    pub fn add(&mut self, now: Time) {
        self.0 = [self.0[1], now];
    }

    /// Checks that a point has started after this time and completed. Only the second to complete is sure to have.
    pub fn check(&self, since: Time) -> Verdict {
        if self.0[0] > since {
            return Ok(());
        }
        let [previous, last, since] = [self.0[0], self.0[1], since].map(|at| at as f64 / 1e9);
        Err(format!("two points are due since {since:.1} s; the last completed at {previous:.1} s and {last:.1} s"))
    }
}
