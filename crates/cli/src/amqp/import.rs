//! `lockgate amqp import`. Every declaration is idempotent, so an import can be repeated.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use clap::Args;
use lockgate_client::{Amqp, ClientError};
use serde_json::{Value, json};

use super::definitions::{Definition, Export, SECTIONS, Target};
use crate::args::Global;
use crate::connect::connect;
use crate::failure::Failure;
use crate::{escape, output};

const MAX_FILE_BYTES: u64 = 128 << 20;
/// The declarations in flight.
const CONCURRENCY: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct Import {
    /// The output of `rabbitmqctl export_definitions`
    file: PathBuf,
    /// The virtual host of entries that name none
    #[arg(long, default_value = "/")]
    vhost: String,
    /// The tenant whose namespaces the virtual hosts become; by default your own
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
}

#[derive(Default)]
struct Report {
    /// By section: the definitions that exist now.
    declared: [u64; 3],
    /// Exchanges, queues and bindings that were refused, each with the reason.
    failed: Vec<(String, String)>,
    unsupported: Vec<(String, String)>,
}

pub(super) async fn run(args: Import, global: &Global) -> Result<(), Failure> {
    let export = read(&args).map_err(Failure::io(format!("reading {}", args.file.display())))?;
    let amqp = connect(global).await?.amqp();
    let tenant = match args.tenant {
        Some(tenant) => tenant,
        None => amqp.tenant().await?,
    };
    let mut report = Report { unsupported: export.unsupported(), ..Report::default() };
    for (index, section) in SECTIONS.into_iter().enumerate() {
        for entries in export.entries(section, Target { tenant: &tenant, vhost: &args.vhost }).chunks(CONCURRENCY) {
            let tasks: Vec<_> =
                entries.iter().map(|(_, entry)| tokio::spawn(declare(amqp.clone(), entry.clone()))).collect();
            for ((what, _), task) in entries.iter().zip(tasks) {
                match task.await.expect("a declaration neither panics nor is aborted")? {
                    None => report.declared[index] += 1,
                    Some(reason) => report.failed.push((what.clone(), reason)),
                }
            }
        }
    }
    output::print(global, || report.text(), || report.json())?;
    if report.failed.is_empty() {
        return Ok(());
    }
    let failed = output::count(report.failed.len() as u64, "definition");
    Err(Failure::Incomplete {
        what: format!("{failed} could not be imported; the import can be repeated"),
        unknown: false,
    })
}

fn read(args: &Import) -> io::Result<Export> {
    let text = lockgate_wire::text::read(File::open(&args.file)?, MAX_FILE_BYTES)?;
    Export::parse(&text).map_err(|problem| io::Error::new(io::ErrorKind::InvalidData, problem))
}

/// Returns why this one definition is refused, if it is. An error concerns all of them.
async fn declare(amqp: Amqp, entry: Result<Definition, String>) -> Result<Option<String>, ClientError> {
    let result = match entry {
        Ok(Definition::Exchange(exchange)) => amqp.declare_exchange(exchange).await,
        Ok(Definition::Queue(queue)) => amqp.declare_queue(queue).await.map(drop),
        Ok(Definition::Binding(binding)) => amqp.bind(binding).await,
        Err(problem) => return Ok(Some(problem)),
    };
    match result {
        Ok(()) => Ok(None),
        Err(ClientError::Refused(error) | ClientError::NotFound(error)) => Ok(Some(error.message)),
        Err(ClientError::InvalidArgument(problem)) => Ok(Some(problem)),
        Err(error) => Err(error),
    }
}

impl Report {
    fn text(&self) -> String {
        let [exchanges, queues, bindings] = self.declared;
        let counts = [output::count(exchanges, "exchange"), output::count(queues, "queue")].join(", ");
        let mut lines = vec![format!("declared {counts} and {}", output::count(bindings, "binding"))];
        for (heading, entries) in [("failed:", &self.failed), ("not carried over:", &self.unsupported)] {
            lines.extend((!entries.is_empty()).then(|| heading.to_owned()));
            lines.extend(entries.iter().map(|(what, reason)| format!("  {what}: {}", escape::line(reason))));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let list = |entries: &[(String, String)]| -> Value {
            entries.iter().map(|(what, reason)| json!({ "what": what, "reason": reason })).collect()
        };
        let [exchanges, queues, bindings] = self.declared;
        json!({
            "exchanges": exchanges, "queues": queues, "bindings": bindings, "failed": list(&self.failed),
            "unsupported": list(&self.unsupported),
        })
    }
}
