//! A snapshot of the catalog, and the changes after it.

use std::time::Duration;

use axum::Json;
use lockgate_catalog::access::{Action, Grant};
use lockgate_wire::proto;
use tokio::time::{Instant, sleep_until};
use utoipa_axum::routes;

use super::cluster::{Assignment, assignments};
use super::nodes::{self, Node};
use super::settings::Settings;
use super::topics::TopicSummary;
use super::{MAX_WAIT_MS, Routes};
use crate::error::{ApiError, Result, bounded};
use crate::extract::Query;
use crate::history::{Change, ChangedObject, timeline};
use crate::json::all;
use crate::session::Session;

/// How long a node waits for a version that the caller has seen on another node.
const CATCH_UP: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_snapshot)).routes(routes!(list_changes))
}

response! {
    Snapshot {
        /// The `since` for the changes after this snapshot. Some of them may already be included.
        cursor: String,
        nodes: Vec<Node>,
        topics: Vec<TopicSummary>,
        assignments: Vec<Assignment>,
        settings: Settings,
    }
}

/// The catalog version that this session's listings reflect at least.
async fn session_version(session: &Session) -> Result<u64> {
    session.read(proto::Topology::default()).await.map(|topology: proto::TopologyOk| topology.version)
}

/// Get nodes, topics, assignments and settings
#[utoipa::path(get, path = "/v1/snapshot", responses((status = 200, description = "What the caller can see.", body = Snapshot)))]
async fn get_snapshot(session: Session) -> Result<Json<Snapshot>> {
    Ok(Json(Snapshot {
        cursor: format!("{}-{}", timeline(&*session.api.view()?), session_version(&session).await?),
        nodes: nodes::describe(&session).await?,
        topics: all(session.admin().list_topics().await?),
        assignments: assignments(&session).await?,
        settings: session.admin().settings().await?.into(),
    }))
}

parameters! {
    Since in Query {
        /// The `cursor` of a snapshot or of earlier changes.
        since: String,
        /// How long to wait for a change. Default: 0.
        #[param(maximum = 30000)]
        wait_ms: Option<u32>,
    }
}
response! { Changes { cursor: String, items: Vec<Change>, } }

/// List the objects that changed after a cursor
///
/// Status 410 with the kind `gap` means that changes are missing; take a new snapshot. Leader elections are not catalog
/// changes.
#[utoipa::path(get, path = "/v1/changes", params(Since), responses((status = 200, description = "Oldest first.", body = Changes)))]
async fn list_changes(session: Session, Query(query): Query<Since>) -> Result<Json<Changes>> {
    session.admin().settings().await?;
    let wait = Duration::from_millis(bounded("wait_ms", query.wait_ms.unwrap_or(0), 0..=MAX_WAIT_MS)?.into());
    let parsed = query.since.rsplit_once('-').and_then(|(timeline, version)| Some((timeline, version.parse().ok()?)));
    let (own_timeline, since) =
        parsed.ok_or_else(|| ApiError::invalid("`since` is not a cursor; get one from /v1/snapshot"))?;
    let (version, mut items) = wait_for_changes(&session, own_timeline, since, wait).await?;
    // Asked again, because the permission may have been revoked during the wait.
    session.admin().settings().await?;
    let proto::WhoAmIOk { is_anonymous, grants, .. } = session.access().who_am_i().await?;
    let grants: Vec<Grant> = grants.iter().filter_map(|text| Grant::parse(text).ok()).collect();
    items.retain(|change| match (&change.name, change.object) {
        (Some(name), ChangedObject::Topic) => {
            is_anonymous || grants.iter().any(|grant| grant.topic_rights(name).allow(Action::View))
        }
        _ => true,
    });
    Ok(Json(Changes { cursor: format!("{own_timeline}-{version}"), items }))
}

async fn wait_for_changes(
    session: &Session,
    own_timeline: &str,
    since: u64,
    wait: Duration,
) -> Result<(u64, Vec<Change>)> {
    let gap = || ApiError::http(410, "this node does not have all changes since that cursor; take a new snapshot");
    let (mut recent, start) = (session.api.0.node.history().subscribe(), Instant::now());
    loop {
        let (view, changes) = {
            let recent = recent.borrow_and_update();
            (recent.view.clone().filter(|view| timeline(view) == own_timeline).ok_or_else(gap)?, recent.since(since))
        };
        let (deadline, outcome) = match changes {
            Some(changes) if !changes.is_empty() => return Ok((view.version, changes)),
            Some(changes) => (start + wait, Ok((view.version, changes))),
            None if since > view.version => (start + CATCH_UP, Err(gap())),
            None => return Err(gap()),
        };
        tokio::select! {
            biased;
            () = sleep_until(deadline) => return outcome,
            error = session.api.drained() => return Err(error),
            Ok(()) = recent.changed() => {}
        }
    }
}
