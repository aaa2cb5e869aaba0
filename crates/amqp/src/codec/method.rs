//! The methods of AMQP 0-9-1, with RabbitMQ's extensions.

use bytes::{Bytes, BytesMut};

use super::field::{Field, Reader, Writer};
use super::{DecodeError, ShortStr, Table};

/// A class id and a method id.
pub type MethodId = (u16, u16);

macro_rules! methods {
    ($($class:literal, $method:literal => $name:ident { $($field:ident: $kind:ty),* })+) => {
        $(
            #[doc = concat!("Method ", stringify!($method), " of class ", stringify!($class), ".")]
            #[derive(Clone, PartialEq, Eq, Default, Debug)]
            pub struct $name {
                $(#[doc = concat!("The argument `", stringify!($field), "`.")] pub $field: $kind,)*
            }

            impl $name {
                /// Its class id and method id.
                pub const ID: MethodId = ($class, $method);
            }

            impl From<$name> for Method {
                fn from(method: $name) -> Self {
                    Self::$name(method)
                }
            }
        )+

        /// Any method.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Method {
            $(#[doc = concat!("See [`", stringify!($name), "`].")] $name($name),)+
        }

        impl Method {
            /// Its class id and method id.
            pub fn id(&self) -> MethodId {
                match self {
                    $(Self::$name(_) => $name::ID,)+
                }
            }

            pub(super) fn decode(payload: Bytes) -> Result<Self, DecodeError> {
                let mut reader = Reader::new(payload);
                let method = match (u16::read(&mut reader)?, u16::read(&mut reader)?) {
                    $(($class, $method) => Self::$name($name { $($field: <$kind as Field>::read(&mut reader)?),* }),)+
                    (class, method) => return Err(DecodeError::UnknownMethod(class, method)),
                };
                reader.finish().map(|()| method)
            }

            pub(super) fn encode(&self, out: &mut BytesMut) {
                let (mut writer, (class, method)) = (Writer::new(out), self.id());
                Field::write(&class, &mut writer);
                Field::write(&method, &mut writer);
                match self {
                    $(Self::$name($name { $($field),* }) => {
                        $(Field::write($field, &mut writer);)*
                    })+
                }
            }
        }
    };
}

methods! {
    10, 10 => ConnectionStart { major: u8, minor: u8, properties: Table, mechanisms: Bytes, locales: Bytes }
    10, 11 => ConnectionStartOk { properties: Table, mechanism: ShortStr, response: Bytes, locale: ShortStr }
    10, 20 => ConnectionSecure { challenge: Bytes }
    10, 21 => ConnectionSecureOk { response: Bytes }
    10, 30 => ConnectionTune { channel_max: u16, frame_max: u32, heartbeat: u16 }
    10, 31 => ConnectionTuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 }
    10, 40 => ConnectionOpen { virtual_host: ShortStr, capabilities: ShortStr, insist: bool }
    10, 41 => ConnectionOpenOk { known_hosts: ShortStr }
    10, 50 => ConnectionClose { code: u16, text: ShortStr, class_id: u16, method_id: u16 }
    10, 51 => ConnectionCloseOk {}
    10, 60 => ConnectionBlocked { reason: ShortStr }
    10, 61 => ConnectionUnblocked {}
    10, 70 => ConnectionUpdateSecret { secret: Bytes, reason: ShortStr }
    10, 71 => ConnectionUpdateSecretOk {}

    20, 10 => ChannelOpen { out_of_band: ShortStr }
    20, 11 => ChannelOpenOk { channel_id: Bytes }
    20, 20 => ChannelFlow { active: bool }
    20, 21 => ChannelFlowOk { active: bool }
    20, 40 => ChannelClose { code: u16, text: ShortStr, class_id: u16, method_id: u16 }
    20, 41 => ChannelCloseOk {}

    30, 10 => AccessRequest { realm: ShortStr, flags: u8 }
    30, 11 => AccessRequestOk { ticket: u16 }

    40, 10 => ExchangeDeclare {
        ticket: u16, exchange: ShortStr, kind: ShortStr, passive: bool, durable: bool, auto_delete: bool,
        internal: bool, no_wait: bool, arguments: Table
    }
    40, 11 => ExchangeDeclareOk {}
    40, 20 => ExchangeDelete { ticket: u16, exchange: ShortStr, if_unused: bool, no_wait: bool }
    40, 21 => ExchangeDeleteOk {}
    40, 30 => ExchangeBind {
        ticket: u16, destination: ShortStr, source: ShortStr, routing_key: ShortStr, no_wait: bool, arguments: Table
    }
    40, 31 => ExchangeBindOk {}
    40, 40 => ExchangeUnbind {
        ticket: u16, destination: ShortStr, source: ShortStr, routing_key: ShortStr, no_wait: bool, arguments: Table
    }
    40, 51 => ExchangeUnbindOk {}

    50, 10 => QueueDeclare {
        ticket: u16, queue: ShortStr, passive: bool, durable: bool, exclusive: bool, auto_delete: bool, no_wait: bool,
        arguments: Table
    }
    50, 11 => QueueDeclareOk { queue: ShortStr, message_count: u32, consumer_count: u32 }
    50, 20 => QueueBind {
        ticket: u16, queue: ShortStr, exchange: ShortStr, routing_key: ShortStr, no_wait: bool, arguments: Table
    }
    50, 21 => QueueBindOk {}
    50, 30 => QueuePurge { ticket: u16, queue: ShortStr, no_wait: bool }
    50, 31 => QueuePurgeOk { message_count: u32 }
    50, 40 => QueueDelete { ticket: u16, queue: ShortStr, if_unused: bool, if_empty: bool, no_wait: bool }
    50, 41 => QueueDeleteOk { message_count: u32 }
    50, 50 => QueueUnbind { ticket: u16, queue: ShortStr, exchange: ShortStr, routing_key: ShortStr, arguments: Table }
    50, 51 => QueueUnbindOk {}

    60, 10 => BasicQos { prefetch_size: u32, prefetch_count: u16, global: bool }
    60, 11 => BasicQosOk {}
    60, 20 => BasicConsume {
        ticket: u16, queue: ShortStr, consumer_tag: ShortStr, no_local: bool, no_ack: bool, exclusive: bool,
        no_wait: bool, arguments: Table
    }
    60, 21 => BasicConsumeOk { consumer_tag: ShortStr }
    60, 30 => BasicCancel { consumer_tag: ShortStr, no_wait: bool }
    60, 31 => BasicCancelOk { consumer_tag: ShortStr }
    60, 40 => BasicPublish { ticket: u16, exchange: ShortStr, routing_key: ShortStr, mandatory: bool, immediate: bool }
    60, 50 => BasicReturn { code: u16, text: ShortStr, exchange: ShortStr, routing_key: ShortStr }
    60, 60 => BasicDeliver {
        consumer_tag: ShortStr, delivery_tag: u64, redelivered: bool, exchange: ShortStr, routing_key: ShortStr
    }
    60, 70 => BasicGet { ticket: u16, queue: ShortStr, no_ack: bool }
    60, 71 => BasicGetOk {
        delivery_tag: u64, redelivered: bool, exchange: ShortStr, routing_key: ShortStr, message_count: u32
    }
    60, 72 => BasicGetEmpty { cluster_id: ShortStr }
    60, 80 => BasicAck { delivery_tag: u64, multiple: bool }
    60, 90 => BasicReject { delivery_tag: u64, requeue: bool }
    60, 100 => BasicRecoverAsync { requeue: bool }
    60, 110 => BasicRecover { requeue: bool }
    60, 111 => BasicRecoverOk {}
    60, 120 => BasicNack { delivery_tag: u64, multiple: bool, requeue: bool }

    85, 10 => ConfirmSelect { no_wait: bool }
    85, 11 => ConfirmSelectOk {}

    90, 10 => TxSelect {}
    90, 11 => TxSelectOk {}
    90, 20 => TxCommit {}
    90, 21 => TxCommitOk {}
    90, 30 => TxRollback {}
    90, 31 => TxRollbackOk {}
}
