//! Compatibility with every release: its data directories, its public names, its JSON types and rolling upgrades.
//!
//! Each release has a folder of fixtures, named by its commit. The keys and the passwords in the archives are throwaway
//! test values.

mod archives;
mod interface;
mod json_types;
mod response_enums;
mod services;
mod upgrade;
mod version;

use std::path::{Path, PathBuf};

use crate::support::Scratch;

/// Oldest first.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Release {
    First,
    /// Added queues, caches, consumer groups, tenants and the HTTP API.
    Second,
    /// Added compaction, quotas, and Redis scripts and databases.
    Third,
    /// Added backups, tiered streams, Kafka transactions, AMQP, queue priorities and Redis collections.
    Fourth,
    /// Added shared files, Redis streams, AMQP policies, delayed exchanges and migration.
    Fifth,
    /// Added express files, moves between shards, changes of TTL policies and scripts by digest.
    Sixth,
}

impl Release {
    const ALL: [Self; 6] = [Self::First, Self::Second, Self::Third, Self::Fourth, Self::Fifth, Self::Sixth];
    const LATEST: Self = Self::Sixth;

    fn and_later(self) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |release| *release >= self)
    }

    fn fixture(self, name: &str) -> PathBuf {
        let commit = match self {
            Self::First => "176dacae",
            Self::Second => "6497101f",
            Self::Third => "71388a33",
            Self::Fourth => "2d19a4cc",
            Self::Fifth => "1e5f383e",
            Self::Sixth => "93826d4d",
        };
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(commit).join(name)
    }
}

/// The settings for the object store `bucket/` and its `backup-key` in a directory.
fn object_store(scratch: &Scratch) -> Vec<(&'static str, String)> {
    vec![
        ("LOCKGATE_OBJECT_STORE_URL", bucket_url(scratch)),
        ("LOCKGATE_OBJECT_STORE_KEY_FILE", scratch.file("backup-key").display().to_string()),
    ]
}

fn bucket_url(scratch: &Scratch) -> String {
    format!("file://{}", scratch.file("bucket").display())
}

fn borrowed<'a>(settings: &'a [(&'static str, String)]) -> Vec<(&'static str, &'a str)> {
    settings.iter().map(|(name, value)| (*name, value.as_str())).collect()
}
