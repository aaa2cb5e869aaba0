//! Why a request to PostgreSQL failed, and the remedy if waiting does not help.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use lockgate_engine::database::Failure;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use super::tls;

/// Why a request failed.
pub(super) enum Error {
    Postgres(tokio_postgres::Error),
    Lookup(io::Error),
    Timeout(Duration),
    /// A write was committed on the primary, but may be missing on its synchronous standby.
    Unreplicated,
    /// The settings or the database's set-up are wrong.
    Setup(String),
}

pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(limit, work).await.unwrap_or(Err(Error::Timeout(limit)))
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Postgres(error)
    }
}

impl Error {
    /// The failure of a request to the database at this address.
    pub(super) fn at(self, address: &str) -> Failure {
        let (why, is_misconfigured) = match self {
            Self::Lookup(error) => (error.to_string(), false),
            Self::Timeout(limit) => (format!("no response within {} s", limit.as_secs()), false),
            Self::Unreplicated => {
                ("the synchronous standby has not confirmed the commit; check pg_stat_replication".into(), false)
            }
            Self::Setup(why) => (why, true),
            Self::Postgres(error) => describe(&error),
        };
        Failure { message: format!("PostgreSQL at {address}: {why}"), is_misconfigured }
    }
}

/// The text of an error, and whether it needs an operator.
fn describe(error: &tokio_postgres::Error) -> (String, bool) {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref());
    if let Some(problem) = cause.and_then(tls::explain) {
        return (problem, true);
    }
    let why = match (error.as_db_error(), error.source()) {
        // The error's detail may quote a row.
        (Some(reported), _) => reported.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    };
    remedy(error, &why).map_or((why.clone(), false), |remedy| (format!("{why}; {remedy}"), true))
}

/// The remedy for an error that does not pass by itself.
fn remedy(error: &tokio_postgres::Error, text: &str) -> Option<&'static str> {
    Some(match error.code().cloned() {
        Some(SqlState::INVALID_AUTHORIZATION_SPECIFICATION) if text.contains("certificate") => {
            "set sslcert and sslkey in the URL to a client certificate for this user"
        }
        Some(SqlState::INVALID_PASSWORD | SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => {
            "check the user and password in the URL, and the server's pg_hba.conf"
        }
        Some(SqlState::INVALID_CATALOG_NAME) => "create the database, or correct its name in the URL",
        Some(SqlState::INSUFFICIENT_PRIVILEGE | SqlState::INVALID_SCHEMA_NAME) => {
            "the user must be able to create tables in the first schema of its search_path"
        }
        // PgBouncer has one code for all of its errors.
        Some(SqlState::PROTOCOL_VIOLATION) if text.contains("statement pooling") => {
            "set the pooler's pool_mode to transaction or session"
        }
        Some(SqlState::PROTOCOL_VIOLATION) if text.contains("unsupported startup parameter") => {
            "the pooler does not forward it; remove it from the URL, and use ALTER ROLE ... SET instead"
        }
        // The library has no codes for these.
        None if text.contains("server does not support TLS") => "enable TLS there, or add sslmode=disable to the URL",
        None if text.contains("password missing") => "add the password to the URL",
        _ => return None,
    })
}
