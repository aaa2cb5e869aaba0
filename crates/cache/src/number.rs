//! Increments of numbers that are stored as text.

use lockgate_wire::proto::CacheStatus;

/// More than the length of any sum.
pub const MAX_NUMBER_BYTES: u64 = 64;

/// The sum of two parsed operands, of which `None` is not a number.
pub fn add<T>(numbers: [Option<T>; 2], checked_add: fn(T, T) -> Option<T>) -> Result<T, CacheStatus> {
    let [Some(one), Some(other)] = numbers else { return Err(CacheStatus::NotANumber) };
    checked_add(one, other).ok_or(CacheStatus::Overflow)
}
