//! Leased messages.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};

use lockgate_client::{Message, Settlement};
use tokio::sync::Notify;

use crate::acks::Acks;
use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::value::{CallFuture, Object, Value, fields};

struct Lease {
    /// `None` once it is settled.
    message: Mutex<Option<Message>>,
    ended: Arc<Ended>,
    acks: Arc<Acks>,
}

/// Passes the one waker of [`Message::lost`] on to any number of calls.
#[derive(Default)]
struct Ended(Notify);

impl Wake for Ended {
    fn wake(self: Arc<Self>) {
        self.0.notify_waiters();
    }
}

pub(crate) fn export(message: Message, acks: Arc<Acks>) -> Value {
    let (record, attempt, redelivered) = (message.record().clone(), message.attempt(), message.redelivered());
    let fencing = message.fencing().map(Value::wide);
    let lease = Lease { message: Mutex::new(Some(message)), ended: Arc::default(), acks };
    // The client notices an unconfirmed expiry only for a watched lease, and the first check must already be accurate.
    lease.is_lost();
    fields![Value::handle(lease), record, attempt, redelivered, fencing]
}

impl Lease {
    /// Returns `None` for a settled message.
    fn is_lost(&self) -> Option<bool> {
        let waker = Waker::from(Arc::clone(&self.ended));
        let mut message = self.message.lock().unwrap_or_else(PoisonError::into_inner);
        Some(pin!(message.as_mut()?.lost()).poll(&mut Context::from_waker(&waker)).is_ready())
    }

    /// Waits for the end of the lease, and returns whether it was lost.
    async fn lost(&self) -> bool {
        loop {
            let ended = self.ended.0.notified();
            match self.is_lost() {
                Some(false) => ended.await,
                is_lost => return is_lost.is_some(),
            }
        }
    }

    fn take(&self) -> Option<Message> {
        let message = self.message.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.ended.0.notify_waiters();
        message
    }

    /// Returns `None` if the message was already settled.
    fn settle(&self, operation: &str, mut arguments: Arguments) -> Result<Option<Settlement>, Failure> {
        let (error, delay) = (arguments.or_default::<String>("error")?, arguments.last("delay")?);
        let Some(message) = self.take() else { return Ok(None) };
        Ok(Some(match operation {
            "ack" => message.ack(),
            "requeue" => message.requeue(),
            "retry" => message.with_error(error).retry(delay),
            "fail" => message.with_error(error).fail(),
            _ => return Err(Failure::no_operation(operation)),
        }))
    }
}

impl Object for Lease {
    fn call(self: Arc<Self>, operation: String, arguments: Value) -> CallFuture {
        Box::pin(async move {
            let arguments = Arguments::new(arguments)?;
            match operation.split_once('.').unwrap_or((&operation, "")) {
                ("is_lost", _) => Ok((self.is_lost() == Some(true)).into()),
                ("lost", _) => Ok(self.lost().await.into()),
                // Does not wait, so that settles share requests. The worker's report counts the outcome.
                ("background", "ack") => Ok(self.take().map(|message| Arc::clone(&self.acks).push(message)).into()),
                ("background", settle) => self.settle(settle, arguments).map(|_| Value::Null),
                (settle, _) => match self.settle(settle, arguments)? {
                    Some(settlement) => Ok(settlement.await.map(Value::from)?),
                    None => Err(Failure::invalid("the message is already settled")),
                },
            }
        })
    }
}
