//! The AMQP workload: publishers with confirms, consumers with manual acknowledgements, and a client of exclusive
//! queues. It draws from a random stream of its own.
//!
//! One exchange routes to two queues. The consumers reject some messages of the second into a dead-letter exchange.

mod consumer;
pub(super) mod peer;
mod probe;
mod publisher;
mod temporary;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use lockgate_amqp::codec::client::Received;
use lockgate_amqp::codec::{ExchangeDeclare, TableBuilder};

use self::consumer::Consumer;
use self::peer::{Peer, declaration};
pub use self::probe::{AmqpProgress, amqp_probe};
use self::publisher::Publisher;
pub use self::temporary::exclusive_queue_holder;
use super::Actor;
use super::program::{Host, Program};
use crate::frontends::Protocol;
use crate::history::{AmqpEvent, AmqpQueue, ClientNo, Observation};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The name under which a run's summary counts this workload.
pub const AMQP_WORKLOAD: &str = "AMQP workloads";
/// The value leaves the workload out of the regression seeds that predate it.
const STREAM: u64 = 0x616d_7170_2d66_dddb;
const AMQP_PER_MILLE: u64 = 250;

const EXCHANGE: &str = "work";
const DEAD_LETTER_EXCHANGE: &str = "rejected";
const PLAIN: &str = "amqp-plain";
const PRIORITY: &str = "amqp-priority";
const DEAD: &str = "amqp-dead";
const QUEUES: [(&str, AmqpQueue); 3] =
    [(PLAIN, AmqpQueue::Plain), (PRIORITY, AmqpQueue::Priority), (DEAD, AmqpQueue::Dead)];
/// The routing key of both queues. Any other is bound only to the plain one.
const COMMON_KEY: u64 = 0;
const MAX_PRIORITY: u8 = 3;

/// Longer than an unreachable node delays a declaration.
const METHOD_TIMEOUT: Time = 8 * SECOND;
const RECONNECT_PAUSE: Time = 300 * MS;
/// A consumer waits for the publishers, and then for the deliveries that dead connections hold.
const SETTLING_ALLOWANCE: Time = 120 * SECOND;

/// Tells the clients what is declared, and the consumers when to finish.
#[derive(Default)]
struct Shared {
    is_declared: Cell<bool>,
    running_publishers: Cell<u32>,
    confirmed: RefCell<BTreeSet<(u64, AmqpQueue)>>,
    delivered: RefCell<BTreeSet<(u64, AmqpQueue)>>,
}

/// Whether the seed has this workload.
pub fn has_amqp(seed: u64) -> bool {
    Rng::new(seed ^ STREAM).per_mille(AMQP_PER_MILLE)
}

/// The oracles of the workload, numbered from `first`. An exclusive queue has one replica, so it needs a cluster that
/// `keeps_every_disk`.
pub fn amqp_oracles(seed: u64, first: ClientNo, evicts_producers: bool, keeps_every_disk: bool) -> Vec<Box<dyn Actor>> {
    let (mut rng, shared, mut actors) = (Rng::new(seed ^ STREAM), Rc::new(Shared::default()), Vec::new());
    for (client, binds) in (first..).zip([false, false, true]) {
        actors.push(Program::start(client, Protocol::Amqp, SETTLING_ALLOWANCE, |host| {
            Publisher::new(host, rng.fork(), shared.clone(), client).run(binds)
        }));
    }
    for client in first + 3..first + 5 {
        actors.push(Program::start(client, Protocol::Amqp, SETTLING_ALLOWANCE, |host| {
            Consumer { host, rng: rng.fork(), shared: shared.clone(), evicts_producers }.run()
        }));
    }
    if keeps_every_disk {
        actors.push(Program::start(first + 5, Protocol::Amqp, SETTLING_ALLOWANCE, |host| temporary::run(host, rng)));
    }
    actors
}

fn record(host: &Host, event: AmqpEvent) {
    host.record(Observation::Amqp(event));
}

/// Whether the priority queue's consumers reject the message.
fn is_rejected(message: u64) -> bool {
    message.is_multiple_of(5)
}

fn message_in(received: &Received) -> u64 {
    String::from_utf8_lossy(&received.body).parse().expect("a body is its message's number")
}

/// Opens a connection, and declares the workload's exchanges and queues unless a client has done so.
async fn connect(host: &Host, shared: &Shared) -> Option<Peer> {
    let mut peer = Peer::open(host, METHOD_TIMEOUT).await?;
    if shared.is_declared.get() {
        return Some(peer);
    }
    for (exchange, kind) in [(EXCHANGE, "direct"), (DEAD_LETTER_EXCHANGE, "fanout")] {
        let (exchange, kind) = (exchange.into(), kind.into());
        peer.call(ExchangeDeclare { exchange, kind, durable: true, ..Default::default() }).await?;
    }
    let key = COMMON_KEY.to_string();
    for (queue, exchange) in [(DEAD, DEAD_LETTER_EXCHANGE), (PLAIN, EXCHANGE), (PRIORITY, EXCHANGE)] {
        let mut arguments = TableBuilder::default();
        if queue == PRIORITY {
            arguments.integer("x-max-priority", i64::from(MAX_PRIORITY));
            arguments.text("x-dead-letter-exchange", DEAD_LETTER_EXCHANGE);
        }
        peer.call(declaration(queue, &mut arguments)).await?;
        peer.bind(queue, exchange, &key).await?;
    }
    shared.is_declared.set(true);
    record(host, AmqpEvent::Bound(COMMON_KEY));
    Some(peer)
}
