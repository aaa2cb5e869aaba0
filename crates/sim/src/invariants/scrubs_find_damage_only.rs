//! A scrub finds no damage on an intact disk.

use lockgate_engine::ShardMetrics;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "scrubs_find_damage_only";

/// Checks that a shard's scrub has found nothing.
pub fn check(metrics: &ShardMetrics) -> Verdict {
    match metrics.logs.damaged_places {
        0 => Ok(()),
        places => Err(format!("the scrub found {places} damaged places on an intact disk")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_damage_is_a_violation() {
        assert_eq!(check(&ShardMetrics::default()), Ok(()));
        let mut damaged = ShardMetrics::default();
        damaged.logs.damaged_places = 1;
        assert!(check(&damaged).is_err());
    }
}
