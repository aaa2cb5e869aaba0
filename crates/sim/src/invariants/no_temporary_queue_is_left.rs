//! Once the clients are gone, the catalog loses every exclusive queue, however its connection or its broker ended.

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "no_temporary_queue_is_left";

/// Checks the topics, each given by its name and by whether a connection owns it.
pub fn check<'a>(topics: impl IntoIterator<Item = (&'a str, bool)>) -> Verdict {
    match topics.into_iter().find(|(_, has_owner)| *has_owner) {
        Some((name, _)) => Err(format!("the exclusive queue {name} has outlived its connection")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn finds_an_exclusive_queue() {
        assert_eq!(check([("jobs", false)]), Ok(()));
        assert!(check([("jobs", false), ("amq.gen-1", true)]).is_err());
    }
}
