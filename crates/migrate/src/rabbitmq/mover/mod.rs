//! `migrate move`: moves the messages of RabbitMQ's queues to their copies, or [back].
//!
//! A message is acknowledged to RabbitMQ once Lockgate has confirmed it. RabbitMQ's queue is therefore the progress,
//! and a failure can repeat the messages in flight but loses none. They are not routed again.

mod back;
mod connection;
mod expiry;
mod intake;
mod publisher;
mod reader;
mod report;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lockgate_client::{HostPort, Producer, ProducerConfig, Record};
use lockgate_wire::{display, glob};
use reqwest::Url;

use self::connection::Listener;
use self::expiry::Hazard;
use self::intake::Intake;
use self::reader::{Delivery, Reader};
use self::report::{Report, Tally};
use super::api::Api;
use super::queues::{CopiedQueue, Original};
use super::source::{Source, SourceQueue, queue_subject};
use super::target::Target;
use super::{Options, backlog};
use crate::fault::{Fault, Kind, Result};
use crate::retry::PAUSE;
use crate::{Finding, Host, Summary, concurrently};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a queue is emptied before it counts as still in use.
const PASSES: usize = 3;
/// A quorum queue counts a failed move as a delivery of the messages in flight, so its limit must leave this many.
const SPARE_DELIVERIES: u64 = 10;

/// The options of `migrate move`.
pub struct Move {
    /// Glob patterns of queue names. None selects all.
    pub queues: Vec<String>,
    /// Only this virtual host.
    pub vhost: Option<String>,
    /// RabbitMQ's AMQP listener. By default, the management API names its port.
    pub amqp_url: Option<String>,
    /// Also moves quorum queues that a failure could take to their delivery limit.
    pub ignores_delivery_limit: bool,
    /// Moves the messages from Lockgate to RabbitMQ.
    pub is_back: bool,
}

impl Move {
    fn includes(&self, queue: &SourceQueue) -> bool {
        queue.exclusive != Some(true) && self.selects(&queue.vhost, &queue.name)
    }

    fn selects(&self, vhost: &str, name: &str) -> bool {
        let matches = |pattern: &String| {
            pattern == name || glob::matches(pattern.as_bytes(), name.as_bytes(), &mut { usize::MAX }) == Some(true)
        };
        self.vhost.as_ref().is_none_or(|only| only == vhost)
            && (self.queues.is_empty() || self.queues.iter().any(matches))
    }

    /// The error for a selection that matches no queue of this broker.
    fn mismatch(&self, broker: &str) -> Option<Finding> {
        let is_narrowed = self.vhost.is_some() || !self.queues.is_empty();
        is_narrowed.then(|| Finding::error(broker, "it has no such queue", "check --queue and --vhost"))
    }
}

fn interruption() -> Fault {
    Fault::interrupted("its move was interrupted").with_remedy("run the command again")
}

struct Mover<'a> {
    args: &'a Move,
    host: &'a dyn Host,
    listener: &'a Listener,
    source: &'a Source,
    target: Target<'a>,
    is_stopping: &'a Cell<bool>,
    /// See [`Target::outdated`].
    outdated: &'a [String],
    /// Of the current queue.
    tally: Tally,
}

/// Moves the selected queues, one at a time. An interruption completes the messages in flight, and so repeats none.
pub async fn move_backlog(args: &Move, options: &Options, host: &dyn Host) -> Result<Summary> {
    let api = Api::new(&options.source)?;
    let source = &Source::read(&api).await?;
    let listener = &listener(args, options, &api, source)?;
    let target = Target::open(options, host, api.address()).await?;
    let outdated = &if args.is_back { target.unmatched(source).await? } else { target.outdated(source).await? };
    let is_stopping = &Cell::new(false);
    let interrupted = host.interrupted()?;
    let stop = async {
        interrupted.await;
        host.note("stopping after the messages in flight");
        is_stopping.set(true);
        std::future::pending().await
    };
    let run = async {
        if args.is_back {
            let mover = back::Mover { args, host, listener, client: &target.client, is_stopping, unmatched: outdated };
            return Box::pin(mover.run(source, &target.tenant)).await;
        }
        Mover { args, host, listener, source, target, is_stopping, outdated, tally: Tally::default() }.run(&api).await
    };
    tokio::select! {
        never = stop => never,
        never = keep_alive(args, listener, source) => never,
        summary = run => summary,
    }
}

/// Keeps the selected queues from expiring in RabbitMQ while they wait for their turn. A declaration counts as a use.
async fn keep_alive(args: &Move, listener: &Listener, source: &Source) -> ! {
    let selected = source.queues.iter().filter(|queue| args.includes(queue));
    let expiring = Vec::from_iter(selected.filter_map(|queue| Some((queue, queue.limit("expires")?))));
    let Some(shortest_ms) = expiring.iter().map(|(_, ms)| *ms).min() else { std::future::pending::<!>().await };
    loop {
        // The queue's own move reports a failure.
        concurrently(expiring.iter().map(async |(queue, _)| Reader::open(listener, queue).await?.close().await)).await;
        tokio::time::sleep(Duration::from_millis(shortest_ms / 3).max(PAUSE)).await;
    }
}

fn listener(args: &Move, options: &Options, api: &Api, source: &Source) -> Result<Listener> {
    // A password that the API gets over TLS is not sent without it, unless the operator says so.
    let (protocol, scheme) = if api.uses_tls() { ("amqp/ssl", "amqps") } else { ("amqp", "amqp") };
    let mut listed = source.overview["listeners"].as_array().into_iter().flatten();
    let own = listed.find(|one| one["protocol"] == protocol && one["node"] == source.overview["node"]);
    let url = args.amqp_url.clone().or(own.map(|one| format!("{scheme}://{}:{}", api.host, one["port"])));
    let url =
        url.ok_or_else(|| Fault::usage(format!("RabbitMQ lists no {scheme} listener; name one with --from-amqp")))?;
    let invalid =
        || Fault::usage("invalid --from-amqp; expected amqp[s]://HOST[:PORT], since the login is that of --from");
    let url =
        Url::parse(&url).ok().filter(|url| url.username().is_empty() && url.path().len() <= 1).ok_or_else(invalid)?;
    let (tls, port) = match url.scheme() {
        "amqp" if !api.uses_tls() && options.source.tls != Default::default() => {
            return Err(Fault::usage("--from-ca, --from-cert and --from-key need an https:// or amqps:// URL"));
        }
        "amqp" => (None, 5672),
        "amqps" => (Some(options.source.tls.clone()), 5671),
        _ => return Err(invalid()),
    };
    let address = format!("{}:{}", url.host_str().ok_or_else(invalid)?, url.port().unwrap_or(port));
    Ok(Listener {
        address: HostPort::parse(&address).map_err(|_| invalid())?,
        tls,
        login: api.login.clone(),
        cluster_name: source.overview["cluster_name"].as_str().unwrap_or_default().into(),
        timeout: options.source.timeout,
    })
}

impl Mover<'_> {
    async fn run(mut self, api: &Api) -> Result<Summary> {
        let copies = self.target.queues(self.source).await?;
        let copies = BTreeMap::from_iter(
            copies.iter().map(|(copy, one, original)| ((&one.vhost, &one.name), (copy, *original))),
        );
        let selected = Vec::from_iter(self.source.queues.iter().filter(|one| self.args.includes(one)));
        let mut report = Report::default();
        report.findings.extend(self.args.mismatch("RabbitMQ").filter(|_| selected.is_empty()));
        let mut emptied = Vec::new();
        for queue in selected {
            let result = self.queue(queue, copies.get(&(&queue.vhost, &queue.name)).copied()).await;
            let tally = std::mem::take(&mut self.tally);
            report.add("RabbitMQ", &queue.vhost, &queue.name, &tally, result.as_ref().err());
            match result {
                Ok(()) => emptied.push(queue),
                // Each further queue would wait for the same outage.
                Err(fault) if fault.kind == Kind::Transient => {
                    emptied.clear();
                    break;
                }
                Err(_) => {}
            }
        }
        let held = backlog::unacknowledged(api, &emptied).await;
        report.findings.extend(held.unwrap_or_else(|fault| vec![fault.finding("RabbitMQ")]));
        if report.has_moved_all() && self.target.marker.find().await?.is_some() {
            let problem = "those that got messages have their expiry and limits suspended again";
            let remedy = "run `migrate finish` once their consumers have caught up";
            report.findings.push(Finding::warning("queues", problem, remedy));
        }
        Ok(report.summary("arrived"))
    }

    async fn queue(&mut self, queue: &SourceQueue, copy: Option<(&CopiedQueue, Original)>) -> Result<()> {
        for pass in 0.. {
            if self.is_stopping.get() {
                return Err(interruption());
            }
            let mut reader = Reader::open(self.listener, queue).await?;
            let result = match copy {
                _ if reader.counts.consumer_count > 0 && queue.auto_delete == Some(true) => Err(Fault::lasting(
                    "it has consumers in RabbitMQ, which deletes it with its messages when they stop",
                    "let them finish the queue",
                )),
                // They may hold messages, which would return behind the moved ones.
                _ if reader.counts.consumer_count > 0 => Err(Fault::lasting(
                    "it has consumers in RabbitMQ",
                    "stop them, or let them finish the queue; RabbitMQ drops that of a cut-off move within three --timeout periods",
                )),
                _ if reader.counts.message_count == 0 => return reader.close().await,
                _ if pass == PASSES => {
                    Err(Fault::lasting("it keeps getting messages", "point its publishers at Lockgate"))
                }
                None => Err(Fault::lasting("it is missing on Lockgate", "run `migrate copy` first")),
                Some((copy, original)) => self.pass(&mut reader, queue, copy, original).await,
            };
            result.and(reader.close().await)?;
        }
        unreachable!("the last pass fails")
    }

    async fn pass(
        &mut self,
        reader: &mut Reader<'_>,
        queue: &SourceQueue,
        copy: &CopiedQueue,
        original: Original,
    ) -> Result<()> {
        if copy.is_exempt() && copy.has_rules() {
            return Err(Fault::lasting(
                "it has suspend=none on Lockgate, and could drop the messages",
                "set suspend=all",
            ));
        }
        if self.outdated.contains(&copy.subject()) {
            return Err(Fault::lasting("Lockgate defines it differently", "delete it there, and run `migrate copy`"));
        }
        let hazard = Hazard::find(copy, queue, self.outdated);
        // A message keeps the time to live that its queue has now, even a suspended one.
        if let Some(hazard) = hazard.as_ref().filter(|hazard| copy.is_delay(original) || hazard.is_in_ttl()) {
            return Err(hazard.for_queue("resolve what `migrate verify` lists"));
        }
        // A pass that fails leaves its entry in the history.
        let attempt = |number| format!("move {number} of {}", copy.id);
        let failures = (0_u64..).take_while(|number| self.target.history.contains(&attempt(*number))).count() as u64;
        // RabbitMQ can leave out a policy, and the copy can lack a recent change.
        let limit = queue
            .delivery_limit()
            .into_iter()
            .chain(copy.delivery_limit(original))
            .min()
            .filter(|_| queue.is_quorum() && !self.args.ignores_delivery_limit);
        if let Some(limit) = limit.filter(|limit| *limit < failures + SPARE_DELIVERIES) {
            let problem = format!(
                "its delivery limit is {limit} and {failures} moves have failed, so a failure could make RabbitMQ drop messages"
            );
            let remedy = "let its consumers finish it, raise the limit and copy again, or use --ignore-delivery-limit";
            return Err(Fault::lasting(problem, remedy));
        }
        // Stopping at a message would use up one of its deliveries, which may be its last.
        if let Some(hazard) = hazard.as_ref().filter(|_| limit.is_some()) {
            return Err(hazard.for_any_message("resolve what `migrate verify` lists, or use --ignore-delivery-limit"));
        }
        let intake = Intake::new(self.source, queue, hazard);
        let config = ProducerConfig { timeout: self.listener.timeout, ..ProducerConfig::default() };
        let producer = self.target.client.producer(&copy.topic, config).await?;
        copy.check_publish(producer.topic().id, self.listener.timeout).await?;
        self.target.history.record([copy.id.clone(), attempt(failures)]).await?;
        copy.prepare(original).await?;
        let expected = self.tally.messages + u64::from(reader.counts.message_count);
        let mut shown_at: Option<Instant> = None;
        reader.start();
        while !reader.is_done() {
            if self.is_stopping.get() {
                reader.stop();
            }
            let mut batch = Vec::new();
            let read = reader.read(&mut batch, producer.topic().max_batch_bytes.into()).await;
            // Without a connection, the batch could not be acknowledged.
            if read.as_ref().is_err_and(|fault| fault.kind == Kind::Transient) {
                return read;
            }
            let started = Instant::now();
            self.store(batch, &intake, &producer, reader).await.and(read)?;
            reader.adapt(started.elapsed());
            if reader.is_done() || shown_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
                self.host.note(&format!(
                    "{}: moved {} of {expected}",
                    display::line(&queue_subject(&queue.vhost, &queue.name)),
                    self.tally.messages
                ));
                shown_at = Some(Instant::now());
            }
        }
        self.target.history.forget(&attempt(failures)).await
    }

    /// Stores messages up to the first that is refused, and acknowledges those that Lockgate confirms.
    async fn store(
        &mut self,
        batch: Vec<Delivery>,
        intake: &Intake<'_>,
        producer: &Producer,
        reader: &mut Reader<'_>,
    ) -> Result<()> {
        let mut sent = Vec::new();
        let mut result = Ok(());
        for Delivery { tag, is_redelivered, message } in batch {
            let bytes = message.body.len() as u64;
            match async { send(producer, intake.record(message, is_redelivered)?).await }.await {
                Ok(confirmation) => sent.push((tag, is_redelivered, bytes, confirmation)),
                Err(fault) => {
                    result = Err(fault);
                    break;
                }
            }
        }
        let mut confirmed = Vec::new();
        for (tag, is_redelivered, bytes, confirmation) in sent {
            match confirmation.await {
                Ok(_) => {
                    confirmed.push(tag);
                    self.tally.count(bytes, is_redelivered);
                }
                Err(error) => result = result.and(Err(error.into())),
            }
        }
        reader.acknowledge(&confirmed);
        result
    }
}

async fn send(producer: &Producer, record: Record) -> Result<lockgate_client::Delivery> {
    // As on an AMQP channel, the messages without a key keep their order in one partition.
    Ok(if record.key.is_some() { producer.send(record).await? } else { producer.send_to(0, record).await? })
}
