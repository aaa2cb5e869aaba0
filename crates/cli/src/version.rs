//! This binary's version and build id. `build.rs` chooses the source of the id.

use std::sync::LazyLock;

/// Only the result of the constant evaluation is in the binary, not the reflog.
#[cfg(all(build_id_from_reflog, not(test)))]
const BUILD_ID: &[u8] = match &last_commit(include_bytes!("../../../.git/logs/HEAD")) {
    Some(commit) => commit,
    None => b"unknown",
};
#[cfg(any(not(build_id_from_reflog), test))]
const BUILD_ID: &[u8] = env!("BUILD_ID").as_bytes();

/// The version with the build id as SemVer build metadata, such as `0.5.0+1a2b3c4d`.
pub(crate) fn full() -> &'static str {
    static FULL: LazyLock<String> =
        LazyLock::new(|| format!("{}+{}", env!("CARGO_PKG_VERSION"), BUILD_ID.escape_ascii()));
    &FULL
}

/// The abbreviated commit of a reflog's last entry. Each line starts with the old and the new commit.
#[cfg(any(build_id_from_reflog, test))]
const fn last_commit(reflog: &[u8]) -> Option<[u8; 8]> {
    let (mut at, mut second_field) = (reflog.len().saturating_sub(1), reflog.len());
    while at > 0 && reflog[at - 1] != b'\n' {
        if reflog[at - 1] == b' ' {
            second_field = at;
        }
        at -= 1;
    }
    reflog.split_at(second_field).1.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::last_commit;

    #[test]
    fn finds_the_last_commit_of_a_reflog() {
        let first = "0000000000 1111111111 name <> 1 +0000\tclone\n";
        let both = format!("{first}1111111111 23456789ab name <> 2 +0000\tcommit: A subject\n");
        assert_eq!(last_commit(first.as_bytes()), Some(*b"11111111"));
        assert_eq!(last_commit(both.as_bytes()), Some(*b"23456789"));
        assert_eq!(last_commit(b""), None);
    }
}
