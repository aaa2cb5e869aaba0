//! `lockgate group prune`: deletes many empty groups, by their age or their names.

use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use lockgate_catalog::group_id;
use lockgate_client::proto::GroupSummary;
use lockgate_client::{Client, ClientError, Groups};
use lockgate_command::names::group_label;
use lockgate_command::{Failure, Global, output, units};
use lockgate_wire::{ErrorKind, glob};
use serde_json::json;
use tokio::task::JoinSet;

use crate::partial::require_complete;

const IDLE_MS_MAX: u64 = 3_650 * 24 * 3_600_000;
/// The deletions in flight.
const CONCURRENCY: usize = 64;
/// The steps of matching one name.
const MATCH_STEPS: usize = 1 << 20;

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("selection").required(true).multiple(true))]
pub(crate) struct PruneArgs {
    /// Only groups without a commit or a member for this long, such as 7d
    #[arg(long, value_name = "DURATION", group = "selection", value_parser = units::duration(1..=IDLE_MS_MAX))]
    idle_for: Option<Duration>,
    /// Only groups whose name or Kafka id matches, such as 'job-*'; outside the default namespace, use the full name
    #[arg(long = "match", value_name = "PATTERN", group = "selection")]
    pattern: Option<String>,
    /// List the groups without deleting them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone)]
struct Selection {
    used_before_ms: Option<i64>,
    pattern: Option<String>,
}

impl Selection {
    fn includes(&self, group: &GroupSummary) -> bool {
        let is_named = |pattern: &String| {
            let name = group.name.strip_prefix("default/default/").unwrap_or(&group.name);
            let kafka_id = (name != group.name).then(|| group_id::of_name(name));
            let matches = |text: &str| glob::matches(pattern.as_bytes(), text.as_bytes(), &mut { MATCH_STEPS });
            [Some(name), kafka_id.as_deref()].into_iter().flatten().any(|text| matches(text) == Some(true))
        };
        // A broker of an earlier release reports no time.
        let is_old = |before_ms| (1..before_ms).contains(&group.last_used_ms);
        group.members == 0 && self.used_before_ms.is_none_or(is_old) && self.pattern.as_ref().is_none_or(is_named)
    }
}

pub(super) async fn run(args: PruneArgs, client: &Client, global: &Global) -> Result<(), Failure> {
    let PruneArgs { idle_for, pattern, dry_run } = args;
    let now_ms = Timestamp::now().as_millisecond();
    let selection = Selection { used_before_ms: idle_for.map(|idle| now_ms - idle.as_millis() as i64), pattern };
    let list = client.groups().list_available().await?;
    let mut names = Vec::from_iter(list.items.into_iter().filter(|one| selection.includes(one)).map(|one| one.name));
    if dry_run {
        output::note(global, format!("dry run: {} groups would be deleted", names.len()));
    } else {
        names = delete_all(&client.groups(), &selection, names).await?;
    }
    let json = || json!({ "groups": names, "dry_run": dry_run });
    if dry_run {
        output::print(global, || Vec::from_iter(names.iter().map(|name| group_label(name))).join("\n"), json)?;
    } else {
        output::confirm(global, || format!("deleted {} groups", names.len()), json)?;
    }
    require_complete("group coordinator", &list.unavailable_coordinators)
}

/// Returns the names of the deleted groups, in order.
async fn delete_all(groups: &Groups, selection: &Selection, names: Vec<String>) -> Result<Vec<String>, ClientError> {
    let mut names = names.into_iter();
    let mut pending = JoinSet::new();
    let mut deleted = Vec::new();
    loop {
        for name in names.by_ref().take(CONCURRENCY - pending.len()) {
            pending.spawn(delete(groups.clone(), selection.clone(), name));
        }
        let Some(joined) = pending.join_next().await else { break };
        match joined.map_err(|_| ClientError::Closed)? {
            Ok(name) => deleted.extend(name),
            // It has expired or got a member since the listing.
            Err(ClientError::Refused(error))
                if matches!(error.kind, ErrorKind::GroupNotFound | ErrorKind::GroupNotEmpty) => {}
            Err(error) => return Err(error),
        }
    }
    deleted.sort();
    Ok(deleted)
}

/// A long run would otherwise delete a group that has committed since the listing.
async fn delete(groups: Groups, selection: Selection, name: String) -> Result<Option<String>, ClientError> {
    if selection.used_before_ms.is_some() && !selection.includes(&groups.describe(&name).await?.summary) {
        return Ok(None);
    }
    groups.delete(&name).await.map(|()| Some(name))
}
