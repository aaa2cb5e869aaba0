//! Compatibility with every release: its data directories, its public names and rolling upgrades.
//!
//! Each release has a folder of fixtures, named by its commit. The keys and the passwords in the archives are throwaway
//! test values.

mod archives;
mod interface;
mod services;
mod upgrade;

use std::path::{Path, PathBuf};

/// Oldest first.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Release {
    First,
    /// Added queues, caches, consumer groups, tenants and the HTTP API.
    Second,
}

impl Release {
    const ALL: [Self; 2] = [Self::First, Self::Second];
    const LATEST: Self = Self::Second;

    fn fixture(self, name: &str) -> PathBuf {
        let commit = match self {
            Self::First => "176dacae",
            Self::Second => "6497101f",
        };
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(commit).join(name)
    }
}
