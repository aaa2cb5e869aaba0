//! One connection, on which every statement runs in a transaction with its own settings.
//!
//! Nothing is set or prepared for the session: behind a pooler, each transaction may run in a different one, which
//! other clients use next.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join3;
use tokio::task::JoinHandle;
use tokio_postgres::error::DbError;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::error::Error;

pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// An open connection, which is closed when it is dropped. It must be dropped after an error.
pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) address: String,
    /// The server has reported a commit as successful without waiting for its standby.
    has_skipped_standby: Arc<AtomicBool>,
    driver: JoinHandle<()>,
}

impl Connection {
    pub(super) async fn open(config: &Config, tls: MakeRustlsConnect, address: &str) -> Result<Self, Error> {
        let (client, mut messages) = config.connect(tls).await?;
        let has_skipped_standby = Arc::new(AtomicBool::new(false));
        let flag = has_skipped_standby.clone();
        // An error ends the task, and reaches the client's next request.
        let driver = tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| messages.poll_message(cx)).await {
                if matches!(&message, AsyncMessage::Notice(notice) if is_cancelled_replication_wait(notice)) {
                    flag.store(true, Ordering::Relaxed);
                }
            }
        });
        Ok(Self { client, address: address.into(), has_skipped_standby, driver })
    }

    /// Runs a statement and commits it durably. `limit` is the caller's deadline.
    ///
    /// All three steps are sent together, so the transaction does not wait for a round trip while it holds a lock.
    pub(super) async fn transact(
        &self,
        statement: &str,
        parameters: &[Parameter<'_>],
        limit: Duration,
    ) -> Result<Vec<Row>, Error> {
        let (client, begin) = (&self.client, begin(limit));
        // The library sends requests in the order in which they are first polled.
        let (begun, rows, committed) = join3(
            client.batch_execute(&begin),
            client.query_typed(statement, parameters),
            client.batch_execute("COMMIT"),
        )
        .await;
        // The warning precedes the response to the commit.
        if self.has_skipped_standby.load(Ordering::Relaxed) {
            return Err(Error::Unreplicated);
        }
        begun?;
        let rows = rows?;
        committed?;
        Ok(rows)
    }
}

impl Drop for Connection {
    /// The driver would wait forever for the response to a request that timed out.
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Starts a transaction whose commit is durable whatever the role's defaults are. The timeouts end it if its client
/// has given up after `limit`.
pub(super) fn begin(limit: Duration) -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED;
         SET LOCAL lock_timeout = '2s';
         SET LOCAL statement_timeout = '60s';
         SET LOCAL idle_in_transaction_session_timeout = {};
         SET LOCAL client_min_messages = warning;
         SELECT set_config('synchronous_commit', 'on', true)
         WHERE current_setting('synchronous_commit') <> 'remote_apply'",
        limit.as_millis()
    )
}

/// That warning has no code of its own, and its text is translated.
fn is_cancelled_replication_wait(notice: &DbError) -> bool {
    notice.file() == Some("syncrep.c") || notice.routine() == Some("SyncRepWaitForLSN")
}
