//! A journal has no more files than its size limit allows, including preallocated ones, plus a small allowance.

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "journals_stay_bounded";

/// The allowance in files. Two are expected: the one that a start creates, and the one whose first write releases an
/// older file. That is doubled because a start replaces the previous start's file, except if that file is more than
/// half full or the disk is full, and small files fill quickly.
const BEYOND: u64 = 4;

/// Compares the file count of a journal's directory with the limit.
pub fn check(directory: &str, files: u64, max_bytes: u64, file_bytes: u64) -> Verdict {
    let max = max_bytes / file_bytes;
    if files <= max + BEYOND {
        return Ok(());
    }
    Err(format!("{directory} has {files} files, at most {max} and {BEYOND} beyond"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_too_many_is_found() {
        assert_eq!(check("shards/0/journal", 8, 4 << 20, 1 << 20), Ok(()));
        assert!(check("shards/0/journal", 9, 4 << 20, 1 << 20).is_err());
        assert_eq!(check("shards/0/journal", 8, (5 << 20) - 1, 1 << 20), Ok(()));
    }
}
