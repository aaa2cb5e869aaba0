//! Backpressure for producers that spread small batches over many partitions.
//!
//! The Java client reserves `batch.size` for each batch, and sends whenever its socket has space. If every request is
//! read at once, nearly empty batches in flight use up its buffer, so that no batch can fill, and each record costs the
//! cluster several times as much. Leaving its requests in a small socket buffer makes it fill them.

/// The Java client's default `batch.size`.
const FULL_BATCH_BYTES: usize = 16 << 10;
/// Requests with fewer batches are never paced.
const WIDE_BATCHES: usize = 32;
/// No request is read while the batches in flight are this much short of full.
const MAX_UNFILLED_BYTES: usize = 256 << 10;
/// Kafka's default `socket.receive.buffer.bytes`. An autotuned buffer would take all of a producer's requests.
const RECEIVE_BUFFER_BYTES: usize = 100 << 10;

/// See the module.
#[derive(Default)]
pub(crate) struct Pacing {
    unfilled_bytes: usize,
    has_limited_buffer: bool,
}

/// A request's share of the unfilled bytes.
#[must_use]
pub(crate) struct Charge(usize);

impl Pacing {
    pub(crate) fn started(&mut self, batches: usize, bytes: usize) -> Charge {
        let unfilled = if batches < WIDE_BATCHES { 0 } else { (batches * FULL_BATCH_BYTES).saturating_sub(bytes) };
        self.unfilled_bytes += unfilled;
        Charge(unfilled)
    }

    pub(crate) fn finished(&mut self, Charge(unfilled): Charge) {
        self.unfilled_bytes -= unfilled;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.unfilled_bytes >= MAX_UNFILLED_BYTES
    }

    /// Returns the limit once, at the first pause.
    pub(crate) fn take_buffer_limit(&mut self) -> Option<usize> {
        (self.is_paused() && !std::mem::replace(&mut self.has_limited_buffer, true)).then_some(RECEIVE_BUFFER_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_small_batches_pause_reading_until_their_response() {
        let mut pacing = Pacing::default();
        let _others = [(); 5].map(|()| [pacing.started(12, 12_000), pacing.started(64, 64 * 16_000)]);
        assert_eq!((pacing.is_paused(), pacing.take_buffer_limit()), (false, None));
        let wide = pacing.started(100, 300_000);
        assert!(pacing.is_paused());
        assert_eq!([(); 2].map(|()| pacing.take_buffer_limit()), [Some(RECEIVE_BUFFER_BYTES), None]);
        pacing.finished(wide);
        assert!(!pacing.is_paused());
    }
}
