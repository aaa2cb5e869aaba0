//! Redis's patterns for keys, elements and channels: `*`, `?`, `[a-z]`, `[^a]` and `\` escapes.

/// The literal bytes that every match starts with.
pub fn prefix_length(pattern: &[u8]) -> usize {
    pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len())
}

/// Whether the text matches. Every step is charged to `budget`; `None` once that is spent.
pub fn matches(pattern: &[u8], text: &[u8], budget: &mut usize) -> Option<bool> {
    let (mut rest, mut at, mut last_star) = (pattern, 0, None);
    while let Some(&byte) = text.get(at) {
        let (is_match, after) = match rest {
            [b'*'] => return Some(true),
            [b'*', after @ ..] => {
                (rest, last_star, *budget) = (after, Some((after, at)), budget.checked_sub(1)?);
                continue;
            }
            [] => (false, rest),
            [b'?', after @ ..] => (true, after),
            [b'[', class @ ..] => in_class(class, byte),
            [b'\\', literal, after @ ..] | [literal, after @ ..] => (*literal == byte, after),
        };
        *budget = budget.checked_sub(1 + rest.len() - after.len())?;
        match &mut last_star {
            _ if is_match => (rest, at) = (after, at + 1),
            Some((after_star, taken)) => {
                *taken += 1;
                (rest, at) = (*after_star, *taken);
            }
            None => return Some(false),
        }
    }
    *budget = budget.checked_sub(rest.len())?;
    Some(rest.iter().all(|byte| *byte == b'*'))
}

/// Whether the class has the byte, and the pattern after the class.
fn in_class(class: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut rest) = class.strip_prefix(b"^").map_or((false, class), |rest| (true, rest));
    let mut is_found = false;
    loop {
        let (low, high, after) = match rest {
            [] => return (is_found != is_negated, rest),
            [b']', after @ ..] => return (is_found != is_negated, after),
            [b'\\', one, after @ ..] => (one, one, after),
            [one, b'-', other, after @ ..] => (one.min(other), one.max(other), after),
            [one, after @ ..] => (one, one, after),
        };
        (is_found, rest) = (is_found || (*low..=*high).contains(&byte), after);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis_within_a_budget() {
        for (pattern, text, expected) in [
            ("a*b*c", "axbxbc", true),
            ("a*b", "abx", false),
            ("?[c-a][^x]", "zby", true),
            ("[^a]", "a", false),
            ("\\**", "*", true),
            ("", "a", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), &mut 100), Some(expected), "{pattern} {text}");
        }
        assert_eq!(matches(b"*aaaaab", &[b'a'; 100], &mut 100), None);
    }
}
