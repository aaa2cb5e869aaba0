//! Node selectors: the values of the topic settings `require` and `prefer_leader`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::limits::{MAX_LABEL_BYTES, MAX_LABELS};

/// Conditions such as `region=eu|uk,tier=hot`. A node must have one of the values of every name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Selector(BTreeMap<String, BTreeSet<String>>);

impl Selector {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_valid = |word: &str| (1..=MAX_LABEL_BYTES).contains(&word.len()) && !word.contains(char::is_control);
        let mut conditions = BTreeMap::new();
        for condition in text.split(',') {
            let (name, values) = condition.split_once('=').ok_or("a condition is not NAME=VALUE")?;
            let name = name.trim();
            let values: BTreeSet<String> = values.split('|').map(|value| value.trim().to_owned()).collect();
            if !is_valid(name) || !values.iter().all(|value| is_valid(value)) {
                return Err(format!("names and values have 1 to {MAX_LABEL_BYTES} printable bytes"));
            }
            if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte)) {
                return Err("a name consists of letters, digits and ._-/".into());
            }
            if conditions.insert(name.to_owned(), values).is_some() {
                return Err(format!("{name} is given twice; write alternatives as {name}=a|b"));
            }
        }
        if conditions.len() > MAX_LABELS {
            return Err(format!("{} conditions, at most {MAX_LABELS}", conditions.len()));
        }
        Ok(Self(conditions))
    }

    pub(crate) fn matches<'a>(&self, value_of: impl Fn(&str) -> Option<&'a String>) -> bool {
        self.0.iter().all(|(name, values)| value_of(name).is_some_and(|value| values.contains(value)))
    }
}

/// The canonical form.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let alternatives = |values: &BTreeSet<String>| values.iter().cloned().collect::<Vec<_>>().join("|");
        let conditions = self.0.iter().map(|(name, values)| format!("{name}={}", alternatives(values)));
        f.write_str(&conditions.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_have_one_spelling_and_malformed_ones_are_rejected() {
        assert_eq!(Selector::parse("tier = hot, region=uk|eu").unwrap().to_string(), "region=eu|uk,tier=hot");
        for text in ["eu", "region=", "=eu", "region=eu,", "region=eu|", "region!=eu", "a=1,a=2", "a=\u{7}"] {
            assert!(Selector::parse(text).is_err(), "{text}");
        }
    }
}
