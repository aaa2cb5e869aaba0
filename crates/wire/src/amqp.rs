//! What clients and brokers agree on about AMQP's definitions: virtual hosts, arguments, reply codes and the addresses
//! of direct reply-to.

use std::collections::BTreeMap;
use std::fmt;

use crate::name::{DEFAULT_PART, TopicName, shown};
use crate::proto::amqp_value::Value;
use crate::proto::{AmqpConnection, AmqpReply, AmqpValue, ChangeAmqp, change_amqp};
use crate::{Error, ErrorKind, Uid};

/// An AMQP table: the arguments of a definition, or the headers of a message.
pub type Arguments = BTreeMap<String, AmqpValue>;

/// The longest name or routing key.
pub const MAX_NAME_BYTES: usize = 255;
/// The prefix of the queue names that a broker generates.
pub const SERVER_NAMED_PREFIX: &str = "amq.gen-";
/// The pseudo-queue of direct reply-to. Its addresses continue with a dot.
pub const REPLY_QUEUE: &str = "amq.rabbitmq.reply-to";

/// The argument of a queue or a consumer that limits the time until an acknowledgement.
pub const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
/// The header by which an `x-delayed-message` exchange delays a message, in milliseconds.
pub const DELAY_HEADER: &str = "x-delay";

/// The error kind for an exchange or a queue that does not exist.
pub const NOT_FOUND: ErrorKind = ErrorKind::TopicNotFound;
/// The error kind for a queue that is exclusive to another connection.
pub const LOCKED: ErrorKind = ErrorKind::PartitionNotOwned;
/// The error kind for a declaration that differs from the existing one.
pub const INEQUIVALENT: ErrorKind = ErrorKind::TopicExists;

/// The code with which RabbitMQ would close the channel. `None`: the error is transient, or the broker's fault.
pub fn reply_code(error: &Error) -> Option<u16> {
    match error.kind {
        ErrorKind::Forbidden | ErrorKind::Unauthenticated => Some(403),
        NOT_FOUND => Some(404),
        LOCKED => Some(405),
        ErrorKind::LimitReached => Some(406),
        _ => (error.advice() == crate::proto::Advice::Terminal).then_some(406),
    }
}

/// Completes `NAMESPACE`, `TENANT/NAMESPACE` or an empty text to `TENANT/NAMESPACE`.
pub fn full_namespace(namespace: &str) -> Result<String, Error> {
    let namespace = if namespace.is_empty() { DEFAULT_PART } else { namespace };
    match TopicName::parse(&format!("{namespace}/x")) {
        Ok(name) if !name.is_system() => Ok(format!("{}/{}", name.tenant(), name.namespace())),
        _ => {
            let message = format!(
                "invalid virtual host '{}'; expected /, NAMESPACE or TENANT/NAMESPACE, in the characters a-z A-Z 0-9 . _ - \
                 and without a leading __",
                shown(namespace)
            );
            Err(Error::new(ErrorKind::InvalidName, message))
        }
    }
}

/// The full namespace of a virtual host, for a principal of this tenant. A leading slash is ignored.
pub fn namespace_of(vhost: &str, tenant: &str) -> Result<String, Error> {
    match vhost.strip_prefix('/').unwrap_or(vhost) {
        "" => full_namespace(&format!("{tenant}/{DEFAULT_PART}")),
        full if full.contains('/') => full_namespace(full),
        name => full_namespace(&format!("{tenant}/{name}")),
    }
}

/// The shortest virtual host that names a full namespace, for a principal of the default tenant.
pub fn vhost_of(namespace: &str) -> &str {
    match namespace.split_once('/') {
        Some((DEFAULT_PART, DEFAULT_PART)) => "/",
        Some((DEFAULT_PART, name)) => name,
        _ => namespace,
    }
}

impl AmqpValue {
    /// Its text, if it is a string.
    pub fn as_text(&self) -> Option<&str> {
        if let Some(Value::Text(text)) = &self.value { Some(text) } else { None }
    }

    /// Its number, if it is an integer.
    pub fn as_integer(&self) -> Option<i64> {
        if let Some(Value::Integer(number)) = self.value { Some(number) } else { None }
    }

    /// Its value, if it is a boolean.
    pub fn as_flag(&self) -> Option<bool> {
        if let Some(Value::Flag(flag)) = self.value { Some(flag) } else { None }
    }
}

impl From<&str> for AmqpValue {
    fn from(text: &str) -> Self {
        Self { value: Some(Value::Text(text.to_owned())) }
    }
}

impl From<i64> for AmqpValue {
    fn from(number: i64) -> Self {
        Self { value: Some(Value::Integer(number)) }
    }
}

impl From<bool> for AmqpValue {
    fn from(flag: bool) -> Self {
        Self { value: Some(Value::Flag(flag)) }
    }
}

impl fmt::Display for AmqpValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            None => f.write_str("void"),
            Some(Value::Text(text)) => f.write_str(text),
            Some(Value::Integer(number)) => write!(f, "{number}"),
            Some(Value::Flag(flag)) => write!(f, "{flag}"),
            Some(Value::Other(bytes)) => write!(f, "{}", bytes.escape_ascii()),
        }
    }
}

impl From<change_amqp::Change> for ChangeAmqp {
    fn from(change: change_amqp::Change) -> Self {
        Self { change: Some(change), ..Self::default() }
    }
}

/// Where a direct reply goes. Its text is the `reply-to` property of a request, and the routing key of the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyAddress {
    /// The requester's connection.
    pub connection: AmqpConnection,
    /// Unpredictable bytes, by which the frontend finds the channel.
    pub token: [u8; 16],
}

impl ReplyAddress {
    /// Reads an address. `None`: no broker has issued this text.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix(REPLY_QUEUE)?.strip_prefix('.')?.split('-');
        let connection = AmqpConnection {
            node_id: parts.next()?.parse().ok()?,
            incarnation: parts.next()?.parse().ok()?,
            shard: parts.next()?.parse().ok()?,
            connection_id: parts.next()?.parse().ok()?,
        };
        let token = Uid::parse(parts.next()?)?.0;
        parts.next().is_none().then_some(Self { connection, token })
    }

    /// The body of the request that sends a reply here.
    pub fn to_request(self) -> AmqpReply {
        AmqpReply { to: Some(self.connection), token: self.token.to_vec().into() }
    }
}

impl fmt::Display for ReplyAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AmqpConnection { node_id, incarnation, shard, connection_id } = self.connection;
        write!(f, "{REPLY_QUEUE}.{node_id}-{incarnation}-{shard}-{connection_id}-{}", Uid(self.token))
    }
}

/// Whether an `x-consumer-timeout` is below RabbitMQ's default. Brokers before 0.5.0 refuse such a queue.
pub fn shortens_consumer_timeout(timeout_ms: Option<i64>) -> bool {
    const DEFAULT_MS: i64 = 30 * 60 * 1000;
    timeout_ms.is_some_and(|ms| ms < DEFAULT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_virtual_hosts_to_namespaces() {
        let cases = [("/", "acme/default"), ("", "acme/default"), ("/prod", "acme/prod"), ("other/prod", "other/prod")];
        for (vhost, namespace) in cases {
            assert_eq!(namespace_of(vhost, "acme").unwrap(), namespace);
        }
        for vhost in ["a b", "a/b/c", "__system", "//"] {
            assert_eq!(namespace_of(vhost, "acme").unwrap_err().kind, ErrorKind::InvalidName, "{vhost}");
        }
        assert_eq!(["default/default", "default/prod", "acme/prod"].map(vhost_of), ["/", "prod", "acme/prod"]);
    }

    #[test]
    fn parses_only_whole_reply_addresses() {
        let connection = AmqpConnection { node_id: 3, incarnation: u64::MAX, shard: 1, connection_id: u64::MAX };
        let address = ReplyAddress { connection, token: [7; 16] };
        let text = address.to_string();
        assert!(text.len() <= MAX_NAME_BYTES);
        assert_eq!(ReplyAddress::parse(&text), Some(address));
        for bad in [REPLY_QUEUE, &text[..text.len() - 1], &format!("{text}-1")] {
            assert_eq!(ReplyAddress::parse(bad), None, "{bad}");
        }
    }
}
