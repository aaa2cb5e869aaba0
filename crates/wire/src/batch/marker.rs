//! The batches of Kafka transactions.

use bytes::{Bytes, BytesMut};

use super::header::{CONTROL_BIT, CRC_FROM, TRANSACTIONAL_BIT};
use super::rewrite::seal;
use super::{BatchBuilder, Codec, Producer, Record};
use crate::ids::ProducerId;

/// The control batch that follows a transaction's records. It takes one offset.
pub fn marker(id: ProducerId, epoch: i16, commits: bool, timestamp_ms: i64) -> Bytes {
    // The key is a version and the outcome. The value is a version and the coordinator's epoch, which no reader uses.
    let (key, value) = (vec![0, 0, 0, commits.into()], vec![0; 6]);
    let record = Record { key: Some(key.into()), value: Some(value.into()), headers: Vec::new(), timestamp_ms };
    let mut builder = BatchBuilder::new(Codec::None);
    builder.push(&record).expect("a marker is far below the size limit");
    with_attributes(&builder.build(Some(Producer { id, epoch, base_sequence: -1 })), TRANSACTIONAL_BIT | CONTROL_BIT)
}

/// A producer's batch as a part of its transaction.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn transactional(batch: &[u8]) -> Bytes {
    with_attributes(batch, TRANSACTIONAL_BIT)
}

fn with_attributes(batch: &[u8], bits: i16) -> Bytes {
    let mut batch = BytesMut::from(batch);
    let attributes = i16::from_be_bytes([batch[CRC_FROM], batch[CRC_FROM + 1]]) | bits;
    batch[CRC_FROM..CRC_FROM + 2].copy_from_slice(&attributes.to_be_bytes());
    seal(&mut batch);
    batch.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchError, check_whole, validate};

    #[test]
    fn a_producer_may_send_transactional_batches_but_no_markers() {
        let batch = |producer| {
            let mut builder = BatchBuilder::new(Codec::None);
            builder.push(&Record::default()).unwrap();
            transactional(&builder.build(producer))
        };
        let producer = Producer { id: ProducerId(7), epoch: 0, base_sequence: 0 };
        assert!(validate(&batch(Some(producer)), u32::MAX).unwrap().is_transactional());
        assert_eq!(validate(&batch(None), u32::MAX), Err(BatchError::Attributes(TRANSACTIONAL_BIT)));
        let marker = marker(producer.id, 0, true, 1);
        assert!(check_whole(&marker).unwrap().is_marker());
        assert_eq!(validate(&marker, u32::MAX), Err(BatchError::Attributes(TRANSACTIONAL_BIT | CONTROL_BIT)));
    }
}
