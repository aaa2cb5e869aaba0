//! A scrub finds no damage on an intact disk.

use lockgate_engine::ShardMetrics;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "scrubs_find_damage_only";

/// Checks that a shard's scrub has found nothing.
pub fn check(metrics: &ShardMetrics) -> Verdict {
    match metrics.damaged_places {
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
        assert!(check(&ShardMetrics { damaged_places: 1, ..ShardMetrics::default() }).is_err());
    }
}
