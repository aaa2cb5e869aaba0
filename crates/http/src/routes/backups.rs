//! Backup points in the cluster's own object store. Listing and creating them are jobs of the catalog leader.

use std::time::{Duration, Instant};

use axum::Json;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{self, BackupAction};
use utoipa_axum::routes;

use super::{MAX_WAIT_MS, Routes};
use crate::error::{ApiError, Result, bounded};
use crate::extract::Body;
use crate::json::all;
use crate::random;
use crate::session::Session;

/// Below the usual timeouts of clients and proxies.
const DEFAULT_WAIT_MS: u32 = 20_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_backup_points, create_backup_point))
}

response! {
    BackupPoint from point: proto::BackupPoint {
        id: String,
        /// It has everything that was acknowledged before this time.
        time_ms: i64,
        manual: bool = point.is_manual,
        /// It is in this cluster's current archive.
        own: bool = point.is_own,
        /// It needs an object that is known to be missing or damaged.
        damaged: bool = point.is_damaged,
    }
}
response! { BackupPoints { items: Vec<BackupPoint>, } }
body! {
    NewBackupPoint {
        /// Continues to wait for an earlier request's point.
        job: Option<String>,
        /// Default: 20000.
        #[schema(maximum = 30000)]
        wait_ms: Option<u32>,
    }
}
response! {
    BackupJob {
        job: String,
        /// While this is null, repeat the request with `job`, within 15 s.
        point: Option<BackupPoint>,
    }
}

/// List the backup points
#[utoipa::path(get, path = "/v1/backups",
    responses((status = 200, description = "Up to 5000, newest first.", body = BackupPoints)))]
async fn list_backup_points(session: Session) -> Result<Json<BackupPoints>> {
    let request = proto::Backup { action: BackupAction::List as i32, job: random()?, ..Default::default() };
    let slow = || {
        ApiError::http(503, format!("the store was not listed within {DEFAULT_WAIT_MS} ms; use `lockgate backup list`"))
    };
    let listed = run(&session, request, DEFAULT_WAIT_MS).await;
    // The job reports the lack of a store as a transient failure.
    if listed.as_ref().is_err_and(|error| error.is(ErrorKind::StorageFailed)) {
        let backup = super::cluster::describe_cluster(&session).await?.backup;
        if !backup.is_some_and(|status| status.is_enabled) {
            return Err(ApiError::invalid("backups are off; set object_store.url and object_store.key_file"));
        }
    }
    let points = listed?.ok_or_else(slow)?;
    Ok(Json(BackupPoints { items: all(points.into_iter().rev()) }))
}

/// Create a backup point with everything that has been acknowledged
#[utoipa::path(post, path = "/v1/backups", request_body = NewBackupPoint,
    responses((status = 200, description = "The point, if it was completed in time.", body = BackupJob)))]
async fn create_backup_point(session: Session, Body(new, _): Body<NewBackupPoint>) -> Result<Json<BackupJob>> {
    let wait_ms = bounded("wait_ms", new.wait_ms.unwrap_or(DEFAULT_WAIT_MS), 0..=MAX_WAIT_MS)?;
    let job = match &new.job {
        Some(id) => u64::from_str_radix(id, 16).map_err(|_| ApiError::invalid("`job` is not that of a response"))?,
        None => random()?,
    };
    let request =
        proto::Backup { action: BackupAction::Create as i32, job, is_poll: new.job.is_some(), ..Default::default() };
    let point = run(&session, request, wait_ms).await?.unwrap_or_default().pop().map(BackupPoint::from);
    Ok(Json(BackupJob { job: format!("{job:x}"), point }))
}

/// Returns the job's points, or `None` if it is still running after the wait.
async fn run(session: &Session, mut request: proto::Backup, wait_ms: u32) -> Result<Option<Vec<proto::BackupPoint>>> {
    let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
    loop {
        match session.read::<_, proto::BackupOk>(request.clone()).await {
            Ok(response) if response.is_done => return Ok(Some(response.points)),
            Ok(_) if Instant::now() >= deadline => return Ok(None),
            Ok(_) => request.is_poll = true,
            // A new leader does not know the job.
            Err(error) if error.is(ErrorKind::Recovering) && request.is_poll => request.is_poll = false,
            Err(error) => return Err(error),
        }
        if session.api.is_draining() {
            return Err(ApiError::shutting_down());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
