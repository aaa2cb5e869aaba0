//! The values that cross the language boundary.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_client::{Offset, ReceivedRecord};

use crate::failure::Failure;
use crate::process::ProcessLocal;

/// An argument or a result. A structure is a list of its fields, and a map is a list of pairs.
pub enum Value {
    /// `None`, `null` or `undefined`.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer that fits a JavaScript number.
    Int(i64),
    /// An integer that needs a JavaScript `bigint`.
    Wide(i128),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(String),
    /// Binary data.
    Bytes(Bytes),
    /// A sequence.
    List(Vec<Value>),
    /// The target of further calls.
    Handle(Handle),
    /// An argument of any other type. The operation rejects it, and names it in the error.
    Unsupported,
}

/// The result of a call.
pub type Outcome = Result<Value, Failure>;

pub(crate) type CallFuture = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// The target of calls.
pub(crate) trait Object: Send + Sync + 'static {
    fn call(self: Arc<Self>, operation: String, arguments: Value) -> CallFuture;
}

/// Owns a client, reader, worker, message, watcher or delivery.
pub struct Handle(pub(crate) ProcessLocal<Arc<dyn Object>>);

impl Value {
    /// The deepest nesting of lists in arguments. It also stops the conversion of a cyclic list.
    pub const MAX_DEPTH: usize = 4;

    pub(crate) fn handle(object: impl Object) -> Self {
        Self::Handle(Handle(ProcessLocal::new(Arc::new(object))))
    }

    pub(crate) fn wide(number: impl Into<i128>) -> Self {
        Self::Wide(number.into())
    }

    pub(crate) fn list(items: impl IntoIterator<Item: Into<Self>>) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}

/// Builds a structure from its fields.
macro_rules! fields {
    ($($field:expr),* $(,)?) => { Value::List(vec![$(Value::from($field)),*]) };
}
pub(crate) use fields;

macro_rules! conversions {
    ($($name:tt: $type:ty => $value:expr,)*) => {
        $(impl From<$type> for Value {
            fn from($name: $type) -> Self {
                $value
            }
        })*
    };
}

conversions! {
    _: () => Self::Null,
    flag: bool => Self::Bool(flag),
    number: u32 => Self::Int(number.into()),
    number: i64 => Self::Int(number),
    number: u64 => Self::Int(number.try_into().unwrap_or(i64::MAX)),
    offset: Offset => offset.0.into(),
    text: &str => Self::Text(text.into()),
    text: String => Self::Text(text),
    bytes: Bytes => Self::Bytes(bytes),
    outcome: Outcome => match outcome {
        Ok(value) => fields![true, value],
        Err(Failure { class, kind, message }) => fields![false, fields![class, kind, message]],
    },
    record: ReceivedRecord => {
        let ReceivedRecord { partition, offset, timestamp_ms, key, value, headers, .. } = record;
        let headers = headers.into_iter().map(|header| fields![&*String::from_utf8_lossy(&header.name), header.value]);
        fields![partition, offset, timestamp_ms, key, value, Value::list(headers)]
    },
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
