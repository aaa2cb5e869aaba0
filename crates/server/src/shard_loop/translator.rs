//! The translator of one connection, for either protocol.

use bytes::Bytes;
use lockgate_kafka::ToEngine;
use lockgate_resp::End;
use lockgate_wire::{MonoTime, Now, OutFrame};

pub(super) enum Translator {
    Kafka(lockgate_kafka::Connection),
    Resp(lockgate_resp::Connection),
}

/// Methods that both connections have.
macro_rules! delegate {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)+) => {
        $(pub(super) fn $name(&mut self, $($argument: $type),*) $(-> $result)? {
            match self {
                Self::Kafka(connection) => connection.$name($($argument),*),
                Self::Resp(connection) => connection.$name($($argument),*),
            }
        })+
    };
}

impl Translator {
    delegate! {
        fn may_read() -> bool;
        fn received(bytes: Bytes, now: MonoTime);
        fn responded(frame: OutFrame);
        fn written(bytes: usize, now: MonoTime);
        fn has_requests() -> bool;
        fn next_response() -> Option<OutFrame>;
        fn deadline() -> Option<MonoTime>;
    }

    /// `limit` is the connection's frame limit. For Kafka, the driver applies it.
    pub(super) fn poll(&mut self, now: Now, limit: u32) {
        match self {
            Self::Kafka(connection) => connection.poll(now.mono),
            Self::Resp(connection) => connection.poll(now, limit),
        }
    }

    pub(super) fn next_request(&mut self) -> Option<ToEngine> {
        match self {
            Self::Kafka(connection) => connection.next_request(),
            Self::Resp(connection) => connection.next_request().map(ToEngine::Request),
        }
    }

    pub(super) fn end(&self) -> Option<End> {
        match self {
            Self::Kafka(connection) => connection.end().map(|why| End::Failed(why.into())),
            Self::Resp(connection) => connection.end().cloned(),
        }
    }
}
