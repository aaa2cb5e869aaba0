//! The `metadata.*` settings, which select the storage of the catalog's log.

use super::relations::error;
use super::setting::{Setting, setting};
use super::{ClusterConfig, ConfigError, Kind, UrlSource, Value, Values};
use lockgate_engine::settings::Plain;

pub(super) const BACKEND: Setting = setting(
    "metadata.backend",
    Kind::Plain(Plain::Choice(&["raft", "postgres"])),
    "raft",
    "Where the catalog's log is kept: in a Raft group of the controllers, or in PostgreSQL. Changing it requires \
     `lockgate cluster import`.",
);
pub(super) const URL: Setting = setting(
    "metadata.postgres_url",
    Kind::Secret,
    "",
    "URL of the metadata database, like `postgres://USER:PASSWORD@HOST/DATABASE`. Only controllers use it.",
);
pub(super) const URL_FILE: Setting = setting(
    "metadata.postgres_url_file",
    Kind::File,
    "",
    "File with that URL, instead of `metadata.postgres_url`. It is read again for every connection.",
);

/// The storage of the catalog's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Backend {
    /// In a Raft group of the controllers.
    Raft,
    /// In PostgreSQL. Only a controller has the URL.
    Postgres(Option<UrlSource>),
}

impl Backend {
    pub(super) fn of(values: &Values, cluster: Option<&ClusterConfig>, errors: &mut Vec<ConfigError>) -> Self {
        Self::read(values, cluster).map_err(|error| errors.push(error)).unwrap_or(Self::Raft)
    }

    fn read(values: &Values, cluster: Option<&ClusterConfig>) -> Result<Self, ConfigError> {
        let wrong = |name, problem: &str| Err(error(values, &[name], problem.into()));
        // Even where it is not used, `config show` would print it.
        if values.file(URL_FILE.name).is_some_and(|path| path.to_string_lossy().contains("://")) {
            return wrong(URL_FILE.name, "this is a URL, not the path of a file; use metadata.postgres_url");
        }
        if values.word(BACKEND.name) == "raft" {
            return Ok(Self::Raft);
        }
        let Some(cluster) = cluster else {
            let problem = "the postgres backend needs a cluster, even of one node; create its secret with `lockgate \
                           cluster secret --file FILE` and set cluster.secret_file";
            return wrong(BACKEND.name, problem);
        };
        if cluster.profile.lacks_controller_role {
            return Ok(Self::Postgres(None));
        }
        let (name, source) = match (url(values), values.file(URL_FILE.name)) {
            (Some(source), None) => (URL.name, source),
            (None, Some(file)) => (URL_FILE.name, UrlSource::File(file.clone())),
            (Some(_), Some(_)) => {
                return wrong(URL.name, "metadata.postgres_url_file is set too; set only one of them");
            }
            (None, None) => {
                return wrong(BACKEND.name, "a controller needs metadata.postgres_url or metadata.postgres_url_file");
            }
        };
        source.check().map_or_else(|problem| wrong(name, &problem), |()| Ok(Self::Postgres(Some(source))))
    }
}

/// A URL without the backend is harmless, but probably not meant.
pub(super) fn warning(values: &Values) -> Option<String> {
    let has_url = url(values).is_some() || values.file(URL_FILE.name).is_some();
    (has_url && values.word(BACKEND.name) == "raft")
        .then(|| "the PostgreSQL URL is not used, because metadata.backend = \"raft\"".into())
}

fn url(values: &Values) -> Option<UrlSource> {
    match values.get(URL.name) {
        Value::Secret(text) if !text.reveal().is_empty() => Some(UrlSource::Text(text.clone())),
        _ => None,
    }
}
