//! Cursors: named positions in a partition.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use futures_util::stream::{self, StreamExt};
use lockgate_wire::Offset;
use utoipa_axum::routes;

use super::reading::unless_unavailable;
use super::{Routes, TopicPath};
use crate::error::{ApiError, Result};
use crate::extract::{Body, Path, Query};
use crate::session::Session;

/// Cursors in one response.
const MAX_LISTED: usize = 100_000;
/// The partitions that are asked at once.
const CONCURRENCY: usize = 32;
/// How long a partial listing waits for a partition. It covers a leader election.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_cursors)).routes(routes!(commit_cursor, delete_cursor))
}

topic_path! { CursorPath { partition: u32, cursor: String } }
parameters! {
    CursorFilter in Query {
        /// Only this partition's.
        partition: Option<u32>,
        /// Leave out unavailable partitions instead of failing.
        partial: Option<bool>,
    }
}
response! { Cursor { name: String, partition: u32, offset: u64, committed_ms: i64, } }
response! {
    Cursors {
        items: Vec<Cursor>,
        /// Their cursors are missing.
        unavailable_partitions: Vec<u32>,
    }
}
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
    let cursors = &session.cursors(&path.name()).await?;
    let partitions: Vec<u32> =
        filter.partition.map_or_else(|| (0..cursors.topic().partitions).collect(), |one| vec![one]);
    let partial = filter.partial;
    let listings = stream::iter(partitions).map(|partition| async move {
        let listing = async { cursors.list(partition).await.map_err(ApiError::from) };
        match partial {
            Some(true) => (partition, unless_unavailable(PARTITION_TIMEOUT, listing).await),
            _ => (partition, listing.await.map(Some)),
        }
    });
    // A partial listing asks all at once, so that the unavailable partitions share one timeout.
    let mut listings = listings.buffer_unordered(if partial == Some(true) { usize::MAX } else { CONCURRENCY });
    let mut items = Vec::new();
    let mut unavailable_partitions = Vec::new();
    while let Some((partition, listed)) = listings.next().await {
        if items.len() > MAX_LISTED {
            return Err(ApiError::invalid(format!("the topic has more than {MAX_LISTED} cursors; list one partition")));
        }
        let Some(listed) = listed? else {
            unavailable_partitions.push(partition);
            continue;
        };
        for cursor in listed {
            items.push(Cursor {
                name: cursor.name,
                partition,
                offset: cursor.offset,
                committed_ms: cursor.committed_ms,
            });
        }
    }
    items.sort_by_key(|cursor| cursor.partition);
    unavailable_partitions.sort_unstable();
    Ok(Json(Cursors { items, unavailable_partitions }))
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
