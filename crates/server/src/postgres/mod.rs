//! The metadata database: a thread that executes the engine's requests on one PostgreSQL connection.

mod connection;
mod schema;
mod statements;
mod url;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use lockgate_engine::database::{Failure, Request, Response};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::connection::Connection;
pub use self::schema::ScratchSchema;
pub use self::url::UrlSource;
use crate::cpus::Placement;
use crate::shard_loop::inbox::{InboxSender, Message};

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
                let mut connection = None;
                while let Some(request) = requests.recv().await {
                    inbox.send(Message::DatabaseDone(execute(&source, &mut connection, &request).await));
                }
            };
            if catch_unwind(AssertUnwindSafe(|| runtime.block_on(serve))).is_err() {
                inbox.send(Message::WorkerPanicked(THREAD.into()));
            }
            runtime.shutdown_background();
        })?;
        Ok(Self(sender))
    }

    /// The engine has one request in flight, so there is always room.
    pub(crate) fn send(&self, request: Request) {
        drop(self.0.try_send(request));
    }
}

/// A connection is kept only after a success.
async fn execute(source: &UrlSource, kept: &mut Option<Connection>, request: &Request) -> Result<Response, Failure> {
    let mut connection = match kept.take().filter(|connection| !connection.client.is_closed()) {
        Some(connection) => connection,
        None => Connection::open_for_catalog(source).await?,
    };
    let limit = time_limit(request);
    let response = timeout(limit, statements::execute(&connection.client, &mut connection.prepared, request)).await;
    let response = response.unwrap_or(Err(connection::Error::Timeout(limit)));
    let response = response.map_err(|error| error.at(&connection.address))?;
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
