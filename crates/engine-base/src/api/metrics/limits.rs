//! The limits that a cluster's history can fill, and how full they are.

use std::collections::BTreeMap;

/// From here on, a limit appears in the node's health.
const WARNING_PERCENT: u64 = 80;

/// A limit on things that stay until somebody deletes them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Limit {
    /// Its label in metrics.
    pub name: &'static str,
    /// What it counts, in the plural.
    pub what: &'static str,
    pub remedy: &'static str,
}

/// The use of a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fullness {
    pub used: u64,
    pub max: u64,
}

impl Fullness {
    /// Rounded down.
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.max.max(1)
    }
}

/// The fullest instance of each limit.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct LimitUse(BTreeMap<Limit, Fullness>);

impl LimitUse {
    pub fn add(&mut self, limit: Limit, used: usize, max: usize) {
        let new = Fullness { used: used as u64, max: max as u64 };
        let known = self.0.entry(limit).or_insert(new);
        if new.percent() > known.percent() {
            *known = new;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (Limit, Fullness)> {
        self.0.iter().map(|(limit, fullness)| (*limit, *fullness))
    }

    /// A message for each limit that is nearly reached, and whether it is reached.
    pub fn warnings(&self) -> impl Iterator<Item = (String, bool)> {
        self.iter().filter(|(_, fullness)| fullness.percent() >= WARNING_PERCENT).map(|(limit, fullness)| {
            let Fullness { used, max } = fullness;
            let percent = fullness.percent();
            (format!("{percent}% of a limit is used: {used} of {max} {}; {}", limit.what, limit.remedy), used >= max)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_instance_is_reported_from_four_fifths_on() {
        let limit = Limit { name: "things", what: "things", remedy: "delete some" };
        let mut all = LimitUse::default();
        all.add(limit, 79, 100);
        assert_eq!(all.warnings().count(), 0);
        [80, 3].into_iter().for_each(|used| all.add(limit, used, 100));
        let expected = "80% of a limit is used: 80 of 100 things; delete some";
        assert_eq!(Vec::from_iter(all.warnings()), [(expected.to_owned(), false)]);
    }
}
