//! An executor that the host drives.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use lockgate_client::ClientError;
use rustc_hash::FxHashMap;

use crate::client;
use crate::failure::Failure;
use crate::process::{ProcessLocal, runtime};
use crate::value::{CallFuture, Handle, Outcome, Value};

/// The most pending calls of one thread or event loop.
const MAX_PENDING: usize = 1_000_000;

/// The pending calls of one thread or event loop, under ids that the host chooses. No method blocks.
pub struct Calls(ProcessLocal<Executor>);

struct Executor {
    runtime: tokio::runtime::Handle,
    pending: FxHashMap<i64, (CallFuture, Waker)>,
    woken: Arc<Woken>,
}

struct Woken {
    ids: Mutex<Vec<i64>>,
    notify: Box<dyn Fn() + Send + Sync>,
}

struct CallWaker(i64, Arc<Woken>);

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        let Self(id, woken) = &*self;
        let mut ids = woken.ids.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = ids.is_empty();
        ids.push(*id);
        drop(ids);
        if is_first {
            (woken.notify)();
        }
    }
}

impl Calls {
    /// `notify` is called, on any thread, when [`woken`](Self::woken) is no longer empty. It must not block.
    pub fn new(notify: impl Fn() + Send + Sync + 'static) -> io::Result<Self> {
        let woken = Arc::new(Woken { ids: Mutex::default(), notify: Box::new(notify) });
        Ok(Self(ProcessLocal::new(Executor { runtime: runtime()?, pending: FxHashMap::default(), woken })))
    }

    /// Starts an operation, and returns its outcome unless it is pending. Without a target, it creates a client.
    pub fn start(&mut self, id: i64, target: Option<&Handle>, operation: String, arguments: Value) -> Option<Outcome> {
        let Some(target) = target else { return Some(client::create(arguments)) };
        let start = |executor: &mut Executor| {
            if executor.pending.len() >= MAX_PENDING {
                return Err(ClientError::TooManyCalls { limit: MAX_PENDING }.into());
            }
            let future = Arc::clone(target.0.get()?).call(operation, arguments);
            executor.poll(id, future, Arc::new(CallWaker(id, Arc::clone(&executor.woken))).into())
        };
        self.0.get_mut().and_then(start).transpose()
    }

    /// Continues a call, and returns its outcome unless it is still pending or unknown.
    pub fn poll(&mut self, id: i64) -> Option<Outcome> {
        let poll = |executor: &mut Executor| {
            executor.pending.remove(&id).map_or(Ok(None), |(future, waker)| executor.poll(id, future, waker))
        };
        self.0.get_mut().and_then(poll).transpose()
    }

    /// Drops a pending call. The host must poll or cancel every woken call, because it may hold up others.
    pub fn cancel(&mut self, id: i64) {
        if let Ok(executor) = self.0.get_mut() {
            executor.pending.remove(&id);
        }
    }

    /// Takes the ids of the calls to poll. Some may have finished.
    pub fn woken(&self) -> Vec<i64> {
        let Ok(executor) = self.0.get() else { return Vec::new() };
        std::mem::take(&mut executor.woken.ids.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Executor {
    fn poll(&mut self, id: i64, mut future: CallFuture, waker: Waker) -> Result<Option<Value>, Failure> {
        let _entered = self.runtime.enter();
        if let Poll::Ready(outcome) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return outcome.map(Some);
        }
        self.pending.insert(id, (future, waker));
        Ok(None)
    }
}
