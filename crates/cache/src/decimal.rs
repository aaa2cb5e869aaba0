//! Decimal numbers as multiples of 10^-17. Sums are exact, and identical on every replica.

const PLACES: u32 = 17;
const ONE: u128 = 10_u128.pow(PLACES);
/// With more digits, any text that is not zero overflows. A huge exponent must not cost time.
const MAX_DIGITS: isize = 170;

/// Parses forms like `-1.5`, `.5` and `2e3`. Places beyond the 17th are dropped. `None` if it is invalid or too large.
pub fn parse(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= 128)?;
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = || whole.bytes().chain(fraction.bytes());
    if digits().next().is_none() || !digits().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let kept = whole.len() as isize + isize::from(exponent.parse::<i16>().ok()?) + PLACES as isize;
    let mut scaled = digits().chain(std::iter::repeat(b'0')).take(kept.clamp(0, MAX_DIGITS).cast_unsigned());
    let magnitude = scaled.try_fold(0_i128, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()))?;
    Some(if number.starts_with('-') { -magnitude } else { magnitude })
}

/// The shortest form, without an exponent.
pub fn format(number: i128) -> String {
    let (sign, magnitude) = (if number < 0 { "-" } else { "" }, number.unsigned_abs());
    let text = format!("{sign}{}.{:017}", magnitude / ONE, magnitude % ONE);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_and_short() {
        for (one, other, sum) in
            [("0.1", ".2", "0.3"), ("5.0e3", "2e2", "5200"), ("1", "-1.5", "-0.5"), ("1e-30", "-0", "0")]
        {
            assert_eq!(format(parse(one.as_bytes()).unwrap() + parse(other.as_bytes()).unwrap()), sum);
        }
        for text in ["", ".", "-", "1e", "inf", "nan", " 1", "1.2.3", "--1", "1e22"] {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
    }
}
