//! The answer to a record: one completion a batch, shared by the deliveries of its records.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use lockgate_wire::Offset;
use lockgate_wire::dedup::Repeats;

use crate::error::ClientError;
use crate::record::Receipt;

/// A batch's answer and those who wait for it.
#[derive(Default)]
pub(super) struct Completion {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    result: Option<Result<Receipt, ClientError>>,
    repeats: Repeats,
    wakers: Vec<Waker>,
    /// Where the records are answered instead, by their place.
    moved: Vec<Delivery>,
}

impl Completion {
    pub(super) fn complete(&self, result: Result<Receipt, ClientError>, repeats: Repeats) {
        let mut state = self.lock();
        (state.result, state.repeats) = (Some(result), repeats);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// The records are in other batches now.
    pub(super) fn moved(&self, to: Vec<Delivery>) {
        let mut state = self.lock();
        state.moved = to;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resolves to a record's [`Receipt`] once its batch is acknowledged.
///
/// Dropping it does not affect the record. Cancel-safe: it can be polled again, even by another task, until it
/// resolves.
#[must_use = "a record is not acknowledged before its delivery resolves; flush and close wait for all of them"]
pub struct Delivery {
    completion: Arc<Completion>,
    index: u32,
    /// Where in the completion's wakers this delivery's is.
    slot: Option<usize>,
}

impl Delivery {
    pub(super) fn new(completion: Arc<Completion>, index: u32) -> Self {
        Self { completion, index, slot: None }
    }
}

impl Future for Delivery {
    type Output = Result<Receipt, ClientError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        loop {
            let mut state = this.completion.lock();
            if let Some(result) = &state.result {
                return Poll::Ready(result.clone().map(|receipt| {
                    let (offset, is_repeat) =
                        receipt.offset.map(|base| state.repeats.locate(base.0, this.index)).unzip();
                    Receipt {
                        offset: offset.map(Offset),
                        duplicate: receipt.duplicate || is_repeat == Some(true),
                        ..receipt
                    }
                }));
            }
            if let Some(moved) = state.moved.get(this.index as usize) {
                let moved = Delivery::new(Arc::clone(&moved.completion), moved.index);
                drop(state);
                *this = moved;
                continue;
            }
            match this.slot {
                Some(slot) => state.wakers[slot].clone_from(context.waker()),
                None => {
                    this.slot = Some(state.wakers.len());
                    state.wakers.push(context.waker().clone());
                }
            }
            return Poll::Pending;
        }
    }
}
