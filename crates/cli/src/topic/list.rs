//! `lockgate topic list`.

use lockgate_client::Client;

use super::view;
use crate::args::Global;
use crate::failure::Failure;
use crate::names::QueueNames;
use crate::output;

pub(crate) async fn run(client: &Client, global: &Global) -> Result<(), Failure> {
    let topics = client.admin().list_topics().await?;
    let names = QueueNames::of(client, topics.iter().map(|topic| &topic.name)).await;
    output::print(global, || view::list_text(&topics, &names), || view::list_json(&topics, &names))
}
