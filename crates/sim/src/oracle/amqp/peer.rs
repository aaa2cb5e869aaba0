//! An AMQP client's connection with one channel. It is given up after any failure.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use lockgate_amqp::codec::client::{Received, Receiver, put_publish};
use lockgate_amqp::codec::{
    BasicConsume, BasicPublish, ChannelOpen, ChannelOpenOk, ConnectionClose, ConnectionOpen, ConnectionStartOk,
    ConnectionTuneOk, FRAME_MAX, Method, PROTOCOL_HEADER, Properties, QueueBind, QueueDeclare, TableBuilder,
    put_heartbeat, put_method,
};

use crate::history::{AmqpEvent, Observation};
use crate::oracle::admin_key;
use crate::oracle::program::{Host, Socket, Tap};
use crate::time::{SECOND, Time};

const CHANNEL: u16 = 1;
/// The broker closes a dead connection after three intervals, and only then requeues its deliveries.
const HEARTBEAT_SECONDS: u16 = 5;
const HEARTBEAT_EVERY: Time = 2 * SECOND;
/// A broker that sends nothing for this long is dead.
const SILENCE: Time = 10 * SECOND;
/// A shutdown, a limit or a feature that is not finalized, and an unavailable leader or catalog.
const EXPECTED_CODES: [u16; 3] = [320, 406, 541];
const NOT_FOUND: u16 = 404;
/// It fits the smallest frame limit of any node.
const MAX_BATCH_BYTES: i64 = 8 << 10;

pub(in crate::oracle) struct Peer {
    host: Host,
    socket: Socket,
    /// The time limit of a method.
    timeout: Time,
    input: BytesMut,
    receiver: Receiver,
    /// The deliveries that arrived while it waited for a method's response.
    deferred: VecDeque<Received>,
    heard_at: Time,
    sent_at: Time,
    /// The delivery tag of the last publish.
    pub(in crate::oracle) last_tag: u64,
    /// It consumes from durable queues.
    pub(super) is_consuming: bool,
    /// Its queue may be deleted, as an exclusive one is if its broker is declared dead.
    pub(in crate::oracle) may_lose_queue: bool,
}

/// The declaration of a durable queue.
pub(super) fn declaration(queue: &str, arguments: &mut TableBuilder) -> QueueDeclare {
    let arguments = arguments.integer("x-lockgate-max-batch-bytes", MAX_BATCH_BYTES).build();
    QueueDeclare { queue: queue.into(), durable: true, arguments, ..Default::default() }
}

impl Peer {
    /// Connects to any public broker, and opens the channel.
    pub(in crate::oracle) async fn open(host: &Host, timeout: Time) -> Option<Self> {
        let deadline = host.now() + timeout;
        let socket = host.connect(None, timeout).await?;
        let mut peer = Self {
            host: host.clone(),
            socket,
            timeout,
            input: BytesMut::new(),
            receiver: Receiver::default(),
            deferred: VecDeque::new(),
            heard_at: host.now(),
            sent_at: host.now(),
            last_tag: 0,
            is_consuming: false,
            may_lose_queue: false,
        };
        peer.write(handshake());
        while peer.read(deadline).await??.method.id() != ChannelOpenOk::ID {}
        Some(peer)
    }

    /// See [`Socket::tap`].
    pub(in crate::oracle) fn tap(&self) -> Tap {
        self.socket.tap()
    }

    fn write(&mut self, bytes: BytesMut) {
        self.sent_at = self.host.now();
        self.socket.send(bytes.freeze());
    }

    pub(in crate::oracle) fn send(&mut self, method: impl Into<Method>) {
        let method: Method = method.into();
        let channel = if method.id() == ConnectionClose::ID { 0 } else { CHANNEL };
        let mut out = BytesMut::new();
        put_method(&mut out, channel, method);
        self.write(out);
    }

    /// Sends a mandatory message, whose body is its number.
    pub(super) fn publish(&mut self, exchange: &str, key: &str, message: u64, priority: u8) {
        let method =
            BasicPublish { exchange: exchange.into(), routing_key: key.into(), mandatory: true, ..Default::default() };
        let properties = Properties { priority: Some(priority), ..Default::default() };
        self.publish_with(method, &properties, message.to_string().as_bytes());
    }

    pub(in crate::oracle) fn publish_with(&mut self, method: BasicPublish, properties: &Properties, body: &[u8]) {
        let mut out = BytesMut::new();
        put_publish(&mut out, CHANNEL, method, properties, body);
        self.last_tag += 1;
        self.write(out);
    }

    /// Sends a method and returns its response. No confirm may be outstanding.
    pub(in crate::oracle) async fn call(&mut self, method: impl Into<Method>) -> Option<Method> {
        let deadline = self.host.now() + self.timeout;
        self.send(method);
        loop {
            let received = self.read(deadline).await??;
            if !matches!(received.method, Method::BasicDeliver(_)) {
                return Some(received.method);
            }
            self.deferred.push_back(received);
        }
    }

    pub(in crate::oracle) async fn bind(&mut self, queue: &str, exchange: &str, key: &str) -> Option<()> {
        let (queue, exchange, routing_key) = (queue.into(), exchange.into(), key.into());
        self.call(QueueBind { queue, exchange, routing_key, ..Default::default() }).await.map(drop)
    }

    /// Starts a consumer with manual acknowledgements, whose tag is the queue's name.
    pub(super) async fn consume(&mut self, queue: &str) -> Option<()> {
        let method = BasicConsume { queue: queue.into(), consumer_tag: queue.into(), ..Default::default() };
        self.call(method).await.map(drop)
    }

    /// The next method. `Some(None)`: none has arrived by the deadline. `None`: the connection has failed.
    pub(in crate::oracle) async fn receive(&mut self, deadline: Time) -> Option<Option<Received>> {
        match self.deferred.pop_front() {
            Some(received) => Some(Some(received)),
            None => self.read(deadline).await,
        }
    }

    async fn read(&mut self, deadline: Time) -> Option<Option<Received>> {
        loop {
            if let Some(received) = self.receiver.receive(&mut self.input).expect("a broker sends valid frames") {
                return self.is_open(&received.method).then_some(Some(received));
            }
            if self.host.now() >= deadline {
                return Some(None);
            }
            if self.host.now() >= self.sent_at + HEARTBEAT_EVERY {
                let mut out = BytesMut::new();
                put_heartbeat(&mut out);
                self.write(out);
            }
            let until = deadline.min(self.sent_at + HEARTBEAT_EVERY);
            let bytes = self.socket.receive(until, take_all).await;
            let now = self.host.now();
            match bytes {
                Some(bytes) => {
                    self.input.extend_from_slice(&bytes);
                    self.heard_at = now;
                }
                // Only the loss of the connection ends the wait early.
                None if now < until || now >= self.heard_at + SILENCE => return None,
                None => {}
            }
        }
    }

    /// Whether the connection is still usable after this method. Records why it is not.
    fn is_open(&self, method: &Method) -> bool {
        let failure = match method {
            Method::ConnectionClose(close) => Some((close.code, &close.text)),
            Method::ChannelClose(close) => Some((close.code, &close.text)),
            Method::BasicCancel(_) => None,
            _ => return true,
        };
        if let Some((code, text)) = failure {
            let status = format!("{code} {text}");
            let is_expected = EXPECTED_CODES.contains(&code) || (self.may_lose_queue && code == NOT_FOUND);
            if !is_expected {
                self.host.record(Observation::Unexpected(format!("an AMQP client got the error {status}")));
            }
            self.host.set_status(status);
        }
        if self.is_consuming && method.id() != ConnectionClose::ID {
            self.host.record(Observation::Amqp(AmqpEvent::Cancelled));
        }
        false
    }
}

fn take_all(buffer: &mut BytesMut) -> Option<BytesMut> {
    (!buffer.is_empty()).then(|| buffer.split())
}

/// The handshake with the administrator's key, and the opening of the channel.
fn handshake() -> BytesMut {
    let capabilities = TableBuilder::default().flag("consumer_cancel_notify", true).build();
    let properties = TableBuilder::default().table("capabilities", &capabilities).build();
    let response = Bytes::from(format!("\0$key\0{}", admin_key().reveal()));
    let login = ConnectionStartOk { properties, mechanism: "PLAIN".into(), response, locale: "en_US".into() };
    let limits = ConnectionTuneOk { channel_max: 0, frame_max: FRAME_MAX as u32, heartbeat: HEARTBEAT_SECONDS };
    let mut out = BytesMut::from(&PROTOCOL_HEADER[..]);
    put_method(&mut out, 0, login);
    put_method(&mut out, 0, limits);
    put_method(&mut out, 0, ConnectionOpen { virtual_host: "/".into(), ..Default::default() });
    put_method(&mut out, CHANNEL, ChannelOpen::default());
    out
}
