//! `lockgate topic delete`.

use clap::Args;
use lockgate_client::Admin;
use lockgate_wire::ErrorKind;
use serde_json::json;

use crate::args::Global;
use crate::failure::{Failure, tolerate};
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Topic name
    name: String,
    /// Succeed if the topic does not exist
    #[arg(long)]
    if_exists: bool,
}

pub(crate) async fn run(args: &Delete, admin: &Admin, global: &Global) -> Result<(), Failure> {
    let name = &args.name;
    let deleted = tolerate(admin.delete_topic(name).await, args.if_exists, ErrorKind::TopicNotFound)?.is_some();
    let text = || if deleted { format!("deleted topic {name}") } else { format!("topic {name} does not exist") };
    output::confirm(global, text, || json!({ "topic": name, "deleted": deleted }))
}
