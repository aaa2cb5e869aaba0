//! Workers.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lockgate_client::{Client, Worker, WorkerConfig, WorkerReport};

use crate::acks::Acks;
use crate::arguments::Arguments;
use crate::exclusive::Exclusive;
use crate::failure::Failure;
use crate::message;
use crate::value::{CallFuture, Object, Outcome, Value, fields};

struct Member {
    worker: Exclusive<Worker>,
    acks: Arc<Acks>,
}

pub(crate) async fn open(client: &Client, mut arguments: Arguments) -> Outcome {
    let mut config = WorkerConfig::default().with_auto_extend(Duration::MAX);
    arguments.assign("group", &mut config.group)?;
    arguments.assign("prefetch", &mut config.prefetch)?;
    arguments.assign("extend_for", &mut config.auto_extend)?;
    let topic: String = arguments.last("topic")?;
    let acks = Acks::new(config.prefetch);
    Ok(Value::handle(Member { worker: Exclusive::new(client.worker(&topic, config).await?), acks }))
}

impl Member {
    async fn next(&self) -> Outcome {
        let mut next = pin!(self.worker.wait(|worker| Box::pin(worker.next())));
        let observed = poll_fn(|context| {
            let poll = next.as_mut().poll(context);
            self.acks.set_starved(poll.is_pending());
            poll
        });
        let message = observed.await.flatten().transpose()?;
        Ok(message.map(|message| message::export(message, Arc::clone(&self.acks))).into())
    }
}

impl Object for Member {
    fn call(self: Arc<Self>, operation: String, _: Value) -> CallFuture {
        Box::pin(async move {
            if operation == "next" {
                return self.next().await;
            }
            let mut worker = self.worker.lock().await;
            self.acks.flush();
            match operation.as_str() {
                "stop" => Ok(worker.as_mut().map(Worker::stop).into()),
                "unavailable" => Ok(worker.as_ref().and_then(Worker::unavailable).into()),
                "close" => {
                    // The host has waited for its handlers.
                    let report = match worker.take() {
                        Some(worker) => Box::pin(worker.close(Duration::ZERO)).await,
                        None => WorkerReport::default(),
                    };
                    Ok(fields![report.settled, report.lease_lost, report.failed])
                }
                _ => Err(Failure::no_operation(&operation)),
            }
        })
    }
}
