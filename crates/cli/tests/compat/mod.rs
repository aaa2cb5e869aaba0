//! Compatibility with every release: its data directories, its public names and rolling upgrades.
//!
//! Each release has a folder of fixtures, named by its commit. The keys and the passwords in the archives are throwaway
//! test values.

mod archives;
mod interface;
mod response_enums;
mod services;
mod upgrade;
mod version;

use std::path::{Path, PathBuf};

/// Oldest first.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Release {
    First,
    /// Added queues, caches, consumer groups, tenants and the HTTP API.
    Second,
    /// Added compaction, quotas, and Redis scripts and databases.
    Third,
}

impl Release {
    const ALL: [Self; 3] = [Self::First, Self::Second, Self::Third];
    const LATEST: Self = Self::Third;

    fn fixture(self, name: &str) -> PathBuf {
        let commit = match self {
            Self::First => "176dacae",
            Self::Second => "6497101f",
            Self::Third => "71388a33",
        };
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(commit).join(name)
    }
}
