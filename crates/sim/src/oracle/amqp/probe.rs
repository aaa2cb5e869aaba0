//! The AMQP client of the lasting fault. It publishes to a named exchange and consumes its own messages. Like a
//! service with a health check, it reconnects through the load balancer when either has stalled.

use std::cell::Cell;
use std::rc::Rc;

use lockgate_amqp::codec::{BasicAck, BasicQos, ConfirmSelect, Method, TableBuilder};

use super::RECONNECT_PAUSE;
use super::peer::{Peer, declaration};
use crate::frontends::Protocol;
use crate::history::{ClientNo, Observation};
use crate::oracle::Actor;
use crate::oracle::program::{Host, Program};
use crate::time::{SECOND, Time};

const EXCHANGE: &str = "amq.direct";
const QUEUE: &str = "amqp-probe";
const PUBLISH_EVERY: Time = SECOND / 2;
/// The time limit of a method, a confirm and a delivery.
const TIMEOUT: Time = 5 * SECOND;

/// When the client last got a confirm and a delivery.
#[derive(Default, Debug)]
pub struct AmqpProgress {
    confirmed_at: Cell<Option<Time>>,
    delivered_at: Cell<Option<Time>>,
}

impl AmqpProgress {
    /// The earlier of the two. `None` until it has got both.
    pub fn at(&self) -> Option<Time> {
        self.confirmed_at.get().min(self.delivered_at.get())
    }
}

/// The client, and its progress.
pub fn amqp_probe(number: ClientNo) -> (Box<dyn Actor>, Rc<AmqpProgress>) {
    let progress = Rc::new(AmqpProgress::default());
    let actor = Program::start(number, Protocol::Amqp, 0, |host| run(host, progress.clone()));
    (actor, progress)
}

async fn run(host: Host, progress: Rc<AmqpProgress>) {
    while !host.is_settling() {
        use_connection(&host, &progress).await;
        host.sleep(RECONNECT_PAUSE).await;
    }
}

async fn use_connection(host: &Host, progress: &AmqpProgress) -> Option<()> {
    let mut peer = Peer::open(host, TIMEOUT).await?;
    if progress.at().is_none() {
        peer.call(declaration(QUEUE, &mut TableBuilder::default())).await?;
        peer.bind(QUEUE, EXCHANGE, QUEUE).await?;
    }
    peer.call(ConfirmSelect::default()).await?;
    // An abandoned connection then holds back only one message.
    peer.call(BasicQos { prefetch_count: 1, ..Default::default() }).await?;
    peer.consume(QUEUE).await?;
    peer.is_consuming = true;
    let opened_at = host.now();
    while !host.is_settling() && host.now() < progress.at().unwrap_or(0).max(opened_at) + TIMEOUT {
        peer.publish(EXCHANGE, QUEUE, 0, 0);
        let deadline = host.now() + PUBLISH_EVERY;
        while let Some(received) = peer.receive(deadline).await? {
            match received.method {
                Method::BasicAck(_) => progress.confirmed_at.set(Some(host.now())),
                Method::BasicDeliver(delivery) => {
                    progress.delivered_at.set(Some(host.now()));
                    peer.send(BasicAck { delivery_tag: delivery.delivery_tag, multiple: false });
                }
                other => host.record(Observation::Unexpected(format!("the AMQP probe got {other:?}"))),
            }
        }
    }
    Some(())
}
