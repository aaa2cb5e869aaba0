//! Each request as one SQL statement.

use std::sync::LazyLock;
use std::time::Duration;

use lockgate_engine::database::{Hash, Head, Request, Response, Row, Snapshot, Write};
use tokio_postgres::types::Type;

use super::connection::{Connection, Parameter};
use super::error::Error;
use super::schema;

const READ: &str = "
    SELECT 'head' AS kind, log_index, hash, epoch, NULL::bytea AS data, node, holder, writes, version, oldest_compatible
    FROM lockgate_schema LEFT JOIN lockgate_head USING (singleton)
";

static LOAD: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{READ}
         UNION ALL SELECT 'snapshot', log_index, hash, 0, catalog, 0, 0, 0, 0, 0 FROM lockgate_snapshot
         UNION ALL SELECT 'row', log_index, hash, epoch, command, 0, 0, 0, 0, 0 FROM lockgate_log
         ORDER BY log_index"
    )
});

/// `$1` is the schema version, `$2` to `$7` the new head, and `$8` to `$10` identify the expected one.
const IS_COMPATIBLE: &str = "EXISTS (SELECT FROM lockgate_schema WHERE $1 BETWEEN oldest_compatible AND version)";
const UPDATE_HEAD: &str = "
    UPDATE lockgate_head SET epoch = $2, node = $3, holder = $4, writes = $5, log_index = $6, hash = $7
    WHERE holder = $8 AND writes = $9 AND hash = $10
";
const INSERT_HEAD: &str = "INSERT INTO lockgate_head SELECT true, $2, $3, $4, $5, $6, $7";
const APPEND_ROWS: &str = "
    appended AS (INSERT INTO lockgate_log SELECT rows.* FROM swapped, unnest($11, $12, $13, $14) AS rows)
";
const REPLACE_SNAPSHOT: &str = "
    truncated AS (DELETE FROM lockgate_log WHERE EXISTS (SELECT FROM swapped)),
    replaced AS (
        INSERT INTO lockgate_snapshot SELECT true, $11, $12, $13 FROM swapped
        ON CONFLICT (singleton) DO UPDATE SET log_index = $11, catalog = $12, hash = $13
    )
";

/// `limit` is the caller's deadline.
pub(super) async fn execute(connection: &Connection, request: &Request, limit: Duration) -> Result<Response, Error> {
    match request {
        Request::Read => read(connection, READ, limit).await,
        Request::Load => read(connection, &LOAD, limit).await,
        Request::Write(write) => commit(connection, write, limit).await,
    }
}

/// Returns the write's head only once a commit of it has waited for the synchronous standby.
async fn commit(connection: &Connection, write: &Write, limit: Duration) -> Result<Response, Error> {
    if swap(connection, write, limit).await? {
        return Ok(Response { head: Some(write.head), ..Response::default() });
    }
    let found = read(connection, READ, limit).await?;
    if found.head == Some(write.head) {
        // An earlier attempt took effect, but its wait for the standby may have been interrupted. The standby receives
        // commits in order, so rewriting the head waits for that attempt too.
        let barrier = Write { expected: found.head, head: write.head, rows: Vec::new(), snapshot: None };
        if !swap(connection, &barrier, limit).await? {
            return Err(Error::Unreplicated);
        }
    }
    Ok(found)
}

async fn read(connection: &Connection, statement: &str, limit: Duration) -> Result<Response, Error> {
    let (mut response, mut versions) = (Response::default(), (0, 0));
    for row in connection.transact(statement, &[], limit).await? {
        let number = |column: &str| row.try_get(column).map(i64::cast_unsigned);
        let data = || row.try_get::<_, Vec<u8>>("data").map(Into::into);
        let kind: &str = row.try_get("kind")?;
        if kind == "head" {
            versions = (row.try_get("version")?, row.try_get("oldest_compatible")?);
        }
        let Some(hash) = row.try_get::<_, Option<&[u8]>>("hash")? else { continue };
        // A malformed hash fails the engine's verification.
        let (index, hash) = (number("log_index")?, Hash::try_from(hash).unwrap_or_default());
        match kind {
            "head" => {
                let (epoch, holder, writes) = (number("epoch")?, number("holder")?, number("writes")?);
                response.head = Some(Head { epoch, node: number("node")? as u32, holder, writes, index, hash });
            }
            "snapshot" => response.snapshot = Some(Snapshot { index, catalog: data()?, hash }),
            _ => response.rows.push(Row { index, epoch: number("epoch")?, command: data()?, hash }),
        }
    }
    schema::check(versions.0, versions.1)?;
    Ok(response)
}

/// Returns whether the head was the expected one, and everything is committed.
async fn swap(connection: &Connection, write: &Write, limit: Duration) -> Result<bool, Error> {
    let Write { expected, head, rows, snapshot } = write;
    let old = expected.unwrap_or_default();
    let new = [head.epoch, head.node.into(), head.holder, head.writes, head.index].map(u64::cast_signed);
    let (hash, old_hash, old) = (&head.hash[..], &old.hash[..], [old.holder, old.writes].map(u64::cast_signed));
    let mut parameters: Vec<Parameter<'_>> = vec![(&schema::VERSION, Type::INT4)];
    parameters.extend(new.iter().map(bigint).chain([bytea(&hash)]));
    parameters.extend(old.iter().map(bigint).chain([bytea(&old_hash)]));

    let indexes: Vec<i64> = rows.iter().map(|row| row.index.cast_signed()).collect();
    let epochs: Vec<i64> = rows.iter().map(|row| row.epoch.cast_signed()).collect();
    let commands: Vec<&[u8]> = rows.iter().map(|row| &row.command[..]).collect();
    let hashes: Vec<&[u8]> = rows.iter().map(|row| &row.hash[..]).collect();
    let snapshot = snapshot.as_ref().map(|one| (one.index.cast_signed(), &one.catalog[..], &one.hash[..]));
    let contents = if let Some((index, catalog, hash)) = &snapshot {
        parameters.extend([bigint(index), bytea(catalog), bytea(hash)]);
        REPLACE_SNAPSHOT
    } else {
        let columns: [Parameter<'_>; 4] = [
            (&indexes, Type::INT8_ARRAY),
            (&epochs, Type::INT8_ARRAY),
            (&commands, Type::BYTEA_ARRAY),
            (&hashes, Type::BYTEA_ARRAY),
        ];
        parameters.extend(columns);
        APPEND_ROWS
    };
    let swap = match expected {
        Some(_) => format!("{UPDATE_HEAD} AND {IS_COMPATIBLE}"),
        None => format!("{INSERT_HEAD} WHERE {IS_COMPATIBLE} ON CONFLICT DO NOTHING"),
    };
    let text = format!("WITH swapped AS ({swap} RETURNING true), {contents} SELECT FROM swapped");
    Ok(!connection.transact(&text, &parameters, limit).await?.is_empty())
}

fn bigint(value: &i64) -> Parameter<'_> {
    (value, Type::INT8)
}

fn bytea<'a>(value: &'a &[u8]) -> Parameter<'a> {
    (value, Type::BYTEA)
}
