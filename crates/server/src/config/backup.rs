//! The `object_store.*` and `backup.*` settings.

use std::path::PathBuf;

use lockgate_engine::BackupSettings;

use super::relations::error;
use super::setting::{Setting, bytes, duration, setting};
use super::store_url::{self, StoreUrl};
use super::{ConfigError, Kind, Values};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

pub(super) const URL: Setting = setting(
    "object_store.url",
    Kind::Url,
    "",
    "Object store for backups and tiered streams: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX` \
     or `file:///DIRECTORY`. Setting it turns backups on. Credentials come from the environment.",
);
pub(super) const KEY_FILE: Setting = setting(
    "object_store.key_file",
    Kind::File,
    "",
    "File with keys from `lockgate backup key`, one per line. The first encrypts new objects, and all decrypt. Required \
     with `object_store.url`, and to restore.",
);
pub(super) const ENDPOINT: Setting = setting(
    "object_store.endpoint",
    Kind::Url,
    "",
    "URL of an S3-compatible server or an emulator, instead of the cloud's own; `http://` is allowed.",
);
pub(super) const REGION: Setting = setting(
    "object_store.region",
    Kind::Name { max: 64 },
    "",
    "Region of an S3 bucket; if unset, `AWS_REGION`, or else us-east-1.",
);
pub(super) const CACHE_BYTES: Setting = setting(
    "object_store.cache_bytes",
    bytes(16 << 20, 1 << 40),
    "256MiB",
    "Memory per node for objects that readers of tiered streams use.",
);
pub(super) const INTERVAL: Setting =
    setting("backup.interval", duration(1_000, DAY_MS), "1m", "Interval between backup points.");
pub(super) const CACHE_INTERVAL: Setting = setting(
    "backup.cache_interval",
    duration(1_000, 7 * DAY_MS),
    "15m",
    "Interval between backups of a cache partition above 16 MiB, which is uploaded whole.",
);
pub(super) const RETENTION: Setting = setting(
    "backup.retention",
    duration(10_000, 3_650 * DAY_MS),
    "7d",
    "How long backup points are kept; the two newest are always kept.",
);

/// How a node reaches object stores.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectStoreConfig {
    /// The store that this cluster writes to.
    pub(crate) url: Option<StoreUrl>,
    /// Without it, no store can be used.
    pub(crate) key_file: Option<PathBuf>,
    /// Replaces the cloud's own, also for the source of a restore.
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
}

impl ObjectStoreConfig {
    pub(super) fn of(values: &Values, errors: &mut Vec<ConfigError>) -> Self {
        let key_file = values.file(KEY_FILE.name).cloned();
        let mut reject = |name: &'static str, problem: String| errors.push(error(values, &[name], problem));
        let url = text(values, URL.name)
            .and_then(|url| StoreUrl::parse(&url).map_err(|problem| reject(URL.name, problem)).ok());
        let endpoint = text(values, ENDPOINT.name)
            .and_then(|url| store_url::endpoint(&url).map_err(|problem| reject(ENDPOINT.name, problem)).ok());
        if url.is_some() && key_file.is_none() {
            let problem = "an object store needs an encryption key; create one with `lockgate backup key --file \
                           FILE`, and set object_store.key_file";
            reject(URL.name, problem.into());
        }
        Self { url, key_file, endpoint, region: text(values, REGION.name) }
    }
}

/// The engine's part.
pub(super) fn settings(values: &Values) -> BackupSettings {
    BackupSettings {
        has_store: text(values, URL.name).is_some(),
        interval_ms: values.number(INTERVAL.name),
        cache_interval_ms: values.number(CACHE_INTERVAL.name),
        retention_ms: values.number(RETENTION.name),
        cache_bytes: values.number(CACHE_BYTES.name),
        ..BackupSettings::default()
    }
}

fn text(values: &Values, name: &'static str) -> Option<String> {
    Some(values.name(name)).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::config::tests::{refusals, sources};

    #[test]
    fn a_url_turns_backups_on_and_a_key_alone_does_not() {
        let load =
            |file: &str| Config::load(&sources(file, &[("LOCKGATE_OBJECT_STORE_KEY_FILE", "key")], &[])).unwrap();
        assert!(!load("").limits.backup.has_store);
        let backup = load("object_store.url = 's3://bucket'\nbackup.interval = '5s'").limits.backup;
        assert_eq!((backup.has_store, backup.interval_ms), (true, 5_000));
    }

    #[test]
    fn a_url_needs_a_key() {
        let errors = refusals("object_store.url = 's3://bucket'", &[], &[]);
        assert!(errors.len() == 1 && errors[0].contains("lockgate backup key"), "{errors:?}");
    }

    #[test]
    fn credentials_in_urls_are_rejected_and_not_shown() {
        let file = "[object_store]\nurl = 's3://id:hunter2@bucket'\nendpoint = 'http://id:hunter2@host'";
        let errors = refusals(file, &[], &[]);
        assert!(errors.len() == 2 && !errors.concat().contains("hunter2"), "{errors:?}");
    }
}
