//! `lockgate group`: administration of consumer groups.

mod prune;
mod view;

use clap::{Args, Subcommand};
use lockgate_client::{Client, Reset};
use lockgate_command::connect::connect;
use lockgate_command::names::Name;
use lockgate_command::{Failure, Global, names_share_group, output, tolerate};
use lockgate_wire::ErrorKind;
use serde_json::json;

use crate::partial::require_complete;
use crate::position::Position;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List consumer groups; `queue group list` shows a topic's Kafka share groups
    List,
    /// Show a group's members, committed offsets and lag
    Describe {
        /// Group name, or Kafka group id
        group: Name,
    },
    /// Move the committed offsets of a group that has no members
    Reset(ResetArgs),
    /// Delete a group that has no members, and its offsets
    Delete {
        /// Group name, or Kafka group id
        group: Name,
        /// Succeed if the group does not exist
        #[arg(long)]
        if_exists: bool,
    },
    /// Delete a group's offsets in a topic that it no longer reads
    DeleteOffsets {
        /// Group name, or Kafka group id
        group: Name,
        /// The topic, which no member may be reading
        #[arg(short, long, value_name = "TOPIC")]
        topic: Name,
    },
    /// Delete all groups without members that are old or match a pattern, and their offsets
    Prune(prune::PruneArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// Group name, or Kafka group id
    group: Name,
    /// New position: earliest, latest, offset:N, time:T, last:N or cursor:NAME
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: Position,
    /// Only this topic; repeatable. Defaults to the topics with committed offsets, and is required for a new group
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Only this partition; defaults to all
    #[arg(short, long, value_name = "P")]
    partition: Option<u32>,
    /// Show the new offsets without committing them
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(command: GroupCommand, global: &Global) -> Result<(), Failure> {
    let client = connect(global).await?;
    let groups = client.groups();
    match command {
        GroupCommand::List => {
            let list = groups.list_available().await?;
            // The text for an empty list would claim that there are no groups.
            if global.json || !list.items.is_empty() || list.unavailable_coordinators.is_empty() {
                output::print(global, || view::list_text(&list.items), || view::list_json(&list.items))?;
            }
            require_complete("group coordinator", &list.unavailable_coordinators)
        }
        GroupCommand::Describe { group } => {
            let group = groups.describe(group.group(&client, None).await?).await?;
            output::print(global, || view::description_text(&group), || view::description_json(&group))
        }
        GroupCommand::Prune(args) => prune::run(args, &client, global).await,
        GroupCommand::Reset(args) => reset(args, &client, global).await,
        GroupCommand::DeleteOffsets { group, topic } => delete_offsets(&group, &topic, &client, global).await,
        GroupCommand::Delete { group, if_exists } => {
            let delete = async {
                // Repeating the deletion of the group `a/b` must not reach a Kafka group with that id.
                groups.delete(if group.is_native() { group.stored() } else { group.group(&client, None).await? }).await
            };
            let outcome = delete.await;
            let may_be_absent = if_exists && !outcome.as_ref().is_err_and(names_share_group);
            let deleted = tolerate(outcome, may_be_absent, ErrorKind::GroupNotFound)?.is_some();
            let text =
                || if deleted { format!("deleted group {group}") } else { format!("group {group} does not exist") };
            output::confirm(global, text, || json!({ "group": group.stored(), "deleted": deleted }))
        }
    }
}

async fn reset(args: ResetArgs, client: &Client, global: &Global) -> Result<(), Failure> {
    let ResetArgs { group, to, topic, partition, dry_run } = args;
    to.warn_about_unit(global);
    let group = group.group(client, topic.first().map(String::as_str)).await?;
    let mut reset = Reset::to(to.start());
    (reset.topics, reset.partition, reset.dry_run) = (topic, partition, dry_run);
    let offsets = client.groups().reset(group, &reset).await?;
    let (text, json) = (|| view::offsets_text(&offsets), || view::offsets_json(group, dry_run, &offsets));
    if dry_run {
        output::note(global, "dry run: the offsets are unchanged");
        return output::print(global, text, json);
    }
    output::confirm(global, text, json)
}

async fn delete_offsets(group: &Name, topic: &Name, client: &Client, global: &Global) -> Result<(), Failure> {
    let stored = group.group(client, None).await?;
    let partitions = client.groups().delete_offsets(stored, topic.topic(client).await?).await?;
    let text = || format!("deleted {} of group {group} in {topic}", output::count(partitions.len() as u64, "offset"));
    output::confirm(global, text, || json!({ "group": stored, "topic": topic.stored(), "partitions": partitions }))
}
