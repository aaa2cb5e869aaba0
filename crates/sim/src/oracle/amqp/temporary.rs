//! A client that declares an exclusive queue on each connection, sends itself a message, and never deletes the queue.

use lockgate_amqp::codec::{ConnectionClose, Method, QueueDeclare, TableBuilder};

use super::peer::{Peer, declaration};
use super::{METHOD_TIMEOUT, record};
use crate::frontends::Protocol;
use crate::history::{AmqpEvent, ClientNo};
use crate::oracle::Actor;
use crate::oracle::program::{Host, Program};
use crate::rng::Rng;
use crate::time::{SECOND, Time};

const EXCHANGE: &str = "amq.direct";

pub(super) async fn run(host: Host, mut rng: Rng) {
    while !host.is_settling() {
        use_queue(&host, &mut rng).await;
        host.sleep(rng.within(SECOND / 2..=3 * SECOND)).await;
    }
}

/// A client that declares one exclusive queue, and holds it as long as its connection lasts.
pub fn exclusive_queue_holder(number: ClientNo) -> Box<dyn Actor> {
    Program::start(number, Protocol::Amqp, 0, |host| async move { _ = hold_queue(&host).await })
}

async fn hold_queue(host: &Host) -> Option<()> {
    let mut peer = Peer::open(host, METHOD_TIMEOUT).await?;
    peer.may_lose_queue = true;
    peer.call(exclusive_declaration()).await?;
    peer.receive(Time::MAX).await.map(drop)
}

fn exclusive_declaration() -> QueueDeclare {
    QueueDeclare { durable: false, exclusive: true, ..declaration("", &mut TableBuilder::default()) }
}

async fn use_queue(host: &Host, rng: &mut Rng) -> Option<()> {
    let mut peer = Peer::open(host, METHOD_TIMEOUT).await?;
    peer.may_lose_queue = true;
    let declare = exclusive_declaration();
    if rng.per_mille(200) {
        // The declaration may be committed after its connection has closed.
        peer.send(declare);
        return None;
    }
    let Method::QueueDeclareOk(declared) = peer.call(declare).await? else { return None };
    let queue = declared.queue.text().into_owned();
    peer.bind(&queue, EXCHANGE, &queue).await?;
    peer.consume(&queue).await?;
    peer.publish(EXCHANGE, &queue, 0, 0);
    let received = peer.receive(host.now() + METHOD_TIMEOUT).await??;
    if matches!(received.method, Method::BasicDeliver(_)) {
        record(host, AmqpEvent::TemporaryQueueUsed);
    }
    // Gives the faults time to hit the queue's broker.
    host.sleep(rng.below(2 * SECOND)).await;
    if rng.coin() {
        peer.call(ConnectionClose::default()).await?;
    }
    Some(())
}
