//! `lockgate queue pause`, `resume` and `purge`.

use serde_json::json;

use super::{Target, work_groups};
use crate::args::Global;
use crate::failure::Failure;
use crate::output;

pub(super) async fn set_paused(target: &Target, paused: bool, global: &Global) -> Result<(), Failure> {
    let Target { topic, group } = target;
    let groups = work_groups(topic, global).await?;
    if paused {
        groups.pause(group).await?
    } else {
        groups.resume(group).await?
    }
    let text = || format!("{} work group {group} of {topic}", if paused { "paused" } else { "resumed" });
    output::confirm(global, text, || json!({ "topic": topic, "group": group, "paused": paused }))
}

pub(super) async fn purge(Target { topic, group }: &Target, global: &Global) -> Result<(), Failure> {
    let purged = work_groups(topic, global).await?.purge(group).await?;
    let text = || format!("purged {} from work group {group} of {topic}", output::count(purged, "message"));
    output::confirm(global, text, || json!({ "topic": topic, "group": group, "purged": purged }))
}
