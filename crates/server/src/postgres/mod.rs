//! The metadata database: a thread that executes the engine's requests on one PostgreSQL connection.

mod connection;
mod connector;
mod error;
mod schema;
mod statements;
mod tls;
mod verifier;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use lockgate_engine::database::{Failure, Request, Response};
use tokio::sync::mpsc;

use self::connection::Connection;
use self::connector::Connector;
use self::error::{Error, within};
pub use self::schema::ScratchSchema;
pub use crate::config::UrlSource;
use crate::cpus::Placement;
use crate::inbox::{InboxSender, Message};

const THREAD: &str = "postgres";
/// The deadline of a small request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A write gets another second for each this many bytes.
const BYTES_PER_SECOND: usize = 2 << 20;
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The sending end. The thread ends when it is dropped, and is not waited for.
pub(crate) struct Database(mpsc::Sender<Request>);

impl Database {
    /// Starts the thread, which connects with the first request and responds through the inbox.
    pub(crate) fn start(source: UrlSource, placement: &Placement, inbox: InboxSender) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (sender, mut requests) = mpsc::channel(1);
        placement.spawn_helper(THREAD.into(), move || {
            let serve = async {
                let (mut connector, mut connection) = (Connector::new(source), None);
                while let Some(request) = requests.recv().await {
                    inbox.send(Message::DatabaseDone(execute(&mut connector, &mut connection, &request).await));
                }
            };
            if catch_unwind(AssertUnwindSafe(|| runtime.block_on(serve))).is_err() {
                inbox.send(Message::WorkerPanicked(THREAD.into()));
            }
            runtime.shutdown_background();
        })?;
        Ok(Self(sender))
    }

    /// The engine has at most one request in flight, so the channel is never full.
    pub(crate) fn send(&self, request: Request) {
        drop(self.0.try_send(request));
    }
}

/// Loads the files that the URL names, as every connection does.
pub(crate) fn check_files(source: &UrlSource) -> Result<(), String> {
    tls::client(&source.parse()?).map(drop)
}

/// A connection is kept only after a success.
async fn execute(
    connector: &mut Connector,
    kept: &mut Option<Connection>,
    request: &Request,
) -> Result<Response, Failure> {
    let open = kept.take().filter(|connection| !connection.client.is_closed());
    let is_new = open.is_none();
    let connection = match open {
        Some(connection) => connection,
        None => connector.connect().await?,
    };
    let limit = time_limit(request);
    let work = async {
        if is_new {
            within(schema::PREPARE_TIMEOUT, schema::prepare(&connection)).await?;
        }
        within(limit, statements::execute(&connection, request, limit)).await
    };
    let result = work.await;
    if matches!(result, Err(Error::Timeout(_))) {
        connector.demote_host();
    }
    let response = result.map_err(|error| error.at(&connection.address))?;
    *kept = Some(connection);
    Ok(response)
}

fn time_limit(request: &Request) -> Duration {
    match request {
        Request::Read => REQUEST_TIMEOUT,
        Request::Load => LOAD_TIMEOUT,
        Request::Write(write) => {
            let rows = write.rows.iter().map(|row| row.command.len());
            let bytes: usize = rows.chain(write.snapshot.iter().map(|snapshot| snapshot.catalog.len())).sum();
            REQUEST_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)
        }
    }
}
