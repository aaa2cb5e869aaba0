//! A snapshot of the catalog and the leaders, and the changes after it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use axum::Json;
use lockgate_catalog::access::{Action, Principal};
use lockgate_wire::proto;
use tokio::time::{Instant, sleep_until};
use utoipa_axum::routes;

use super::nodes::{self, Node};
use super::settings::Settings;
use super::tenants::Tenant;
use super::topics::{TopicSummary, summaries};
use super::{MAX_WAIT_MS, Routes};
use crate::error::{ApiError, Result, bounded};
use crate::extract::Query;
use crate::history::{Change, ChangedObject, timeline};
use crate::json::all;
use crate::leaders::Assignment;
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
        /// Of all topics, including those on which the caller has no grant.
        assignments: Vec<Assignment>,
        /// With their namespaces.
        tenants: Vec<Tenant>,
        settings: Settings,
    }
}

/// What a client has seen: `TIMELINE-VERSION_LEADERS`.
#[derive(Clone, Copy)]
struct Cursor<'a> {
    timeline: &'a str,
    version: u64,
    /// The digest of the leaders. The cursor of an older broker has none.
    leaders: Option<u64>,
}

impl<'a> Cursor<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (prefix, version) = text.rsplit_once('-')?;
        let (timeline, leaders) = match prefix.split_once('_') {
            Some((timeline, digest)) => (timeline, Some(u64::from_str_radix(digest, 16).ok()?)),
            None => (prefix, None),
        };
        Some(Self { timeline, version: version.parse().ok()?, leaders })
    }
}

impl fmt::Display for Cursor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An older node takes the digest for part of another timeline, and responds with 410, which clients handle.
        f.write_str(self.timeline)?;
        self.leaders.map_or(Ok(()), |digest| write!(f, "_{digest:x}"))?;
        write!(f, "-{}", self.version)
    }
}

/// The catalog version that this session's listings reflect at least.
async fn session_version(session: &Session) -> Result<u64> {
    session.read(proto::Topology::default()).await.map(|topology: proto::TopologyOk| topology.version)
}

/// Get nodes, tenants, topics, assignments and settings
#[utoipa::path(get, path = "/v1/snapshot", responses((status = 200, description = "What the caller can see.", body = Snapshot)))]
async fn get_snapshot(session: Session) -> Result<Json<Snapshot>> {
    let (timeline, version) = (&timeline(&*session.api.view()?), session_version(&session).await?);
    // This also checks the permission for the assignments.
    let nodes = nodes::describe(&session).await?;
    let (assignments, digest) = session.api.0.node.history().assignments();
    let topics = session.admin().list_topics().await?;
    Ok(Json(Snapshot {
        cursor: Cursor { timeline, version, leaders: Some(digest) }.to_string(),
        nodes,
        topics: summaries(&*session.api.view()?, topics),
        assignments,
        tenants: all(session.tenants().list().await?),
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
/// Status 410 with the kind `gap` means that changes are missing; take a new snapshot. An assignment may be repeated
/// without having changed.
#[utoipa::path(get, path = "/v1/changes", params(Since), responses((status = 200, description = "Oldest first.", body = Changes)))]
async fn list_changes(session: Session, Query(query): Query<Since>) -> Result<Json<Changes>> {
    session.admin().settings().await?;
    let wait = Duration::from_millis(bounded("wait_ms", query.wait_ms.unwrap_or(0), 0..=MAX_WAIT_MS)?.into());
    let since = Cursor::parse(&query.since)
        .ok_or_else(|| ApiError::invalid("`since` is not a cursor; get one from /v1/snapshot"))?;
    let (next, mut items) = wait_for_changes(&session, since, wait).await?;
    // Asked again, because the permission may have been revoked during the wait.
    session.admin().settings().await?;
    let principal = Principal::of_session(&session.access().who_am_i().await?);
    items.retain(|change| match (&change.name, change.object) {
        (Some(name), ChangedObject::Topic) => {
            principal.as_ref().is_none_or(|own| own.topic_rights(name).allow(Action::View))
        }
        _ => true,
    });
    Ok(Json(Changes { cursor: next.to_string(), items }))
}

async fn wait_for_changes<'a>(
    session: &Session,
    since: Cursor<'a>,
    wait: Duration,
) -> Result<(Cursor<'a>, Vec<Change>)> {
    let gap = || ApiError::http(410, "this node does not have all changes since that cursor; take a new snapshot");
    let (mut recent, start) = (session.api.0.node.history().subscribe(), Instant::now());
    loop {
        // Shards wait for this lock, so it is held only for the copies.
        let (view, mut changes, digest, reassigned, table) = {
            let recent = recent.borrow_and_update();
            let view = recent.view.clone().filter(|view| timeline(view) == since.timeline).ok_or_else(gap)?;
            let (reassigned, table) = (recent.reassigned_since(since.version, since.leaders), &recent.leaders.table);
            let table: BTreeMap<_, _> = match &reassigned {
                Some(ids) => ids.iter().filter_map(|id| Some((*id, *table.get(id)?))).collect(),
                None => table.clone(),
            };
            (view, recent.since(since.version), recent.leaders.digest, reassigned, table)
        };
        if let Some(changes) = &mut changes {
            let mut ids = reassigned.unwrap_or_else(|| view.assignments().map(|placed| placed.partition).collect());
            ids.sort_unstable();
            ids.dedup();
            let assignments = ids.into_iter().filter_map(|id| Assignment::of(&view, id, table.get(&id).copied()));
            changes.extend(assignments.map(|assignment| Change {
                version: view.version,
                object: ChangedObject::Assignment,
                name: Some(assignment.topic.clone()),
                deleted: false,
                assignment: Some(assignment),
            }));
        }
        let next = Cursor { version: view.version, leaders: Some(digest), ..since };
        let (deadline, outcome) = match changes {
            Some(changes) if !changes.is_empty() => return Ok((next, changes)),
            Some(changes) => (start + wait, Ok((next, changes))),
            None if since.version > view.version => (start + CATCH_UP, Err(gap())),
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
