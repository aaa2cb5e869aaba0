//! Compatibility with the last release: its data directories, its public names and rolling upgrades.
//!
//! `176dacae/` holds the fixtures of that release. The keys and the password in its archives are throwaway test values.

mod archives;
mod interface;
mod upgrade;

use std::path::{Path, PathBuf};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/176dacae").join(name)
}
