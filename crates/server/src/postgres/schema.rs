//! The tables and their migrations.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_postgres::Client;

use super::connection::{Connection, begin};
use super::connector::Connector;
use super::error::{Error, within};
use crate::config::Secret;
use crate::config::postgres_url::{UrlSource, split_query};
use crate::random::random;

/// Migration N leads to version N, and is never edited once released. One that older builds cannot work with must raise
/// `oldest_compatible`.
const MIGRATIONS: [&str; 1] = ["
    CREATE TABLE IF NOT EXISTS lockgate_head (
        singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
        epoch bigint NOT NULL,
        node bigint NOT NULL,
        holder bigint NOT NULL,
        writes bigint NOT NULL,
        log_index bigint NOT NULL,
        hash bytea NOT NULL CHECK (length(hash) = 32)
    );
    CREATE TABLE IF NOT EXISTS lockgate_log (
        log_index bigint PRIMARY KEY,
        epoch bigint NOT NULL,
        command bytea NOT NULL,
        hash bytea NOT NULL CHECK (length(hash) = 32)
    );
    CREATE TABLE IF NOT EXISTS lockgate_snapshot (
        singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
        log_index bigint NOT NULL,
        catalog bytea NOT NULL,
        hash bytea NOT NULL CHECK (length(hash) = 32)
    );
    UPDATE lockgate_schema SET oldest_compatible = 1;
"];

/// The version that this build needs.
pub(super) const VERSION: i32 = MIGRATIONS.len() as i32;
/// The advisory lock under which one controller at a time migrates: "lockgate" in ASCII.
const MIGRATION_LOCK: i64 = 0x6c6f_636b_6761_7465;
pub(super) const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
const SCRATCH_TIMEOUT: Duration = Duration::from_secs(30);

const FACTS: &str = "
    SELECT to_regclass('lockgate_schema') IS NOT NULL,
           current_setting('fsync') = 'off',
           current_setting('synchronous_standby_names') = '' AND EXISTS (SELECT FROM pg_stat_replication)
";

static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// Brings the schema to [`VERSION`]. A connection that is dropped after an error rolls the transaction back.
pub(super) async fn prepare(connection: &Connection) -> Result<(), Error> {
    let client = &connection.client;
    client.batch_execute(&begin(PREPARE_TIMEOUT)).await?;
    let facts = client.query_typed_one(FACTS, &[]).await?;
    let risks = [(facts.try_get(1)?, "has fsync = off"), (facts.try_get(2)?, "replicates asynchronously")];
    if let Some((_, risk)) = risks.iter().find(|(applies, _)| *applies)
        && !HAS_WARNED.swap(true, Ordering::Relaxed)
    {
        tracing::warn!("the metadata database {risk}, so a crash or failover can lose rows and require an import");
    }
    if facts.try_get(0)? && version(client).await? >= VERSION {
        return Ok(client.batch_execute("COMMIT").await?);
    }
    let create = format!(
        "SELECT pg_advisory_xact_lock({MIGRATION_LOCK});
         CREATE TABLE IF NOT EXISTS lockgate_schema (
             singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
             version integer NOT NULL,
             oldest_compatible integer NOT NULL
         );
         INSERT INTO lockgate_schema VALUES (true, 0, 0) ON CONFLICT DO NOTHING"
    );
    client.batch_execute(&create).await?;
    let found = version(client).await?;
    for (number, migration) in (1..).zip(MIGRATIONS).filter(|(number, _)| *number > found) {
        client.batch_execute(&format!("{migration} UPDATE lockgate_schema SET version = {number}")).await?;
    }
    client.batch_execute("COMMIT").await?;
    if found < VERSION {
        tracing::info!("migrated the metadata database from schema version {found} to {VERSION}");
    }
    Ok(())
}

async fn version(client: &Client) -> Result<i32, Error> {
    Ok(client.query_typed_one("SELECT coalesce(max(version), 0) FROM lockgate_schema", &[]).await?.try_get(0)?)
}

/// Checks that this build can use a schema.
pub(super) fn check(version: i32, oldest_compatible: i32) -> Result<(), Error> {
    if (oldest_compatible..=version).contains(&VERSION) {
        return Ok(());
    }
    let remedy = if version < VERSION { "it is migrated at the next connection" } else { "upgrade this node" };
    Err(Error::Setup(format!("its schema has version {version}, and this build uses version {VERSION}; {remedy}")))
}

/// A temporary schema, in which a benchmark's cluster touches no other tables.
pub struct ScratchSchema {
    source: UrlSource,
    name: String,
    url: Secret,
}

impl ScratchSchema {
    /// Creates it in the URL's database.
    pub async fn create(source: UrlSource) -> Result<Self, String> {
        let bits = random().map_err(|errno| format!("cannot get random bytes (errno {errno})"))?;
        let (name, text) = (format!("lockgate_bench_{:016x}", u64::from_le_bytes(bits)), source.read()?);
        let (base, query) = split_query(&text);
        let url = Secret::new(&format!("{base}?{query}&options=-csearch_path%3D{name}"));
        run(&source, &format!("CREATE SCHEMA {name}")).await?;
        Ok(Self { source, name, url })
    }

    /// The URL that selects it.
    pub fn url(&self) -> &Secret {
        &self.url
    }

    /// Drops it with its tables.
    pub async fn remove(self) -> Result<(), String> {
        run(&self.source, &format!("DROP SCHEMA {} CASCADE", self.name)).await
    }
}

async fn run(source: &UrlSource, statement: &str) -> Result<(), String> {
    let connection = Connector::new(source.clone()).connect().await.map_err(|failure| failure.message)?;
    let done = within(SCRATCH_TIMEOUT, async { Ok(connection.client.batch_execute(statement).await?) }).await;
    done.map_err(|error| error.at(&connection.address).message)
}
