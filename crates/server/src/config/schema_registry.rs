//! The `schema_registry.*` settings.

use std::time::Duration;

use lockgate_schemas::limits::{DEFAULT_TIMEOUT, TIMEOUT_MS};
use lockgate_schemas::{CredentialSource, Registry};

use super::relations::error;
use super::setting::{Setting, duration, setting};
use super::{ConfigError, Kind, Value, Values};

pub(super) const URL: Setting = setting(
    "schema_registry.url",
    Kind::Url,
    "",
    "URL of a schema registry with Confluent's API, through which the dashboard and the HTTP API decode Avro, Protobuf \
     and JSON Schema records.",
);
pub(super) const CREDENTIALS: Setting = setting(
    "schema_registry.credentials",
    Kind::Secret,
    "",
    "Credentials for the schema registry: `USER:PASSWORD` or `Bearer TOKEN`.",
);
pub(super) const CREDENTIALS_FILE: Setting = setting(
    "schema_registry.credentials_file",
    Kind::File,
    "",
    "File with those credentials, instead of `schema_registry.credentials`. It is read again for every schema.",
);
pub(super) const CA_FILE: Setting = setting(
    "schema_registry.ca_file",
    Kind::File,
    "",
    "CA certificates for verifying the schema registry, in PEM. They replace the system's trust store.",
);
pub(super) const TIMEOUT: Setting = setting(
    "schema_registry.timeout",
    duration(*TIMEOUT_MS.start(), *TIMEOUT_MS.end()),
    DEFAULT_TIMEOUT,
    "Time for one request to the schema registry. A failed request is repeated after five times as long.",
);
pub(super) const TENANTS: Setting = setting(
    "schema_registry.tenants",
    Kind::Names { max: 1_000 },
    "default",
    "Tenants whose topics are decoded. A record can name any schema, so list only tenants that may see all schemas.",
);

/// The schema registry of a node's HTTP API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SchemaRegistryConfig {
    connection: lockgate_schemas::Config,
    tenants: Vec<String>,
}

impl SchemaRegistryConfig {
    pub(super) fn of(values: &Values, errors: &mut Vec<ConfigError>) -> Option<Self> {
        let credentials = credentials(values).map_err(|error| errors.push(error)).unwrap_or_default();
        let url = Some(values.name(URL.name)).filter(|url| !url.is_empty())?;
        let reject = |problem: lockgate_schemas::ConfigError| error(values, &[URL.name], problem.to_string());
        let connection = lockgate_schemas::Config {
            url: url.parse().map_err(|problem| errors.push(reject(problem))).ok()?,
            credentials,
            ca_file: values.file(CA_FILE.name).cloned(),
            timeout: Duration::from_millis(values.number(TIMEOUT.name)),
        };
        Some(Self { connection, tenants: values.list(TENANTS.name) })
    }

    /// Reads the credentials and the CA file.
    pub(crate) fn open(&self) -> Result<lockgate_http::SchemaRegistry, lockgate_schemas::ConfigError> {
        Ok(lockgate_http::SchemaRegistry { registry: Registry::open(&self.connection)?, tenants: self.tenants.clone() })
    }
}

fn credentials(values: &Values) -> Result<Option<CredentialSource>, ConfigError> {
    let reject = |problem: String| error(values, &[CREDENTIALS.name], problem);
    let text = match values.get(CREDENTIALS.name) {
        Value::Secret(secret) => Some(secret.reveal()).filter(|text| !text.is_empty()),
        _ => None,
    };
    match (text, values.file(CREDENTIALS_FILE.name)) {
        (Some(_), Some(_)) => Err(reject("schema_registry.credentials_file is set too; set only one of them".into())),
        (Some(text), None) => match text.parse::<lockgate_schemas::Credentials>() {
            Ok(credentials) => Ok(Some(CredentialSource::Given(credentials))),
            Err(problem) => Err(reject(problem.to_string())),
        },
        (None, file) => Ok(file.cloned().map(CredentialSource::File)),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::config::tests::{refusals, sources};

    #[test]
    fn only_the_default_tenant_uses_the_registry_by_default() {
        let load = |file: &str| Config::load(&sources(file, &[], &[])).unwrap().schema_registry;
        assert_eq!(load(""), None);
        assert_eq!(load("schema_registry.url = 'http://localhost:8081'").unwrap().tenants, ["default"]);
    }

    #[test]
    fn credentials_are_never_shown() {
        let errors = refusals("[schema_registry]\nurl = 'http://ann:hunter2@host'\ncredentials = 'hunter2'", &[], &[]);
        assert!(errors.len() == 2 && !errors.concat().contains("hunter2"), "{errors:?}");
        let file = "[schema_registry]\nurl = 'http://host'\ncredentials = 'Bearer hunter2'";
        assert!(!format!("{:?}", Config::load(&sources(file, &[], &[])).unwrap()).contains("hunter2"));
    }
}
