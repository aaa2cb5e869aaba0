//! Cursors: named positions in a partition.

use axum::Json;
use axum::http::StatusCode;
use lockgate_wire::Offset;
use utoipa_axum::routes;

use super::{Routes, TopicPath};
use crate::error::{ApiError, Result};
use crate::extract::{Body, Path, Query};
use crate::session::Session;

/// Cursors in one response.
const MAX_LISTED: usize = 100_000;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_cursors)).routes(routes!(commit_cursor, delete_cursor))
}

topic_path! { CursorPath { partition: u32, cursor: String } }
parameters! {
    CursorFilter in Query {
        /// Only this partition's.
        partition: Option<u32>,
    }
}
response! { Cursor { name: String, partition: u32, offset: u64, committed_ms: i64, } }
response! { Cursors { items: Vec<Cursor>, } }
body! {
    CursorCommit {
        /// The next offset to read.
        offset: u64,
        /// Allows moving it backwards.
        #[serde(default)]
        force: bool,
    }
}

/// List a topic's cursors
#[utoipa::path(get, path = in_topic!("/cursors"), params(TopicPath, CursorFilter),
    responses((status = 200, description = "By partition and name.", body = Cursors)))]
async fn list_cursors(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(filter): Query<CursorFilter>,
) -> Result<Json<Cursors>> {
    session.admin().refresh_metadata().await?;
    let (cursors, mut items) = (session.cursors(&path.name()).await?, Vec::new());
    for partition in filter.partition.map_or_else(|| (0..cursors.topic().partitions).collect(), |one| vec![one]) {
        if items.len() > MAX_LISTED {
            return Err(ApiError::invalid(format!("the topic has more than {MAX_LISTED} cursors; list one partition")));
        }
        for cursor in cursors.list(partition).await? {
            items.push(Cursor {
                name: cursor.name,
                partition,
                offset: cursor.offset,
                committed_ms: cursor.committed_ms,
            });
        }
    }
    Ok(Json(Cursors { items }))
}

/// Commit a cursor
#[utoipa::path(put, path = in_topic!("/partitions/{partition}/cursors/{cursor}"), params(CursorPath),
    request_body = CursorCommit, responses((status = 204, description = "Committed.")))]
async fn commit_cursor(
    session: Session,
    Path(path): Path<CursorPath>,
    Body(commit, _): Body<CursorCommit>,
) -> Result<StatusCode> {
    let cursors = session.cursors(&path.name()).await?;
    cursors.commit(&path.cursor, path.partition, Offset(commit.offset), commit.force).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a cursor
#[utoipa::path(delete, path = in_topic!("/partitions/{partition}/cursors/{cursor}"), params(CursorPath),
    responses((status = 204, description = "It does not exist now.")))]
async fn delete_cursor(session: Session, Path(path): Path<CursorPath>) -> Result<StatusCode> {
    session.cursors(&path.name()).await?.delete(&path.cursor, path.partition).await?;
    Ok(StatusCode::NO_CONTENT)
}
